"""Sends HTTP requests, each on a connection of its own. No proxy is ever used."""

import json
import ssl
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from typing import Any

from .waiting import PATIENCE_SECONDS


@dataclass
class Reply:
    status: int
    content_type: str
    body: bytes

    def text(self) -> str:
        return self.body.decode(errors="replace")

    def json(self) -> Any:
        return json.loads(self.body)


@contextmanager
def stream(
    address: str,
    path: str,
    body: str | bytes | None = None,
    *,
    method: str | None = None,
    headers: Mapping[str, str] | None = None,
    tls: ssl.SSLContext | None = None,
    seconds: float = PATIENCE_SECONDS,
) -> Iterator[HTTPResponse]:
    """Yields a response whose body has not been read. The default method is GET, or POST if there is a body.

    An answer that breaks off raises `ConnectionError`, as a refused connection does.
    """
    if tls:
        connection: HTTPConnection = HTTPSConnection(address, timeout=seconds, context=tls)
    else:
        connection = HTTPConnection(address, timeout=seconds)
    data = body.encode() if isinstance(body, str) else body
    with closing(connection):
        try:
            connection.request(method or ("GET" if data is None else "POST"), path, data, headers or {})
            with connection.getresponse() as response:
                yield response
        except HTTPException as error:
            raise ConnectionError(f"{address} has broken off its answer to {path}: {error!r}") from error


def send(address: str, path: str, body: str | bytes | None = None, **options: Any) -> Reply:
    """Returns the whole reply, whatever its status. The options are those of `stream`."""
    with stream(address, path, body, **options) as response:
        return Reply(response.status, response.getheader("content-type", "").split(";")[0], response.read())


def events(response: HTTPResponse) -> Iterator[dict[str, str]]:
    """The fields of each server-sent event, as it arrives. Comments are left out."""
    fields = {}
    for line in response:
        name, colon, value = line.decode().rstrip("\r\n").partition(":")
        if name:
            fields[name] = value.removeprefix(" ")
        elif fields and not colon:
            yield fields
            fields = {}

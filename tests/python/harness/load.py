"""Offers requests at a fixed rate, whether or not the earlier ones have been answered."""

import asyncio
import itertools
import resource
import socket
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from enum import StrEnum

from .waiting import PATIENCE_SECONDS

# The pause after a listener's queue was full.
RECONNECT_SECONDS = 0.5

# The requests that have become due during a pause leave together.
PAUSE_SECONDS = 0.005
# A generator that has fallen behind still reads its answers.
BURST_MAX = 100


class Outcome(StrEnum):
    DONE = "done"
    # The server says that the request has had no effect.
    REFUSED = "refused"
    UNKNOWN = "unknown"
    # The request was due while the most that may be open were open.
    UNSENT = "unsent"


@dataclass
class Request:
    number: int
    began: float
    ended: float = 0
    # One for each item of the request.
    outcomes: list[Outcome] = field(default_factory=list)
    # Why the request has no answer, or what is wrong with its answer.
    fault: str | None = None

    def is_done(self) -> bool:
        return set(self.outcomes) == {Outcome.DONE}


def count_done(requests: list[Request]) -> float:
    """A request with several items counts by the share of those that are done."""
    return sum(it.outcomes.count(Outcome.DONE) / len(it.outcomes) for it in requests if it.outcomes)


class Load:
    """Numbers the requests from 0, and keeps them all. `send` makes the request with a given number."""

    def __init__(self, send: Callable[[int], Awaitable[list[Outcome]]], open_max: int) -> None:
        self.send = send
        self.open_max = open_max
        self.requests: list[Request] = []
        self.open: set[asyncio.Task[Request]] = set()
        # Each open request may have a connection.
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))

    def add(self) -> Request:
        self.requests.append(Request(len(self.requests), time.monotonic()))
        return self.requests[-1]

    async def complete(self, request: Request) -> Request:
        try:
            async with asyncio.timeout(PATIENCE_SECONDS):
                request.outcomes = await self.send(request.number)
        except (OSError, EOFError, AssertionError) as error:
            request.fault = repr(error)[:300]
        request.ended = time.monotonic()
        return request

    async def once(self) -> Request:
        return await self.complete(self.add())

    async def capacity(self, callers: int, seconds: float) -> float:
        """The requests that are done in a second, if each caller waits for its answer before it asks again."""
        first = len(self.requests)
        began = time.monotonic()

        async def call() -> None:
            while time.monotonic() < began + seconds:
                await self.once()

        await asyncio.gather(*(call() for _ in range(callers)))
        return count_done(self.requests[first:]) / (time.monotonic() - began)

    async def offer(self, rate: float, seconds: float) -> list[Request]:
        """Returns when the last request has begun. `drain` waits for the answers."""
        first = len(self.requests)
        began = time.monotonic()
        for count in range(round(rate * seconds)):
            if (early := began + count / rate - time.monotonic()) > 0:
                await asyncio.sleep(max(early, PAUSE_SECONDS))
            elif count % BURST_MAX == 0:
                await asyncio.sleep(0)
            request = self.add()
            if len(self.open) < self.open_max:
                task = asyncio.create_task(self.complete(request))
                self.open.add(task)
                task.add_done_callback(self.open.remove)
            else:
                request.outcomes = [Outcome.UNSENT]
        return self.requests[first:]

    async def drain(self) -> None:
        await asyncio.gather(*self.open)


class Connection:
    """Connects with its first request."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self.last_sent = 0.0

    def connect_and_send(self, request: bytes) -> tuple[socket.socket, int] | None:
        """Returns the socket and the number of bytes sent, or `None` if the listener's queue is full.

        On loopback, neither step waits. A turn of the event loop between them could take so long on a busy
        machine that the server would close the connection as idle.
        """
        host, _, port = self.address.rpartition(":")
        with suppress(BlockingIOError), ExitStack() as on_failure:
            opened = on_failure.enter_context(socket.socket())
            opened.setblocking(False)
            with suppress(BlockingIOError):
                opened.connect((host, int(port)))
            sent = opened.send(request)
            on_failure.pop_all()
            return opened, sent
        return None

    async def send(self, request: bytes) -> asyncio.StreamReader:
        self.last_sent = time.monotonic()
        if not self.streams:
            while not (connected := self.connect_and_send(request)):
                await asyncio.sleep(RECONNECT_SECONDS)
            opened, sent = connected
            self.streams = await asyncio.open_connection(sock=opened)
            request = request[sent:]
        reader, writer = self.streams
        writer.write(request)
        return reader

    def close(self) -> None:
        if self.streams:
            self.streams[1].transport.abort()
            self.streams = None


class Connections:
    """Lends connections to the addresses in turn, and adds one if none is idle.

    A server may close a connection after `idle_seconds`. None is used again if it could race with that.
    """

    def __init__(self, *addresses: str, idle_seconds: float = 1) -> None:
        self.idle: dict[str, list[Connection]] = {address: [] for address in addresses}
        self.idle_seconds = idle_seconds
        self.turns = itertools.cycle(addresses)

    def take(self, address: str) -> Connection:
        while self.idle[address]:
            connection = self.idle[address].pop()
            # The answer may have been sent long before it was read, so only the request's time is safe.
            if time.monotonic() < connection.last_sent + self.idle_seconds / 2:
                return connection
            connection.close()
        return Connection(address)

    @contextmanager
    def lend(self) -> Iterator[Connection]:
        connection = self.take(next(self.turns))
        try:
            yield connection
        except BaseException:
            connection.close()
            raise
        if connection.streams:
            self.idle[connection.address].append(connection)

    def close(self) -> None:
        for idle in self.idle.values():
            while idle:
                idle.pop().close()


@dataclass
class Response:
    status: int
    # The names are in lower case.
    headers: dict[str, str]
    body: bytes


async def exchange(connections: Connections, method: str, path: str, body: bytes = b"") -> Response:
    """One HTTP request. Python's own client would need a thread for each."""
    with connections.lend() as connection:
        head = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n"
        reader = await connection.send(head.encode() + body)
        first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().lower().splitlines()[:-1]
        headers = dict(line.split(": ", 1) for line in lines)
        parts = [await reader.readexactly(int(headers.get("content-length", 0)))]
        if headers.get("transfer-encoding") == "chunked":
            while size := int(await reader.readuntil(b"\r\n"), 16):
                parts.append((await reader.readexactly(size + 2))[:-2])
            await reader.readexactly(2)
        if headers.get("connection") == "close":
            connection.close()
        return Response(int(first.split()[1]), headers, b"".join(parts))

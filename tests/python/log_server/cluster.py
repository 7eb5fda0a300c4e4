"""Nodes of the log server, and a receiver for their webhooks."""

import json
import uuid
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

from harness.cluster import Cluster
from harness.ports import HOST
from harness.waiting import NotYet, eventually


def lines(records: Iterable[tuple[object, object]]) -> str:
    return "".join(json.dumps({"key": key, "value": value}) + "\n" for key, value in records)


class LogServers(Cluster):
    def __init__(self, *flags: str, size: int = 3) -> None:
        super().__init__("log-server", *flags, size=size)
        self.kafka = self.reserve_addresses()
        # The text of the file that a node gets at its next start.
        self.pipelines = ""

    def node_flags(self, node: int) -> list[str]:
        file = self.folder / f"{node}.toml"
        file.write_text(self.pipelines)
        return [*super().node_flags(node), f"--kafka={self.kafka[node]}", f"--pipelines={file}"]

    def create(self, path: str, **settings: object) -> Any:
        reply = self.ask(path, settings, method="PUT")
        assert reply.status in (200, 201), reply
        return reply.json()

    def append(self, path: str, body: str | bytes, key: str | None = None, query: str = "") -> Any:
        """Repeats a request under one idempotency key until it has succeeded."""
        headers = {"Idempotency-Key": key or str(uuid.uuid4())}
        attempts = iter(range(1 << 30))

        def once() -> Any:
            running = self.running()
            node = running[next(attempts) % len(running)]
            reply = self.send(node, f"{path}/records{query}", body, headers=headers)
            if reply.status in (503, 504):
                raise NotYet(reply)
            assert reply.status == 200, reply
            return reply.json()

        return eventually(once, self.patience, (NotYet, ConnectionError))

    def read(self, path: str, query: str = "", node: int | None = None) -> list[Any]:
        reply = self.ask(f"{path}/records{query}", node=node)
        assert reply.status == 200, reply
        records = [json.loads(line) for line in reply.body.splitlines() if line]
        assert not records or "error" not in records[-1], records[-1]
        return records

    def pipeline(self, name: str, state: str, node: int | None = None, lag: int | None = None) -> Any:
        """Waits until a pipeline is in this state."""

        def once() -> Any:
            shown = next(it for it in self.call("/pipelines", node=node)["pipelines"] if it["name"] == name)
            if shown["state"] != state or lag not in (None, shown["lag"]):
                raise NotYet(f"the pipeline is not {state}: {shown}")
            return shown

        return eventually(once, self.patience, (NotYet,))

    def back_up(self) -> Path:
        backups = self.folder / "backups"
        backups.mkdir()
        self.tool("export", f"--out={backups}")
        return next(path for path in backups.iterdir() if path.is_dir())

    def restart_one_by_one(self, after_each: Callable[[], object] = lambda: None) -> None:
        for node in self.nodes:
            assert self.stop(node) == 0
            self.start(node).ready(node)
            after_each()


class Receiver(ExitStack):
    """Takes each request of a webhook."""

    def __init__(self) -> None:
        super().__init__()
        self.records: list[Any] = []
        self.tokens: set[str | None] = set()
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                length = int(self.headers["Content-Length"])
                body = self.rfile.read(length)
                # A node that is killed leaves a part of its request.
                if len(body) == length:
                    receiver.records += json.loads(body)
                    receiver.tokens.add(self.headers["Authorization"])
                    self.send_response(204)
                    self.end_headers()

            def log_message(self, *_: object) -> None:
                pass

        server = self.enter_context(ThreadingHTTPServer((HOST, 0), Handler))
        self.url = f"http://{HOST}:{server.server_port}/hook"
        Thread(target=server.serve_forever, daemon=True).start()
        self.callback(server.shutdown)

    def distinct(self) -> list[Any]:
        return list({record["id"]: record for record in list(self.records)}.values())

"""Nodes of the service, with the restrictions of the systemd unit."""

import json
from pathlib import Path
from typing import Any, Self

from harness.cluster import Cluster
from harness.http import Reply

CONFINE = Path(__file__).resolve().with_name("confine")


class SqlCluster(Cluster):
    def __init__(self, size: int = 3, disk_mib: int | None = None) -> None:
        super().__init__("sql-service", size=size)
        self.wrapper = ["sh", CONFINE, self.folder]
        self.environment["DISK_MIB"] = str(disk_mib or "")

    def serve(self, *flags: str) -> Self:
        """Starts the nodes, and waits until each answers a query. A later start does not have the flags."""
        return self.start(flags=flags).ready(path="/db/query?q=SELECT+1")

    def confined_data(self, node: int) -> Path:
        """The data directory, as the running node sees it."""
        return self.processes[node].proc(f"root{self.data(node)}")

    def request(self, node: int, path: str, body: object = None, **headers: str) -> Reply:
        """Sends a GET, or a POST of bytes or JSON."""
        data = body if body is None or isinstance(body, bytes) else json.dumps(body)
        return self.send(
            node, path, data, headers={name.replace("_", "-"): it for name, it in headers.items()}
        )

    def results(self, node: int, path: str, body: object = None, **headers: str) -> Any:
        reply = self.request(node, path, body, **headers)
        assert reply.status == 200, (reply, self.log(node).read_text())
        return reply.json()["results"]

    def rows(self, sql: str) -> Any:
        """The rows on which all nodes agree."""
        first, *others = (self.results(node, "/db/query", [sql])[0] for node in self.nodes)
        assert others == [first] * len(others) and "error" not in first, (first, others)
        return first.get("values", [])

"""A cluster that follows a PostgreSQL server. `benchmark/sources.py` uses it too."""

import json
from collections.abc import Iterator
from typing import Any

from harness import http
from harness.cluster import Cluster

ACCOUNTS = """
    CREATE TABLE pgbench_accounts (aid int PRIMARY KEY, bid int DEFAULT 1, abalance int DEFAULT 0, filler text);
    ALTER TABLE pgbench_accounts REPLICA IDENTITY FULL"""


class SourceCluster(Cluster):
    # Some of the source's timeouts take minutes.
    patience = 180

    def find(self, path: str, value: object = None) -> Any:
        """The JSON of a reply of the first node that runs, or `None` for the status 404."""
        reply = self.ask(path, value, node=min(self.processes))
        assert reply.status in (200, 404), reply
        return reply.json() if reply.status == 200 else None

    def rows(self, table: str) -> list[Any]:
        values: list[Any] = []
        after = ""
        while page := self.find(f"/tables/{table}/rows{after}")["rows"]:
            values += [row["value"] for row in page]
            after = f"?after={page[-1]['key']}"
        return values

    def changes(self, first: int, last: int) -> Iterator[Any]:
        """The items of the topic with these log indexes, as they arrive."""
        address = self.http[min(self.processes)]
        with http.stream(address, f"/topics/changes/events?from={first}", seconds=self.patience) as response:
            # An event without data only tells the stream's position.
            for event in (event for event in http.events(response) if "data" in event):
                record = json.loads(event["data"])
                yield record["command"]
                if record["index"] == last:
                    return
        raise AssertionError("the stream has ended early")

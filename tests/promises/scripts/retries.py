"""Sends each kind of idempotency key through old and new nodes, and retries it through all of them.

    retries.py OLD_FOLDER NEW_FOLDER

Each folder has the programs `arithmetic` and `lovebird`. PYTHONPATH must have `tests/python`.

The only shard is on two of three nodes. So it activates the new library version while the third node still
runs the old build. That node is then an old client and an old subscriber of the shard.
"""

import json
import random
import sys
import time
import uuid
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness.cluster import Cluster
from harness.programs import program

SHARD = "--group=variables/0"

# From this library version on, records have notes, and a batch has no session.
NOTES_VERSION = 9

ADD = {"name": "x", "operator": "Add", "operand": 1}
BATCH = [ADD] * 3


def uuid7() -> str:
    """A key that carries the present time."""
    milliseconds = time.time_ns() // 1_000_000
    return str(uuid.UUID(int=milliseconds << 80 | 7 << 76 | 2 << 62 | random.getrandbits(62)))


@dataclass(frozen=True)
class Request:
    key: str
    is_batch: bool = False


class Caller:
    """Remembers the first answer to each request."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.answers: dict[Request, Any] = {}
        # The old node, while the shard has the new library version.
        self.outdated: int | None = None

    def send(self, request: Request, node: int) -> Any:
        headers = {"Idempotency-Key": request.key}
        if not request.is_batch:
            return self.cluster.call("/commands", ADD, node=node, headers=headers)
        if node == self.outdated:
            # The shard opens no further session for a batch. The caller must learn that it can retry elsewhere.
            reply = self.cluster.send(node, "/batch", json.dumps(BATCH), headers=headers)
            if reply.status == 200:
                return reply.json()
            assert reply.json()["outcome"] == "unknown", reply
            node = next(other for other in self.cluster.nodes if other != node)
        return self.cluster.call("/batch", BATCH, node=node, headers=headers)

    def commands(self) -> int:
        return sum(len(BATCH) if request.is_batch else 1 for request in self.answers)

    def write_and_retry(self) -> None:
        """Sends a new key of each kind through each node. Then retries all keys so far through each node."""
        for node in self.cluster.nodes:
            number = len(self.answers) + 1
            keys = (f"plain-{number}", uuid7(), f"producer/{number}")
            for request in (*map(Request, keys), Request(uuid7(), is_batch=True)):
                self.answers[request] = self.send(request, node)
        for node in self.cluster.nodes:
            for request, first in self.answers.items():
                again = self.send(request, node)
                assert again == first, f"node {node} answers {request} with {again}, and not with {first}"
        value = self.cluster.call("/variables/x")["value"]
        assert value == self.commands(), f"{value} commands have run, and not {self.commands()}"


def library_version(cluster: Cluster, group: str) -> int:
    return int(cluster.tool("versions", group)["in_force"]["library"])


def upgrade(cluster: Cluster, node: int, new: Path) -> None:
    assert cluster.stop(node) == 0
    cluster.start(node, program=program("arithmetic", new)).ready(node)


def main(old: Path, new: Path) -> None:
    flags = ["--groups=1", "--replicas=2", "--election-ms=1000"]
    with Cluster(program("arithmetic", old), *flags, tool=program("lovebird", new)) as cluster:
        caller = Caller(cluster.start().ready())
        caller.write_and_retry()
        first, second = cluster.tool("groups", "variables/0")["groups"][0]["voters"]
        [third] = set(cluster.nodes) - {first, second}

        # Each build leads the shard once.
        upgrade(cluster, first, new)
        for leader in (first, second):
            cluster.tool("transfer", leader, SHARD)
            caller.write_and_retry()
        assert library_version(cluster, SHARD) < NOTES_VERSION

        upgrade(cluster, second, new)
        cluster.until("the shard has notes", lambda: library_version(cluster, SHARD) >= NOTES_VERSION)
        caller.outdated = third
        caller.write_and_retry()

        # The route `/log` subscribes to the shard.
        log = f"/log?group=0&limit={caller.commands()}"
        cluster.until(
            "the old node reads all", lambda: len(cluster.call(log, node=third)) == caller.commands()
        )
        assert {record["text"] for record in cluster.call(log, node=third)} == {"x+=1"}

        upgrade(cluster, third, new)
        cluster.until("group 0 has notes", lambda: library_version(cluster, "--group=0") >= NOTES_VERSION)
        caller.outdated = None
        caller.write_and_retry()
        print(f"retried {len(caller.answers)} keys through old and new nodes", flush=True)


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))

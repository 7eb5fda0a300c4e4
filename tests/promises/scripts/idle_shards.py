"""Upgrades a cluster with a thousand idle shards under load. No write may fail.

    idle_shards.py OLD_FOLDER NEW_FOLDER

Each folder has the programs `arithmetic` and `lovebird`. PYTHONPATH must have `tests/python`.

A client sends each write once, without an idempotency key. Like a load balancer, it sends none to the node
that restarts.
"""

import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness.cluster import Cluster
from harness.programs import program

SHARDS = 1000

# The programs are not optimized, and three nodes share one machine. So a restart can take a minute.
PATIENCE_SECONDS = 300
WRITE_TIMEOUT_MS = 120_000

# The library versions that the old and the new program activate.
OLD_VERSION = 2
NEW_VERSION = 9

# Only the shards of these variables are busy.
VARIABLES = "abcdefgh"


class Client:
    """Adds 1 to one variable again and again, through each serving node in turn."""

    def __init__(self, cluster: Cluster, variable: str) -> None:
        self.cluster = cluster
        self.variable = variable
        self.serving = list(cluster.nodes)
        # Held during a request.
        self.busy = threading.Lock()
        self.written = 0
        self.slowest_seconds = 0.0

    def write_until(self, is_over: threading.Event) -> None:
        while not is_over.wait(0.1):
            with self.busy:
                node = self.serving[self.written % len(self.serving)]
                begun = time.monotonic()
                reply = self.cluster.send(node, f"/?timeout_ms={WRITE_TIMEOUT_MS}", f"{self.variable}+=1")
            assert reply.status == 200, f"a write through node {node} has failed: {reply}"
            self.written += 1
            assert reply.json()["value"] == self.written, f"write {self.written} has got {reply}"
            self.slowest_seconds = max(self.slowest_seconds, time.monotonic() - begun)

    def send_to(self, nodes: list[int]) -> None:
        """Returns when no request to another node is under way."""
        with self.busy:
            self.serving = nodes


def library_versions(cluster: Cluster) -> set[int]:
    """The versions that are active in any group."""
    names = cluster.tool("versions", "--all")["names"]
    assert sum(name["count"] for name in names) >= SHARDS, names
    return {version for name in names for version in name["in_force"]["library"]}


def sleeping_shards(cluster: Cluster) -> int:
    return int(cluster.tool("groups")["states"].get("asleep", 0))


def upgrade(cluster: Cluster, clients: list[Client], new: Path) -> None:
    for node in cluster.nodes:
        for client in clients:
            client.send_to([other for other in cluster.nodes if other != node])
        assert cluster.stop(node) == 0
        cluster.start(node, program=new).ready(node)
    for client in clients:
        client.send_to(cluster.nodes)
    cluster.until("all groups have the new version", lambda: library_versions(cluster) == {NEW_VERSION})


def main(old: Path, new: Path) -> None:
    flags = [f"--groups={SHARDS}", "--election-ms=2000"]
    with Cluster(program("arithmetic", old), *flags, tool=program("lovebird", new)) as cluster:
        cluster.patience = PATIENCE_SECONDS
        cluster.start().ready()
        cluster.until("all groups have the old version", lambda: library_versions(cluster) == {OLD_VERSION})
        cluster.until("the shards sleep", lambda: sleeping_shards(cluster) >= SHARDS)

        clients = [Client(cluster, variable) for variable in VARIABLES]
        is_over = threading.Event()
        begun = time.monotonic()
        with ThreadPoolExecutor(len(clients)) as pool:
            loads = [pool.submit(client.write_until, is_over) for client in clients]
            try:
                upgrade(cluster, clients, program("arithmetic", new))
            finally:
                is_over.set()
            for load in loads:
                load.result()
        seconds = time.monotonic() - begun

        for client in clients:
            assert cluster.call(f"/variables/{client.variable}")["value"] == client.written > 0
        written = sum(client.written for client in clients)
        slowest = max(client.slowest_seconds for client in clients)
        print(f"upgraded {SHARDS} shards in {seconds:.0f} s: {written} writes, the slowest {slowest:.1f} s")


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))

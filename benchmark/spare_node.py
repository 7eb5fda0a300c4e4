"""Measures what a far spare node costs the writes of a cluster with an archive.

`docs/benchmarks.md` has the method. Needs Python 3.11 and Linux.
"""

import argparse
import asyncio
import json
import multiprocessing
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/python"))

from harness.cluster import Cluster
from harness.ports import HOST, port_of
from harness.processes import Process
from harness.programs import program

LEADER = 1
SPARE = 3
SHARDS = 4
ROUND_TRIP_SECONDS = 0.15

ROUNDS = 3
TURN_SECONDS = 14
# The cluster gets this time to notice that the spare node has come or gone.
SETTLE_SECONDS = 4
WRITES_A_SECOND = 200
CALLERS = 50


async def delay(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
    """Passes on each piece of a stream, and then its end, half a round trip after it has arrived."""
    pieces: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

    async def send() -> None:
        while True:
            due, piece = await pieces.get()
            await asyncio.sleep(due - time.monotonic())
            if not piece or sink.is_closing():
                sink.close()
                return
            sink.write(piece)

    sending = asyncio.create_task(send())
    with suppress(OSError):
        while piece := await source.read(1 << 16):
            pieces.put_nowait((time.monotonic() + ROUND_TRIP_SECONDS / 2, piece))
    pieces.put_nowait((time.monotonic() + ROUND_TRIP_SECONDS / 2, b""))
    await sending


async def relay(target: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(OSError):
        target_reader, target_writer = await asyncio.open_connection(HOST, port_of(target))
        await asyncio.gather(delay(reader, target_writer), delay(target_reader, writer))


def run_relays(targets: dict[str, str]) -> None:
    """Listens at each key, and relays its connections to the value."""

    async def serve() -> None:
        servers = [
            await asyncio.start_server(partial(relay, target), HOST, port_of(address))
            for address, target in targets.items()
        ]
        await asyncio.gather(*(server.serve_forever() for server in servers))

    asyncio.run(serve())


class FarCluster(Cluster):
    """Three nodes. The spare one and the others reach each other through relays."""

    def __init__(self, path: Path, tool: Path) -> None:
        super().__init__(path, f"--groups={SHARDS}", f"--leader-zone=z{LEADER}", tool=tool)
        self.far = self.reserve_addresses()
        # In this process, the relays would delay the callers.
        targets = {self.far[node]: self.raft[node] for node in self.nodes}
        relays = multiprocessing.Process(target=run_relays, args=(targets,), daemon=True)
        relays.start()
        self.callback(relays.kill)

    def node_flags(self, node: int) -> list[str]:
        flags = [flag for flag in super().node_flags(node) if not flag.startswith("--peer=")]
        for peer in self.nodes:
            addresses = self.far if SPARE in (node, peer) else self.raft
            flags.append(f"--peer={peer}={addresses[peer]}")
        return [*flags, f"--zone=z{node}"]

    def leaders_are_in_place(self) -> bool:
        status = self.call("/status", node=LEADER)
        groups = [status, *(status["groups"] or [])]
        return [group["leader"] for group in groups] == [LEADER] * (1 + SHARDS)


@dataclass
class Turn:
    p99_ms: float
    restore_points: int


def call(cluster: Cluster, began: float, seconds: int, caller: int) -> list[float]:
    """Sends one caller's share of the writes. A latency counts from the time at which the write was due."""
    latencies = []
    with closing(HTTPConnection(cluster.http[LEADER], timeout=cluster.patience)) as connection:
        connection.connect()
        for number in range(caller, seconds * WRITES_A_SECOND, CALLERS):
            body = json.dumps({"Deposit": [f"account {caller}", 1]}).encode()
            due = began + number / WRITES_A_SECOND
            time.sleep(max(0, due - time.monotonic()))
            connection.request("POST", "/commands?timeout_ms=50000", body)
            reply = connection.getresponse()
            text = reply.read()
            assert reply.status == 200, text
            latencies.append(time.monotonic() - due)
    return latencies


def write(cluster: Cluster, seconds: int) -> list[float]:
    # The callers first connect.
    began = time.monotonic() + 0.2
    with ThreadPoolExecutor(CALLERS) as threads:
        shares = threads.map(partial(call, cluster, began, seconds), range(CALLERS))
        return [latency for share in shares for latency in share]


def take_turn(cluster: FarCluster, archive_log: Path, seconds: int) -> Turn:
    def restore_points() -> int:
        return archive_log.read_text().count('"pause_seconds"')

    cluster.until("one node leads all groups", cluster.leaders_are_in_place)
    write(cluster, min(SETTLE_SECONDS, seconds))
    before = restore_points()
    latencies = write(cluster, seconds)
    return Turn(statistics.quantiles(latencies, n=100)[-1] * 1000, restore_points() - before)


def compare(cluster: FarCluster, rounds: int, seconds: int) -> list[tuple[Turn, Turn]]:
    """For each round, a turn with the spare node and one without it."""
    log = cluster.folder / "archive.log"
    follow = cluster.tool_command("export", "--follow", "--out=archive", "--json", nodes=[LEADER])
    cluster.start().ready()
    turns = []
    with Process(*follow, log=log, cwd=cluster.folder) as archive:
        cluster.until("the archive has begun", lambda: '"pause_seconds"' in log.read_text())
        for _ in range(rounds):
            far = take_turn(cluster.start().ready(), log, seconds)
            assert cluster.stop(SPARE) == 0
            near = take_turn(cluster, log, seconds)
            print(
                f"p99 {far.p99_ms:.1f} ms with the spare node, {near.p99_ms:.1f} ms without it; "
                f"{far.restore_points} and {near.restore_points} restore points",
                flush=True,
            )
            turns.append((far, near))
        assert archive.stop() == 0
    return turns


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("build", type=Path, help="the folder with test-program, such as target/release")
    parser.add_argument("tool", type=Path, help="the tool lovebird")
    parser.add_argument("--smoke", action="store_true", help="only check that the benchmark works")
    options = parser.parse_args()
    with FarCluster(program("savings", options.build), options.tool) as cluster:
        if options.smoke:
            compare(cluster, rounds=1, seconds=1)
            return
        turns = compare(cluster, ROUNDS, TURN_SECONDS)
    # An archive that stands still delays no write.
    assert all(turn.restore_points for pair in turns for turn in pair), "a turn had no restore point"
    ratios = [far.p99_ms / near.p99_ms for far, near in turns]
    print(f"ratio of the p99: {statistics.median(ratios):.2f} x ({min(ratios):.2f} x to {max(ratios):.2f} x)")


if __name__ == "__main__":
    main()

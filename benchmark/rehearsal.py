"""Measures the rehearsal of an upgrade beside a node's own replay. `METHOD.md` has the method.

Needs Python 3.11 and Linux.
"""

import argparse
import json
import os
import shutil
import statistics
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from http.client import HTTPConnection
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/python"))

from harness.cluster import Cluster
from harness.processes import Process
from harness.programs import program

ROUNDS = 3
CALLERS = 50
ACCOUNTS = 1000

# Without snapshots, each start of a node replays its whole log.
NO_SNAPSHOTS = ("--snapshot-records=1000000000", "--snapshot-bytes=1000000000000")


@dataclass
class Service:
    name: str
    program: str
    command: Callable[[str], object]
    records: int
    small_records: int
    environment: dict[str, str] = field(default_factory=dict)


def entry(account: str) -> object:
    return {"account": account, "bytes": 100}


SERVICES = [
    Service("in memory", "savings", lambda account: {"Deposit": [account, 1]}, 1_000_000, 500_000),
    Service("SQLite", "ledger", entry, 300_000, 30_000, {"LOVEBIRD_STORE": "sqlite"}),
    Service("redb", "ledger", entry, 300_000, 30_000, {"LOVEBIRD_STORE": "redb"}),
]


@dataclass
class Measured:
    """The medians for one size of the archive."""

    node_seconds: float
    write_seconds: float
    compare_seconds: float
    peak_mib: int


def fill(cluster: Cluster, service: Service, numbers: range) -> None:
    """Sends commands, and waits until the archive has them."""
    log = cluster.folder / f"follow-{numbers.stop}.log"
    follow = cluster.tool_command("export", "--follow", "--out=archive", "--every=500ms", "--json")

    def catch_up() -> None:
        # The first of these cuts may have begun earlier.
        wanted = log.read_text().count('"unchanged"') + 2
        cluster.until("the archive has caught up", lambda: log.read_text().count('"unchanged"') >= wanted)

    with Process(*follow, log=log, cwd=cluster.folder) as tool, ExitStack() as open_ones:
        catch_up()
        callers = [open_ones.enter_context(closing(HTTPConnection(cluster.http[1]))) for _ in range(CALLERS)]
        for first in numbers[::CALLERS]:
            for number, caller in enumerate(callers, first):
                body = json.dumps(service.command(f"account {number % ACCOUNTS}")).encode()
                caller.request("POST", "/commands?timeout_ms=50000", body)
            for caller in callers:
                reply = caller.getresponse()
                assert (reply.read(), reply.status)[1] == 200
        catch_up()
        assert tool.stop() == 0


def replay_on_node(cluster: Cluster) -> float:
    """The seconds from the start of a node without a store to its first linearizable answer."""
    cluster.kill()
    shutil.rmtree(cluster.data(1) / "stores", ignore_errors=True)
    began = time.monotonic()
    cluster.start()
    while time.monotonic() < began + cluster.patience:
        with suppress(ConnectionError):
            if cluster.send(1, "/queries", '"account 0"').status == 200:
                return time.monotonic() - began
        time.sleep(0.005)
    raise AssertionError("the node does not answer")


def rehearse(cluster: Cluster, flag: str, records: int) -> tuple[float, int]:
    """The seconds that a rehearsal takes, and its peak memory in MiB."""
    log = cluster.folder / "rehearsal.out"
    log.unlink(missing_ok=True)
    command = [cluster.program, "history", "rehearse", "archive", flag, "digests"]
    began = time.monotonic()
    with Process(*command, log=log, cwd=cluster.folder, env=os.environ | cluster.environment) as process:
        # The system forgets a process's peak when it ends, and counts that of this program in its children.
        peak_mib = 0
        while process.poll() is None:
            with suppress(IndexError, FileNotFoundError):
                peak_mib = process.peak_mib()
            time.sleep(0.005)
    seconds = time.monotonic() - began
    report = log.read_text().replace(",", "")
    assert process.returncode == 0 and f" {records} records of 1 group" in report, report
    return seconds, peak_mib


def measure(cluster: Cluster, records: int) -> Measured:
    rounds = [
        (
            replay_on_node(cluster),
            rehearse(cluster, "--write-digests", records),
            rehearse(cluster, "--digests", records),
        )
        for _ in range(ROUNDS)
    ]
    return Measured(
        statistics.median(node for node, _, _ in rounds),
        statistics.median(written[0] for _, written, _ in rounds),
        statistics.median(compared[0] for _, _, compared in rounds),
        max(max(written[1], compared[1]) for _, written, compared in rounds),
    )


def compare(service: Service, build: Path, tool: Path, records: int) -> None:
    few = records // 10
    with Cluster(program(service.program, build), *NO_SNAPSHOTS, size=1, tool=tool) as cluster:
        cluster.environment = service.environment
        fill(cluster.start().ready(), service, range(few))
        small = measure(cluster, few)
        fill(cluster.ready(), service, range(few, records))
        large = measure(cluster, records)

    # The differences leave out the times that do not grow with the log, such as a node's election.
    node = large.node_seconds - small.node_seconds
    writing = large.write_seconds - small.write_seconds
    comparing = large.compare_seconds - small.compare_seconds
    print(
        f"{service.name:10} a node replays {(records - few) / node:,.0f} records a second; "
        f"writing digests {node / writing:.2f} x, comparing {node / comparing:.2f} x; "
        f"{small.peak_mib} MiB for {few:,} records, {large.peak_mib} MiB for {records:,}",
        flush=True,
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("build", type=Path, help="the folder with test-program, such as target/release")
    parser.add_argument("tool", type=Path, help="the tool lovebird")
    parser.add_argument("--smoke", action="store_true", help="only check that the benchmark works")
    parser.add_argument("--small", action="store_true", help="use fewer records, for a debug build")
    options = parser.parse_args()
    for service in SERVICES:
        records = service.small_records if options.small else service.records
        compare(service, options.build, options.tool, service.records // 200 if options.smoke else records)


if __name__ == "__main__":
    main()

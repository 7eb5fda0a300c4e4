"""Measures the longest pause of writes while many timers are due at once.

`docs/benchmarks.md` has the method. Needs Python 3.11 and Linux.
"""

import argparse
import statistics
import sys
import time
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/python"))

from harness.cluster import Cluster
from harness.programs import program

TIMERS = 60_000
ROUNDS = 5
DELAY_SECONDS = 2
# The caller asks for the remaining timers after this many writes.
WRITES_PER_LOOK = 5


def post(connection: HTTPConnection, path: str, body: str) -> bytes:
    connection.request("POST", path, body)
    reply = connection.getresponse()
    text = reply.read()
    assert reply.status == 200, text
    return text


def take_turn(cluster: Cluster, timers: int) -> tuple[float, float]:
    """Returns the slowest write and the time until the last timer has fired, in seconds."""
    leader = cluster.call("/status")["leader"]
    cluster.call("/commands", {"Set": {"name": "alarm", "count": timers, "ms": DELAY_SECONDS * 1000}})
    due = time.monotonic() + DELAY_SECONDS
    time.sleep(DELAY_SECONDS / 2)
    slowest = 0.0
    with closing(HTTPConnection(cluster.http[leader], timeout=cluster.patience)) as connection:
        while b'"answer":0' not in post(connection, "/queries?read=stale", "null"):
            for _ in range(WRITES_PER_LOOK):
                began = time.monotonic()
                post(connection, "/commands", '"Nothing"')
                slowest = max(slowest, time.monotonic() - began)
    assert slowest > 0, "the timers have fired before the first write"
    return slowest, time.monotonic() - due


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("build", type=Path, help="the folder with test-program, such as target/release")
    parser.add_argument("--smoke", action="store_true", help="only check that the benchmark works")
    options = parser.parse_args()
    timers, rounds = (1000, 1) if options.smoke else (TIMERS, ROUNDS)
    with Cluster(program("alarms", options.build)) as cluster:
        cluster.start().ready()
        turns = [take_turn(cluster, timers) for _ in range(rounds)]
    for slowest, took in turns:
        print(f"slowest write {slowest * 1000:.0f} ms; {timers} timers in {took:.2f} s")
    print(f"median of the slowest writes: {statistics.median(turn[0] for turn in turns) * 1000:.0f} ms")


if __name__ == "__main__":
    main()

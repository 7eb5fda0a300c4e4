"""Measures what a cluster serves beyond its capacity, and how soon it recovers. `METHOD.md` has the method.

Needs Python 3.11 and Linux.
"""

import argparse
import asyncio
import os
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/python"))

from harness.load import Load, Outcome, Request, count_done
from overload import ways

WAYS: dict[str, type[ways.Way]] = {
    "client": ways.RustClient,
    "http": ways.Http,
    "batches": ways.Batches,
    "sql": ways.Sql,
}

# So many writes in a row must have their normal latency.
NORMAL_WRITES = 10
RECOVERY_SECONDS_MAX = 120


def latency(request: Request) -> float:
    return request.ended - request.began


async def recovery(load: Load, normal_seconds: float) -> str:
    """The time from now until the first of several normal writes in a row begins."""
    began = time.monotonic()
    normal: list[Request] = []
    while len(normal) < NORMAL_WRITES:
        if time.monotonic() > began + RECOVERY_SECONDS_MAX:
            return f"over {RECOVERY_SECONDS_MAX} s"
        write = await load.once()
        if write.is_done() and latency(write) <= normal_seconds:
            normal.append(write)
        else:
            normal.clear()
            await asyncio.sleep(0.02)
    return f"{normal[0].began - began:.1f} s"


async def measure(name: str, times: int, seconds: float) -> str:
    async with WAYS[name]() as way:
        load = way.load
        # The first write may wait for connections and for a session.
        await load.once()
        slowest = max([latency(await load.once()) for _ in range(2 * NORMAL_WRITES)])
        capacity = await load.capacity(way.callers, seconds / 5)

        began = time.monotonic()
        requests = await load.offer(times * capacity, seconds)
        ended = time.monotonic()
        recovered = await recovery(load, 2 * slowest)
        await load.drain()

    # Queues absorb the beginning of an overload.
    middle = (began + ended) / 2
    answered = count_done([it for it in requests if middle <= it.ended < ended]) / (ended - middle)
    sent = sum(it.outcomes != [Outcome.UNSENT] for it in requests) / (ended - began)
    rates = f"{capacity * way.items:,.0f}/s | {times}× | {sent / capacity:.1f}× | {answered / capacity:.2f}×"
    return f"| {name} | {rates} | {recovered} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("build", type=Path, help="the folder with test-program and sql-service")
    parser.add_argument("--only", action="append", choices=WAYS, help="measure only this way in")
    parser.add_argument("--seconds", type=float, default=10, help="the length of each overload")
    parser.add_argument("--smoke", action="store_true", help="only check that the benchmark works")
    options = parser.parse_args()
    os.environ["LOVEBIRD_TEST_PROGRAMS"] = str(options.build.absolute())

    print("| way in | capacity in writes | offered | sent | acknowledged | time to normal latency |")
    print("|---|---:|---:|---:|---:|---:|")
    for name in options.only or WAYS:
        for times in [2] if options.smoke else [2, 10]:
            print(asyncio.run(measure(name, times, 1 if options.smoke else options.seconds)), flush=True)


if __name__ == "__main__":
    main()

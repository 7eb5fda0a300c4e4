"""Each way into a cluster, at twice and at ten times its capacity, with 1,024 open files and capped memory.

A cell alone: tests/python/run target/debug overload.test_table.Batches.test_ten_times
"""

import asyncio
import itertools
import sys
import time
import unittest
from collections import Counter

from harness.load import Connections, Outcome, exchange
from harness.waiting import PATIENCE_SECONDS

from . import ways

# From docs/sizing.md and docs/guide/limits.md: the node, the requests over gRPC and Kafka, those over HTTP,
# and the cache for subscribers. The states and the shards are small here, and get no share.
MEMORY_MIB = 200 + 256 + 256 + 64

PROBE_PAUSE_SECONDS = 0.5
# A busy machine can cause an election, during which no node is ready.
UNREADY_PROBES_MAX = 2


async def is_ready(address):
    connections = Connections(address)
    try:
        async with asyncio.timeout(PATIENCE_SECONDS):
            return (await exchange(connections, "GET", "/ready")).status == 200
    except (OSError, EOFError):
        return False
    finally:
        connections.close()


async def is_any_ready(cluster):
    return any(await asyncio.gather(*map(is_ready, cluster.http.values())))


async def probe(cluster, probes):
    while True:
        probes.append(asyncio.create_task(is_any_ready(cluster)))
        await asyncio.sleep(PROBE_PAUSE_SECONDS)


class Overload(unittest.TestCase):
    async def overload(self, way, times, seconds):
        """Checks all that must hold under any load. Returns the requests, and the numbers that are stored."""
        load = way.load
        capacity = await load.capacity(way.callers, seconds / 4)
        self.assertGreater(capacity, 0, load.requests[-1])

        probes = []
        probing = asyncio.create_task(probe(way.cluster, probes))
        requests = await load.offer(times * capacity, seconds)
        await load.drain()
        probing.cancel()
        readiness = await asyncio.gather(*probes)

        ended = {node: it.returncode for node, it in way.cluster.processes.items() if it.poll() is not None}
        self.assertEqual(ended, {}, "nodes have ended")
        peak_mib = max(process.peak_mib() for process in way.cluster.processes.values())
        outcomes = Counter(outcome.value for request in requests for outcome in request.outcomes)
        print(f"capacity {capacity:.0f}/s, {peak_mib} MiB, {dict(outcomes)} ", end="", file=sys.stderr)

        with self.subTest("a node stays ready"):
            shown = "".join("+" if ready else "-" for ready in readiness)
            self.assertNotIn("-" * (UNREADY_PROBES_MAX + 1), shown)
        with self.subTest("memory stays within the manual's bound"):
            self.assertLessEqual(peak_mib, MEMORY_MIB)
        with self.subTest("every request gets an answer"):
            self.assertEqual(Counter(it.fault for it in load.requests if it.fault).most_common(3), [])
        with self.subTest("some requests are served"):
            served = {way.is_write(it.number) for it in requests if Outcome.DONE in it.outcomes}
            # Where there are reads, one of them must be served.
            self.assertIn(all(way.is_write(it.number) for it in requests), served)

        await self.write_behind_the_rest(way)
        stored = Counter(way.stored())
        self.check_writes(way, stored)
        return requests, stored

    async def write_behind_the_rest(self, way):
        """A refused write that still waited in some queue would run before this one."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while True:
            request = await way.load.once()
            if way.is_write(request.number) and way.has_recovered(request):
                return
            self.assertLess(time.monotonic(), deadline, f"writes still fail: {request}")

    def check_writes(self, way, stored):
        numbers = {outcome: set() for outcome in Outcome}
        for request in way.load.requests:
            if way.is_write(request.number):
                outcomes = request.outcomes or itertools.repeat(Outcome.UNKNOWN)
                for number, outcome in zip(way.numbers(request.number), outcomes, strict=False):
                    numbers[outcome].add(number)
        wrong = {
            "lost": numbers[Outcome.DONE] - stored.keys(),
            "doubled": {number for number, count in stored.items() if count > 1},
            "refused, but run": stored.keys() - numbers[Outcome.DONE] - numbers[Outcome.UNKNOWN],
        }
        self.assertEqual({what: sorted(found)[:10] for what, found in wrong.items() if found}, {})


class Row:
    def cell(self, times):
        async def run():
            async with self.way() as way:
                await self.overload(way, times, seconds=6)

        asyncio.run(run())

    def test_twice(self):
        self.cell(2)

    def test_ten_times(self):
        self.cell(10)


class RustClient(Row, Overload):
    way = ways.RustClient


class Http(Row, Overload):
    way = ways.Http


class Batches(Row, Overload):
    way = ways.Batches


class Uploads(Row, Overload):
    way = ways.Uploads


class Sql(Row, Overload):
    way = ways.Sql


class Queries(Row, Overload):
    way = ways.Queries


class Subscriptions(Row, Overload):
    way = ways.Subscriptions


class Kafka(Row, Overload):
    way = ways.Kafka


class Names(Row, Overload):
    way = ways.Names


class SlowSql(ways.Sql):
    # In the build of the tests, a statement then takes some tens of milliseconds.
    steps = 10_000
    callers = 4


class LongOverload(Overload):
    def test_slow_sql_at_twice_the_capacity_is_served_or_refused(self):
        async def run():
            async with SlowSql() as way:
                requests, stored = await self.overload(way, times=2, seconds=30)
                with self.subTest("the excess is refused, and does not time out"):
                    unknown = sum(request.outcomes == [Outcome.UNKNOWN] for request in requests)
                    self.assertLess(unknown, len(requests) / 5)
                # Nodes that have collapsed stay as busy as before, but their callers have left.
                with self.subTest("most work is for callers who still wait"):
                    ran = [request for request in requests if request.number in stored]
                    self.assertGreater(sum(request.is_done() for request in ran), len(ran) * 3 / 4)

        asyncio.run(run())

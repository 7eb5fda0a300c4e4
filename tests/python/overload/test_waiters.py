"""Ten thousand waiters on one node with the default flags, and more waiters than its open files allow."""

import asyncio
import json
import sys
import unittest

from harness.cluster import Cluster
from harness.load import Connections
from harness.waiting import PATIENCE_SECONDS

from .waiters import LONGEST, Waiters, add, for_jobs, post, resident_bytes

COUNT = 10_000

# From docs/guide/limits.md.
BYTES_MAX = 32 * 1024
COUNT_WITH_1024_FILES = 423


class ManyWaiters(unittest.TestCase):
    def start(self, files):
        cluster = self.enterContext(Cluster("queues", size=1))
        cluster.wrapper = ["prlimit", f"--nofile={files}"]
        return cluster.start().ready()

    def test_ten_thousand_are_small_hold_up_no_write_and_all_wake(self):
        cluster = self.start(files=18_000)

        async def story():
            writer = Connections(cluster.http[1])
            await add(writer, "other")
            before = resident_bytes(cluster, 1)
            with Waiters(cluster, 1) as waiters:
                await waiters.enter("/queries:wait", [for_jobs(f"queue-{it}") for it in range(COUNT)])
                await add(writer, "other")
                each = (resident_bytes(cluster, 1) - before) // COUNT
                print(f"{each} bytes each ", end="", file=sys.stderr)
                self.assertLessEqual(each, BYTES_MAX)
                self.assertFalse(any(it.done() for it in waiters.responses))

                commands = [{"Add": {"queue": f"queue-{it}", "job": 7}} for it in range(COUNT)]
                async with asyncio.timeout(PATIENCE_SECONDS):
                    self.assertEqual((await post(writer, "/batch?timeout_ms=60000", commands)).status, 200)
                    woken = await asyncio.gather(*waiters.responses)
                self.assertEqual({it.status for it in woken}, {200})
                await add(writer, "other")
            writer.close()

        asyncio.run(story())

    def test_waiters_leave_files_for_everything_else(self):
        cluster = self.start(files=1024)

        async def story():
            writer = Connections(cluster.http[1])
            with Waiters(cluster, 1) as waiters:
                await waiters.enter("/queries:wait", [for_jobs("awaited")] * COUNT_WITH_1024_FILES)
                for _ in range(1024):
                    refusal = await post(writer, f"/queries:wait?{LONGEST}", for_jobs("awaited"))
                    self.assertEqual(refusal.status, 503)
                    self.assertIn("open files", json.loads(refusal.body)["error"])
                await add(writer, "awaited")
                self.assertEqual({it.status for it in await asyncio.gather(*waiters.responses)}, {200})
            writer.close()

        asyncio.run(story())

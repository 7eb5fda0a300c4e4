"""Many large files at the same time."""

import unittest
from concurrent.futures import ThreadPoolExecutor

from .cluster import LogServers, lines


class Uploads(unittest.TestCase):
    def test_uploads_beyond_the_memory_for_requests_wait_for_their_turn(self):
        cluster = self.enterContext(LogServers(size=1)).start().ready()
        cluster.create("/topics/files", retention={"bytes": 1_000_000})
        file = lines([("a", "x" * 4000)] * 10_000).encode()

        def upload(_):
            return cluster.send(1, "/topics/files/records?timeout_ms=60000", file, seconds=900)

        with ThreadPoolExecutor(24) as callers:
            replies = list(callers.map(upload, range(24)))
        self.assertEqual([reply for reply in replies if reply.status != 200], [])
        # The files have 920 MiB in all.
        self.assertLess(cluster.processes[1].peak_mib(), 700)

"""A topic or a table fills the disk of its node, and a user gives the room back without `lovebird use-reserve`."""

import itertools
import os
import shutil
import unittest

from harness.cluster import Cluster
from sql.cluster import CONFINE

from .cluster import lines

DISK_MIB = 50


class FullDisk(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(Cluster("log-server", size=1))
        self.cluster.wrapper = ["sh", CONFINE, self.cluster.folder]
        self.cluster.environment["DISK_MIB"] = str(DISK_MIB)
        self.cluster.start().ready()
        self.disk = self.cluster.processes[1].proc(f"root{self.cluster.folder}")
        self.keys = map(str, itertools.count())

    def append(self, path, count):
        records = lines((next(self.keys), os.urandom(5000).hex()) for _ in range(count))
        return self.cluster.send(1, f"{path}/records", records)

    def fill(self, path):
        self.assertIn(self.cluster.ask(path, {"shards": 2}, method="PUT").status, (200, 201))
        for count in (25, 1):
            while (reply := self.append(path, count)).status == 200:
                pass
        self.assertIn("no room for commands", reply.json()["error"])

    def assert_room_comes_back(self):
        half = DISK_MIB << 19
        self.cluster.until("half of the disk is free", lambda: shutil.disk_usage(self.disk).free > half)
        self.assertIn(self.cluster.ask("/topics/next", {}, method="PUT").status, (200, 201))
        self.cluster.until("a record is appended", lambda: self.append("/topics/next", 1).status == 200)

    def test_the_tool_deletes_a_topic(self):
        self.fill("/topics/big")
        self.cluster.tool("groups", "delete", "big.1", "--destroy-data")
        self.assert_room_comes_back()

    def test_a_request_deletes_a_topic_or_a_table(self):
        for path in ["/topics/big", "/tables/big"]:
            self.fill(path)
            reply = self.cluster.send(1, path, method="DELETE")
            self.assertEqual(reply.status, 200, reply)
            self.assertEqual(self.cluster.send(1, path).status, 404)
            self.assert_room_comes_back()

    def test_the_room_comes_back_although_an_older_topic_fills_the_first_file(self):
        self.cluster.ask("/topics/keep", {}, method="PUT")
        for _ in range(12):
            self.assertEqual(self.append("/topics/keep", 50).status, 200)
        self.fill("/topics/big")
        self.assertEqual(self.cluster.send(1, "/topics/big", method="DELETE").status, 200)
        self.assert_room_comes_back()

    def test_a_request_shortens_a_retention(self):
        self.fill("/topics/big")
        reply = self.cluster.send(1, "/topics/big", '{"retention": {"bytes": 1000000}}', method="PUT")
        self.assertEqual(reply.status, 200, reply)
        self.assert_room_comes_back()

"""One node's lack of room stays with that node, and the log never fills a disk by itself. The nodes have their default settings."""

import os
import shutil
import sqlite3
import unittest
from contextlib import closing
from itertools import count

from harness.waiting import until

from .cluster import SqlCluster

MIB = 1 << 20


def free(cluster, node):
    return shutil.disk_usage(cluster.confined_data(node)).free


def leave_free(cluster, node, size):
    """Lets another program take the rest of a node's disk."""
    with (cluster.confined_data(node).parent / "ballast").open("wb") as ballast:
        os.posix_fallocate(ballast.fileno(), 0, free(cluster, node) - size)


def role(cluster, node):
    return cluster.send(node, "/status").json()["role"]


def shortage(cluster, node):
    lines = cluster.send(node, "/metrics").text().splitlines()
    return max(float(line.split()[-1]) for line in lines if line.startswith("lovebird_disk_shortage"))


def overwrite(cluster, node):
    """Sends 250 KB that do not compress, and leaves the state as small as it was."""
    statement = ["REPLACE INTO t VALUES (1, length(?))", os.urandom(125_000).hex()]
    return cluster.request(node, "/db/execute?timeout_ms=30000", [statement])


class Room(unittest.TestCase):
    def start(self, disk_mib, *flags, nodes=3, inodes=None):
        """Returns the cluster, and its nodes with the leader first."""
        cluster = self.enterContext(SqlCluster(nodes, disk_mib))
        cluster.environment["DISK_INODES"] = str(inodes or "")
        cluster.serve(*flags)
        self.execute(cluster, 1, "CREATE TABLE t (id INTEGER PRIMARY KEY, n)")
        return cluster, sorted(cluster.nodes, key=lambda node: role(cluster, node) != "leader")

    def execute(self, cluster, node, *statements):
        for result in cluster.results(node, "/db/execute?timeout_ms=30000", statements):
            self.assertNotIn("error", result)

    def test_a_full_follower_costs_no_command_and_catches_up_later(self):
        cluster, (_, other, full) = self.start(50)
        leave_free(cluster, full, MIB // 2)
        until("the follower has noticed", lambda: shortage(cluster, full) == 3)
        for number in range(4 * 180):
            reply = overwrite(cluster, other)
            self.assertEqual(reply.status, 200, (number, reply))

        (cluster.confined_data(full).parent / "ballast").unlink()
        cluster.ready(path="/db/query?q=SELECT+1")
        self.assertEqual(cluster.rows("SELECT n FROM t"), [[250_000]])

    def test_a_leader_that_refuses_a_command_for_its_size_hands_over(self):
        cluster, (leader, other, _) = self.start(500)
        cluster.rows("SELECT n FROM t")
        leave_free(cluster, leader, 3 * 10 * MIB + 150_000)
        until("the leader has noticed", lambda: cluster.request(leader, "/db/backup").status == 507)
        until("a command is taken", lambda: overwrite(cluster, other).status == 200, 25)
        until("another node leads", lambda: role(cluster, leader) != "leader", 25)
        self.assertGreater(shortage(cluster, leader), 0)

    def test_large_replies_to_small_commands_do_not_fill_the_store(self):
        cluster, _ = self.start(400, f"--keep-bytes={8 * MIB}", nodes=1)
        self.execute(cluster, 1, "INSERT INTO t VALUES (1, hex(randomblob(500000)))")
        for _ in range(430):
            self.execute(cluster, 1, "UPDATE t SET id = id + 1 RETURNING n")
        self.assertEqual(cluster.request(1, "/db/backup").status, 200)
        files = cluster.confined_data(1).glob("stores/*/*/*.sqlite")
        self.assertLess(sum(file.stat().st_size for file in files), 170 * MIB)

    def test_large_replies_do_not_fill_a_disk_that_is_smaller_than_the_default_limits(self):
        cluster, _ = self.start(100, nodes=1)
        self.execute(cluster, 1, "INSERT INTO t VALUES (1, hex(randomblob(500000)))")
        for _ in range(300):
            self.execute(cluster, 1, "UPDATE t SET id = id + 1 RETURNING n")

    def test_a_lack_of_inodes_is_named_and_stops_no_node(self):
        cluster, _ = self.start(600, inodes=200)
        rows = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 10000)"
        self.execute(cluster, 1, f"{rows} INSERT INTO t SELECT i, randomblob(1000) FROM n")
        cluster.rows("SELECT count(*) FROM t")
        names = count()

        def leave_inodes(left):
            for node in cluster.nodes:
                disk = cluster.confined_data(node).parent
                for _ in range(os.statvfs(disk).f_favail - left):
                    (disk / f"other-{next(names)}").touch()

        # The floor is four inodes. The warning comes while commands are still taken.
        leave_inodes(14)
        until("the status warns", lambda: "inodes" in cluster.tool_once("status"), 25)
        self.execute(cluster, 1, "DELETE FROM t WHERE id = 1")

        leave_inodes(0)
        until("all have noticed", lambda: all(shortage(cluster, node) == 3 for node in cluster.nodes))
        reply = cluster.request(1, "/db/execute", ["CREATE INDEX i ON t (n)"])
        self.assertEqual(reply.status, 503, reply)
        self.assertIn("inodes", reply.text())

        for node in cluster.nodes:
            for file in cluster.confined_data(node).parent.glob("other-*"):
                file.unlink()
        until("all have room", lambda: all(shortage(cluster, node) == 0 for node in cluster.nodes))
        cluster.ask("/db/execute?timeout_ms=30000", ["CREATE INDEX IF NOT EXISTS i ON t (n)"])
        self.assertEqual(cluster.rows("SELECT name FROM sqlite_schema WHERE type = 'index'"), [["i"]])

    def test_an_upload_that_only_its_receiver_has_room_for_is_refused_before_it_begins(self):
        cluster, (receiver, *others) = self.start(300)
        for node in others:
            leave_free(cluster, node, 50 * MIB)
        upload = cluster.folder / "file.sqlite"
        with closing(sqlite3.connect(upload)) as file:
            rows = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 300)"
            file.execute(f"CREATE TABLE u AS {rows} SELECT randomblob(100000) AS a FROM n")
        reply = cluster.request(receiver, "/db/load", upload.read_bytes())
        self.assertEqual(reply.status, 507, reply)
        self.assertIn("majority", reply.text())
        self.assertEqual(overwrite(cluster, receiver).status, 200)

"""Tables under a low limit on open files. A table has four shards here, and so needs 100 files."""

import socket
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from harness.processes import run

from .cluster import LogServers, lines


def limit_to(cluster, soft, hard):
    """Takes effect at the next start of each node."""
    cluster.wrapper = ["prlimit", f"--nofile={soft}:{hard}"]


def put_table(cluster, name, node=1):
    return cluster.ask(f"/tables/{name}?timeout_ms=50000", {"shards": 4}, method="PUT", node=node)


class OpenFiles(unittest.TestCase):
    def assert_tables(self, cluster, names):
        self.assertEqual([it["name"] for it in cluster.call("/tables")["tables"]], names)

    def test_tables_are_refused_beyond_the_hard_limit(self):
        cluster = self.enterContext(LogServers())
        limit_to(cluster, 128, 1024)
        cluster.start().ready()
        for process in cluster.processes.values():
            self.assertRegex(process.proc("limits").read_text(), r"Max open files +1024 +1024")

        names = [f"t{number:02}" for number in range(23)]
        with ThreadPoolExecutor(4) as threads:
            replies = dict(zip(names, threads.map(lambda name: put_table(cluster, name), names), strict=True))
        made = [name for name, reply in replies.items() if reply.status in (200, 201)]
        self.assertEqual(len(made), 8, replies)
        refused = [name for name in names if name not in made]
        for name in refused:
            self.assertEqual(replies[name].status, 409, replies[name])
            self.assertIn("at least 1125 (`ulimit -n`", replies[name].json()["error"])
        self.assert_tables(cluster, made)

        # What needs no further file still works.
        self.assertEqual(put_table(cluster, made[0], node=2).status, 200)
        cluster.create("/topics/orders", shards=4)
        cluster.append("/topics/orders", lines([("k", 1)]))

        cluster.call(f"/tables/{made[0]}", method="DELETE")
        self.assertEqual(put_table(cluster, refused[0]).json()["generation"], 1)
        cluster.append(f"/tables/{refused[0]}", lines([("k", 1)]))

    def test_the_node_with_the_lowest_limit_decides_also_for_an_operator(self):
        cluster = self.enterContext(LogServers())
        cluster.start(1, 2)
        limit_to(cluster, 256, 256)
        cluster.start(3).ready()
        self.assertIn(put_table(cluster, "first").status, (200, 201))
        cluster.append("/tables/first", lines([("k", 1)]))

        reply = put_table(cluster, "second")
        self.assertEqual(reply.status, 409, reply)
        self.assertIn("node 3 needs 200 open files", reply.json()["error"])
        create = cluster.tool_command("groups", "create", "second", "--machine=table", "--count=4", nodes=[1])
        self.assertIn("node 3 needs 200 open files", run(*create, fails=True))
        self.assert_tables(cluster, ["first"])

    def test_a_table_waits_for_the_files_that_connections_have_taken(self):
        cluster = self.enterContext(LogServers(size=1))
        limit_to(cluster, 256, 256)
        cluster.start().ready()
        descriptors = cluster.processes[1].proc("fd")
        host, port = cluster.http[1].rsplit(":", 1)

        with ThreadPoolExecutor(1) as thread, ExitStack() as connections:
            while len(list(descriptors.iterdir())) < 240:
                connection = connections.enter_context(socket.create_connection((host, int(port))))
                connection.sendall(b"GET /topics HTTP/1.1\r\nHost: localhost\r\n\r\n")
                self.assertTrue(connection.recv(4096))
            put = thread.submit(put_table, cluster, "late")
            cluster.until("the node says why", lambda: "a shard waits to open" in cluster.log(1).read_text())
        self.assertIn(put.result().status, (200, 201))
        cluster.append("/tables/late", lines([("k", 1)]))

    def test_nodes_start_with_more_tables_than_fit(self):
        cluster = self.enterContext(LogServers()).start().ready()
        names = [f"t{number}" for number in range(6)]
        for name in names:
            cluster.create(f"/tables/{name}", shards=4)
            cluster.append(f"/tables/{name}", lines([("k", name)]))
        cluster.create("/topics/orders")

        def assert_served(name):
            self.assertEqual(cluster.call(f"/tables/{name}/rows/k")["value"], name)

        # The 24 stores have 264 files even when they are idle. Only three tables fit now.
        cluster.kill()
        limit_to(cluster, 256, 256)
        cluster.start().ready()
        closed = "(12 in all, from t3.1/0 on)"
        for log in map(cluster.log, cluster.nodes):
            cluster.until("the node says why", lambda log=log: closed in log.read_text())
            self.assertIn("at least 750 (`ulimit -n`", log.read_text())
        cluster.append("/topics/orders", lines([("k", 1)]))
        assert_served("t0")

        # A closed table can be deleted, and an open one leaves its files to the next.
        cluster.call("/tables/t3", method="DELETE")
        cluster.call("/tables/t0", method="DELETE")
        assert_served("t4")

        cluster.kill()
        limit_to(cluster, 500, 500)
        cluster.start().ready()
        for name in ["t1", "t2", "t4", "t5"]:
            assert_served(name)

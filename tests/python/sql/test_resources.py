"""No request exhausts a node's time, memory or disk, or writes outside its data."""

import os
import shutil
import socket
import sqlite3
import unittest
from contextlib import closing, suppress

from harness.ports import HOST, port_of
from harness.waiting import PATIENCE_SECONDS, until

from .cluster import SqlCluster

MIB = 1 << 20
EXECUTE = f"/db/execute?timeout_ms={PATIENCE_SECONDS * 1000}"


def table(rows: int, row_bytes: int) -> str:
    numbers = f"WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {rows})"
    return f"CREATE TABLE t AS {numbers} SELECT zeroblob({row_bytes} + i) AS a FROM n"


def size(cluster: SqlCluster, name: str) -> int:
    total = 0
    for file in cluster.confined_data(1).rglob(name):
        with suppress(FileNotFoundError):
            total += file.stat().st_size
    return total


class Resources(unittest.TestCase):
    def start(self, *flags: str, nodes: int = 1, disk_mib: int | None = None) -> SqlCluster:
        return self.enterContext(SqlCluster(nodes, disk_mib)).serve(*flags)

    def execute(self, cluster: SqlCluster, *statements: str) -> None:
        for result in cluster.results(1, EXECUTE, statements):
            self.assertNotIn("error", result)

    def assert_fails_alone(self, cluster: SqlCluster, runaway: str) -> None:
        reply = cluster.request(1, EXECUTE, ["CREATE TABLE undone (a)", runaway])
        self.assertEqual(reply.status, 422, reply)
        self.execute(cluster, "CREATE TABLE later (a)")
        self.assertEqual(
            cluster.rows("SELECT name FROM sqlite_schema WHERE name IN ('undone', 'later')"), [["later"]]
        )

    def test_a_statement_that_takes_too_long_fails_alone_also_after_a_restart(self) -> None:
        cluster = self.start("--record-limit-ms=2000", nodes=3)
        self.execute(cluster, table(100, 10_000))
        self.assert_fails_alone(cluster, "SELECT max(hex(hex(hex(x.a || y.a || z.a)))) FROM t x, t y, t z")
        cluster.kill()
        cluster.serve()
        self.execute(cluster, "CREATE TABLE undone (a)")

    def test_a_statement_that_needs_too_much_memory_fails_alone(self) -> None:
        cluster = self.start(f"--record-limit-bytes={16 * MIB}", nodes=3)
        self.execute(cluster, table(10, 50_000))
        columns = ", ".join(f"length(group_concat(hex(a), {number}))" for number in range(100))
        self.assert_fails_alone(cluster, f"SELECT {columns} FROM t")

    def test_a_join_that_would_fill_the_disks_fails_alone(self) -> None:
        cluster = self.start(nodes=3, disk_mib=200)
        self.execute(cluster, table(100, 50_000))
        self.assert_fails_alone(cluster, "CREATE TABLE report AS SELECT x.a FROM t x, t y")

    def test_large_sorts_and_updates_need_no_other_folder(self) -> None:
        cluster = self.start()
        self.execute(cluster, table(1000, 8000))
        self.assertEqual(cluster.rows("SELECT count(DISTINCT a) FROM t"), [[1000]])
        self.execute(cluster, "CREATE INDEX by_a ON t (a)", "UPDATE t SET a = length(a)")
        self.assertEqual(cluster.rows("SELECT max(a) FROM t"), [[9000]])

    def test_a_restart_removes_an_unfinished_upload(self) -> None:
        cluster = self.start()
        head = f"POST /db/load HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: {2 * MIB}\r\n\r\n"
        with socket.create_connection((HOST, port_of(cluster.http[1]))) as connection:
            connection.sendall(head.encode() + bytes(MIB))
            until("the upload is in the data directory", lambda: size(cluster, "upload.sqlite") > 0)
            cluster.kill()
        cluster.serve()
        self.assertEqual(size(cluster, "upload.sqlite"), 0)

    def test_what_does_not_fit_is_refused_and_the_node_serves_on(self) -> None:
        cluster = self.start(disk_mib=400)
        self.execute(cluster, table(320, MIB // 8))
        self.execute(cluster, "DELETE FROM t WHERE rowid > 1")
        until("the pages have left the WAL", lambda: size(cluster, "*-wal") <= 16 * MIB)
        # This also waits until the store has given the room of its WAL back.
        self.assertEqual(cluster.request(1, "/db/backup").status, 200)
        with (cluster.confined_data(1).parent / "ballast").open("wb") as ballast:
            os.posix_fallocate(
                ballast.fileno(), 0, shutil.disk_usage(cluster.confined_data(1)).free - 60 * MIB
            )

        # A copy would include the free pages.
        self.assertEqual(cluster.request(1, "/db/backup").status, 507)
        upload = cluster.folder / "file.sqlite"
        with closing(sqlite3.connect(upload)) as file:
            file.execute(table(20, MIB))
        self.assertEqual(cluster.request(1, "/db/load", upload.read_bytes()).status, 507)
        sort = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 900) SELECT zeroblob(1e5 + i) FROM n ORDER BY -i"
        self.assertEqual(cluster.request(1, "/db/query", [sort]).status, 500)
        self.execute(cluster, "INSERT INTO t VALUES (1)")
        self.assertEqual(cluster.rows("SELECT count(*) FROM t"), [[2]])

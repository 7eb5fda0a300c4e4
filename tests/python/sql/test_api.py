"""Uses the service as a client of rqlite does."""

import os
import sqlite3
import unittest
from contextlib import closing

from harness.ports import HOST, port_of
from pyrqlite import dbapi2

from .cluster import SqlCluster


class Api(unittest.TestCase):
    cluster: SqlCluster

    @classmethod
    def setUpClass(cls) -> None:
        cls.cluster = cls.enterClassContext(SqlCluster()).serve()

    def test_pyrqlite_writes_and_reads(self) -> None:
        with closing(dbapi2.connect(host=HOST, port=port_of(self.cluster.http[2]))) as connection:
            cursor = connection.cursor()
            cursor.execute(
                "CREATE TABLE birds (id INTEGER PRIMARY KEY, name TEXT UNIQUE, photo BLOB, grams REAL,"
                " seen TEXT DEFAULT CURRENT_TIMESTAMP, ring INTEGER DEFAULT (random()))"
            )
            cursor.executemany("INSERT INTO birds (name) VALUES (?)", [("dove",), ("wren",)])
            self.assertEqual(cursor.rowcount, 2)
            bird = ("Fischer's ♥", b"\0\xff", 48.5)
            cursor.execute("INSERT INTO birds (name, photo, grams) VALUES (?, ?, ?)", bird)
            self.assertEqual(cursor.lastrowid, 3)
            for level in ("strong", "linearizable", "weak", "none"):
                cursor.execute(
                    "SELECT name, photo, grams FROM birds WHERE id > :id", {"id": 1}, consistency=level
                )
                self.assertEqual([tuple(row) for row in cursor.fetchall()], [("wren", None, None), bird])
            cursor.execute("SELECT count(*), min(name), max(photo) FROM birds")
            self.assertEqual(tuple(cursor.fetchone()), (3, *bird[:2]))
            self.assertEqual(len(cursor.execute("PRAGMA table_info(birds)").fetchall()), 6)
            with self.assertLogs(), self.assertRaisesRegex(sqlite3.Error, "UNIQUE"):
                cursor.execute("UPDATE birds SET name = 'dove'")
        self.assertEqual(len({ring for _, ring in self.cluster.rows("SELECT seen, ring FROM birds")}), 3)

    def test_parameters_and_forms_of_results(self) -> None:
        results = self.cluster.results
        self.assertEqual(
            results(1, "/db/execute", b"CREATE TABLE p (a INT, b);\r\n", Content_Type="text/plain"), [{}]
        )
        insert = [
            ["INSERT INTO p VALUES (?, ?)", True, [1, 255]],
            ["INSERT INTO p VALUES (:a, $b)", {"b": "x'00'", "a": 2}],
        ]
        self.assertEqual(
            results(1, "/db/execute?transaction", [*insert, "SELECT ?"])[2],
            {"error": "parameter 1 (?) has no value"},
        )
        self.assertEqual(
            results(2, "/db/request", [*insert, "SELECT * FROM p"])[1:],
            [
                {"last_insert_id": 2, "rows_affected": 1},
                {"columns": ["a", "b"], "types": ["int", "blob"], "values": [[1, "Af8="], [2, "AA=="]]},
            ],
        )
        self.assertEqual(
            results(3, "/db/query?associative&blob_array", [[True, "SELECT b FROM p WHERE a = ?", 1]]),
            [{"types": {"b": "blob"}, "rows": [{"b": [1, 255]}]}],
        )
        self.assertIn("time", self.cluster.request(1, "/db/query?pretty&timings&q=SELECT+1").json())

    def test_malformed_requests_are_refused(self) -> None:
        for body in (b"", b"\xff", b"SELECT 1", b"[]", [1], [["SELECT ?", [256]]], [["SELECT ?", 2**63]]):
            self.assertEqual(self.cluster.request(1, "/db/execute", body).status, 400, body)
        for path in ("/db/query", "/db/query?q=SELECT+1&level=best", "/db/backup?fmt=sql"):
            self.assertEqual(self.cluster.request(1, path).status, 400, path)

    def test_a_long_number_is_refused_unless_its_float_has_its_digits(self) -> None:
        for number in (25 * 10**18 + 1, 2**64, 2**64 + 1, -(2**63) - 1, 10**30 + 1):
            for path in ("/db/execute", "/db/query"):
                for statement in (["SELECT ?", number], ["SELECT :a", {"a": number}]):
                    reply = self.cluster.request(1, path, [statement])
                    self.assertEqual(reply.status, 400, statement)
                    self.assertIn(f"{number} would be rounded", reply.json()["error"])
        # JavaScript writes the float 2.5e19 as an integer.
        for value in (25 * 10**18, 2.5e19, str(2**64 + 1)):
            [result] = self.cluster.results(1, "/db/query", [["SELECT ?", value]])
            self.assertEqual(result["values"], [[value]])

    def test_atomic_makes_a_transaction(self) -> None:
        self.cluster.results(1, "/db/execute", ["CREATE TABLE atoms (n)"])
        self.cluster.request(1, "/db/execute?atomic=true", ["INSERT INTO atoms VALUES (1)", "NONSENSE"])
        [result] = self.cluster.results(1, "/db/query", ["SELECT count(*) FROM atoms"])
        self.assertEqual(result["values"], [[0]])

    def test_each_route_refuses_an_unknown_parameter(self) -> None:
        for path in ("/db/execute", "/db/request", "/db/query", "/db/load"):
            reply = self.cluster.request(1, f"{path}?transacton", ["SELECT 1"])
            self.assertIn("the nearest known one is `transaction`", reply.json()["error"], path)
        for path in ("/db/query", "/db/backup", "/readyz", "/nodes"):
            self.assertEqual(self.cluster.request(1, f"{path}?q=SELECT+1&levle=none").status, 400, path)
        self.cluster.results(1, "/db/execute?queue&wait&timeout=5s", ["SELECT 1"])

    def test_a_key_takes_effect_once_although_all_nodes_are_killed(self) -> None:
        cluster, insert = self.cluster, ["INSERT INTO once VALUES (random()) RETURNING a"]
        cluster.results(1, "/db/execute", ["CREATE TABLE once (a NOT NULL)"])
        first = cluster.results(1, "/db/execute", insert, Idempotency_Key="one")
        cluster.results(1, "/db/execute", ["DELETE FROM once", "INSERT OR ROLLBACK INTO once VALUES (NULL)"])
        cluster.kill()
        cluster.serve()
        self.assertEqual(cluster.results(2, "/db/execute", insert, Idempotency_Key="one"), first)
        self.assertEqual(
            cluster.request(3, "/db/execute", ["DELETE FROM once"], Idempotency_Key="one").status, 422
        )
        self.assertEqual(cluster.rows("SELECT a FROM once"), first[0]["values"])

    def test_a_large_file_is_loaded_and_its_backup_opens(self) -> None:
        cluster, path = self.cluster, self.cluster.folder / "file.sqlite"
        rows = [(3 * number, os.urandom(100_000)) for number in range(180)]
        with closing(sqlite3.connect(path)) as file, file:
            file.executescript("PRAGMA journal_mode = WAL; CREATE TABLE big (data)")
            file.executemany("INSERT INTO big (rowid, data) VALUES (?, ?)", rows)
        self.assertEqual(cluster.results(1, "/db/load", path.read_bytes()), [{"rows_affected": 180}])
        for bad in (b"", b"\x89PNG\r\n\x1a\n\0", path.read_bytes()[:8192]):
            self.assertEqual(cluster.request(1, "/db/load", bad).status, 400)
        path.write_bytes(cluster.request(2, "/db/backup").body)
        with closing(sqlite3.connect(path)) as file:
            self.assertEqual(file.execute("PRAGMA integrity_check").fetchall(), [("ok",)])
            self.assertTrue(file.execute("SELECT rowid, data FROM big").fetchall() == rows)
            file.executescript("DELETE FROM big WHERE rowid > 0; VACUUM")

        # A repeat of a load must not undo the writes since.
        for count in (2, 3):
            cluster.results(3, "/db/load", path.read_bytes(), Idempotency_Key="load")
            cluster.results(3, "/db/execute", ["INSERT INTO big VALUES (1)"])
            self.assertEqual(cluster.rows("SELECT count(*) FROM big"), [[count]])
        self.assertEqual(cluster.rows("SELECT name FROM sqlite_schema ORDER BY 1"), [["big"]])

    def test_nodes_warn_of_another_version_of_sqlite(self) -> None:
        def warned() -> list[bool]:
            self.cluster.rows("SELECT 1")
            return ["versions of SQLite" in self.cluster.log(node).read_text() for node in self.cluster.nodes]

        self.cluster.results(1, "/db/execute", ["SELECT 1"])
        self.assertEqual(warned(), [False] * 3)
        self.cluster.request(1, "/commands", {"Run": {"statements": [], "sqlite": 3_040_000}})
        self.assertEqual(warned(), [True] * 3)

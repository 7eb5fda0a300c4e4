"""A test whose cluster follows tables with the columns of the program's `Item`."""

import json
import re
import unittest
from typing import Any
from urllib.parse import quote

from harness.postgres import Postgres

from .cluster import SourceCluster

# All but `id`. The program does not read the padding.
COLUMNS = [
    "part int NOT NULL DEFAULT 0",
    "count int DEFAULT 0",
    "body text",
    "document jsonb",
    "padding text",
]

# A text that PostgreSQL cannot compress, and so stores outside of its row.
LARGE = """CREATE FUNCTION large(seed int) RETURNS text IMMUTABLE
    RETURN (SELECT string_agg(md5(seed || '/' || n), '') FROM generate_series(1, 70) n)"""


class Items(unittest.TestCase):
    def setUp(self) -> None:
        settings = ["max_replication_slots=40", "max_wal_senders=60", "IntervalStyle=iso_8601"]
        self.postgres = self.enterContext(Postgres(*settings))
        self.sql = self.postgres.sql
        self.sql(LARGE)

    def create(self, rest: str = "", key: str = "int") -> None:
        self.sql(f"CREATE TABLE items (id {key} PRIMARY KEY, {', '.join(COLUMNS)}) {rest}")

    def start(self, *flags: str, size: int = 1, role: str = "test") -> None:
        url = self.postgres.url.replace("test@", f"{role}@")
        flags = (f"--postgres={url}", "--with=items", *(flags or ["--mirrors=items"]))
        self.cluster = self.enterContext(SourceCluster("pgbench", *flags, size=size)).start()
        self.cluster.ready()

    def slots(self) -> str:
        """A fresh copy has a new slot."""
        return self.sql("SELECT slot_name FROM pg_replication_slots ORDER BY 1")

    def stored(self, table: str) -> list[Any]:
        values: list[Any] = []
        after = ""
        while page := self.cluster.find(f"/tables/{table}/rows{after}")["rows"]:
            values += [row["value"] for row in page]
            after = f"?after={quote(json.dumps(page[-1]['key']))}"
        return values

    def assert_equal_soon(self, table: str = "items") -> None:
        def in_order(rows: list[Any]) -> list[Any]:
            return sorted(rows, key=lambda row: (row["id"], row["part"]))

        columns = "format('%s', id) id, part, count, body AS text, document, to_json(t) -> 'doubled' doubled"
        expected = in_order(self.postgres.rows(f"(SELECT {columns} FROM {table} t)"))
        if in_order(self.stored(table)) != expected:
            self.cluster.feed(table, lambda _: in_order(self.stored(table)) == expected)

    def change(self, statements: str) -> None:
        self.sql(statements)
        self.assert_equal_soon()

    def assert_no_copy_after(self, *statements: str) -> None:
        slots = self.slots()
        # A node that starts reads the catalog at once.
        self.cluster.kill(1)
        for statement in statements:
            self.sql(statement)
        self.cluster.start(1)
        for _ in range(3):
            self.change("UPDATE items SET count = count + 1")
        self.assertEqual(self.slots(), slots)

    def error(self, words: str, state: str = "failing", table: str = "items") -> str:
        row = self.cluster.feed(table, lambda row: row["state"] == state and words in row["last_error"])
        return str(row["last_error"])

    def follow_advice(self, words: str, state: str = "failing") -> None:
        self.sql(re.findall("`(.*?)`", self.error(words, state))[0])

"""The base of the tests of loads: a server, and the program `warehouse`."""

import unittest
from pathlib import Path
from typing import Any

from harness.cluster import Cluster
from harness.postgres import Postgres
from harness.processes import run


class Loading(unittest.TestCase):
    def setUp(self) -> None:
        settings = ["log_statement=ddl", "timezone=UTC", "max_prepared_transactions=1"]
        self.postgres = self.enterContext(Postgres(*settings))
        self.sql = self.postgres.sql

    def start(self, *flags: str, size: int = 1, url: str | None = None) -> Cluster:
        cluster = Cluster("warehouse", f"--postgres={url or self.postgres.url}", *flags, size=size)
        self.cluster = self.enterContext(cluster).start().ready()
        return self.cluster

    def sell(self, cents: int, node: int | None = None, **more: object) -> None:
        sale = {"customer": f"c{cents}", "cents": cents, **more}
        self.cluster.call("/topics/sales", sale, node=node, headers={"Idempotency-Key": f"sale-{cents}"})

    def put(self, key: str, **value: object) -> None:
        self.cluster.call("/tables/rows/commands", {"put": {"key": key, "value": value}})

    def delete(self, key: str) -> None:
        self.cluster.call("/tables/rows/commands", {"delete": {"key": key}})

    def rows(self, table: str) -> list[Any]:
        return self.postgres.rows(table) if self.sql(f"SELECT to_regclass($${table}$$)") else []

    def shows(self, table: str, key: str, value: str, expected: dict[Any, Any]) -> None:
        """Waits until two columns have exactly the items of a dictionary."""

        def is_equal() -> bool:
            rows = self.rows(table)
            return len(rows) == len(expected) and {row[key]: row.get(value) for row in rows} == expected

        self.cluster.until(f"{table} has {str(expected)[:200]}", is_equal)

    def error(self, words: str, feed: str | None = None) -> str:
        """Waits until the error of any shard has these words."""

        def error() -> str | None:
            rows = self.cluster.tool("feeds")["feeds"]
            errors = (row["last_error"] or "" for row in rows if feed in (None, row["feed"]))
            return next((error for error in errors if words in error), None)

        return self.cluster.until(f"a feed says {words}", error)

    def advice(self, words: str, feed: str | None = None) -> str:
        """The statements in the error of any shard."""
        return self.error(words, feed).split("`")[1]

    def fill_mirror(self, cents: int) -> dict[str, int]:
        expected = dict.fromkeys("abcdefgh", cents)
        for key in expected:
            self.put(key, cents=cents)
        return expected

    def sell_and_see(self, count: int, first: int = 0, table: str = "sales") -> None:
        """Makes the sales up to `count`, and waits until the table has exactly those from `first` on."""
        for cents in range(count):
            self.sell(cents)
        self.shows(table, "cents", "customer", {cents: f"c{cents}" for cents in range(first, count)})

    def dump(self, *options: str) -> Path:
        file = self.postgres.folder / "dump"
        run(
            self.postgres.programs / "pg_dump",
            self.postgres.url,
            "--format=custom",
            f"--file={file}",
            *options,
        )
        return file

    def restore(self, file: Path, url: str | None = None) -> None:
        options = ["--clean", "--if-exists", "--single-transaction", f"--dbname={url or self.postgres.url}"]
        run(self.postgres.programs / "pg_restore", *options, file)

    def back_up(self) -> Path:
        """Returns the folder of a new backup of the cluster."""
        backups = self.cluster.folder / "backups"
        backups.mkdir()
        self.cluster.tool("export", f"--out={backups}")
        return next(path for path in backups.iterdir() if path.is_dir())

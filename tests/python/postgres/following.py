"""A test with one server, whose table a cluster follows."""

import re
import signal
import unittest

from harness.postgres import Postgres

from .cluster import ACCOUNTS, SourceCluster


class Following(unittest.TestCase):
    def setUp(self) -> None:
        self.postgres = self.enterContext(Postgres())
        self.sql = self.postgres.sql
        self.sql(ACCOUNTS)
        self.insert(1)

    def start(self, url: str | None = None) -> None:
        flag = f"--postgres={url or self.postgres.url}"
        self.cluster = self.enterContext(SourceCluster("pgbench", flag, size=1)).start()

    def follow(self, url: str | None = None) -> None:
        self.start(url)
        self.assert_equal_soon()
        self.insert(2)
        self.assert_equal_soon()

    def insert(self, aid: int) -> None:
        self.sql(f"INSERT INTO pgbench_accounts VALUES ({aid})")

    def restart_postgres(self, line: str = "true") -> None:
        self.postgres.stop(signal.SIGINT)
        self.postgres.shell(line)
        self.postgres.start()

    def keys(self) -> list[int]:
        return [row["aid"] for row in self.cluster.rows("accounts")]

    def assert_equal_soon(self) -> None:
        expected = self.postgres.rows("(SELECT aid, bid, abalance, filler FROM pgbench_accounts ORDER BY 1)")
        self.cluster.feed(
            "accounts", lambda row: row["state"] == "running" and self.cluster.rows("accounts") == expected
        )

    def remedy(self, state: str, words: str) -> str:
        row = self.cluster.feed("accounts", lambda row: row["state"] == state and words in row["last_error"])
        self.assertEqual(row["kind"], "source")
        return str(re.findall("`(.*?)`", row["last_error"])[-1])

    def assert_lost_until_reset(self, words: str, keys: list[int]) -> None:
        command = self.remedy("lost", words)
        self.assertEqual(self.keys(), keys)
        self.cluster.tool(*command.split()[1:])
        self.insert(99)
        self.assert_equal_soon()

    def failure(self, words: str) -> None:
        self.cluster.feed("accounts", lambda row: row["state"] == "failing" and words in row["last_error"])

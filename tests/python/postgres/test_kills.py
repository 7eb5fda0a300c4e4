"""pgbench, with kills of nodes and of PostgreSQL, also during the first copy."""

import os
import random
import signal
import time
import unittest

from harness.postgres import Postgres
from harness.waiting import until

from .cluster import SourceCluster

KEYS = {"accounts": "aid", "tellers": "tid", "branches": "bid", "history": "hid"}
ACCOUNT_COUNT = 100_000


class Kills(unittest.TestCase):
    def setUp(self):
        self.random = random.Random(os.environ.get("LOVEBIRD_SEED", "1"))
        self.postgres = self.enterContext(Postgres())
        self.assertEqual(self.postgres.pgbench("--initialize").wait(), 0)
        self.postgres.sql("ALTER TABLE pgbench_history ADD hid serial PRIMARY KEY")
        for table in KEYS:
            self.postgres.sql(f"ALTER TABLE pgbench_{table} REPLICA IDENTITY FULL")
        self.start_load()
        flags = [f"--postgres={self.postgres.url}", "--with=accounts,changes,others,job"]
        self.cluster = self.enterContext(SourceCluster("pgbench", *flags)).start()

    def start_load(self):
        self.load = self.postgres.pgbench("--no-vacuum", "--client=4", "--rate=100", "--time=3600")

    def kill_postgres(self):
        self.postgres.stop()
        self.load.wait()
        self.postgres.start()
        self.start_load()

    def kill_the_sources_node(self):
        node = self.cluster.feed("accounts")["node"]
        self.cluster.kill(node)
        self.cluster.feed("accounts", lambda row: row["node"] != node)
        self.cluster.start(node)

    def kill_some_nodes(self):
        nodes = self.random.sample([1, 2, 3], self.random.randint(1, 3))
        self.cluster.kill(*nodes)
        self.cluster.start(*nodes)

    def freeze_the_sources_node(self):
        process = self.cluster.processes[self.cluster.feed("accounts")["node"]]
        process.send_signal(signal.SIGSTOP)
        time.sleep(self.random.uniform(2, 8))
        process.send_signal(signal.SIGCONT)

    def test_the_tables_end_equal_and_the_topic_has_each_change_once(self):
        end = time.monotonic() + int(os.environ.get("LOVEBIRD_SECONDS", "300"))
        for fault in [self.kill_postgres, self.kill_the_sources_node]:
            before = self.cluster.feed("accounts")["cursor"]
            copied = self.cluster.feed("accounts", lambda row, before=before: row["cursor"] > before)[
                "cursor"
            ]
            self.assertLess(copied, ACCOUNT_COUNT, "the first copy is still running")
            fault()
        faults = [
            self.kill_postgres,
            self.kill_the_sources_node,
            self.kill_some_nodes,
            self.freeze_the_sources_node,
        ]
        count = 2
        while time.monotonic() < end:
            time.sleep(self.random.uniform(3, 15))
            self.random.choice(faults)()
            count += 1
        # The last rows below must come through the stream.
        streams = "SELECT count(*) FROM pg_stat_replication WHERE state <> 'startup'"
        until("all copies have ended", lambda: self.postgres.sql(streams) == "5", 900)
        self.load.kill()
        clients = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'pgbench'"
        self.cluster.until("the load has ended", lambda: self.postgres.sql(clients) == "0")
        print(f"{count} faults, {self.postgres.sql('SELECT count(*) FROM pgbench_history')} transactions")

        for table, key in KEYS.items():
            # Once this row has arrived, all others have.
            row = "VALUES (0, 0, 0)" if table == "accounts" else f"({key}) VALUES (0)"
            self.postgres.sql(f"INSERT INTO pgbench_{table} {row}")
            until(
                f"{table} is complete", lambda table=table: self.cluster.find(f"/tables/{table}/rows/0"), 900
            )
            self.assert_equal(self.cluster.rows(table), table)
        self.assert_equal(self.replay_topic(), "accounts")
        until("the job is complete", self.job_has_no_lag, 900)
        pages = (self.look_up(range(first, first + 5000)) for first in range(0, ACCOUNT_COUNT + 1, 5000))
        self.assert_equal([row for page in pages for row in page if row], "accounts")

    def job_has_no_lag(self):
        inputs = [row for row in self.cluster.tool("feeds")["feeds"] if row["feed"].startswith("lookup")]
        return all(row["lag_records"] == 0 for row in inputs) and self.look_up([0])[0]

    def look_up(self, keys):
        return self.cluster.find("/jobs/lookup/queries", list(keys))["answers"][0]

    def replay_topic(self):
        rows = {}
        for change in self.cluster.changes(1, 0):
            row = change.get("insert") or change["update"]["after"]
            self.assertEqual(rows.get(row["aid"]), change.get("update", {}).get("before"))
            rows[row["aid"]] = row
            if row["aid"] == 0:
                break
        return list(rows.values())

    def assert_equal(self, rows, table):
        expected = {row[KEYS[table]]: row for row in self.postgres.rows(f"pgbench_{table}")}
        for row in rows:
            self.assertEqual(row, expected.pop(row[KEYS[table]], None))
        self.assertEqual(len(expected), 0, f"rows of {table} are missing")

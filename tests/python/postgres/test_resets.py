"""What a join and the metrics show while a source is paused and reset."""

import re

from .cluster import SourceCluster
from .following import Following

ROWS = 300


class Resets(Following):
    def test_a_join_keeps_an_unchanged_row_and_loses_a_deleted_one(self):
        self.sql(f"INSERT INTO pgbench_accounts SELECT generate_series(2, {ROWS})")
        flags = (f"--postgres={self.postgres.url}", "--with=accounts,job")
        cluster = self.enterContext(SourceCluster("pgbench", *flags, size=1)).start().ready()
        cluster.feed("accounts", lambda row: row["lag_records"] == 0)

        def joined():
            [rows] = cluster.call("/jobs/lookup/queries", [1, ROWS, ROWS + 1])["answers"]
            return [row["aid"] for row in rows if row]

        cluster.until("the job has the table", lambda: joined() == [1, ROWS])
        cluster.tool("feeds", "pause", "accounts")
        self.sql(f"UPDATE pgbench_accounts SET aid = {ROWS + 1} WHERE aid = 1")
        cluster.tool("feeds", "reset", "accounts", "--from=first")
        cluster.tool("feeds", "resume", "accounts")
        cluster.until("the job has the new copy", lambda: joined() == [ROWS, ROWS + 1])

        # Two copies and one delete leave no command that could have taken an unchanged row from the join.
        idle = cluster.feed("accounts", lambda row: row["lag_records"] == 0)
        self.assertEqual(idle["cursor"], 2 * ROWS + 1)

    def test_the_metric_has_the_wal_of_a_paused_source_until_its_removal(self):
        def retained():
            line = r'^lovebird_source_retained_bytes\{.*feed="accounts".* (\S+)$'
            [value] = re.findall(line, self.cluster.send(1, "/metrics").text(), re.MULTILINE)
            return float(value)

        self.follow()
        self.cluster.tool("feeds", "pause", "accounts")
        self.sql("CREATE TABLE other AS SELECT generate_series(1, 100000)")
        self.cluster.until("the metric has the WAL", lambda: retained() > 5_000_000)
        self.cluster.tool("feeds", "remove", "accounts")
        self.cluster.until("nothing is retained", lambda: retained() == 0)

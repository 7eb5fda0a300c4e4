"""Two clusters write into one database, through loads and through the plain sink."""

from .loading import Loading

FEEDS = ("sales", "customers")
CHANGED = "its cursor_key has been added, changed or removed"


class Cursors(Loading):
    def setUp(self):
        super().setUp()
        self.sql("CREATE SCHEMA staging")

    def has(self, count, schema="public"):
        """Makes the sales up to `count`, and waits until both feeds have written each of them once."""
        self.sell_and_see(count, table=f"{schema}.sales")
        self.shows(f"{schema}.customers", "customer", "none", {f"c{cents}": None for cents in range(count)})

    def cursors(self):
        return self.sql("SELECT * FROM lovebird_cursors WHERE source ~ '^(sales|customers)/' ORDER BY 1")

    def test_a_key_gives_a_cluster_its_own_cursors(self):
        production = self.start("--customers")
        self.has(4)
        before = self.cursors()
        self.start("--customers", "--schema=staging", "--cursor-key=staging")
        self.sell_and_see(2, table="staging.sales")
        self.sql(self.advice("If it is the feed of another cluster", "customers"))
        self.has(6, "staging")
        self.cluster.tool("feeds", "reset", "sales", "--from=first", "--even-healthy")
        self.has(8, "staging")
        self.assertEqual(self.cursors(), before)
        self.cluster = production
        self.has(12)

    def test_a_reset_takes_the_cursor_of_another_cluster_only_after_a_statement(self):
        production = self.start("--customers")
        self.has(4)
        # These cursors are from an earlier release, and their feeds are idle.
        owners = "FROM lovebird_cursors WHERE source ~ '^owner of (sales|customers)/'"
        self.sql(f"DELETE {owners}")
        self.cluster.until("each has an owner", lambda: self.sql(f"SELECT count(*) {owners}") == "4")
        before = self.cursors()

        # A load also tells two clusters with the same name apart, by their tables.
        for name, feeds in [("warehouse", ["sales"]), ("staging", FEEDS)]:
            self.start("--customers", "--schema=staging", f"--cluster={name}")
            for cents in range(4):
                self.sell(cents)
            for feed in feeds:
                self.error("the feed is lost", feed)
                self.cluster.tool("feeds", "reset", feed, "--from=first", "--even-healthy")
                self.error("belongs to the cluster warehouse", feed)
        self.assertEqual(self.cursors(), before)

        production.kill()
        for feed in FEEDS:
            self.sql(self.advice("belongs to", feed))
        self.has(4, "staging")

    def test_a_restored_cluster_keeps_the_rows_of_its_cursors(self):
        self.start("--customers", "--cursor-key=production")
        self.has(4)
        rows = "SELECT source FROM lovebird_cursors ORDER BY 1"
        before = self.sql(rows)
        self.cluster.restore(self.back_up()).start().ready()
        self.has(8)
        self.assertEqual(self.sql(rows), before)

    def stops_on_all_shards(self, feeds):
        def has_stopped():
            rows = [row for row in self.cluster.tool("feeds")["feeds"] if row["feed"] in feeds]
            return len(rows) == 2 * len(feeds) and all(CHANGED in (row["last_error"] or "") for row in rows)

        self.cluster.until("all shards stop", has_stopped)

    def test_a_change_of_the_key_stops_all_shards_until_it_is_undone(self):
        for before, after in [(None, "late"), ("early", "late"), ("early", None)]:
            flags = {key: [f"--cursor-key={key}"] if key else [] for key in (before, after)}
            self.sql("DROP TABLE IF EXISTS sales, mirror, customers, lovebird_cursors")
            with self.subTest(before=before, after=after), self.start("--customers", *flags[before]):
                # The other shard has no cursor yet.
                self.has(1)
                self.cluster.kill()
                self.cluster.flags = [flag for flag in self.cluster.flags if flag not in flags[before]]
                self.cluster.start(flags=flags[after]).ready()
                for cents in range(8):
                    self.sell(cents)
                self.stops_on_all_shards(FEEDS)
                self.cluster.kill()
                self.cluster.start(flags=flags[before]).ready()
                self.has(11)

    def test_a_key_that_is_added_after_a_restore_delivers_nothing_twice(self):
        self.start("--customers")
        self.has(8)
        backup = self.back_up()
        for name in ("warehouse", "renamed"):
            self.cluster.restore(backup, name=name)
            self.cluster.start(flags=[f"--cluster={name}", "--cursor-key=late"]).ready()
            self.stops_on_all_shards(FEEDS)
        self.cluster.kill()
        self.cluster.start(flags=["--cluster=renamed"]).ready()
        self.has(12)

    def test_a_moved_table_keeps_its_cursors(self):
        self.start()
        # One shard of the mirror stays before its first record.
        self.put("a", cents=1)
        self.sell_and_see(4)
        owners = "SELECT count(*) FROM lovebird_cursors WHERE source ^@ 'owner of' AND cursor ~ '{}'"
        self.cluster.until("all shards have begun", lambda: self.sql(owners.format("table")) == "4")
        self.cluster.kill()
        self.sql("ALTER TABLE sales SET SCHEMA staging; ALTER TABLE mirror SET SCHEMA staging")
        self.cluster.start(flags=["--schema=staging"]).ready()
        self.shows("staging.mirror", "_key", "cents", self.fill_mirror(2))
        self.cluster.until("idle shards note it too", lambda: self.sql(owners.format("staging")) == "4")
        self.sell_and_see(8, table="staging.sales")

    def test_feeds_go_on_if_the_table_of_cursors_takes_only_the_rows_of_an_earlier_release(self):
        earlier = "source ~ '^(table of )?(sales|mirror|customers)/'"
        self.sql("CREATE ROLE loader LOGIN; GRANT CREATE ON SCHEMA public TO loader")
        self.start("--customers", url=self.postgres.url.replace("test@", "loader@"))
        self.has(1)
        self.cluster.kill()
        self.sql(f"""DELETE FROM lovebird_cursors WHERE NOT {earlier};
            ALTER TABLE lovebird_cursors ADD CHECK ({earlier})""")
        self.cluster.start().ready()
        self.has(8)
        self.shows("mirror", "_key", "cents", self.fill_mirror(1))
        self.assertIn("The feed goes on, but can lose rows", self.cluster.log(1).read_text())

    def test_a_key_does_not_let_two_clusters_share_a_table(self):
        self.start()
        expected = self.fill_mirror(1)
        self.shows("mirror", "_key", "cents", expected)
        self.start("--cursor-key=staging")
        self.stops_on_all_shards(["mirror"])
        self.error("give this load another table")
        self.shows("mirror", "_key", "cents", expected)

    def test_an_invalid_key_is_refused(self):
        self.start("--cursor-key=it's/0")
        self.error("cursor_key is an invalid name")

"""Two clusters write into one database, through loads and through the plain sink."""

from .loading import Loading

FEEDS = ("sales", "customers")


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
        self.has(6, "staging")
        self.cluster.tool("feeds", "reset", "sales", "--from=first")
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
                self.cluster.tool("feeds", "reset", feed, "--from=first")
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

    def test_a_feed_whose_key_has_changed_delivers_nothing_twice(self):
        self.start("--customers")
        self.has(4)
        self.cluster.kill()
        self.cluster.start(flags=["--cursor-key=late"]).ready()
        for feed in FEEDS:
            self.error("its cursor_key has been added, changed or removed", feed)
        self.cluster.kill()
        self.cluster.start().ready()
        self.has(8)

    def test_a_key_does_not_let_two_clusters_share_a_table(self):
        self.start()
        expected = self.fill_mirror(1)
        self.shows("mirror", "_key", "cents", expected)
        self.start("--cursor-key=staging")
        for shard in (0, 1):
            self.error(f"the cursor mirror/{shard} has the same name and the same table")
        self.shows("mirror", "_key", "cents", expected)

    def test_an_invalid_key_is_refused(self):
        self.start("--cursor-key=it's/0")
        self.error("cursor_key is an invalid name")

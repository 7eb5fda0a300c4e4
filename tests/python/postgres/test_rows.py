"""A source with whole old rows, while the columns of its table change."""

from .following import Following


class Rows(Following):
    def test_a_rewrite_causes_a_fresh_copy(self):
        self.follow()
        self.sql("ALTER TABLE pgbench_accounts ALTER abalance TYPE int USING abalance + 500")
        self.insert(3)
        self.assert_equal_soon()

    def test_maintenance_causes_none(self):
        self.follow()
        slots = "SELECT slot_name FROM pg_replication_slots ORDER BY 1"
        before = self.sql(slots)
        # A node that starts reads the catalog at once.
        self.cluster.kill(1)
        self.sql("VACUUM FULL pgbench_accounts")
        self.cluster.start(1)
        self.insert(3)
        self.assert_equal_soon()
        self.assertEqual(self.sql(slots), before)

    def test_an_optional_field_does_not_become_null_when_its_column_is_renamed(self):
        self.sql(
            "ALTER TABLE pgbench_accounts ALTER filler SET DEFAULT 'x'; UPDATE pgbench_accounts SET filler = 'x'"
        )
        self.follow()
        self.sql("ALTER TABLE pgbench_accounts RENAME filler TO note; UPDATE pgbench_accounts SET bid = 2")
        self.failure("the column filler of the table public.pgbench_accounts is now called note")
        self.assertEqual([row["filler"] for row in self.cluster.rows("accounts")], ["x", "x"])

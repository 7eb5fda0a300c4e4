"""Partitions come and go. Only those that take rows along cost a fresh copy."""

from .following import Following
from .items import COLUMNS, Items

PARTITIONS = f"""
    CREATE TABLE low PARTITION OF items FOR VALUES FROM (0) TO (10);
    CREATE TABLE high PARTITION OF items FOR VALUES FROM (10) TO (20) PARTITION BY LIST (id);
    CREATE TABLE turned ({", ".join(reversed(COLUMNS))}, id int NOT NULL);
    ALTER TABLE high ATTACH PARTITION turned DEFAULT"""
FILL = "INSERT INTO items (id, body) SELECT n, large(n) FROM unnest('{1, 2, 13, 14}'::int[]) n"
LOOSE = "CREATE TABLE loose (LIKE items INCLUDING ALL)"
ATTACH = "ALTER TABLE items ATTACH PARTITION loose FOR VALUES FROM (20) TO (30)"
UNLOGGED_WRITE = "ALTER TABLE {0} SET UNLOGGED; UPDATE {0} SET count = count + 1; ALTER TABLE {0} SET LOGGED"


class Partitions(Items):
    def setUp(self):
        super().setUp()
        self.create("PARTITION BY RANGE (id)")
        self.sql(f"{PARTITIONS}; {FILL}")

    def test_moves_new_partitions_and_a_whole_truncate_need_no_copy(self):
        self.sql("CREATE ROLE plain LOGIN REPLICATION; GRANT SELECT ON items TO plain")
        self.start(role="plain")
        self.follow_advice("may not publish")
        self.assert_equal_soon()
        slots = self.slots()
        self.change("UPDATE items SET id = 19 - id; UPDATE items SET count = 1")
        self.change(f"{LOOSE}; {ATTACH}; UPDATE items SET id = id + 10")
        self.cluster.kill(1)
        self.sql(f"TRUNCATE items; {FILL}")
        self.sql("CREATE TABLE rest PARTITION OF items DEFAULT")
        self.sql("UPDATE items SET id = id + 20; DELETE FROM items WHERE id = 33")
        self.cluster.start(1)
        for _ in range(3):
            self.change("UPDATE items SET count = count + 1")
        self.assertEqual(self.slots(), slots)

    def test_rows_that_come_or_go_with_their_partition(self):
        self.start()
        self.assert_equal_soon()
        detach = "ALTER TABLE items DETACH PARTITION loose"
        for statements in [
            f"{LOOSE}; INSERT INTO loose VALUES (21); {ATTACH}; INSERT INTO items VALUES (22)",
            f"{detach}; UPDATE loose SET body = large(id); {ATTACH}",
            f"{detach} CONCURRENTLY",
            f"{ATTACH}; UPDATE items SET count = 7",
            "TRUNCATE low",
            "CREATE TABLE brief PARTITION OF items DEFAULT; UPDATE items SET id = 99 WHERE id = 21; DROP TABLE brief",
            "DROP TABLE high",
        ]:
            self.change(statements)

    def test_each_partition_needs_its_identity_before_any_is_published(self):
        self.sql("ALTER TABLE items REPLICA IDENTITY FULL; ALTER TABLE turned REPLICA IDENTITY NOTHING")
        self.sql("CREATE PUBLICATION other FOR TABLE low (id)")
        self.start("--rows=items")
        self.assertNotIn("IDENTITY FULL", self.error("the publication other"))
        self.sql("UPDATE items SET count = 1; DROP PUBLICATION other")
        self.follow_advice("ALTER TABLE public.turned REPLICA IDENTITY FULL")
        self.assert_equal_soon()
        self.change("UPDATE items SET id = 19 - id")

    def test_the_source_yields_to_a_partition_without_an_identity(self):
        self.start()
        self.assert_equal_soon()
        self.sql("ALTER TABLE turned REPLICA IDENTITY NOTHING")
        self.error("on public.turned, because the table has no replica identity", "lost")
        self.sql("UPDATE items SET count = 1")

    def test_an_unlogged_partition(self):
        self.start()
        self.assert_equal_soon()
        self.sql("ALTER TABLE low SET UNLOGGED; UPDATE items SET count = 1")
        self.follow_advice("the partition public.low of the table public.items is unlogged", "lost")
        self.cluster.tool("feeds", "resume", "items")
        self.assert_equal_soon()

    def test_a_partition_that_is_logged_again_before_the_source_looks(self):
        self.start()
        self.assert_equal_soon()
        self.assert_no_copy_after("VACUUM FULL items", "CLUSTER low USING low_pkey")
        self.change(UNLOGGED_WRITE.format("low"))
        self.change(f"{LOOSE}; {ATTACH}; INSERT INTO items VALUES (21); {UNLOGGED_WRITE.format('loose')}")

    def add_partition_without_toast(self):
        plain = ", ".join(f"ALTER {column} SET STORAGE PLAIN" for column in ["body", "document", "padding"])
        self.sql(f"ALTER TABLE ONLY items {plain}; {LOOSE}; {ATTACH}; INSERT INTO items VALUES (21)")
        self.assertEqual(self.sql("SELECT reltoastrelid FROM pg_class WHERE relname = 'loose'"), "0")

    def test_a_mirror_notices_unlogged_writes_without_a_toast_table(self):
        self.add_partition_without_toast()
        self.start()
        self.assert_equal_soon()
        self.change(UNLOGGED_WRITE.format("loose"))

    def test_a_source_of_whole_rows_tells_unlogged_writes_from_maintenance(self):
        self.add_partition_without_toast()
        for leaf in ["low", "turned", "loose"]:
            self.sql(f"ALTER TABLE {leaf} REPLICA IDENTITY FULL")
        self.start("--rows=items")
        self.assert_equal_soon()
        self.assert_no_copy_after("VACUUM FULL items", f"TRUNCATE items; {FILL}")
        self.change(UNLOGGED_WRITE.format("low"))

    def test_a_server_that_was_restored_to_before_a_partition_deletes_no_row(self):
        def restart_postgres(line):
            self.postgres.stop()
            self.postgres.shell(line)
            self.postgres.start()

        self.start()
        self.assert_equal_soon()
        restart_postgres("cp -a data backup")
        self.change(f"{LOOSE}; {ATTACH}; INSERT INTO items VALUES (21)")
        rows = self.stored("items")
        self.cluster.kill(1)
        restart_postgres("rm -r data; mv backup data")
        self.sql("CREATE TABLE other AS SELECT generate_series(1, 50000)")
        self.cluster.start(1)
        self.error("after its restore", "lost")
        self.assertEqual(self.stored("items"), rows)

    def test_a_publication_with_another_table(self):
        self.sql(f"{LOOSE}; CREATE PUBLICATION lovebird_items FOR TABLE items, loose")
        self.start()
        self.follow_advice("has the table loose")
        self.assert_equal_soon()


class WholeRows(Following):
    def test_a_partitioned_table_loses_a_partition(self):
        self.sql("""ALTER TABLE pgbench_accounts RENAME TO rest;
            CREATE TABLE pgbench_accounts (LIKE rest INCLUDING ALL) PARTITION BY HASH (aid);
            ALTER TABLE pgbench_accounts ATTACH PARTITION rest FOR VALUES WITH (MODULUS 1, REMAINDER 0)""")
        self.follow()
        self.sql("DROP TABLE rest")
        self.assert_equal_soon()

"""A source that needs only the keys of old rows."""

from .items import Items

FILL = """INSERT INTO items (id, body, document)
    SELECT n, large(n), jsonb_build_array(large(-n), null) FROM generate_series(1, 9) n"""
WRITE = "UPDATE items SET count = count + 1; DELETE FROM items WHERE id = (SELECT min(id) FROM items)"


class Mirrors(Items):
    def setUp(self):
        super().setUp()
        self.create()
        self.sql(FILL)

    def follow(self):
        self.start()
        self.assert_equal_soon()

    def test_large_values_come_from_the_stored_row_with_each_identity(self):
        self.sql("CREATE UNIQUE INDEX wider ON items (part, id)")
        self.sql("ALTER ROLE test SET log_statement = 'all'")
        self.follow()
        for identity in ["DEFAULT", "USING INDEX wider", "FULL"]:
            self.sql(f"ALTER TABLE items REPLICA IDENTITY {identity}")
            self.change(f"{WRITE}; UPDATE items SET id = id + 10; UPDATE items SET part = part + 1")
        self.assertEqual(self.postgres.log.read_text().count("FROM ONLY public.items"), 1)

    def test_a_key_that_is_a_large_value(self):
        self.sql("ALTER TABLE items ALTER id TYPE text USING large(id)")
        self.follow()
        slots = self.slots()
        self.change(WRITE)
        self.change("UPDATE items SET id = id || '!'")
        self.assertEqual(self.slots(), slots)

    def test_rows_with_large_values_move_between_the_parts_of_a_copy(self):
        self.sql("UPDATE items SET count = NULL WHERE id = 5")
        self.start()
        self.error("the row (5) of the table public.items")
        self.sql("UPDATE items SET id = 20 WHERE id = 2; UPDATE items SET id = 0 WHERE id = 8")
        self.change("UPDATE items SET count = 1")

    def test_a_renamed_key_column_that_the_program_does_not_know(self):
        self.follow()
        self.sql("ALTER TABLE items RENAME id TO number; DELETE FROM items WHERE number = 1")
        self.error("the column id of the table public.items is now called number")
        self.change("ALTER TABLE items RENAME number TO id")

    def test_a_column_that_takes_the_name_of_another(self):
        self.follow()
        slots = self.slots()
        self.change(f"ALTER TABLE items ADD successor text; UPDATE items SET successor = large(-id); {WRITE}")
        self.assertEqual(self.slots(), slots)
        self.change("ALTER TABLE items DROP body; ALTER TABLE items RENAME successor TO body")
        self.change(WRITE)

    def test_a_column_that_is_renamed_and_renamed_back(self):
        self.follow()
        self.change(f"ALTER TABLE items RENAME body TO z; {WRITE}; ALTER TABLE items RENAME z TO body")

    def test_an_optional_field_keeps_its_values_while_its_column_has_another_name(self):
        self.follow()
        before = self.stored("items")
        self.sql(f"ALTER TABLE items RENAME body TO note; {WRITE}")
        self.error('#[serde(alias = "note")]')
        self.assertEqual(self.stored("items"), before)
        self.change("ALTER TABLE items RENAME note TO body")

    def test_values_that_change_with_the_schema(self):
        self.follow()
        self.change("ALTER TABLE items ADD doubled int DEFAULT 7")
        self.change("ALTER TABLE items ALTER count TYPE bigint USING count + 5")

    def test_a_rewrite_that_keeps_the_type(self):
        self.follow()
        self.change("ALTER TABLE items ALTER count TYPE int USING count + 5")

    def test_maintenance_and_the_rewrite_of_another_column_need_no_copy(self):
        self.follow()
        self.assert_no_copy_after("ALTER TABLE items ALTER count SET DEFAULT 3")
        self.assert_no_copy_after(
            "VACUUM FULL items",
            "ALTER TABLE items ALTER padding TYPE text USING 'x'",
            f"TRUNCATE items; {FILL}",
        )

    def test_labels_and_fields_deep_in_a_type(self):
        self.sql("""DROP TABLE items; CREATE TYPE letter AS ENUM ('a', 'b'); CREATE DOMAIN word AS letter[];
            CREATE TYPE entry AS (word word)""")
        self.create(key="entry")
        self.sql("INSERT INTO items VALUES ('({a})')")
        self.follow()
        self.change("ALTER TYPE letter RENAME VALUE 'a' TO 'c'")
        self.change("""ALTER TYPE letter RENAME VALUE 'b' TO 'z'; INSERT INTO items VALUES ('({z})');
            ALTER TYPE letter RENAME VALUE 'z' TO 'b'""")
        self.change("ALTER TYPE entry ADD ATTRIBUTE page int")

    def test_a_renamed_label_in_the_last_key_of_an_interrupted_copy(self):
        self.sql("DROP TABLE items; CREATE TYPE letter AS ENUM ('a', 'b')")
        self.create(key="letter")
        self.sql("INSERT INTO items (id, count) VALUES ('a', 0), ('b', NULL)")
        self.start()
        self.error("the row (b)")
        self.change("ALTER TYPE letter RENAME VALUE 'a' TO 'c'; UPDATE items SET count = 1")

    def test_a_table_without_an_identity_is_not_published(self):
        self.sql("ALTER TABLE items REPLICA IDENTITY NOTHING")
        self.start()
        self.error("does not log the primary key")
        self.sql(WRITE)
        self.follow_advice("IDENTITY DEFAULT")
        self.change(WRITE)

    def test_the_advice_keeps_the_column_by_which_another_publication_filters(self):
        self.sql("""UPDATE items SET part = id; CREATE UNIQUE INDEX other ON items (part) INCLUDE (id);
            ALTER TABLE items REPLICA IDENTITY USING INDEX other;
            CREATE PUBLICATION other FOR TABLE items WHERE (part > 0)""")
        self.start()
        self.follow_advice("does not log the primary key")
        self.change(WRITE)

    def test_changes_under_an_identity_without_the_key_cause_a_fresh_copy(self):
        self.sql("UPDATE items SET part = id; CREATE UNIQUE INDEX other ON items (part)")
        self.follow()
        self.change("""ALTER TABLE items REPLICA IDENTITY USING INDEX other; UPDATE items SET id = id + 10;
            ALTER TABLE items REPLICA IDENTITY DEFAULT""")

    def test_generated_columns_and_a_column_list_block_no_write(self):
        self.sql("CREATE PUBLICATION other FOR TABLE items (id, count)")
        self.follow()
        for kind in ["STORED", "VIRTUAL"] if self.postgres.version >= 18 else ["STORED"]:
            self.change(
                f"ALTER TABLE items ADD {kind}_sum int GENERATED ALWAYS AS (id + count) {kind}; {WRITE}"
            )

    def test_a_generated_column_that_the_stream_lacks_is_named(self):
        self.sql("""ALTER TABLE items ADD doubled int GENERATED ALWAYS AS (2 * count) STORED;
            CREATE PUBLICATION lovebird_items FOR TABLE items""")
        self.start()
        self.error("in the column doubled: PostgreSQL sends a generated column only")

    def test_a_copy_lets_a_statement_pass_that_waits_for_its_lock(self):
        # Each row fills a batch.
        self.sql("""INSERT INTO items (id, body) VALUES (10, repeat('x', 150000) || repeat('y', 150000));
            INSERT INTO items (id, body) SELECT generate_series(11, 20000), body FROM items WHERE id = 10""")
        self.start()
        self.cluster.feed("items", lambda row: row["cursor"] > 10)
        self.sql("ALTER TABLE items DROP padding; DELETE FROM items WHERE id BETWEEN 20 AND 19990")
        self.assertLess(self.cluster.feed("items")["cursor"], 10000)
        self.assert_equal_soon()

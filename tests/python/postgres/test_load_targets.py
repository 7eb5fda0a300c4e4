"""A load proves that its table has its rows, and distrusts a table that can forget or ignore them."""

import os
import signal
import unittest
from pathlib import Path

from harness.postgres import INITDB_OPTIONS

from .loading import Loading

NEWER = os.environ.get("LOVEBIRD_NEWER_POSTGRES")
BEHIND = "was restored or copied"


class TablesMadeAnew(Loading):
    def test_an_older_dump_of_the_table_stops_the_feed_until_a_reset_has_filled_it(self):
        self.start()
        self.sell_and_see(4)
        night = self.dump("--table=sales")
        self.sell_and_see(8)
        self.sql("DROP TABLE sales")
        self.sell(8)
        self.error("is gone")
        self.restore(night)
        for shard in (0, 1):
            self.error(f"--group {shard} --from first")
            self.cluster.tool("feeds", "reset", "sales", f"--group={shard}", "--from=first")
        self.sell_and_see(12)

    def test_an_idle_feed_notices_it_too_and_can_go_on_without_the_rows(self):
        self.start()
        self.sell_and_see(1)
        night = self.dump("--table=sales")
        self.sell(1, customer="c0")
        self.shows("sales", "cents", "customer", {0: "c0", 1: "c0"})
        self.restore(night)
        self.sql(self.advice(BEHIND))
        self.sell(2, customer="c0")
        self.shows("sales", "cents", "customer", {0: "c0", 2: "c0"})

    def test_an_older_dump_of_a_mirror_lacks_an_update_or_a_delete(self):
        self.start()
        changes = [(lambda: self.put("a", cents=2), {"a": 2}), (lambda: self.delete("a"), {})]
        for change, expected in changes:
            self.put("a", cents=1)
            self.shows("mirror", "_key", "cents", {"a": 1})
            night = self.dump("--table=mirror")
            change()
            self.shows("mirror", "_key", "cents", expected)
            self.restore(night)
            self.cluster.until("the feed stops", lambda: self.is_failing("mirror"))
            self.error(BEHIND)
            self.cluster.tool("feeds", "reset", "mirror", "--from=state", "--even-healthy")
            self.shows("mirror", "_key", "cents", expected)

    def is_failing(self, feed):
        return any(
            row["feed"] == feed and row["state"] == "failing" for row in self.cluster.tool("feeds")["feeds"]
        )

    def test_the_advice_for_a_dropped_table_needs_no_second_one(self):
        self.start()
        self.sell_and_see(4)
        self.sql("DROP TABLE sales")
        self.sell(4)
        self.sql(self.advice("is gone"))
        self.sell_and_see(8, first=4)

    def test_pruning_and_complete_copies_stop_nothing(self):
        self.start()
        self.sell_and_see(4)
        self.restore(self.dump("--table=sales"))
        self.sell_and_see(8)
        prunings = [
            lambda: self.sql("DELETE FROM sales"),
            lambda: self.sql("TRUNCATE sales"),
            lambda: [self.sql(statement) for statement in ("DELETE FROM sales", "VACUUM (FULL, FREEZE)")],
            lambda: [self.sql("DELETE FROM sales"), self.restore(self.dump())],
        ]
        for number, prune in enumerate(prunings):
            prune()
            self.sell_and_see(12 + 4 * number, first=8 + 4 * number)

    def notes(self):
        rows = self.rows("lovebird_cursors")
        return {row["source"]: row["cursor"] for row in rows if row["source"].startswith("last row of")}

    def set_notes(self, notes):
        """Stops the cluster, and leaves only these notes, as if an earlier release had written since."""
        self.cluster.kill()
        self.sql("DELETE FROM lovebird_cursors WHERE source ^@ 'last row of'")
        for source, text in notes.items():
            note = f"'{text.rpartition(' ')[0]} ' || txid_current()"
            self.sql(f"INSERT INTO lovebird_cursors VALUES ('{source}', {note})")

    def upgrade(self):
        """Starts the cluster, and waits until all shards have renewed their notes."""
        before = set(self.notes().values())
        self.cluster.start().ready()
        self.cluster.until("the notes are new", lambda: len(set(self.notes().values()) - before) == 4)

    def write(self, count):
        self.sell_and_see(count)
        self.shows("mirror", "_key", "cents", self.fill_mirror(count))

    def test_a_dump_from_before_a_rollback_stops_the_feed(self):
        for is_upgrade_first in (True, False):
            self.sql("DROP TABLE IF EXISTS sales, mirror, lovebird_cursors")
            with self.subTest(is_upgrade_first=is_upgrade_first), self.start():
                self.write(8)
                night = self.dump("--table=sales", "--table=mirror")
                notes = self.notes()
                self.write(16)
                self.set_notes(notes)
                if is_upgrade_first:
                    self.upgrade()
                self.restore(night)
                self.cluster.start().ready()
                for feed in ("sales", "mirror"):
                    self.error(BEHIND, feed)

    def test_after_an_upgrade_a_complete_copy_goes_on_and_an_older_one_stops(self):
        self.start()
        self.write(4)
        night = self.dump("--table=sales", "--table=mirror").rename(self.postgres.folder / "night")
        self.write(12)
        self.set_notes({})
        self.upgrade()
        complete = self.dump("--table=sales", "--table=mirror")
        self.restore(night)
        for feed in ("sales", "mirror"):
            self.error(BEHIND, feed)
        self.restore(complete)
        self.write(20)

    def test_an_older_dump_of_the_whole_database_is_filled_again(self):
        self.start()
        self.sell_and_see(4)
        night = self.dump()
        self.sell_and_see(8)
        self.restore(night)
        self.sell_and_see(12)

    @unittest.skipUnless(NEWER, "needs LOVEBIRD_NEWER_POSTGRES")
    def test_a_pruned_table_goes_on_after_pg_upgrade_and_is_still_checked(self):
        self.start()
        self.sell_and_see(4)
        self.sql("DELETE FROM sales")
        server = self.postgres
        older = server.programs
        server.stop(signal.SIGINT)
        server.programs = Path(NEWER) / "bin"
        checksums = "--no-data-checksums" if server.version < 18 else ""
        server.shell(f"mv data old; {server.programs}/initdb data {INITDB_OPTIONS} {checksums}")
        server.shell(f"{server.programs}/pg_upgrade --no-sync -U test -b {older} -d old -D data")
        server.start()
        night = self.dump("--table=sales")
        self.sell_and_see(8, first=4)
        self.restore(night)
        self.error(BEHIND)


CURSORS = "lovebird_cursors (source text PRIMARY KEY, cursor text NOT NULL)"
SALES = "sales (_feed text, _shard bigint, _index bigint, _item bigint, _time timestamptz, cents bigint)"
KEY = "ALTER TABLE sales ADD PRIMARY KEY (_shard, _index, _item, _time, _feed)"
SKIP = "CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'"
SECURE = "ALTER TABLE {0} ENABLE ROW LEVEL SECURITY; ALTER TABLE {0} FORCE ROW LEVEL SECURITY"

# What the role has created, words of the refusal, and the remedy unless the refusal has it as SQL.
HAZARDS = [
    (f"CREATE UNLOGGED TABLE {SALES}; {KEY}", "sales is an unlogged table", None),
    (f"CREATE UNLOGGED TABLE {CURSORS}", "lovebird_cursors is an unlogged table", None),
    (
        f"""CREATE TABLE {SALES} PARTITION BY LIST (_shard); {KEY};
        CREATE TABLE middle PARTITION OF sales DEFAULT PARTITION BY LIST (_item);
        CREATE UNLOGGED TABLE leaf PARTITION OF middle DEFAULT""",
        "leaf is an unlogged table",
        None,
    ),
    ("CREATE VIEW sales AS SELECT 1 AS cents", "is a view", "DROP VIEW sales"),
    ("CREATE MATERIALIZED VIEW sales AS SELECT 1 AS cents", "is a view", "DROP MATERIALIZED VIEW sales"),
    (f"CREATE FOREIGN TABLE {SALES} SERVER far", "is a foreign table", "DROP FOREIGN TABLE sales"),
    (
        f"CREATE TABLE {SALES}; {KEY}; CREATE RULE deaf AS ON INSERT TO sales DO INSTEAD NOTHING",
        "the rule deaf",
        None,
    ),
    (
        f"CREATE TABLE {CURSORS}; CREATE RULE stuck AS ON UPDATE TO lovebird_cursors DO INSTEAD NOTHING",
        "the rule stuck",
        None,
    ),
    (f"CREATE TABLE {SALES}; {KEY}; {SECURE.format('sales')}", "can hide rows of sales", None),
    (
        f"CREATE TABLE {CURSORS}; {SECURE.format('lovebird_cursors')}",
        "can hide rows of lovebird_cursors",
        None,
    ),
    (
        f"""CREATE TABLE {SALES}; {KEY}; {SECURE.format("sales")}; CREATE POLICY wide ON sales USING (true);
        CREATE POLICY narrow ON sales AS RESTRICTIVE USING (cents > 1)""",
        "a restrictive policy",
        None,
    ),
    (
        f"""CREATE TABLE {CURSORS}; {SKIP};
        CREATE TRIGGER frozen BEFORE UPDATE ON lovebird_cursors FOR EACH ROW EXECUTE FUNCTION skip()""",
        "the trigger frozen",
        None,
    ),
    (
        f"""CREATE TABLE {SALES}; {KEY}; {SKIP};
        CREATE TRIGGER sieve BEFORE INSERT ON sales FOR EACH ROW EXECUTE FUNCTION skip()""",
        "disable it: sieve",
        "ALTER TABLE sales DISABLE TRIGGER sieve",
    ),
]


class Hazards(Loading):
    def start_as(self, role, statements="", path=None):
        """Starts a cluster whose role has a schema of its own, and no special rights."""
        self.sql(f"""CREATE ROLE {role} LOGIN; CREATE SCHEMA {role} AUTHORIZATION {role};
            GRANT USAGE ON FOREIGN SERVER far TO {role}; ALTER ROLE {role} SET search_path = {path or role};
            SET ROLE {role}; SET search_path = {role}; {statements}""")
        return self.start(url=self.postgres.url.replace("test@", f"{role}@"))

    def setUp(self):
        super().setUp()
        self.sql("CREATE FOREIGN DATA WRAPPER nowhere; CREATE SERVER far FOREIGN DATA WRAPPER nowhere")

    def test_a_new_load_refuses_each_hazard_until_its_remedy_has_run(self):
        for number, (statements, words, remedy) in enumerate(HAZARDS):
            role = f"role{number}"
            with self.subTest(words), self.start_as(role, statements):
                self.sell(0)
                self.assertIn("the load waits", self.error(words, "sales"))
                self.assertEqual(
                    self.sql(f"SELECT * FROM {role}.lovebird_cursors WHERE source ^@ 'sales'"), ""
                )
                self.sql(f"SET search_path = {role}; {remedy or self.advice(words, 'sales')}")
                self.sell_and_see(4, table=f"{role}.sales")

    def test_a_new_load_refuses_temporary_tables(self):
        with self.start_as("cursors", path="pg_temp"):
            self.error("lovebird_cursors is a temporary table")
        self.start("--schema=pg_temp")
        self.error("mirror is a temporary table")

    def test_a_mirror_is_new_until_it_has_a_row(self):
        self.start()
        self.cluster.until("the mirror has begun", lambda: self.sql("SELECT to_regclass('mirror')"))
        self.sql(f"{SKIP}; CREATE TRIGGER sieve BEFORE INSERT ON mirror FOR EACH ROW EXECUTE FUNCTION skip()")
        self.put("a", cents=1)
        self.error("disable it: sieve")
        self.sql("DROP TRIGGER sieve ON mirror")
        self.shows("mirror", "_key", "cents", {"a": 1})

    def test_harmless_triggers_rules_and_policies_are_accepted(self):
        statements = f"""CREATE TABLE {SALES}; {KEY}; {SECURE.format("sales")};
            CREATE POLICY wide ON sales TO loader USING (true);
            CREATE RULE kept AS ON DELETE TO sales DO INSTEAD NOTHING;
            CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
            CREATE TRIGGER pass BEFORE INSERT ON sales FOR EACH ROW EXECUTE FUNCTION pass()"""
        self.start_as("loader", statements)
        self.sell_and_see(4, table="loader.sales")
        self.assertNotIn("lose rows", self.cluster.log(1).read_text())

    def test_a_running_load_waits_at_each_hazard_and_then_loses_no_delete(self):
        self.start_as("loader")
        expected = self.fill_mirror(1)
        self.sql(f"SET search_path = loader; {SKIP}")
        policies = [f"CREATE POLICY {it}s ON mirror FOR {it} USING (true)" for it in ("select", "update")]
        hazards = [
            (f"{SECURE.format('mirror')}; CREATE POLICY blind ON mirror USING (false)", "row security", None),
            ("; ".join(["DROP POLICY lovebird_load ON mirror", *policies]), "row security", None),
            ("CREATE RULE kept AS ON DELETE TO mirror DO INSTEAD NOTHING", "the rule kept", None),
            (
                "CREATE TRIGGER soft BEFORE DELETE ON mirror FOR EACH ROW EXECUTE FUNCTION skip()",
                "disable it: soft",
                "DROP TRIGGER soft ON mirror",
            ),
            ("ALTER TABLE mirror SET UNLOGGED", "mirror is an unlogged", None),
        ]
        for statements, words, remedy in hazards:
            self.shows("loader.mirror", "_key", "cents", expected)
            self.cluster.feed("mirror", lambda row: row["state"] == "running")
            self.sql(f"SET search_path = loader; {statements}")
            self.delete(expected.popitem()[0])
            self.error(words, "mirror")
            self.sql(f"SET search_path = loader; {remedy or self.advice(words, 'mirror')}")
        self.shows("loader.mirror", "_key", "cents", expected)

    def test_a_load_fills_its_table_again_after_a_crash_has_emptied_its_cursors(self):
        self.start()
        self.sell_and_see(4)
        self.shows("mirror", "_key", "cents", self.fill_mirror(1))
        # The mirror keeps its rows.
        self.sql("ALTER TABLE sales SET UNLOGGED; ALTER TABLE lovebird_cursors SET UNLOGGED")
        self.postgres.stop()
        self.postgres.start()
        for table in ("lovebird_cursors", "sales"):
            self.sql(self.advice(f"{table} is an unlogged"))
        self.sell_and_see(8)
        self.shows("mirror", "_key", "cents", self.fill_mirror(2))

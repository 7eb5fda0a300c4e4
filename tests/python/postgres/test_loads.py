"""Topics and tables that load themselves into PostgreSQL."""

import itertools
import random
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from harness.ports import HOST, port_of
from harness.postgres import SERVER_USER
from harness.processes import Process

from .loading import Loading


class Loads(Loading):
    def test_a_topic_gains_a_column_in_a_rolling_upgrade_under_kills(self):
        self.start(size=3)
        cluster = self.cluster
        sold = {}
        upgraded = []
        done = threading.Event()

        def sell():
            for cents in itertools.takewhile(lambda _: not done.wait(0.005), itertools.count()):
                # The HTTP server of an old node would refuse the coupon.
                coupon = f"coupon {cents}" if upgraded else None
                if coupon:
                    self.sell(cents, node=upgraded[0], coupon=coupon)
                else:
                    self.sell(cents)
                sold[cents] = coupon

        def restart(node):
            count = len(sold)
            cluster.until("more is sold", lambda: len(sold) > count + 30 or selling.done())
            cluster.kill(node)
            cluster.start(node, flags=["--coupons"] if node in upgraded else []).ready(node)

        self.sell(10**6)
        sold[10**6] = None
        self.shows("sales", "cents", "coupon", sold)
        self.assertNotIn("coupon", self.rows("sales")[0])
        # A repeated row would hide behind the primary key, as an update.
        self.sql("""CREATE TABLE repeats (cents bigint);
            CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql
                AS 'BEGIN INSERT INTO repeats VALUES (NEW.cents); RETURN NEW; END';
            CREATE TRIGGER note AFTER UPDATE ON sales FOR EACH ROW EXECUTE FUNCTION note()""")
        with ThreadPoolExecutor() as pool:
            selling = pool.submit(sell)
            try:
                for node in cluster.nodes:
                    cluster.kill(node)
                    cluster.start(node, flags=["--coupons"]).ready(node)
                    upgraded.append(node)
                    for victim in cluster.nodes:
                        restart(victim)
                    self.postgres.stop()
                    self.postgres.start()
            finally:
                done.set()
            selling.result()
        self.shows("sales", "cents", "coupon", sold)
        self.assertEqual(self.rows("repeats"), [])

    def test_an_old_build_waits_for_the_column_of_a_new_field_and_then_fills_it(self):
        self.start("--coupons")
        self.cluster.feed("sales")
        self.postgres.stop()
        self.sell(1, coupon="new")
        self.cluster.kill()
        self.cluster.flags.remove("--coupons")
        self.postgres.start()
        self.cluster.start().ready()
        advice = self.advice('"coupon" has no column')
        self.assertEqual(self.rows("sales"), [])
        self.sql(advice)
        self.shows("sales", "cents", "coupon", {1: "new"})

    def test_a_table_is_mirrored_through_a_pool(self):
        port = port_of(self.postgres.ports.reserve())
        settings = self.postgres.folder / "pool.ini"
        lines = ["[databases]", f"postgres = host={HOST} port={self.postgres.port} user=test", "[pgbouncer]"]
        lines += [f"listen_addr = {HOST}", f"listen_port = {port}", "unix_socket_dir =", "auth_type = any"]
        settings.write_text("\n".join([*lines, "pool_mode = transaction", "default_pool_size = 1"]))
        self.enterContext(Process("/usr/sbin/pgbouncer", "-q", settings, user=SERVER_USER))
        self.start("--coupons", url=f"postgres://test@{HOST}:{port}/postgres")
        # Too long for the entry of an index, even with compression.
        long = random.Random(0).randbytes(2000).hex()
        expected = dict.fromkeys([long, "", *"abcdef"], "first")
        for key in expected:
            self.put(key, coupon="first")
        self.shows("mirror", "_key", "coupon", expected)
        alterations = self.postgres.log.read_text().count("ALTER TABLE")

        # The pause puts several changes of one key into a batch.
        self.cluster.tool("feeds", "pause", "mirror")
        self.put(long, coupon="second")
        self.delete(long)
        self.delete("a")
        self.put("a", coupon="second")
        self.put("a", cents=1)
        self.cluster.tool("feeds", "resume", "mirror")
        del expected[long]
        expected["a"] = None
        self.shows("mirror", "_key", "coupon", expected)

        self.sql("UPDATE mirror SET _row = 'stale', coupon = 'stale' WHERE _key = 'b'")
        shard = self.sql("SELECT _shard FROM mirror WHERE _key = 'b'")
        self.cluster.tool("feeds", "reset", "mirror", f"--group={shard}", "--from=state")
        self.shows("mirror", "_key", "coupon", expected)
        self.assertEqual(self.postgres.log.read_text().count("ALTER TABLE"), alterations)

        self.sql("DROP TABLE mirror")
        self.put("a", cents=2)
        self.advice("is gone")
        self.cluster.tool("feeds", "reset", "mirror", "--from=state", "--even-healthy")
        self.shows("mirror", "_key", "coupon", expected)

    def test_no_shard_goes_on_in_a_table_that_another_has_created_again(self):
        self.start()
        self.shows("mirror", "_key", "cents", self.fill_mirror(1))
        first = {row["_key"]: 1 for row in self.rows("mirror") if row["_shard"] == 0}
        self.sql("DROP TABLE mirror")
        self.cluster.tool("feeds", "reset", "mirror", "--group=0", "--from=state")
        self.shows("mirror", "_key", "cents", first)
        expected = self.fill_mirror(2)
        self.advice("was created anew")
        self.shows("mirror", "_key", "cents", dict.fromkeys(first, 2))
        self.cluster.tool("feeds", "reset", "mirror", "--group=1", "--from=state")
        self.shows("mirror", "_key", "cents", expected)

    def test_a_table_is_the_same_after_a_dump_and_its_restore(self):
        self.start()
        self.shows("mirror", "_key", "cents", self.fill_mirror(1))
        notes = "SELECT cursor FROM lovebird_cursors WHERE source LIKE 'table of mirror/%'"
        before = self.sql(notes)
        self.assertIn("none~", before)
        self.restore(self.dump())
        self.shows("mirror", "_key", "cents", self.fill_mirror(2))
        self.assertEqual(self.sql(notes), before)

    def test_a_reset_of_a_mirror_deletes_the_rows_of_shards_that_are_gone(self):
        self.start()
        expected = self.fill_mirror(1)
        self.shows("mirror", "_key", "cents", expected)
        self.sql("""INSERT INTO mirror (_feed, _shard, _row, _key)
            VALUES ('mirror', 2, 'x', 'gone'), ('other', 2, 'x', 'kept')""")
        self.cluster.tool("feeds", "reset", "mirror", "--group=0", "--from=state")
        self.shows("mirror", "_key", "cents", {**expected, "kept": None})

    def test_an_old_build_keeps_the_new_fields_of_changes_and_of_linked_commands(self):
        self.start("--coupons", "--history")
        sale = {"customer": "ann", "cents": 1, "coupon": "new"}
        self.put("a", **sale)
        self.shows("history", "key", "value", {"a": sale})
        self.shows("replies", "_item", "_value_0", {0: sale})

    def test_sqlite_accepts_a_copy_of_its_table_but_not_a_new_one(self):
        path = self.postgres.folder / "mirror.db"
        file = self.enterContext(closing(sqlite3.connect(path, timeout=60, isolation_level=None)))

        def rows(condition="true"):
            exists = file.execute("SELECT 1 FROM sqlite_schema WHERE name = 'mirror'").fetchall()
            return exists and dict(file.execute(f"SELECT _key, cents FROM mirror WHERE {condition}"))

        def shows(expected):
            self.cluster.until(f"the file has {expected}", lambda: rows() == expected)

        self.start(f"--sqlite={path}")
        shows(self.fill_mirror(1))
        file.executescript("ALTER TABLE mirror RENAME TO old; CREATE TABLE mirror AS SELECT * FROM old")
        expected = self.fill_mirror(2)
        shows(expected)

        file.execute("INSERT INTO mirror (_feed, _shard, _key) VALUES ('file', 2, 'gone')")
        self.cluster.tool("feeds", "reset", "file", "--group=0", "--from=state")
        shows(expected)

        first = rows("_shard = 0")
        file.execute("DROP TABLE mirror")
        self.cluster.tool("feeds", "reset", "file", "--group=0", "--from=state")
        shows(first)
        expected = self.fill_mirror(3)
        file.executescript(self.advice("was created anew"))
        shows(expected)

    def test_a_new_column_waits_for_a_long_reader_and_says_so(self):
        self.start()
        self.put("a", cents=1)
        self.shows("mirror", "_key", "cents", {"a": 1})
        self.sql("ALTER TABLE mirror DROP customer")
        self.sql("BEGIN; SELECT FROM mirror; PREPARE TRANSACTION 'reader'")
        self.put("a", cents=2)
        self.error("in use by a long transaction")
        self.sql("COMMIT PREPARED 'reader'")
        self.shows("mirror", "_key", "cents", {"a": 2})

    def test_extreme_names_and_values_lose_nothing(self):
        name = '"It\'s.""x"'
        table = f"{name}.{name}"
        self.sql(f"CREATE SCHEMA {name}")
        self.start("--extremes=It's.\"x")
        rows = self.cluster.until("the rows are there", lambda: self.rows(table))
        self.assertEqual(sorted(row["_item"] for row in rows), list(range(2500)))
        for number in range(101, 111):
            self.assertIn(number, rows[0].values())
        expected = {
            "unsigned": 2**64 - 1,
            "signed": -(2**127),
            "single": 0.1,
            "tiny": 5e-324,
            "nan": "NaN",
            "infinite": "-Infinity",
            "flag": True,
            "bytes": "\\x00ff",
            "digits": "007",
            "text": "'\"\\\ufdd00\ufdd010",
            "nested": [2**128 - 1, "Infinity", "\ufdd00"],
            "at": "1970-01-01T00:00:00.999999+00:00",
            "never": None,
            "_exact": {"at": "1970-01-01T00:00:00.999999999Z", "never": "+262142-12-31"},
        }
        self.assertEqual({name: rows[0][name] for name in expected}, expected)
        columns = "pg_typeof(id), pg_typeof(never), pg_typeof(price), price"
        self.assertEqual(self.sql(f"SELECT DISTINCT {columns} FROM {table}"), "uuid|date|numeric|1.50")

    def test_a_misfit_stops_the_feed_until_its_remedy_has_run(self):
        self.start()
        self.put("a", cents=1)
        self.put("b", cents=1.5)
        self.sql(self.advice('"cents" does not fit into its column of the type bigint'))
        self.shows("mirror", "_key", "cents", {"a": 1, "b": 1.5})
        self.put("c", cents="007")
        self.sql(self.advice('"cents" does not fit into its column of the type numeric'))
        self.shows("mirror", "_key", "cents", {"a": "1", "b": "1.5", "c": "007"})

    def test_a_copy_of_the_table_gets_its_index_and_keeps_its_serial_numbers(self):
        self.start()
        self.put("a", cents=1)
        self.shows("mirror", "_key", "cents", {"a": 1})
        self.sql("""ALTER TABLE mirror RENAME TO original; CREATE TABLE mirror AS TABLE original;
            ALTER TABLE mirror ADD id serial""")
        self.put("a", cents=2)
        self.sql(self.advice("lacks its unique index"))
        self.shows("mirror", "id", "cents", {1: 2})

    def test_the_owner_of_an_existing_table_extends_it_for_a_role_that_may_not(self):
        self.sql("""CREATE ROLE loader LOGIN; GRANT CREATE ON SCHEMA public TO loader;
            CREATE TABLE sales (id int GENERATED ALWAYS AS IDENTITY, cents int, note text DEFAULT 'none');
            INSERT INTO sales (cents, note) VALUES (1, 'mine');
            GRANT SELECT, INSERT, UPDATE, DELETE ON sales TO loader""")
        self.start(url=self.postgres.url.replace("test@", "loader@"))
        self.sell(2)
        self.sql(self.advice("Let an owner run"))
        self.shows("sales", "cents", "note", {1: "mine", 2: "none"})

    def test_a_record_after_a_restore_does_not_replace_the_lost_one_with_its_index(self):
        def sell(cents):
            self.sell(cents, customer="ann")
            self.shows("sales", "cents", "customer", dict.fromkeys(range(1, cents + 1), "ann"))

        self.start()
        sell(1)
        backup = self.back_up()
        sell(2)
        self.cluster.restore(backup).start().ready()
        self.advice("the feed is lost")
        self.cluster.tool("feeds", "reset", "sales", "--from=first", "--even-healthy")
        sell(3)
        self.assertEqual(self.sql("SELECT count(DISTINCT _index) FROM sales"), "2")

    def test_a_state_after_a_restore_does_not_replace_the_rows_of_an_earlier_one(self):
        def load_state(cents, expected):
            self.put("a", customer="ann", cents=cents)
            self.cluster.tool("feeds", "reset", "history", "--from=state", "--even-healthy")
            states = "SELECT value->'cents' FROM history WHERE _time < '1970-01-02' ORDER BY 1"
            self.cluster.until(f"the states are {expected}", lambda: self.sql(states).split() == expected)

        self.start("--history")
        self.cluster.until("the table exists", lambda: self.sql("SELECT to_regclass('history')"))
        backup = self.back_up()
        load_state(1, ["1"])
        self.cluster.restore(backup).start().ready()
        load_state(2, ["1", "2"])
        states = "SELECT count(DISTINCT _index), min(_time) FROM history WHERE _time < '1970-01-02'"
        self.assertEqual(self.sql(states), "1|1970-01-01 00:00:00+00")

        # The same state still overwrites its own rows.
        self.sql("UPDATE history SET key = 'stale' WHERE value->'cents' = '2' AND _time < '1970-01-02'")
        self.cluster.tool("feeds", "reset", "history", "--from=state", "--even-healthy")
        stale = "SELECT count(*) FROM history WHERE key = 'stale'"
        self.cluster.until("the row is written again", lambda: self.sql(stale) == "0")

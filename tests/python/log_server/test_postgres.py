"""Pipelines from and into PostgreSQL: the README's ten commands, columns, kills and a restore."""

import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from threading import Event

from harness import programs
from harness.ports import Ports, port_of
from harness.postgres import Postgres
from harness.processes import Process
from harness.waiting import eventually, until

from .cluster import LogServers, Receiver, lines

EXAMPLE = programs.ROOT / "examples/log-server"
SEED = int(os.environ.get("LOVEBIRD_SEED", "1"))


class Base(unittest.TestCase):
    def setUp(self):
        self.shop = self.enterContext(Postgres("fsync=off"))
        self.reports = self.enterContext(Postgres("fsync=off"))

    def cluster(self, *further):
        cluster = self.enterContext(LogServers())
        cluster.environment = {"SHOP_URL": self.shop.url, "REPORTS_URL": self.reports.url}
        cluster.pipelines = "\n".join([(EXAMPLE / "pipelines.toml").read_text(), *further])
        return cluster

    def soon(self, select, expected):
        eventually(lambda: self.assertEqual(self.reports.sql(select), expected))

    def has_customers(self):
        """Waits until `reports` has exactly the rows of `shop`."""
        self.soon(
            "SELECT md5(string_agg(_value::text, '' ORDER BY (_value->>'id')::bigint)) FROM customers",
            self.shop.sql("SELECT md5(string_agg(to_jsonb(it)::text, '' ORDER BY id)) FROM customers it"),
        )


class Readme(Base):
    def test_ten_commands_reach_the_second_database_and_a_kafka_consumer(self):
        [block] = re.findall(
            r"<!-- ten commands -->\n```sh\n(.*?)```", (EXAMPLE / "README.md").read_text(), re.DOTALL
        )
        ports = self.enterContext(Ports())
        http, raft, kafka = (port_of(ports.reserve_consecutive(3)[0]) for _ in range(3))
        for old, new in {
            "postgres://localhost/shop": self.shop.url,
            "postgres://localhost/reports": self.reports.url,
            ":9092": f":{kafka}",
            "--pipelines": f"--http-port {http} --raft-port {raft} --pipelines",
        }.items():
            block = block.replace(old, new)
        block = re.sub(r"127.0.0.1:800([123])/", lambda it: f"127.0.0.1:{http + int(it[1]) - 1}/", block)
        commands = block.splitlines()
        self.assertEqual(len(commands), 10)

        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for file in ("pipelines.toml", "clicks.json", "clicks.jsonl"):
            shutil.copy(EXAMPLE / file, folder)
        path = f"{programs.program('log-server').parent}:{self.shop.programs}:{os.environ['PATH']}"
        # The README says to repeat the last command.
        script = [
            *commands[:-1],
            f"until {commands[-1]} | grep -c 'ann\\|Bob' | grep -x 3; do sleep 0.2; done",
            commands[-1],
        ]
        environment = os.environ | {"PATH": path, "no_proxy": "*", "KCAT_CONFIG": "/dev/null"}
        text = "\n".join(["trap 'kill %1; wait' EXIT", *script])
        options = {"cwd": folder, "env": environment, "process_group": 0, "log": folder / "output"}
        with Process("bash", "-e", "-c", text, **options) as shell:
            try:
                code = shell.wait(120)
            except subprocess.TimeoutExpired:
                code = -signal.SIGKILL
        output = (folder / "output").read_text()
        self.assertEqual(code, 0, output)
        for expected in (
            '{"records":3,',
            'ann {"user":"ann","page":3,"at":"2027-01-04T09:00:05Z"}',
            '2 {"id":2,"name":"Bob"}',
            '{"id": 1, "name": "Ann"}',
        ):
            self.assertIn(expected, output)
        self.assertEqual(
            self.reports.sql('SELECT "user", page FROM clicks ORDER BY at'), "ann|1\nbob|1\nann|3"
        )


class Columns(Base):
    def test_a_load_takes_its_columns_from_the_schema_and_loses_no_valid_value(self):
        cluster = self.cluster().start().ready()
        odd = 'x"; DROP TABLE clicks; --'
        properties = {
            "count": {"type": "integer"},
            "small": {"type": "integer", "format": "int64"},
            "share": {"type": ["number", "null"]},
            "id": {"type": "string", "format": "uuid"},
            "at": {"type": "string", "format": "date-time"},
            "level": {"enum": ["low", "high"]},
            "tags": {"type": "array"},
            odd: {"type": "boolean"},
        }
        cluster.create("/topics/clicks", schema={"type": "object", "properties": properties})
        capitals = "6F9619FF-8B86-D011-B42D-00C04FC964FF"
        usual = {
            "count": 1,
            "small": 2,
            "share": 0.1,
            "at": "2027-01-04T09:00:00Z",
            "level": "low",
            "tags": [1],
            odd: True,
        }
        unusual = {"count": 2.0, "small": 1 << 63, "share": (1 << 64) - 1, "id": capitals, "other": "nul \0"}
        cluster.append("/topics/clicks", lines([("'); --", usual), ("unusual", unusual)]))
        self.soon("SELECT count(*) FROM clicks", "2")
        types = self.reports.sql(
            "SELECT string_agg(format_type(atttypid, NULL), ',' ORDER BY attnum) FROM pg_attribute "
            "WHERE attrelid = 'clicks'::regclass AND attnum > 0 AND attname !~ '^_'"
        )
        self.assertEqual(types, "numeric,bigint,numeric,uuid,timestamp with time zone,text,jsonb,boolean")
        first, second = sorted(self.reports.rows("clicks"), key=lambda row: row["_index"])
        self.assertEqual((first["_key"], first["_exact"], first["_extra"]), ("'); --", None, None))
        self.assertEqual({name: first[name] for name in usual if name != "at"} | {"at": usual["at"]}, usual)
        self.assertEqual((second["count"], second["share"], second["small"]), (2, (1 << 64) - 1, None))
        self.assertEqual(second["id"], capitals.lower())
        self.assertEqual(second["_exact"], {"small": 1 << 63, "id": capitals})
        self.assertEqual(second["_extra"], {"other": "nul \ufdd00"})

        cluster.create(
            "/topics/clicks",
            schema={"type": "object", "properties": properties | {"new": {"type": "string"}}},
        )
        cluster.append("/topics/clicks", lines([("later", {"new": "column"})]))
        self.soon("SELECT _key, new, _extra FROM clicks WHERE _index = 3", "later|column|")

    def test_a_source_takes_any_row_and_rounds_nothing(self):
        deep = "[" * 200 + "]" * 200
        self.shop.sql(
            "CREATE TABLE customers (id int PRIMARY KEY, twice int GENERATED ALWAYS AS (id * 2) STORED, more json, list jsonb[]);"
            """INSERT INTO customers (id, more, list) VALUES (1, '[1e400, 0.5]', '{0.12345678901234567890123}')"""
        )
        cluster = self.cluster().start().ready()
        cluster.create("/tables/customers")
        self.soon("SELECT count(*) FROM customers", "1")
        self.shop.sql(f"INSERT INTO customers (id, more) VALUES (2, '{deep}'), (3, '{'[' * 63 + ']' * 63}')")
        self.soon("SELECT count(*) FROM customers", "3")
        values = [it["value"] for it in cluster.read("/tables/customers")]
        self.assertEqual([it["more"] for it in values[:2]], [["1e400", 0.5], deep])
        self.assertEqual(values[0]["list"], ["0.12345678901234567890123"])

    def test_a_load_leaves_a_table_of_the_application_alone(self):
        self.reports.sql("CREATE TABLE clicks (id int PRIMARY KEY)")
        cluster = self.cluster().start().ready()
        properties = {f"p{number}": {"type": "string"} for number in range(300)}
        cluster.create("/topics/clicks", schema={"type": "object", "properties": properties})
        cluster.append(
            "/topics/clicks", lines([("k" * 1024, {name: os.urandom(12).hex()[1:] for name in properties})])
        )
        error = cluster.pipeline("clicks-out", "failing")["error"]
        self.assertIn("was not made for a load", error)
        self.assertEqual(
            self.reports.sql(
                "SELECT count(*) FROM pg_attribute WHERE attrelid = 'clicks'::regclass AND attnum > 0"
            ),
            "1",
        )
        self.reports.sql(f"ALTER TABLE clicks DROP id; ALTER TABLE clicks ADD own int; {error.split('`')[1]}")
        self.soon("SELECT count(*) FROM clicks", "1")

    def test_the_load_of_a_table_does_not_double_the_keys_of_its_predecessor(self):
        cluster = self.cluster()
        load = '[load.{}]\nfrom = "prices"\npostgres = "${{REPORTS_URL}}"\ntable = "prices"'
        cluster.pipelines = load.format("old") + "\n" + load.format("second").replace("prices", "other", 1)
        self.reports.sql("CREATE TABLE prices (_key text); INSERT INTO prices VALUES ('own')")
        cluster.start().ready().create("/tables/prices")
        cluster.create("/tables/other")
        self.assertIn("same SQL table", cluster.pipeline("second", "refused")["error"])
        cluster.append("/tables/prices", lines([("tea", 1), ("gone", 2)]))
        self.soon("SELECT count(*) FROM prices", "3")
        cluster.tool("feeds", "remove", "old")
        cluster.call("/tables/prices", method="DELETE")
        cluster.create("/tables/prices")
        cluster.append("/tables/prices", lines([("tea", 3)]))
        cluster.pipelines = load.format("new")
        cluster.restart_one_by_one()
        self.reports.sql(cluster.pipeline("new", "failing")["error"].split("`")[1])
        self.soon("SELECT _key, _value FROM prices ORDER BY 1", "own|\ntea|3")

    def test_a_table_with_two_key_columns_and_large_values_is_mirrored(self):
        self.shop.sql(
            "CREATE TABLE customers (region text, id int, price numeric, notes text, more jsonb, PRIMARY KEY (region, id));"
            f"INSERT INTO customers VALUES ('eu', 1, 12.50, '{os.urandom(20_000).hex()}', '{{\"a\": [1]}}'), ('us', 1, 1, '', NULL)"
        )
        cluster = self.cluster().start().ready()
        properties = {"price": {"type": "number"}, "notes": {"type": "string"}}
        cluster.create("/tables/customers", shards=2, schema={"type": "object", "properties": properties})
        self.soon("SELECT count(*) FROM customers", "2")
        self.shop.sql(
            "UPDATE customers SET price = 13.25 WHERE region = 'eu'; DELETE FROM customers WHERE region = 'us'"
        )
        self.soon(
            "SELECT _key, price, length(notes), _extra->'more' FROM customers",
            '["eu",1]|13.25|40000|{"a": [1]}',
        )
        refusal = cluster.call("/tables/customers/records", {"key": "a", "value": {}}, status=409)
        self.assertIn("customers-in", refusal["error"])

        for name in ("customers-in", "customers-out"):
            cluster.call("/tables/customers", method="DELETE", status=409)
            cluster.tool("feeds", "remove", name)
        cluster.pipeline("customers-in", "removed")
        cluster.call("/tables/customers", method="DELETE")
        self.assertEqual(self.shop.sql("SELECT count(*) FROM pg_replication_slots"), "0")


class Faults(Base):
    def setUp(self):
        super().setUp()
        self.shop.sql(
            "CREATE TABLE customers (id bigint PRIMARY KEY, name text, visits int);"
            "INSERT INTO customers SELECT n, md5(n::text), 0 FROM generate_series(1, 3000) n"
        )
        self.receiver = self.enterContext(Receiver())
        self.servers = (
            self.cluster(f'[webhook.hook]\nfrom = "clicks"\nurl = "{self.receiver.url}"').start().ready()
        )
        self.servers.create("/tables/customers", shards=2)
        self.servers.create("/topics/clicks", **json.loads((EXAMPLE / "clicks.json").read_text()))
        self.pages = 0

    def click(self, count):
        pages = range(self.pages + 1, self.pages + count + 1)
        self.servers.append(
            "/topics/clicks", lines((f"u{page % 9}", {"user": "u", "page": page}) for page in pages)
        )
        self.pages += count

    def has_clicks(self):
        self.soon(
            "SELECT count(*), count(DISTINCT page), max(page) FROM clicks", "|".join([str(self.pages)] * 3)
        )
        expected = list(range(1, self.pages + 1))
        until(
            "the webhook has all",
            lambda: sorted(it["value"]["page"] for it in self.receiver.distinct()) == expected,
        )

    def test_no_row_is_lost_or_doubled_through_kills_and_a_rolling_restart(self):
        cluster, random, stop = self.servers, Random(SEED), Event()

        def write():
            while not stop.wait(0.05):
                self.click(50)
                step = self.pages // 50
                self.shop.sql(
                    f"UPDATE customers SET visits = visits + 1 WHERE id % 97 = {step % 97}; "
                    f"DELETE FROM customers WHERE id = {step}; INSERT INTO customers VALUES ({3000 + step}, 'new', 0)"
                )

        def wait_for_writes():
            known = self.pages
            cluster.until("more is written", lambda: self.pages > known + 100 or writing.done())

        with ThreadPoolExecutor(1) as thread:
            writing = thread.submit(write)
            try:
                for nodes in ([random.choice(cluster.nodes)], [1], cluster.nodes, [2], [3]):
                    wait_for_writes()
                    cluster.kill(*nodes)
                    stop.wait(random.uniform(0, 2))
                    cluster.start(*nodes).ready(*nodes)
                self.reports.stop()
                self.reports.start()
                cluster.restart_one_by_one(wait_for_writes)
            finally:
                stop.set()
            writing.result()
        self.has_customers()
        self.has_clicks()
        self.assertEqual(len(cluster.read("/topics/clicks")), self.pages)

    def back_up(self):
        self.click(100)
        self.has_customers()
        self.has_clicks()
        for name in ("hook", "clicks-out", "customers-out", "customers-in"):
            self.servers.pipeline(name, "running", lag=0)
        return self.servers.back_up()

    def test_after_a_restore_of_the_latest_state_each_pipeline_goes_on(self):
        self.servers.restore(self.back_up()).start().ready()
        self.click(10)
        self.has_clicks()
        self.assertEqual(self.servers.call("/topics/clicks")["retention"]["seconds"], 604800)
        # The source moves its slot even while its table is idle.
        self.shop.sql("UPDATE customers SET name = 'after' WHERE id = 1")

        def goes_on_or_is_lost():
            [source] = (
                it for it in self.servers.call("/pipelines")["pipelines"] if it["name"] == "customers-in"
            )
            if source["state"] == "lost":
                self.servers.tool("feeds", "reset", "customers-in", "--from", "first")
            return (
                source["state"] == "lost"
                or self.servers.call("/tables/customers/rows/1")["value"]["name"] == "after"
            )

        until("the source goes on, or says that it is lost", goes_on_or_is_lost)
        self.has_customers()

    def test_after_a_restore_of_an_older_state_pipelines_and_readers_say_that_they_are_lost(self):
        cluster = self.servers
        backup = self.back_up()
        self.click(20)
        self.shop.sql("UPDATE customers SET name = 'undone' WHERE id < 20")
        self.has_customers()
        self.has_clicks()
        # The source confirms a position to PostgreSQL with its next read.
        self.shop.sql("UPDATE customers SET name = 'undone too' WHERE id = 20")
        self.has_customers()
        last = cluster.read("/topics/clicks", "?shard=0")[-1]
        cluster.restore(backup).start().ready()
        for name in ("clicks-out", "customers-out", "customers-in"):
            self.assertIn(f"lovebird feeds reset {name}", cluster.pipeline(name, "lost")["error"])

        cluster.tool("feeds", "reset", "customers-in", "--from", "first")
        cluster.tool("feeds", "reset", "customers-out", "--from", "state", "--even-healthy")
        cluster.tool("feeds", "reset", "clicks-out", "--from", "fork")
        self.shop.sql("DELETE FROM customers WHERE id = 1")
        self.click(200)
        self.has_customers()
        self.has_clicks()
        refusal = cluster.call(f"/topics/clicks/records?shard=0&from={last['next']}", status=410)
        self.assertIn("restore", refusal["error"])

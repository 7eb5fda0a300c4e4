"""After a change around a pipeline, its target is right, or its error says how to make it so."""

import base64
import re

from confluent_kafka import Consumer, TopicPartition
from harness.processes import Process
from harness.waiting import eventually

from .cluster import LogServers, Receiver, lines
from .test_postgres import Base


def load(name):
    return f'[load.{name}]\nfrom = "{name}"\npostgres = "${{REPORTS_URL}}"\ntable = "{name}"\n'


def schema(**properties):
    return {"type": "object", "properties": properties}


class Exact(Base):
    def start(self, pipelines=None, size=1):
        self.servers = self.enterContext(LogServers(size=size))
        self.servers.environment = {"SHOP_URL": self.shop.url, "REPORTS_URL": self.reports.url}
        source = '[source.in]\npostgres = "${SHOP_URL}"\ntable = "items"\ninto = "items"\n'
        self.servers.pipelines = source + load("items") if pipelines is None else pipelines
        return self.servers.start().ready()

    def follow_advice(self, name, state):
        command = re.findall("`(.*?)`", self.servers.pipeline(name, state)["error"])[0]
        if command.startswith("lovebird "):
            self.servers.tool(*command.split()[1:])
        else:
            self.reports.sql(command)

    def test_a_new_property_gets_the_values_of_the_old_rows(self):
        self.shop.sql("""CREATE TABLE items (id int PRIMARY KEY, name text, stock int DEFAULT 3);
            INSERT INTO items SELECT n, 'a' FROM generate_series(1, 1000) n""")
        cluster = self.start()
        cluster.create("/tables/items", shards=2, schema=schema(name={"type": "string"}))
        self.soon("SELECT count(*) FROM items", "1000")
        cluster.create("/tables/items", schema=schema(name={"type": "string"}, stock={"type": "integer"}))
        self.shop.sql("UPDATE items SET name = 'b' WHERE id <= 10")
        self.follow_advice("items", "failing")
        self.soon("SELECT sum(stock), count(*) FILTER (WHERE name = 'b') FROM items", "3000|10")

    def test_a_time_without_a_zone_gets_a_column_that_holds_it(self):
        self.shop.sql("""CREATE TABLE items (id int PRIMARY KEY, at timestamp);
            INSERT INTO items VALUES (1, '2027-01-02 03:04:05.678')""")
        self.start().create("/tables/items", schema=schema(at={"type": "string", "format": "date-time"}))
        self.follow_advice("items", "failing")
        self.soon("SELECT at, _exact FROM items", "2027-01-02 03:04:05.678|")
        self.shop.sql("INSERT INTO items VALUES (2, 'infinity')")
        self.soon("SELECT at, _exact FROM items WHERE _key = '2'", '|{"at": "infinity"}')

    def test_after_a_restore_the_load_of_a_table_drops_the_undone_changes(self):
        cluster = self.start(load("prices"))
        cluster.create("/tables/prices")
        prices = "SELECT _key, _value FROM prices ORDER BY 1"
        cluster.append("/tables/prices", lines([("tea", 3), ("milk", 2)]))
        self.soon(prices, "milk|2\ntea|3")
        # The start of a reset must not hide that the load is the copy of a state.
        cluster.tool("feeds", "reset", "prices", "--from=first", "--even-healthy")
        cluster.append("/tables/prices", lines([("tea", 4)]))
        self.soon(prices, "milk|2\ntea|4")
        cluster.pipeline("prices", "running", lag=0)
        backup = cluster.back_up()
        cluster.append("/tables/prices", lines([("tea", 0), ("milk", None), ("junk", 1)]))
        self.soon(prices, "junk|1\ntea|0")
        cluster.restore(backup).start().ready()
        self.assertNotIn("--from fork", cluster.pipeline("prices", "lost")["error"])
        with self.assertRaisesRegex(Exception, "begin it with a state"):
            cluster.tool_once("feeds", "reset", "prices", "--from=fork")
        self.follow_advice("prices", "lost")
        self.soon(prices, "milk|2\ntea|4")

    def test_thirty_idle_loads_keep_two_connections_on_each_node(self):
        names = [f"t{number}" for number in range(30)]
        cluster = self.start("".join(map(load, names)), size=3)
        for name in names:
            cluster.create(f"/topics/{name}", shards=2)
            cluster.append(f"/topics/{name}", lines((key, key) for key in range(100)))
        for name in names:
            self.soon(f"SELECT count(*) FROM {name}", "100")
        others = "SELECT count(*) - 1 FROM pg_stat_activity WHERE backend_type = 'client backend'"
        eventually(lambda: self.assertLessEqual(int(self.reports.sql(others)), 6))

    def test_locked_tables_do_not_stop_another_load_of_their_pool(self):
        cluster = self.start("".join(map(load, "abc")))

        def append(name):
            cluster.append(f"/topics/{name}", lines((key, key) for key in range(100)))

        for name in "abc":
            cluster.create(f"/topics/{name}", shards=4)
            append(name)
            self.soon(f"SELECT count(*) FROM {name}", "100")
        lock = "BEGIN; LOCK a, b; SELECT pg_sleep(600)"
        self.enterContext(Process(self.reports.programs / "psql", self.reports.url, "-c", lock))
        self.soon("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'", "1")
        append("a")
        append("b")
        self.soon("SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'", "8")
        append("c")
        self.soon("SELECT count(*) FROM c", "200")

    def test_a_webhook_sends_the_password_of_its_url_decoded(self):
        receiver = self.enterContext(Receiver())
        url = receiver.url.replace("//", "//ann:p%40ss%2Fword@")
        cluster = self.start(f'[webhook.out]\nfrom = "clicks"\nurl = "{url}"')
        cluster.create("/topics/clicks")
        cluster.append("/topics/clicks", lines([("a", 1)]))
        expected = {"Basic " + base64.b64encode(b"ann:p@ss/word").decode()}
        eventually(lambda: self.assertEqual(receiver.tokens, expected))

    def test_the_lag_of_a_consumer_leaves_out_expired_records(self):
        cluster = self.start("")
        cluster.create("/topics/clicks")
        cluster.append("/topics/clicks", lines(("a", number) for number in range(100)))
        consumer = Consumer({"bootstrap.servers": cluster.kafka[1], "group.id": "late"})
        self.addCleanup(consumer.close)
        consumer.commit(offsets=[TopicPartition("clicks", 0, 11)], asynchronous=False)

        def has_lag(records):
            series = r"^lovebird_kafka_consumer_lag_records\{.* (\d+)$"
            metrics = cluster.ask("/metrics").body.decode()
            self.assertEqual(re.findall(series, metrics, re.MULTILINE), [str(records)])

        eventually(lambda: has_lag(90))
        cluster.create("/topics/clicks", retention={"seconds": 1})
        eventually(lambda: has_lag(0))

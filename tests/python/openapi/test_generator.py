"""The clients that openapi-generator makes for three languages drive a service, a topic and a table."""

import itertools
import json
import sys
import unittest
from importlib.resources import files
from pathlib import Path
from shutil import copy

from harness import http
from harness.cluster import WRITE_TIMEOUT_MS, Cluster
from harness.processes import run

GENERATOR = Path(str(files("openapi_generator_cli"))) / "openapi-generator.jar"
TYPESCRIPT = GENERATOR.parents[1] / "node_modules/typescript/bin/tsc"
DRIVERS = Path(__file__).parent / "drivers"

# Debian lacks Jackson's module for dates. So all of Jackson comes from the generator's own jar.
JARS = f"{GENERATOR}:/usr/share/java/geronimo-annotation-1.3-spec.jar"

# A number beyond 32 bits. The present time in milliseconds is above it.
LARGE = 2**40


class Generator(unittest.TestCase):
    def setUp(self):
        self.market = self.enterContext(Cluster("market", size=1))
        self.market.environment["MARKET_SAMPLES"] = "1"
        self.market.start().ready()
        self.url = f"http://{self.market.http[1]}"
        self.client = self.market.folder / "client"

    def generate(self, *flags):
        """The flags are those of the guide."""
        document = self.market.folder / "openapi.json"
        document.write_bytes(self.market.send(1, "/openapi.json").body)
        names = ["--inline-schema-options", "SKIP_SCHEMA_REUSE=true"]
        run("java", "-jar", GENERATOR, "generate", "-i", document, "-o", self.client, *names, *flags)

    def test_typescript(self):
        self.generate("-g", "typescript-fetch")
        copy(DRIVERS / "drive.ts", self.client)
        flags = ["--strict", "--target", "es2022", "--module", "commonjs"]
        run("node", TYPESCRIPT, *flags, "drive.ts", cwd=self.client)
        run("node", "drive.js", self.url, cwd=self.client)

    def test_java(self):
        types = ["--type-mappings", "integer+uint128=BigInteger"]
        types += ["--import-mappings", "BigInteger=java.math.BigInteger"]
        self.generate("-g", "java", "--library", "native", "-p", "openApiNullable=false", *types)
        sources = [DRIVERS / "Drive.java", *self.client.glob("src/main/**/*.java")]
        run("javac", "-proc:none", "-encoding", "UTF-8", "-cp", JARS, "-d", "out", *sources, cwd=self.client)
        run("java", "-cp", f"out:{JARS}", "Drive", self.url, cwd=self.client)

    def test_python(self):
        self.generate("-g", "python")
        sys.path.append(str(self.client))
        self.addCleanup(sys.path.remove, str(self.client))
        import openapi_client as api

        client = api.ApiClient(api.Configuration(host=self.url))
        for drive in (self.drive_service, self.drive_topic, self.drive_table, self.drive_samples):
            with self.subTest(drive.__name__):
                drive(api, client, {"timeout_ms": WRITE_TIMEOUT_MS})

    def records(self, path, count, model):
        with http.stream(self.market.http[1], path) as response:
            return [model.from_json(it["data"]) for it in itertools.islice(http.events(response), count)]

    def drive_service(self, api, client, call):
        service = api.ServiceApi(client)
        first = service.propose("tea", idempotency_key="once", **call)
        self.assertEqual(first.reply, 1)
        self.assertEqual(service.propose("tea", idempotency_key="once", **call), first)
        self.assertEqual(service.query("tea", at_least=first.index, **call).answer, 1)
        [record] = self.records("/events", 1, api.ServiceRecord)
        self.assertEqual(record.command.item, "tea")
        self.assertGreater(record.time_ms, LARGE)

    def drive_topic(self, api, client, call):
        order = api.Order(item="tea", count=2**64 - 1)
        appended = api.TopicOrdersApi(client).topic_orders_append(order, **call)
        [record] = self.records("/topics/orders/events", 1, api.TopicOrdersRecord)
        self.assertEqual((record.index, record.command.count), (appended.index, order.count))

    def drive_table(self, api, client, call):
        table = api.TablePricesApi(client)
        key = "green tea"
        put = table.table_prices_put(key, {"cents": 250}, **call)
        self.assertEqual(put.reply.actual_instance, "done")
        row = table.table_prices_get(key, **call)
        self.assertEqual((row.value, row.version), ({"cents": 250}, put.index))
        self.assertEqual(table.table_prices_list(**call).rows, [row])
        query = api.StringQuery.from_dict({"get": {"key": key}})
        self.assertEqual(table.table_prices_query(query, **call).answer.rows, [row])

        def propose(step):
            return table.table_prices_propose(api.AnyValueStep.from_json(json.dumps(step)), **call).reply

        refused = propose({"step": {"if": [{"absent": {"key": key}}], "then": [{"delete": {"key": key}}]}})
        self.assertEqual(refused.actual_instance.conflict.version, put.index)
        propose({"put": {"key": key, "value": None}})
        table.table_prices_delete(key, **call)
        with self.assertRaises(api.ApiException) as raised:
            table.table_prices_get(key, **call)
        self.assertEqual(raised.exception.data.error, "the table has no such row")

        log = self.records("/tables/prices/events", 4, api.TablePricesRecord)
        self.assertEqual(log[3].command.actual_instance.delete.key, key)
        self.assertEqual([change.exists for record in log for change in record.events], [None, True, None])

    def drive_samples(self, api, client, call):
        table = api.TableSamplesApi(client)
        key = '[7,"a"]'
        inner = api.Sample(shape=api.Shape(api.ShapePoint(kind="Point")), ratio=0.5)
        shape = api.Shape(api.ShapeSorted(kind="Sorted", descending=True))
        table.table_samples_put(key, api.Sample(shape=shape, size=api.Size.LARGE, next=inner), **call)
        value = table.table_samples_get(key, **call).value
        self.assertEqual((value.ratio, value.next.ratio, value.size), (None, 0.5, "Large"))
        self.assertTrue(value.shape.actual_instance.descending)
        self.assertEqual(value.next.shape.actual_instance.kind, "Point")

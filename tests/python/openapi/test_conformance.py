"""The document is valid, and no reply contradicts it. LOVEBIRD_SEED chooses the requests."""

import copy
import json
import os
import sys
import unittest
from urllib.parse import quote, unquote, urlsplit

import jsonschema
import openapi_spec_validator
from harness import http
from harness.cluster import WRITE_TIMEOUT_MS, Cluster
from harness.processes import attempt

# The other checks ask for more than a schema can say: `at` excludes `read`, a short timeout gives a 503,
# and serde refuses 1.0 for an integer.
CHECKS = [
    f"{part}_conformance" for part in ("status_code", "content_type", "response_headers", "response_schema")
]

# Both tables of the market can have this key.
KEY = '[0,"a"]'


class Conformance(unittest.TestCase):
    def check(self, cluster):
        document = cluster.call("/openapi.json")
        openapi_spec_validator.validate(document)
        self.check_successes(cluster, copy.deepcopy(document))
        # A read of an index that does not exist waits for its whole timeout.
        self.fuzz(cluster, document, {"query.timeout_ms": 100}, "--phases=coverage,fuzzing")
        for path in document["paths"]:
            if path.endswith("/events"):
                self.check_stream(cluster, document, path)

    def check_successes(self, cluster, document):
        """Random parameters make most reads fail. Without them, each operation must succeed at least once."""
        expected = set()
        for path, operations in document["paths"].items():
            # The row must stay for its reads. A delete has the reply of a put.
            operations.pop("delete", None)
            for method, operation in operations.items():
                in_path = [it for it in operation["parameters"] if it.get("in") == "path"]
                operation["parameters"] = [*in_path, {"$ref": "#/components/parameters/timeout_ms"}]
                if not path.endswith("/events"):
                    expected.add((method.upper(), path.format(key=KEY)))
        fixed = {"path.key": quote(KEY), "query.timeout_ms": WRITE_TIMEOUT_MS}
        flags = ["--phases=fuzzing", "--mode=positive", "--report-har-path=calls.har"]
        self.fuzz(cluster, document, fixed, *flags)
        calls = json.loads((cluster.folder / "calls.har").read_text())["log"]["entries"]
        done = [call["request"] for call in calls if call["response"]["status"] == 200]
        self.assertEqual({(it["method"], unquote(urlsplit(it["url"]).path)) for it in done}, expected)

    def fuzz(self, cluster, document, fixed_parameters, *flags):
        (cluster.folder / "openapi.json").write_text(json.dumps(document))
        settings = [f'"{name}" = "{value}"' for name, value in fixed_parameters.items()]
        (cluster.folder / "schemathesis.toml").write_text("\n".join(["[parameters]", *settings]))
        usual = [
            f"--url=http://{cluster.http[1]}",
            f"--checks={','.join(CHECKS)}",
            f"--seed={os.environ.get('LOVEBIRD_SEED', '1')}",
            "--max-examples=30",
            "--max-redirects=0",
            "--generation-database=none",
            "--suppress-health-check=all",
            # A stream has no end.
            "--exclude-path-regex=/events$",
        ]
        command = [sys.executable, "-m", "schemathesis.cli", "run", "openapi.json", *usual, *flags]
        done = attempt(*command, cwd=cluster.folder, env=os.environ | {"no_proxy": "*"}, seconds=900)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def check_stream(self, cluster, document, path):
        """The fuzzer has written to each log."""
        content = document["paths"][path]["get"]["responses"]["200"]["content"]
        schema = content["text/event-stream"]["x-itemSchema"]
        with http.stream(cluster.http[1], path) as response:
            self.assertEqual(response.status, 200)
            message = next(http.events(response))
        jsonschema.validate(message, schema)
        record = schema["anyOf"][0]["properties"]["data"]["contentSchema"]
        jsonschema.validate(json.loads(message["data"]), record | {"components": document["components"]})

    def test_the_wallet_in_one_group_in_memory(self):
        cluster = self.enterContext(Cluster("wallet", "--in-memory", size=1)).start().ready()
        self.check(cluster)

    def test_the_wallet_in_many_groups_on_disk(self):
        cluster = self.enterContext(Cluster("wallet", "--groups=3", size=1)).start().ready()
        self.check(cluster)

    def test_a_primary_with_a_topic_tables_a_job_and_a_further_service(self):
        cluster = self.enterContext(Cluster("market", size=1))
        cluster.environment["MARKET_SAMPLES"] = "1"
        cluster.start().ready()
        for table in ("prices", "samples"):
            cluster.call(f"/tables/{table}/rows/{quote(KEY)}", {}, method="PUT")
        self.check(cluster)

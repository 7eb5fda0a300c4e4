"""Each limit, each kind of bad request, and files as people save them."""

import json
import unittest

from harness.processes import run

from .cluster import LogServers, lines

CLICK = {
    "type": "object",
    "properties": {"page": {"type": "integer"}, "at": {"type": "string", "format": "date-time"}},
    "required": ["page"],
}


def nested(levels):
    return json.loads("[" * levels + "]" * levels)


class Inputs(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(LogServers(size=1)).start().ready()

    def test_each_bad_setting_is_refused_and_creates_nothing(self):
        cases = [
            *(
                (name, {}, "invalid name")
                for name in ("a" * 41, "a%20b", "%C3%A4", ".a", "a%2Fb", "lovebird.feeds")
            ),
            *(("bad", {"shards": shards}, "invalid") for shards in (0, 65, -1, "2", 1 << 40)),
            *(("bad", {"retention": {"seconds": it}}, "invalid") for it in (0, -1, 1 << 63, "7d")),
            ("bad", {"retention": {"bytes": 100}}, "bytes must be"),
            ("bad", {"retention": {"days": 7}}, "unknown field `days`"),
            ("bad", {"partitions": 2}, "unknown field `partitions`"),
            ("bad", {"schema": {"type": "intger"}}, "invalid schema"),
            ("bad", {"schema": {"$ref": "file:///etc/hostname"}}, "nothing is fetched"),
        ]
        for name, settings, cause in cases:
            with self.subTest(name=name, settings=settings):
                self.assertIn(
                    cause, self.cluster.call(f"/topics/{name}", settings, method="PUT", status=400)["error"]
                )
        self.cluster.call("/topics/bad", status=404)
        self.cluster.create("/topics/" + "a" * 40)

    def test_a_bad_line_is_named_and_nothing_is_appended(self):
        good = '{"key":"a","value":{"page":1}}\r\n\r\n'
        cases = [
            ('{"key":"a","value":{"page":"one"}}', 400, "/page"),
            ('{"key":"a","value":{}}', 400, "/page"),
            ('{"key":"a","value":{"page":1,"at":"yesterday"}}', 400, "/at"),
            ('{"key":"a","value":{"page":25000000000000000001}}', 400, "rounded"),
            ('{"key":"a","value":{"page":1,"sum":12345678901234567.89}}', 400, "rounded"),
            ('{"key":"a","value":{"page":1,"sum":1e-400}}', 400, "rounded"),
            ('{"key":"a","value":{"page":1},"valeu":2}', 400, "unknown field `valeu`"),
            ('{"key":"a"}', 400, "missing field `value`"),
            ('{"user":"a","page":1}', 400, "key-field"),
            ('{"key":"","value":{"page":1}}', 400, "1 to 1024 bytes"),
            (json.dumps({"key": "k" * 1025, "value": {"page": 1}}), 400, "1 to 1024 bytes"),
            ('{"key":1.5,"value":{"page":1}}', 400, "a string or an integer"),
            (json.dumps({"key": "a", "value": {"page": 1, "deep": nested(64)}}), 400, "64 levels"),
            (json.dumps({"key": "a", "value": {"page": 1, "text": "x" * (1 << 20)}}), 413, "too large"),
            ('{"key":"a","value":{"page":1', 400, "invalid JSON"),
            ('{"key":"a","value":{"page":1}}' * 2, 400, "--data-binary"),
            ('{"key":"a","value":{"page":1,"x":{"$serde_json::private::RawValue":"1"}}}', 400, "reserved"),
            (r'{"key":"a","value":{"page":1,"\u0024serde_json::private::RawValue":"1"}}', 400, "reserved"),
        ]
        for path in ("/topics/checked-topic", "/tables/checked-table"):
            self.cluster.create(path, schema=CLICK)
            for line, status, cause in cases:
                with self.subTest(path=path, line=line[:60]):
                    reply = self.cluster.send(1, f"{path}/records", good + line)
                    self.assertEqual((reply.status, reply.json()["line"]), (status, 3), reply)
                    self.assertIn(cause, reply.json()["error"])
            # The mistake is in the second part of the file.
            late = self.cluster.send(1, f"{path}/records", good * 10_000 + cases[0][0]).json()
            self.assertEqual((late["line"], late["field"]), (20_001, "/page"))
            self.assertIn("key-field", self.cluster.call(f"{path}/records?key=user", {}, status=400)["error"])
            self.assertEqual(self.cluster.read(path), [])

    def test_a_request_beyond_a_limit_is_refused(self):
        self.cluster.create("/topics/limited")
        self.assertEqual(self.cluster.send(1, "/topics/limited/records", "1\n" * 1_000_001).status, 413)
        announced = {"Content-Length": str((64 << 20) + 1), "Expect": "100-continue"}
        self.assertEqual(self.cluster.send(1, "/topics/limited/records", "", headers=announced).status, 413)

    def test_records_at_the_limits_come_back_unchanged(self):
        values = [
            nested(64),
            "x" * ((1 << 20) - 1100),
            "\0\x85\u2028\u2029😀",
            -(1 << 63),
            (1 << 64) - 1,
            0.1,
            {"": None},
        ]
        sent = [(f"{number}".ljust(1024, "k"), value) for number, value in enumerate(values)]
        for path in ("/topics/large-topic", "/tables/large-table"):
            self.cluster.create(path)
            self.cluster.append(path, lines(sent))
            self.assertTrue([(it["key"], it["value"]) for it in self.cluster.read(path)] == sent)

    def test_any_text_passes_a_reader_of_lines(self):
        text = "".join(chr(it) for it in range(0x10000) if not 0xD800 <= it < 0xE000)
        self.cluster.create("/topics/letters")
        self.cluster.append("/topics/letters", lines([("a\u2028", text)]))
        body = self.cluster.send(1, "/topics/letters/records").text()
        self.assertTrue([json.loads(it)["value"] for it in body.splitlines()] == [text])

    def test_each_route_refuses_an_unknown_parameter(self):
        self.cluster.create("/tables/strict")
        named = [f"{method} /tables/strict" for method in ("GET", "PUT", "DELETE")]
        below = ["GET /records", "POST /records", "GET /rows", "GET /rows/a"]
        for route in [
            "GET /tables",
            "GET /pipelines",
            *named,
            *(it.replace(" ", " /tables/strict") for it in below),
        ]:
            method, path = route.split()
            for query, cause in [("timeoutms=1", "`timeout_ms`"), ("at=1", "`at`")]:
                with self.subTest(route=route, query=query):
                    self.assertIn(
                        cause, self.cluster.call(f"{path}?{query}", method=method, status=400)["error"]
                    )

    def test_a_false_condition_changes_nothing(self):
        before = self.cluster.create("/topics/guarded")
        for method in ("DELETE", "PUT"):
            for header in ({"If-Match": '"other"'}, {"If-None-Match": "*"}):
                body = '{"retention":{"seconds":1}}'
                reply = self.cluster.send(1, "/topics/guarded", body, method=method, headers=header)
                self.assertEqual(reply.status, 412, reply)
        self.assertEqual(self.cluster.call("/topics/guarded"), before)
        self.assertEqual(
            self.cluster.send(1, "/topics/guarded", method="DELETE", headers={"If-Match": "*"}).status, 200
        )

    def test_files_work_as_people_save_them(self):
        first, second = '{"user":"ann","page":1}', '{"user":7,"page":2}'
        files = [
            f"{first}\n{second}",
            f"\ufeff{first}\r\n{second}\r\n",
            f"\n\n{first}\n  \r\n\ufeff{second}\n\n",
            json.dumps([json.loads(first), json.loads(second)], indent=2),
        ]
        self.cluster.create("/topics/saved")
        for file in files:
            self.cluster.append("/topics/saved", file, query="?key-field=user")
        expected = [("ann", json.loads(first)), ("7", json.loads(second))] * len(files)
        self.assertEqual([(it["key"], it["value"]) for it in self.cluster.read("/topics/saved")], expected)
        wide = self.cluster.send(1, "/topics/saved/records?key-field=user", files[0].encode("utf-16"))
        self.assertIn("UTF-16", wide.json()["error"])

    def test_a_schema_changes_only_if_no_reader_breaks(self):
        cluster = self.cluster
        cluster.create("/topics/evolving", schema=CLICK)
        wider = CLICK | {"properties": CLICK["properties"] | {"device": {"type": "string"}}}
        refused = cluster.call(
            "/topics/evolving", {"schema": wider | {"required": ["device"]}}, method="PUT", status=409
        )
        self.assertEqual(len(refused["breaks"]), 1, refused)
        self.assertEqual(cluster.create("/topics/evolving", schema=wider)["schema"], wider)
        record = {"key": "a", "value": {"page": 1, "device": 5}}
        self.assertEqual(cluster.call("/topics/evolving/records", record, status=400)["field"], "/device")
        self.assertEqual(cluster.create("/topics/evolving", retention={"seconds": 60})["schema"], wider)
        cluster.create("/topics/plain")
        cluster.call("/topics/plain", {"schema": CLICK}, method="PUT", status=409)

    def test_tenants_without_tls_are_refused(self):
        error = run(self.cluster.program, "--tenant-secret-file=secret", cwd=self.cluster.folder, fails=True)
        self.assertIn("--tls-ca", error)

    def test_a_mistake_in_the_file_stops_the_program_before_anything_starts(self):
        folder = self.cluster.folder / "mistake"
        folder.mkdir()
        (folder / "file.toml").write_text('[webhook.hook]\nfrom = "a"\nurl = "${NO_SUCH_VARIABLE}"\n')
        error = run(self.cluster.program, "--pipelines=file.toml", cwd=folder, fails=True)
        self.assertIn("file.toml, line 3: the environment variable NO_SUCH_VARIABLE is not set", error)
        self.assertEqual([it.name for it in folder.iterdir()], ["file.toml"])

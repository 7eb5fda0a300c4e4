"""Whatever one row holds, a source takes at most 256 MiB for it. It passes the row, or names it."""

import json
import re
import resource
import sys

from harness.processes import attempt

from .cluster import ACCOUNTS, SourceCluster
from .items import COLUMNS, Items

MIB_MAX = 256

# The cap also counts memory that is never touched, such as the stacks of threads that start later.
UNTOUCHED_MIB = 128


def text(megabytes):
    return f"repeat('x', {int(megabytes * 1_000_000)})"


def elements(element, count):
    return f"('[' || repeat('{element},', {count - 1}) || '{element}]')::json"


OBJECT = '{"t":1000,"v":1}'
SMALLEST = '{"a":1}'

# The program reads the columns `body` and `document`. Each case has a column, its type and a value.
PASSING = {
    "an unread text": ("padding", "text", text(400)),
    "an unread file": ("padding", "bytea", f"{text(150)}::bytea"),
    "the longest text": ("body", "text", text(4.19)),
    "many objects": ("document", "jsonb", elements(OBJECT, 80_000)),
    "many numbers": ("document", "jsonb", elements("0", 2_000_000)),
    "a long text of JSON with a small value": ("document", "json", "(repeat(' ', 45000000) || '1')::json"),
}
STOPPING = {
    "a text that the table refuses": ("body", "text", text(5)),
    "the longest text that is decoded": ("body", "text", text(50)),
    "a huge text": ("body", "text", text(400)),
    "objects that swell": ("document", "jsonb", elements(OBJECT, 900_000)),
    "numbers that swell": ("document", "json", elements("0", 20_000_000)),
    "lists that swell": ("document", "json", elements("[[0]]", 3_000_000)),
    "a long text in JSON": ("document", "json", f"to_json({text(50)})"),
    "an array that swells": ("document", "int[]", "array_fill(0, ARRAY[20000000])"),
}


class LargeRows(Items):
    def setUp(self):
        super().setUp()
        self.environment = {}

    def launch(self, *flags):
        """Starts a node whose source has nothing to read yet, and caps its memory."""
        self.cluster = SourceCluster("pgbench", f"--postgres={self.postgres.url}", *flags, size=1)
        self.cluster.environment = self.environment
        self.enterContext(self.cluster).start().ready()
        self.node = self.cluster.processes[1]
        self.cluster.until(
            "the source runs", lambda: self.cluster.tool("feeds")["feeds"][0]["state"] == "failing"
        )
        data_kib = int(re.findall(r"VmData:\s*(\d+)", self.node.proc("status").read_text())[0])
        limit = (data_kib << 10) + ((MIB_MAX + UNTOUCHED_MIB) << 20)
        self.idle_mib = self.node.peak_mib()
        resource.prlimit(self.node.pid, resource.RLIMIT_CORE, (0, 0))
        resource.prlimit(self.node.pid, resource.RLIMIT_DATA, (limit, resource.RLIM_INFINITY))

    def feed(self, condition, name="items"):
        def look():
            self.assertIsNone(self.node.poll(), self.cluster.log(1).read_text()[-300:])
            # `Cluster.tool` would go on waiting for a node that has run out of memory.
            done = attempt(*self.cluster.tool_command("feeds", "--json"))
            rows = json.loads(done.stdout)["feeds"] if done.returncode == 0 else []
            return next((row for row in rows if row["feed"] == name and condition(row)), None)

        return self.cluster.until(f"the source {name} has got so far", look)

    def assert_stops(self, *words, name="items", table="items"):
        error = self.feed(lambda row: row["state"] == "failing" and "(7)" in row["last_error"], name)[
            "last_error"
        ]
        for word in [f"the row (7) of the table public.{table}", "Deploy", "reset the source", *words]:
            self.assertIn(word, error)

    def assert_within_bound(self):
        growth = self.node.peak_mib() - self.idle_mib
        print(f"[{self.idle_mib} + {growth} MiB]", end=" ", file=sys.stderr, flush=True)
        self.assertLess(growth, MIB_MAX)

    def bring(self, case, stage, *flags):
        """The row 7 gets the value, before the copy or after it."""
        column, kind, value = case
        self.launch("--with=items", *(flags or ["--mirrors=items"]))
        create = f"""CREATE TABLE items (id int PRIMARY KEY, {", ".join(COLUMNS)});
            ALTER TABLE items ALTER {column} TYPE {kind} USING NULL; INSERT INTO items (id) VALUES (1)"""
        if "--rows=items" in flags:
            create += "; ALTER TABLE items REPLICA IDENTITY FULL"
        insert = f"INSERT INTO items (id, {column}) VALUES (7, {value})"
        self.sql(f"{create}; {insert}" if stage == "copy" else create)
        self.cluster.tool("feeds", "resume", "items")
        if stage == "stream":
            self.feed(lambda row: row["cursor"] == 1 and row["state"] == "running")
            self.sql(insert)

    def assert_passes(self, case, stage, *flags):
        self.bring(case, stage, *flags)
        self.feed(lambda row: row["cursor"] == 2)
        # A mirror takes the unchanged value from its table. With whole old rows, the stream has it again.
        self.sql("UPDATE items SET count = 1 WHERE id = 7")
        self.feed(lambda row: row["cursor"] == 3)
        self.sql("DELETE FROM items WHERE id = 7")
        self.feed(lambda row: row["cursor"] == 4)
        self.assert_within_bound()

    def assert_names(self, case, stage, *flags):
        self.bring(case, stage, *flags)
        self.assert_stops(f"in the column {case[0]}")
        self.assert_within_bound()

    def use_one_arena(self):
        # The table decodes a value too, on other threads. With an arena for each, glibc would keep that memory for each.
        self.environment["MALLOC_ARENA_MAX"] = "1"

    def test_as_many_objects_as_a_mirror_decodes(self):
        self.use_one_arena()
        self.assert_passes(("document", "jsonb", elements(OBJECT, 330_000)), "stream")

    def test_as_many_objects_as_fit_twice(self):
        self.use_one_arena()
        self.assert_passes(("document", "jsonb", elements(OBJECT, 200_000)), "stream", "--rows=items")

    def test_as_many_objects_as_an_update_brings(self):
        self.use_one_arena()
        self.bring(("document", "jsonb", "NULL"), "stream")
        self.sql(f"UPDATE items SET document = {elements(OBJECT, 400_000)} WHERE id = 7")
        self.feed(lambda row: row["cursor"] == 3)
        self.assert_within_bound()

    def update_held_row(self, document):
        """Only the counter changes in a row that the source has taken with a higher limit."""
        self.create()
        self.sql(f"INSERT INTO items (id, body, document) VALUES (7, large(1), {document})")
        flags = [f"--postgres={self.postgres.url}", "--with=items", "--mirrors=items"]
        self.cluster = self.enterContext(SourceCluster("pgbench", *flags, size=1))
        self.cluster.start(flags=[f"--row-memory={512 << 20}"]).ready()
        self.cluster.feed("items", lambda row: row["cursor"] == 1 and row["state"] == "running")
        self.cluster.kill()
        self.node = self.cluster.start().ready().processes[1]
        self.sql("UPDATE items SET count = 1")

    def test_a_mirror_updates_a_held_row_that_is_too_large_for_an_insert(self):
        self.update_held_row(elements(SMALLEST, 400_000))
        row = self.feed(lambda row: row["cursor"] == 2 or "no room" in (row["last_error"] or ""))
        self.assertEqual(row["cursor"], 2, row)

    def assert_blames_the_document(self):
        row = self.feed(lambda row: "no room" in (row["last_error"] or ""))
        self.assertEqual(re.findall(r"in the column (\w+)", row["last_error"]), ["document"])

    def test_a_mirror_names_the_unchanged_column_that_has_no_room(self):
        self.update_held_row(elements(SMALLEST, 500_000))
        self.assert_blames_the_document()

    def test_whole_old_rows_name_the_column_that_does_not_fit_twice(self):
        self.use_one_arena()
        self.bring(("document", "jsonb", elements(SMALLEST, 250_000)), "stream", "--rows=items")
        self.feed(lambda row: row["cursor"] == 2)
        # The text is the longer value, but it takes less memory.
        self.sql(f"UPDATE items SET body = {text(2.6)} WHERE id = 7")
        self.assert_blames_the_document()

    def test_whole_old_rows_with_a_huge_unread_value(self):
        self.assert_passes(PASSING["an unread text"], "stream", "--rows=items")

    def test_whole_old_rows_with_json_that_swells(self):
        self.assert_names(STOPPING["objects that swell"], "stream", "--rows=items")
        # The source has found the size of a `Value` without building it.
        self.assertLess(self.node.peak_mib() - self.idle_mib, 64)

    def test_a_copy_does_not_even_fetch_an_unread_column(self):
        self.sql("ALTER ROLE test SET log_statement = 'all'")
        self.bring(("padding", "text", "'x'"), "copy")
        self.feed(lambda row: row["cursor"] == 2)
        self.assertIn('"body", "document", NULL AS "padding" FROM', self.postgres.log.read_text())

    def test_a_copy_goes_on_once_its_row_is_corrected(self):
        self.bring(("body", "text", "'x'"), "stream")
        self.sql(f"UPDATE items SET body = {text(60)} WHERE id = 7")
        self.assert_stops()
        self.cluster.tool("feeds", "reset", "items", "--from=first")
        self.cluster.until(
            "the copy has begun", lambda: "FETCH" in self.sql("SELECT query FROM pg_stat_activity")
        )
        # The stream has this change, but the copy has seen it.
        self.sql(f"UPDATE items SET body = {text(61)} WHERE id = 7")
        self.change("UPDATE items SET body = 'short' WHERE id = 7")
        self.change("INSERT INTO items (id) VALUES (8)")

    def test_an_update_that_is_too_large_only_with_the_stored_values(self):
        self.bring(("body", "text", text(3)), "stream")
        self.sql(f"UPDATE items SET document = to_jsonb({text(2)}) WHERE id = 7")
        self.assert_stops("an update of", "in the column document", "unchanged value in the column body")

    def test_a_huge_message_of_another_program(self):
        self.bring(("body", "text", "'x'"), "stream")
        self.sql(
            f"SELECT FROM pg_logical_emit_message(true, 'other', {text(300)}); DELETE FROM items WHERE id = 7"
        )
        self.feed(lambda row: row["cursor"] == 3)
        self.assert_within_bound()

    def test_a_program_can_allow_more_memory(self):
        case = ("document", "json", "(repeat(' ', 60000000) || '1')::json")
        self.assert_passes(case, "copy", "--mirrors=items", f"--row-memory={256 << 20}")

    def test_a_program_can_allow_less_memory(self):
        self.assert_names(("body", "text", text(3)), "stream", "--rows=items", f"--row-memory={8 << 20}")

    def into_topic(self, megabytes):
        self.launch("--with=changes")
        self.sql(f"{ACCOUNTS}; INSERT INTO pgbench_accounts VALUES (7, 1, 0, {text(megabytes)})")
        self.cluster.tool("feeds", "resume", "changes")

    def assert_topic_stops(self, *words):
        self.assert_stops("in the column filler", *words, name="changes", table="pgbench_accounts")
        self.assert_within_bound()

    def test_a_topic_takes_a_large_row_but_not_its_update(self):
        self.into_topic(15.7)
        self.feed(lambda row: row["cursor"] == 1 and row["state"] == "running", "changes")
        self.sql("UPDATE pgbench_accounts SET abalance = 1")
        self.assert_topic_stops("an update of")

    def test_a_row_that_fits_into_a_command_but_not_into_a_batch(self):
        self.into_topic(16)
        self.assert_topic_stops("one batch")

    def test_the_longest_text_that_is_decoded_for_a_topic(self):
        self.into_topic(50)
        self.assert_topic_stops()


def add_tests(cases, check, verb):
    for name, case in cases.items():
        for stage in ["copy", "stream"]:
            method = f"test_the_{stage}_{verb}_{name.replace(' ', '_').lower()}"
            setattr(LargeRows, method, lambda self, case=case, stage=stage: check(self, case, stage))


add_tests(PASSING, LargeRows.assert_passes, "passes")
add_tests(STOPPING, LargeRows.assert_names, "names")

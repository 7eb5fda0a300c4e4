"""Upgrades clusters with feeds, stream jobs, a source and states on disk under load, and rolls them back.

    test_upgrade.py OLD_FOLDER NEW_FOLDER [WORKLOAD …]

Each folder has the programs `lovebird`, `test-program`, `sql-service`, `pipeline` and `relay`. `.ci/upgrade`
builds them. An archive follows each cluster. The workloads `source` and `mirror` need Debian's package
postgresql, and `source` also kcat. PYTHONPATH must have `tests/python`.

A client repeats each write with its key until it is acknowledged, so each result can be checked exactly.
"""

import json
import re
import shutil
import sys
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from subprocess import DEVNULL, PIPE

from harness import http
from harness.cluster import Cluster
from harness.postgres import Postgres
from harness.processes import Process, run
from harness.programs import program
from harness.waiting import eventually, until
from retries import uuid7
from tours import ACCOUNTS, MIRRORED

NODES = (1, 2, 3)


def others(node):
    return [other for other in NODES if other != node]


def assert_equal(found, expected):
    assert found == expected, f"found {found}, expected {expected}"


class Workload:
    """A program with its client. A subclass defines `write`, `operate` and `check`, and any of these."""

    has_many_groups = True
    flags = ()

    # The steps follow `group`. At a node's restart, `further_groups` get a snapshot too.
    group = "0"
    further_groups = ()

    # The group in which the old build keeps the idempotency keys of all shards.
    key_groups = ()

    # Whether a restored cluster can take further writes.
    continues_after_restore = True

    def set_up(self, cluster):
        """Runs before the first node starts."""

    def node_flags(self, node):
        return []

    def prepare(self, cluster):
        """Runs before the first write."""

    def check_output(self, cluster, count):
        """Checks what the feeds have delivered, also under load."""

    def check_at_rest(self, cluster):
        """Runs once after each period of load, and after each restore."""

    def end_clients(self):
        """Runs before the upgraded cluster stops. Only restores follow."""


class Ledger(Workload):
    """A state on disk, whose events a feed delivers exactly once into a file. It gets each kind of key."""

    program = "ledger"

    def __init__(self, flags, group, key_groups=()):
        self.flags = (*flags.split(), "--sink=sink")
        self.group = group
        self.key_groups = key_groups
        self.uuids = defaultdict(uuid7)

    def write(self, cluster, number):
        entry = {"account": "ann", "bytes": 100}
        keys = (f"write-{number}", self.uuids[number], f"writer-{number // 100}/{number}", f"batch-{number}")
        headers = {"Idempotency-Key": keys[number % 4]}
        if number % 4 == 3:
            [answer] = cluster.call("/batch", [entry], headers=headers)["results"]
        else:
            answer = cluster.call("/commands", entry, headers=headers)
        assert_equal(answer["reply"], number)

    def operate(self, cluster):
        cluster.operate("feeds pause entries", build="old")
        cluster.wait_for_writes()
        cluster.operate("feeds resume entries", build="new")

    def check(self, cluster, node, count):
        assert_equal(cluster.call("/queries?read=stale&key=ann", "ann", node=node)["answer"], count)

    def check_output(self, cluster, count):
        file = cluster.folder / "sink/events.json"
        assert file.exists()
        _cursor, events = json.loads(file.read_text())
        assert_equal(events, [["ann", number] for number in range(1, max(count, len(events)) + 1)])

    def check_at_rest(self, cluster):
        """Retries the first and the last key of each kind."""
        for offset in range(4):
            self.write(cluster, 1 + offset)
            self.write(cluster, cluster.written - offset)


class Sql(Workload):
    """SQL statements, whose random numbers and times must be the same in both builds."""

    program = "sql-service"
    has_many_groups = False

    def __init__(self):
        self.rows = {}

    def prepare(self, cluster):
        cluster.post("/db/execute", ["CREATE TABLE draws (id INTEGER PRIMARY KEY, luck, time)"], key=0)

    def write(self, cluster, number):
        insert = "INSERT INTO draws (luck, time) VALUES (random(), datetime('now', 'subsec')) RETURNING *"
        [row] = cluster.post("/db/request", [insert], key=number)["results"][0]["values"]
        assert_equal(row[0], number)
        if number > cluster.written:
            self.rows[number] = row
        assert_equal(row, self.rows[number])

    def operate(self, cluster):
        assert_equal(cluster.operate("audit", build="old")["difference"], None)

    def check(self, cluster, node, count):
        answer = cluster.call("/db/query?level=none", ["SELECT * FROM draws ORDER BY id"], node=node)
        assert_equal(answer["results"][0].get("values"), [self.rows[at] for at in range(1, count + 1)])


class Pipeline(Workload):
    """A stream job that joins a topic with a table, and sums it by windows. `pipeline.rs` is the program."""

    program = "pipeline"
    group = "revenue.v1/0"
    prices = (("tea", 3), ("jam", 50), ("rye", 700), ("fig", 9000))

    def sale(self, number):
        return self.prices[number % len(self.prices)]

    def prepare(self, cluster):
        for row in self.prices:
            cluster.post("/prices", row)

    def write(self, cluster, number):
        item, _price = self.sale(number)
        cluster.post("/sales", {"item": item, "second": number})

    def operate(self, cluster):
        cluster.operate("jobs reprocess revenue 2", build="new")
        cluster.operate("jobs switch revenue 2", build="old")
        cluster.wait_for_writes()
        cluster.operate("jobs switch revenue 1", build="new")

    def check(self, cluster, node, count):
        sales = Counter(self.sale(number) for number in range(1, count + 1))
        for (item, price), sold in sales.items():
            assert_equal(cluster.call("/totals", item, node=node), price * sold)
        assert_equal(sorted(cluster.call("/reports", node=node)), self.reports(count))

    def check_output(self, cluster, count):
        assert_equal(set(self.reports(count)) - set(cluster.call("/reports", node=1)), set())

    def reports(self, count):
        """The lines of the windows after which every item was sold again. Those are surely closed."""
        open_from = (count - len(self.prices)) // 10 * 10
        sums = Counter()
        for number in range(1, open_from):
            item, price = self.sale(number)
            sums[item, number // 10 * 10] += price
        return sorted(f"{item} {start} {total}" for (item, start), total in sums.items())


class FromPostgres(Workload):
    """The client writes to PostgreSQL, which the cluster follows. A subclass defines `table`."""

    # The slots in PostgreSQL are ahead of a restored cluster.
    continues_after_restore = False
    is_restored = False

    def set_up(self, cluster):
        self.postgres = cluster.enter_context(Postgres("fsync=off"))
        self.postgres.sql(self.table)
        # A process for each write would take more processor time than the nodes do.
        psql = [self.postgres.programs / "psql", "-XqAt", "--set=ON_ERROR_STOP=1", self.postgres.url]
        self.psql = cluster.enter_context(Process(*psql, stdout=PIPE, bufsize=0))
        self.flags = (f"--postgres={self.postgres.url}",)

    def execute(self, statements):
        self.psql.stdin.write(f"{statements}; SELECT 'done';\n".encode())
        assert_equal(self.psql.stdout.readline(), b"done\n")

    def slots(self):
        return self.postgres.sql("SELECT slot_name FROM pg_replication_slots ORDER BY 1").split()

    def end_clients(self):
        self.postgres.stop()
        self.is_restored = True


class Source(FromPostgres):
    """Two sources follow a table of PostgreSQL. One feeds a job on disk, and one a topic that Kafka's consumers read.

    The consumer group `steady` has two members that run all the time. The group `rounds` reads only at rest, so
    it needs the offset that it has committed under the previous build.
    """

    program = "pgbench"
    group = "lookup.v1/0"
    further_groups = ("lovebird.sources/0", "lovebird.kafka/0", "accounts/0", "changes/0")
    table = ACCOUNTS

    def set_up(self, cluster):
        super().set_up(cluster)
        self.flags += ("--with=accounts,changes,job",)
        self.kafka = cluster.reserve_addresses()
        self.read_in_rounds = 0

    def node_flags(self, node):
        return [f"--kafka={self.kafka[node]}"]

    def prepare(self, cluster):
        until("each source has a slot", lambda: len(self.slots()) == 2)
        for source in ("accounts", "changes"):
            cluster.feed(source, lambda row: row["state"] == "running")
        self.first_slots = self.slots()
        assert re.fullmatch(r"lovebird_accounts_[0-9a-f]{8}", self.first_slots[0]), self.first_slots
        until("the offsets have a group", lambda: "lovebird.kafka/0" in cluster.groups())
        self.outputs = [cluster.folder / f"steady-{member}" for member in "ab"]
        self.members = []
        for output in self.outputs:
            with output.open("w") as file:
                member = Process(*self.consumer("steady"), stdout=file, stderr=DEVNULL)
            self.members.append(cluster.enter_context(member))

    def consumer(self, group, *flags):
        settings = ["auto.offset.reset=earliest", "fetch.wait.max.ms=100", "reconnect.backoff.max.ms=500"]
        settings += ["session.timeout.ms=10000", "heartbeat.interval.ms=1000"]
        options = [part for setting in settings for part in ("-X", setting)]
        return ["kcat", "-quE", *flags, "-b", ",".join(self.kafka.values()), *options, "-G", group, "changes"]

    def read_to_the_end(self, group):
        return self.numbers(run(*self.consumer(group, "-e")))

    def numbers(self, text):
        """The rows in a consumer's output. Its last line may be unfinished."""
        return [json.loads(line)["insert"]["aid"] for line in text.split("\n")[:-1]]

    def write(self, cluster, number):
        if not self.is_restored:
            row = f"({number}, 1, {7 * number})"
            self.execute(f"INSERT INTO pgbench_accounts VALUES {row} ON CONFLICT DO NOTHING")

    def operate(self, cluster):
        cluster.operate("feeds pause accounts", build="old")
        cluster.wait_for_writes()
        cluster.operate("feeds resume accounts", build="new")

    def check_job(self, cluster, node, keys, count):
        [rows] = cluster.call("/jobs/lookup/queries", keys, node=node)["answers"]
        expected = [7 * key if key <= count else None for key in keys]
        assert_equal([row and row["abalance"] for row in rows], expected)

    def check(self, cluster, node, count):
        self.check_job(cluster, node, list(range(1, count + 2)), count)
        keys = [0]
        while rows := cluster.call(f"/tables/accounts/rows?read=stale&after={keys[-1]}", node=node)["rows"]:
            keys += [row["key"] for row in rows]
        assert_equal(keys[1:], list(range(1, count + 1)))

    def check_output(self, cluster, count):
        self.check_job(cluster, None, list(range(1, count + 1)), count)
        # After the loss of its coordinator, a group may get a message twice.
        seen = {number for output in self.outputs for number in self.numbers(output.read_text())}
        assert_equal(set(range(1, count + 1)) - seen, set())

    def check_at_rest(self, cluster):
        rows = list(range(1, cluster.written + 1))
        if self.is_restored:
            # At each restored moment, `rounds` had read everything.
            assert_equal(self.read_to_the_end("rounds"), [])
            assert_equal(self.read_to_the_end("new"), rows)
            return
        assert_equal(self.read_to_the_end("rounds"), rows[self.read_in_rounds :])
        self.read_in_rounds = cluster.written
        # A source that had begun again would have another slot.
        assert_equal(self.slots(), self.first_slots)

    def end_clients(self):
        for member in self.members:
            member.close()
        super().end_clients()


class Mirror(FromPostgres):
    """A mirror follows a table of PostgreSQL, and two loads write it back. `relay.rs` is the program.

    Each node has only one port. Its peers and the tool share that port with the program's own routes.
    """

    program = "relay"
    group = "accounts/0"
    further_groups = ("lovebird.sources/0", "lovebird.feeds/0", "accounts/1")
    table = MIRRORED

    def set_up(self, cluster):
        super().set_up(cluster)
        cluster.http = cluster.raft

    def prepare(self, cluster):
        self.first_slots = until("the mirror has a slot", self.slots)
        cluster.feed("import", lambda row: row["state"] == "running")

    def note(self, number):
        """Every third note is long enough to lie outside its row."""
        return f"{number:04}" * (1 if number % 3 else 600)

    def write(self, cluster, number):
        """Inserts a row, and updates the one before. Every fifth row is deleted two writes later."""
        if number > cluster.written:
            self.execute(f"""
                INSERT INTO accounts VALUES ({number}, 0, '{self.note(number)}');
                UPDATE accounts SET balance = 7 * id WHERE id = {number - 1};
                DELETE FROM accounts WHERE id = {number - 2} AND id % 5 = 0""")

    def rows(self, count):
        """The table after `count` writes."""
        ids = [number for number in range(1, count + 1) if number % 5 or number > count - 2]
        return [{"id": at, "balance": 7 * at * (at < count), "note": self.note(at)} for at in ids]

    def loaded(self, query):
        return self.postgres.rows(f"({query})")

    def copies(self, last):
        return self.loaded(f"SELECT id, balance, note FROM copies WHERE id <= {last} ORDER BY id")

    def operate(self, cluster):
        for feed, builds in (("import", ("old", "new")), ("copy", ("new", "old"))):
            cluster.operate(f"feeds pause {feed}", build=builds[0])
            cluster.wait_for_writes()
            cluster.operate(f"feeds resume {feed}", build=builds[1])

    def check(self, cluster, node, count):
        assert_equal(cluster.call("/accounts", node=node), self.rows(count))

    def check_output(self, cluster, count):
        if self.is_restored:
            return
        # Later writes still change the last two rows.
        last = count - 2
        assert_equal(self.copies(last), [row for row in self.rows(count) if row["id"] <= last])
        changes = self.loaded(f"SELECT key, value->'balance' AS balance FROM history WHERE key <= {last}")
        seen = Counter((change["key"], change["balance"]) for change in changes)
        # The mirror may merge the changes of a row within a batch. So only the last change must be there.
        last_changes = {(at, 7 * at if at % 5 else None) for at in range(1, last + 1)}
        assert_equal(last_changes - set(seen), set())
        assert_equal([change for change, times in seen.items() if times > 1], [])

    def check_at_rest(self, cluster):
        if not self.is_restored:
            eventually(lambda: assert_equal(self.copies(cluster.written), self.rows(cluster.written)))
            # A mirror that had made a fresh copy would have another slot.
            assert_equal(self.slots(), self.first_slots)


@dataclass
class Moment:
    """A moment at rest, to which a cluster can be restored."""

    name: str
    written: int
    time: datetime


class Deployment(Cluster):
    """The nodes of one workload, its client, and the steps of an operator."""

    def __init__(self, folders, workload):
        super().__init__(program(workload.program, folders["old"]), tool=program("lovebird", folders["new"]))
        self.folders = folders
        self.workload = workload
        self.written = 0
        self.load = None
        self.follower = None
        self.metrics = self.ports.reserve()
        # A node that repairs itself would hide that it cannot read the other build's files.
        self.flags = ["--cluster=upgrade", "--election-ms=1000", "--keep-records=2", "--no-repair"]
        (self.folder / "sink").mkdir()

    def post(self, path, body, key=None):
        return self.call(path, body, headers={} if key is None else {"Idempotency-Key": f"write-{key}"})

    def operate(self, command, nodes=None, build="new"):
        return self.tool(*command.split(), nodes=nodes, program=program("lovebird", self.folders[build]))

    def status(self, node):
        answer = self.operate(f"status --group {self.workload.group}", [node])
        return answer["nodes"][0]["status"]

    def snapshot(self, node, *further_groups):
        for group in (self.workload.group, *further_groups):
            self.operate(f"snapshot --group {group}", [node])

    def start_node(self, node, build):
        flags = [*self.workload.flags, *self.workload.node_flags(node)]
        self.start(node, program=program(self.workload.program, self.folders[build]), flags=flags)

    def stop_node(self, node):
        assert_equal(self.stop(node), 0)

    def follow(self, build):
        """Lets the tool of a build continue the archive, in the place of the one that runs."""
        self.stop_following()
        arguments = ["export", "--follow", "--out=archive", "--every=1s", f"--metrics={self.metrics}"]
        command = self.tool_command(*arguments, program=program("lovebird", self.folders[build]))
        self.follower = self.enter_context(
            Process(*command, log=self.folder / "archive.log", cwd=self.folder)
        )

    def stop_following(self):
        if self.follower:
            assert_equal(self.follower.stop(), 0)
        self.follower = None

    def remember(self, name):
        """Waits until the archive has all writes, and keeps a copy of the sink."""
        begun = time.monotonic()

        def is_archived():
            assert self.follower.poll() is None, "the archive's tool has ended"
            waited = time.monotonic() - begun
            metrics = http.send(self.metrics, "/metrics").text()
            ages = re.findall(r"^lovebird_archive_restore_point_age_seconds (.+)", metrics, re.MULTILINE)
            return ages and float(ages[0]) < waited

        until("the archive is up to date", is_archived)
        shutil.copytree(self.folder / "sink", self.folder / f"sink-{name}")
        return Moment(name, self.written, datetime.now(UTC))

    @contextmanager
    def under_load(self):
        is_over = threading.Event()

        def write():
            # The last write is in the middle of a window of the job, so it is certain which ones close.
            while not (is_over.wait(0.04) and self.written % 10 == 5):
                self.workload.write(self, self.written + 1)
                self.written += 1

        with ThreadPoolExecutor(1) as pool:
            self.load = pool.submit(write)
            try:
                yield
            finally:
                is_over.set()
            self.load.result()

    def wait_for_writes(self):
        goal = self.written + 15
        until("more writes are acknowledged", lambda: self.written >= goal or self.load.done())
        if self.load.done():
            self.load.result()

    def switch(self, node, build, crash=False):
        """Restarts a node with a build that must read the other's snapshot, and the records after it."""
        self.snapshot(node, *self.workload.further_groups)
        self.wait_for_writes()
        if crash:
            self.kill(node)
        else:
            self.stop_node(node)
        self.start_node(node, build)
        self.ready(node)

    def catch_up_by_snapshot(self, node, build):
        """Keeps a node down until only a snapshot of the others can bring it back."""
        self.stop_node(node)
        held = max(self.status(other)["last"] for other in others(node))

        def is_purged():
            self.wait_for_writes()
            for other in others(node):
                self.snapshot(other)
            return all(self.status(other)["first"] > held + 2 for other in others(node))

        until("the missing records are purged", is_purged)
        self.start_node(node, build)
        self.ready(node)
        until(f"node {node} has the snapshot", lambda: self.status(node)["snapshot"] > held)

    def lead(self, node, rest):
        """Lets `node` lead the workload's group, and `rest` all others. Their feeds must go on from there."""
        for group in self.groups():
            self.operate(f"transfer {node if group == self.workload.group else rest} --group {group}")
        self.wait_for_writes()
        count = self.written
        eventually(lambda: self.workload.check_output(self, count))

    def groups(self):
        if not self.workload.has_many_groups:
            return ["0"]
        return ["0", "directory", *(group["group"] for group in self.operate("groups --all")["groups"])]

    def key_groups(self):
        return tuple(group for group in self.groups() if ".keys/" in group)

    def library_versions(self):
        """The active library version of each group."""
        versions = {group: self.operate(f"versions --group {group}") for group in self.groups()}
        return {group: found["in_force"]["library"] for group, found in versions.items()}

    def check(self):
        """Without load: repeated writes have no effect, and each node has exactly the acknowledged ones."""
        for number in (1, self.written):
            self.workload.write(self, number)
        for node in self.nodes:
            eventually(lambda node=node: self.workload.check(self, node, self.written))
        eventually(lambda: self.workload.check_output(self, self.written))
        self.workload.check_at_rest(self)
        assert_equal(self.operate(f"audit --group {self.workload.group}")["difference"], None)
        assert_equal(list(self.folder.glob("*/aside")), [])

    def continue_from(self, moment, *source):
        """Restores one node with the new build. The sink goes back to the same moment."""
        self.restore(*source, name="upgrade")
        self.written = moment.written
        shutil.copytree(self.folder / f"sink-{moment.name}", self.folder / "sink", dirs_exist_ok=True)
        self.start_node(1, "new")
        self.ready()
        if self.workload.continues_after_restore:
            with self.under_load():
                self.wait_for_writes()
        self.check()
        print(f"restored the moment {moment.name} from {source[0]}", flush=True)


def upgrade_and_roll_back(cluster):
    cluster.workload.set_up(cluster)
    for node in NODES:
        cluster.start_node(node, "old")
    cluster.ready()
    cluster.workload.prepare(cluster)
    cluster.follow("old")
    with cluster.under_load():
        cluster.wait_for_writes()
    cluster.check()
    backup = cluster.operate("export --out backups", build="old")["file"]
    before = cluster.remember("before")
    has_many_groups = cluster.workload.has_many_groups
    if has_many_groups:
        cluster.operate("versions --hold-all", build="old")
    else:
        in_force = cluster.operate("versions", build="old")["in_force"]["service"]
        cluster.operate(f"versions --hold {in_force}", build="old")
    pinned = cluster.library_versions()

    # The old tool keeps the archive throughout the upgrade.
    with cluster.under_load():
        # One new node. It starts from an old node's crash, and later from an old node's snapshot.
        cluster.switch(1, "new", crash=True)
        cluster.lead(1, rest=2)
        cluster.catch_up_by_snapshot(1, "new")

        # Two new nodes. Feeds and snapshots now cross between the builds in the other direction.
        cluster.switch(2, "new")
        cluster.catch_up_by_snapshot(3, "old")
        cluster.lead(3, rest=2)
        cluster.workload.operate(cluster)
        if has_many_groups:
            # An old node does not pin a shard that it has begun.
            cluster.operate("versions --hold-all")
        cluster.switch(3, "new")
    cluster.check()

    # The pin keeps the way back open, even after all nodes have run the new build.
    assert_equal(cluster.key_groups(), cluster.workload.key_groups)
    found = cluster.library_versions()
    assert_equal({group: found[group] for group in pinned}, pinned)
    cluster.follow("new")
    with cluster.under_load():
        for node in NODES:
            cluster.switch(node, "old", crash=node == 1)
    cluster.check()

    cluster.follow("old")
    with cluster.under_load():
        for node in NODES:
            cluster.switch(node, "new")
        cluster.follow("new")
        cluster.operate("versions --all --release" if has_many_groups else "versions --release")
        newest = cluster.operate("versions --group 0")["members"][0]["supported"]["library"]
        assert newest > min(pinned.values()), f"the pin has held nothing back: {pinned}"
        eventually(lambda: assert_equal(cluster.key_groups(), ()))
        eventually(lambda: assert_equal(set(cluster.library_versions().values()), {newest}))
        cluster.wait_for_writes()
    cluster.check()
    after = cluster.remember("after")
    cluster.stop_following()
    cluster.workload.end_clients()
    for node in NODES:
        cluster.stop_node(node)
    print(f"upgraded, rolled back and upgraded again, with {cluster.written} writes", flush=True)

    # Both tools have written the archive. Its point from before the upgrade is all the work of the old build.
    run(cluster.lovebird(), "backups", cluster.folder / "archive", "--check")
    cluster.continue_from(after, "archive")
    cluster.continue_from(before, "archive", f"--until={before.time.isoformat(timespec='milliseconds')}")
    cluster.continue_from(before, backup)


def main(old, new, *names):
    workloads = {
        "redb": Ledger("--store redb", "0"),
        "sqlite": Ledger("--store sqlite --groups 1", "accounts/0", key_groups=("accounts.keys/0",)),
        "sql": Sql(),
        "job": Pipeline(),
        "source": Source(),
        "mirror": Mirror(),
    }
    for name in names or workloads:
        print(f"the workload {name}", flush=True)
        with Deployment({"old": Path(old), "new": Path(new)}, workloads[name]) as cluster:
            upgrade_and_roll_back(cluster)


if __name__ == "__main__":
    main(*sys.argv[1:])

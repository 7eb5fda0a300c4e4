"""Upgrades clusters with feeds, a stream job and states on disk under load, and rolls them back.

    test_upgrade.py OLD_FOLDER NEW_FOLDER [WORKLOAD …]

Each folder has the programs `lovebird`, `ledger`, `sql-service` and `pipeline`. `.ci/upgrade` builds them.
A client repeats each write with its key until it is acknowledged, so each result can be checked exactly.
"""

import http.client
import itertools
import json
import shutil
import sys
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

from interface import WAIT_SECONDS, Tour, until
from tours import PEERS

NODES = (1, 2, 3)


def others(node):
    return [other for other in NODES if other != node]


def eventually(check):
    """Repeats a function until its assertions hold, and returns its result."""
    deadline = time.monotonic() + WAIT_SECONDS
    while True:
        try:
            return check()
        except AssertionError:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.1)


def assert_equal(found, expected):
    assert found == expected, f"found {found}, expected {expected}"


class Ledger:
    """A state on disk, whose events a feed delivers exactly once into a file."""

    program = "ledger"
    has_many_groups = True

    def __init__(self, flags, group):
        self.flags = f"{flags} --sink sink"
        self.group = group

    def prepare(self, cluster):
        """The service creates its table by itself."""

    def write(self, cluster, number):
        answer = cluster.post("/commands", {"account": "ann", "bytes": 100}, key=number)
        assert_equal(answer["reply"], number)

    def operate(self, cluster):
        cluster.tool("feeds pause entries", build="old")
        cluster.wait_for_writes()
        cluster.tool("feeds resume entries", build="new")

    def check(self, cluster, node, count):
        assert_equal(cluster.request(node, 'POST /queries?read=stale&key=ann "ann"')["answer"], count)

    def check_new_rules(self, cluster):
        """This service behaves the same under all rules."""

    def check_output(self, cluster, count):
        file = cluster.folder / "sink/events.json"
        assert file.exists()
        _cursor, events = json.loads(file.read_text())
        assert_equal(events, [["ann", number] for number in range(1, max(count, len(events)) + 1)])


class Sql:
    """SQL statements, whose random numbers and times must be the same in both builds."""

    program = "sql-service"
    has_many_groups = False
    flags = ""
    group = "0"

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
        assert "error" in self.defer(cluster)
        assert_equal(cluster.tool("audit", build="old")["difference"], None)

    def check(self, cluster, node, count):
        answer = cluster.request(node, 'POST /db/query?level=none ["SELECT * FROM draws ORDER BY id"]')
        assert_equal(answer["results"][0].get("values"), [self.rows[at] for at in range(1, count + 1)])

    def defer(self, cluster):
        """Only version 6 of the library's rules allows this statement."""
        create = "CREATE TABLE IF NOT EXISTS notes (draw REFERENCES draws DEFERRABLE INITIALLY DEFERRED)"
        return cluster.post("/db/execute", [create])["results"][0]

    def check_new_rules(self, cluster):
        eventually(lambda: assert_equal(self.defer(cluster), {}))

    def check_output(self, cluster, count):
        """This service has no feed."""


class Pipeline:
    """A stream job that joins a topic with a table, and sums it by windows. `pipeline.rs` is the program."""

    program = "pipeline"
    has_many_groups = True
    flags = ""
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
        cluster.tool("jobs reprocess revenue 2", build="new")
        cluster.tool("jobs switch revenue 2", build="old")
        cluster.wait_for_writes()
        cluster.tool("jobs switch revenue 1", build="new")

    def check(self, cluster, node, count):
        sales = Counter(self.sale(number) for number in range(1, count + 1))
        for (item, price), sold in sales.items():
            assert_equal(cluster.request(node, f'POST /totals "{item}"'), price * sold)
        assert_equal(sorted(cluster.request(node, "GET /reports")), self.reports(count))

    def check_new_rules(self, cluster):
        """This job behaves the same under all rules."""

    def check_output(self, cluster, count):
        assert_equal(set(self.reports(count)) - set(cluster.request(1, "GET /reports")), set())

    def reports(self, count):
        """The lines of the windows after which every item was sold again. Those are surely closed."""
        open_from = (count - len(self.prices)) // 10 * 10
        sums = Counter()
        for number in range(1, open_from):
            item, price = self.sale(number)
            sums[item, number // 10 * 10] += price
        return sorted(f"{item} {start} {total}" for (item, start), total in sums.items())


class Cluster(Tour):
    """The nodes of one workload, its client, and the steps of an operator."""

    def __init__(self, folders, folder, workload):
        programs = {}
        for build, source in folders.items():
            programs[f"{build}-node"] = str(source / workload.program)
            programs[f"{build}-tool"] = str(source / "lovebird")
        super().__init__(programs, folder)
        self.workload = workload
        self.written = 0
        self.turns = itertools.cycle(NODES)
        self.load = None
        (folder / "sink").mkdir()

    def request(self, node, line, headers=None):
        try:
            status, _, text = self.send(f"http{node}", line, headers)
        except http.client.HTTPException as error:
            raise AssertionError(f"node {node} broke off its answer") from error
        if status not in (0, 200, 503, 504):
            raise RuntimeError(f"node {node} refuses `{line}` with {status}: {text}")
        assert status == 200, f"node {node} answers `{line}` with {status}: {text}"
        return json.loads(text)

    def post(self, path, body, key=None):
        """Tries the nodes in turn until one acknowledges the request."""
        headers = {} if key is None else {"Idempotency-Key": f"write-{key}"}
        return eventually(lambda: self.request(next(self.turns), f"POST {path} {json.dumps(body)}", headers))

    def tool(self, command, nodes=NODES, build="new"):
        """Repeats a command until it succeeds: on a busy machine, a leader may refuse a successor."""
        addresses = " ".join(f"--node {{raft{node}}}" for node in nodes)

        def attempt():
            done = self.quietly(f"{build}-tool {command} --json {addresses}")
            assert done.returncode == 0, f"the {build} tool fails at `{command}`: {done.stderr}"
            return json.loads(done.stdout.splitlines()[-1])

        return eventually(attempt)

    def status(self, node):
        answer = self.tool(f"status --group {self.workload.group}", [node])
        return answer["nodes"][0]["status"]

    def snapshot(self, node):
        self.tool(f"snapshot --group {self.workload.group}", [node])

    def start_node(self, node, build, data="data", peers=PEERS):
        own = f"--id {node} --data {data}{node} --http {{http{node}}} --raft {{raft{node}}} {peers}"
        common = "--cluster upgrade --election-ms 1000 --keep-records 2 --until-stdin-ends"
        # A node that repairs itself would hide that it cannot read the other build's files.
        self.start(f"node{node}", f"{build}-node node {own} {common} --no-repair {self.workload.flags}")

    def wait_until_ready(self, node):
        def is_ready():
            assert self.running[f"node{node}"].poll() is None, f"node {node} has ended"
            return self.send(f"http{node}", "GET /ready")[0] == 200

        until(f"node {node} is ready", is_ready)

    def stop_node(self, node):
        process = self.running[f"node{node}"]
        process.terminate()
        assert_equal(process.wait(WAIT_SECONDS), 0)
        self.kill(f"node{node}")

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
        self.snapshot(node)
        self.wait_for_writes()
        if crash:
            self.kill(f"node{node}")
        else:
            self.stop_node(node)
        self.start_node(node, build)
        self.wait_until_ready(node)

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
        self.wait_until_ready(node)
        until(f"node {node} has the snapshot", lambda: self.status(node)["snapshot"] > held)

    def lead(self, node, rest):
        """Lets `node` lead the workload's group, and `rest` all others. Their feeds must go on from there."""
        for group in self.groups():
            self.tool(f"transfer {node if group == self.workload.group else rest} --group {group}")
        self.wait_for_writes()
        count = self.written
        eventually(lambda: self.workload.check_output(self, count))

    def groups(self):
        if not self.workload.has_many_groups:
            return ["0"]
        return ["0", "directory", *(group["group"] for group in self.tool("groups --all")["groups"])]

    def check(self, nodes=NODES):
        """Without load: repeated writes have no effect, and each node has exactly the acknowledged ones."""
        for number in (1, self.written):
            self.workload.write(self, number)
        for node in nodes:
            eventually(lambda node=node: self.workload.check(self, node, self.written))
        eventually(lambda: self.workload.check_output(self, self.written))
        assert_equal(self.tool(f"audit --group {self.workload.group}", nodes)["difference"], None)
        assert_equal(list(self.folder.glob("*/aside")), [])


def upgrade_and_roll_back(cluster):
    for node in NODES:
        cluster.start_node(node, "old")
    for node in NODES:
        cluster.wait_until_ready(node)
    cluster.workload.prepare(cluster)
    with cluster.under_load():
        cluster.wait_for_writes()
    cluster.check()
    backup = cluster.tool("export --out backups", build="old")["file"]
    in_backup = cluster.written
    shutil.copytree(cluster.folder / "sink", cluster.folder / "sink-of-backup")
    has_many_groups = cluster.workload.has_many_groups
    cluster.tool("versions --hold-all" if has_many_groups else "versions --hold 1", build="old")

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
        cluster.switch(3, "new")
    cluster.check()

    # The hold allows the way back, even after all nodes have run the new build.
    with cluster.under_load():
        for node in NODES:
            cluster.switch(node, "old", crash=node == 1)
    cluster.check()

    with cluster.under_load():
        for node in NODES:
            cluster.switch(node, "new")
        cluster.tool("versions --all --release" if has_many_groups else "versions --release")
        cluster.wait_for_writes()
        cluster.workload.check_new_rules(cluster)
    cluster.check()
    for node in NODES:
        cluster.stop_node(node)
    print(f"upgraded, rolled back and upgraded again, with {cluster.written} writes", flush=True)

    # The new build continues from the old build's backup. The sink goes back to the same moment.
    cluster.written = in_backup
    shutil.copytree(cluster.folder / "sink-of-backup", cluster.folder / "sink", dirs_exist_ok=True)
    cluster.tool(f"import {backup} --data restored1 --cluster upgrade --id 1 --address {{raft1}}", nodes=[])
    cluster.start_node(1, "new", data="restored", peers="--peer 1={raft1}")
    cluster.wait_until_ready(1)
    cluster.turns = itertools.repeat(1)
    with cluster.under_load():
        cluster.wait_for_writes()
    cluster.check([1])
    print("restored from the old backup", flush=True)


WORKLOADS = {
    "redb": Ledger("--store redb", "0"),
    "sqlite": Ledger("--store sqlite --groups 1", "accounts/0"),
    "sql": Sql(),
    "job": Pipeline(),
}


def main(old, new, *names):
    folders = {"old": Path(old).resolve(), "new": Path(new).resolve()}
    for name in names or WORKLOADS:
        print(f"the workload {name}", flush=True)
        with (
            tempfile.TemporaryDirectory() as folder,
            closing(Cluster(folders, Path(folder), WORKLOADS[name])) as cluster,
        ):
            try:
                upgrade_and_roll_back(cluster)
            except Exception:
                for log in sorted(cluster.folder.glob("*.log")):
                    print(f"-- {log.name}", *log.read_text().splitlines()[-20:], sep="\n", flush=True)
                raise


if __name__ == "__main__":
    main(*sys.argv[1:])

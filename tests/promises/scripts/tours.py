"""The tours of `interface.py`. The text of a step is the name of its facts. So add steps, but do not change or remove any."""

import json
import shutil
from typing import Any

from interface import Tour, shape, until

PEERS = "--peer 1={raft1} --peer 2={raft2} --peer 3={raft3}"


def flags(tour: Tour) -> None:
    for program in ("arithmetic", "lovebird", "lovebird-log"):
        tour.flags(program)
        tour.run(f"{program} --help")
        tour.run(f"{program} --no-such-flag")
    tour.flags("arithmetic history", has_commands=False)
    tour.run("arithmetic history at nowhere --data nowhere")
    tour.run("lovebird status --json", "no node is given")
    tour.run("lovebird status --json --node {nobody} --patience 1")
    tour.run("lovebird certificates --json --cluster tour --nodes 1 --clients ann --operators bob --out tls")
    tour.note("lovebird certificates", [f"writes {file.name}" for file in (tour.folder / "tls").iterdir()])
    tour.run("lovebird-log verify --json nowhere")


def start_node(tour: Tour, node: int, more: str) -> None:
    own = f"--id {node} --data data{node} --http {{http{node}}} --raft {{raft{node}}}"
    tour.start(f"node{node}", f"arithmetic node {own} --cluster tour --election-ms 1000 --until-stdin-ends {more}")
    until(f"node {node} listens", lambda: tour.send(f"http{node}", "GET /health")[0])


def start_cluster(tour: Tour, more: str) -> None:
    for node in (1, 2, 3):
        start_node(tour, node, f"{PEERS} {more}")
    for node in (1, 2, 3):
        until(f"node {node} is ready", lambda: tour.send(f"http{node}", "GET /ready")[0] == 200)
    until("the cluster takes commands", lambda: tour.send("http1", "POST / x+=1")[0] == 200)
    until("node 1 leads", lambda: tour.quietly("lovebird transfer 1 --node {raft1}").returncode == 0)


def tool(tour: Tour, *commands: str, case: str = "", progress: bool = False) -> list[Any]:
    return [tour.run(f"lovebird {command} --json --node {{raft1}}", case, progress) for command in commands][-1]


def dashboard(tour: Tour) -> None:
    tour.start("dashboard", "lovebird dashboard --json --listen {page} --node {raft1}")
    until("the dashboard has seen all nodes", lambda: tour.address("raft3") in tour.send("page", "GET /view.json")[2])
    tour.ask("page", "GET /", "dashboard")
    # The events depend on chance.
    view = json.loads(tour.send("page", "GET /view.json")[2])
    tour.note("GET /view.json", shape(view | {"events": [], "history": []}))
    tour.kill("dashboard")
    tour.note("lovebird dashboard --json", shape(json.loads((tour.folder / "dashboard.log").read_text().splitlines()[0])))


def routes(tour: Tour) -> None:
    for request in (
        *("POST / x+=5", "POST / x?", "POST / x/=0", "POST / x+=five", "POST / x+=" + "1" * 5000, "POST /?timeout_ms=0 x+=1"),
        *(f"GET /variables/x{query}" for query in ("", "?read=linearizable", "?read=lease", "?read=stale", "?read=never")),
        *("GET /variables/x?at-least=1", "GET /variables/x?at=1", "GET /variables/x?at=1&read=stale", "GET /variables/1"),
        *("GET /log", "GET /log?from=2&limit=1&timeout_ms=30000", "GET /log?from=0", "GET /log?follow=true", "GET /log?group=0"),
        *("GET /snapshot", "GET /status", "GET /metrics", "GET /health", "GET /ready", "GET /nowhere", "GET /", "POST /status"),
    ):
        tour.ask("http1", request)
    tour.ask("http1", "GET /log?follow=true", "Last-Event-ID: 1", {"Last-Event-ID": "1"})
    for key in ("ann/1", "ann/1", "ann/100000", "ann/2", "ann"):
        tour.ask("http1", "POST / y+=1", f"Idempotency-Key: {key}", {"Idempotency-Key": key})


def log_files(tour: Tour, data: str) -> None:
    for command in ("list", "verify", "dump", "dump --operations", "dump --group 0 --from 1 --to 2 --payload text"):
        tour.run(f"lovebird-log {command} --json {data}")


def one_group(tour: Tour) -> None:
    start_cluster(tour, "--keep-records 0")
    tour.send("http1", "POST / x+=1")
    for command in ("", "at 1", "at last x", "diff 1 2", "step 1 2", "blame x", "at 999"):
        tour.run(f"arithmetic history {command} --node {{raft1}}")
    routes(tour)
    tool(tour, "status", "members", "top --once", "versions", "versions --hold 1", "versions --release", "history", "audit", "groups")
    dashboard(tour)
    tool(tour, "snapshot", "export state", "export --out backups --keep 1")
    tool(tour, "export state", case="the file exists")
    tour.run("lovebird import state --json --data copy --cluster copy --id 1 --address {copy}")

    # The log and the history lose their beginning on all nodes.
    for node in (2, 3):
        until(f"node {node} has all records", lambda: tour.send(f"http{node}", "GET /variables/x")[0] == 200)
        tour.quietly(f"lovebird snapshot --node {{raft{node}}}")
    until("the first record is gone", lambda: tour.send("http1", "GET /log")[0] == 410)
    tour.ask("http1", "GET /log", "purged")
    tour.ask("http1", "GET /variables/x?at=1", "purged")

    # Each change of the members.
    for node in (4, 5):
        start_node(tour, node, "--join {raft1}")
    tool(tour, "add 4={raft4} --learner", "members", case="with a learner")
    tool(tour, "promote 4", "move 4={raft4}", "replace 4 5={raft5}", "voters 1,2,3", "remove 3", "remove 99", "transfer 2", "transfer 1")

    # The majority is lost.
    tour.send("http1", "POST / x+=1")
    tour.kill("node2")
    tour.ask("http1", "POST /?timeout_ms=300 x+=1", "no majority")
    tour.ask("http1", "GET /variables/x?at-least=999&timeout_ms=300")
    until("node 1 is not ready", lambda: tour.send("http1", "GET /ready")[0] != 200)
    tour.ask("http1", "GET /ready", "no majority")
    tour.run("lovebird status --json --node {raft1} --node {raft2} --patience 1", "no majority")
    tour.stop("node1", "arithmetic node")
    tour.run("arithmetic node --id 2 --data data1 --http {http1} --raft {raft1} --peer 2={raft1}", "the directory of another node")
    log_files(tour, "data1")
    damage(tour)
    tour.run("lovebird rescue --json --data data1 --look")
    tour.run("lovebird rescue --json --data data1 --confirm tour", progress=True)


def damage(tour: Tour) -> None:
    """`lovebird-log` finds a damaged snapshot, and then an unfinished write."""
    shutil.copytree(tour.folder / "copy", tour.folder / "damaged")
    snapshot = next((tour.folder / "damaged").rglob("*.snapshot"))
    snapshot.write_bytes(snapshot.read_bytes()[:-1])
    for command in ("list", "verify"):
        tour.run(f"lovebird-log {command} --json damaged")
    shutil.copytree(tour.folder / "data1", tour.folder / "torn")
    end = json.loads(tour.quietly("lovebird-log list --json torn").stdout)["log"]["segments"][0]["bytes_used"]
    with open(min((tour.folder / "torn").rglob("*.segment")), "r+b") as segment:
        segment.seek(end)
        segment.write(b"LBFR, and no more")
    for command in ("list", "verify", "dump"):
        tour.run(f"lovebird-log {command} --json torn")


def many_groups(tour: Tour) -> None:
    start_cluster(tour, "--groups 2")
    for variable in "abcd":
        until("each group takes commands", lambda: tour.send("http1", f"POST / {variable}+=1")[0] == 200)
    for request in ("POST / x+=5", "GET /variables/x", "GET /status", "GET /log", "GET /log?group=0", "GET /snapshot?group=1"):
        tour.ask("http1", request)
    tool(tour, "status", "members", "top --once", "audit", "groups", "groups --all", "groups variables", "groups variables/0")
    tool(tour, *(f"{command} --group variables/0" for command in ("status", "members", "history", "audit", "snapshot", "transfer")))
    tool(tour, "versions --all", "versions --hold-all", "versions --all --release", "versions --group variables/0")
    tool(tour, "groups create more --machine variables --count 1 --replicas 2 --sessions 100", "groups limit more --commands-per-second 9")
    tool(tour, "rebalance", "rebalance --stop", "groups recreate more/0", "export one --group variables/0")
    dashboard(tour)
    backup = tour.folder / tool(tour, "export --out backups")[-1]["file"]
    tour.note("backup.json", shape(json.loads((backup / "backup.json").read_text())))
    backup.rename(tour.folder / "backup")
    tour.run("lovebird import backup --json --data copy --cluster copy --id 1 --address {copy}")

    # The last group is on two nodes. A rescue from the third node loses it.
    held = tool(tour, "groups more/0")[-1]["groups"][0]["voters"]
    survivor = ({1, 2, 3} - set(held)).pop()
    for node in (1, 2, 3):
        tour.kill(f"node{node}")
    (tour.folder / "survivor").symlink_to(f"data{survivor}")
    log_files(tour, "copy")
    tour.run("lovebird rescue --json --data survivor --look")
    tour.run("lovebird rescue --json --data survivor --confirm tour", progress=True)
    start_node(tour, survivor, f"{PEERS} --groups 2")
    tour.addresses["raft"] = tour.address(f"raft{survivor}")
    until("the group is lost", lambda: '"state":"lost"' in tour.quietly("lovebird groups --json --node {raft}").stdout)
    tour.run("lovebird groups --json --node {raft}", "a group is lost")
    tour.run("lovebird groups recreate --lost --destroy-data --json --node {raft}")


def simulator(tour: Tour) -> None:
    tour.flags("sim")
    tour.run("sim --no-such-flag")
    tour.run("sim run --seeds 1 --from 1 --json", depth=2)
    tour.run("sim replay 1 --scenario nothing")
    tour.run("sim replay --plan nowhere.json")
    tour.run("sim run --seeds 6 --from 1 --json --bug skip-behind-state", depth=1)

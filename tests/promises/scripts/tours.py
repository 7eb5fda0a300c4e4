"""The tours of `interface.py`. The text of a step is the name of its facts. So add steps, but do not change or remove any."""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Any

from harness.postgres import Postgres
from harness.waiting import until
from interface import Tour, shape

PEERS = "--peer 1={raft1} --peer 2={raft2} --peer 3={raft3}"

# The table that the program `pgbench` follows.
ACCOUNTS = """
    CREATE TABLE pgbench_accounts (aid int PRIMARY KEY, bid int DEFAULT 1, abalance int DEFAULT 0, filler text);
    ALTER TABLE pgbench_accounts REPLICA IDENTITY FULL"""

# The table that the program `relay` mirrors. A long note lies outside its row, so PostgreSQL leaves it out of an update.
MIRRORED = """
    CREATE TABLE accounts (id int PRIMARY KEY, balance int NOT NULL, note text NOT NULL);
    ALTER TABLE accounts ALTER note SET STORAGE EXTERNAL"""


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
    tour.note("lovebird dashboard --json", shape(tour.printed("dashboard")[0]))


def top_under_load(tour: Tour) -> None:
    """Without recent commands, the latencies are null."""
    with ThreadPoolExecutor(1) as pool:
        top = pool.submit(tool, tour, "top --once")
        while wait([top], timeout=0.2).not_done:
            tour.send("http1", "POST / x+=1")
        top.result()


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
    top_under_load(tour)
    tool(tour, "status", "members", "versions", "versions --hold 1", "versions --release", "history", "audit", "groups")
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
    # The tool names the leader only until that node notices the loss, so this step comes first.
    tour.run("lovebird status --json --node {raft1} --node {raft2} --patience 1", "no majority")
    tour.ask("http1", "POST /?timeout_ms=300 x+=1", "no majority")
    tour.ask("http1", "GET /variables/x?at-least=999&timeout_ms=300")
    until("node 1 is not ready", lambda: tour.send("http1", "GET /ready")[0] != 200)
    tour.ask("http1", "GET /ready", "no majority")
    until("node 1 has noticed", lambda: "leader" in json.loads(tour.send("http1", "GET /health")[2])["health"])
    tour.run("lovebird status --json --node {raft1} --node {raft2} --patience 1", "the leader has noticed")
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


def start_server(tour: Tour, program: str, more: str = "", nodes: tuple[int, ...] = (1,)) -> None:
    peers = " ".join(f"--peer {node}={{raft{node}}}" for node in nodes)
    for node in nodes:
        own = f"--id {node} --data data{node} --http {{http{node}}} --raft {{raft{node}}}"
        tour.start(f"node{node}", f"{program} node {own} {peers} --cluster tour --election-ms 1000 --until-stdin-ends {more}")
    for node in nodes:
        until(f"node {node} is ready", lambda: tour.send(f"http{node}", "GET /ready")[0] == 200)


def until_taken(tour: Tour, request: str) -> None:
    until(f"`{request}` succeeds", lambda: tour.send("http1", request)[0] == 200)


def until_shown(tour: Tour, command: str, text: str) -> None:
    until(f"`{command}` shows {text}", lambda: text in tour.quietly(f"lovebird {command} --json --node {{raft1}}").stdout)


def status(tour: Tour) -> Any:
    return json.loads(tour.quietly("lovebird status --json --node {raft1}").stdout)


def batches(tour: Tour, path: str, item: str) -> None:
    tour.ask("http1", f"POST {path} [{item},{item}]")
    tour.ask("http1", f"POST {path} [{item}]", "with a key", {"Idempotency-Key": "import-1"})
    tour.ask("http1", f"POST {path} [{item},{item}]", "the key is used", {"Idempotency-Key": "import-1"})
    for case, body in (("lines", f"{item}\n{item}\n"), ("an invalid item", f"{item}\n[]\n")):
        code, content, text = tour.send("http1", f"POST {path} {body}")
        tour.note(f"POST {path} ({case})", [f"answers {code} with {content}", *shape(json.loads(text))])


def server(tour: Tour) -> None:
    """The flags and routes of `lovebird::serve`, and a table as JSON."""
    tour.flags("table")
    tour.flags("table history", has_commands=False)
    tour.run("table node --no-such-flag")
    start_server(tour, "table", "--groups 1 --body-bytes 1000")
    put = 'POST /commands {"put":{"key":"a","value":1}}'
    until_taken(tour, put)
    for request in (
        *(put, "POST /commands {", 'POST /commands {"put":{"key":1}}', "POST /commands " + "1" * 2000, "GET /commands"),
        'POST /commands {"step":{"if":[{"version":{"key":"a","is":999}}],"then":[{"delete":{"key":"a"}}]}}',
        'POST /commands {"step":{"if":[{"absent":{"key":"b"}},{"present":{"key":"a"}}],"then":[{"delete":{"key":"b"}}]}}',
        'POST /queries?group=0 {"range":{"from":"a","before":"b","limit":9}}',
        'POST /queries?group=0 {"range":{"after":"","through":"b"}}',
        *(f"GET /events{query}" for query in ("", "?group=0&from=1", "?from=never", "?after=nothing")),
        *("GET /status", "GET /metrics", "GET /health", "GET /ready", "GET /nowhere"),
    ):
        tour.ask("http1", request)
    for query in ("", "?read=lease", "?read=stale", "?read=never", "?at-least=1", "?at=1", "?key=a", "?group=9", "?at-least=999&timeout_ms=100"):
        tour.ask("http1", f'POST /queries{query} {{"get":{{"key":"a"}}}}')
    for key in ("plain", '"quoted"', "ann/1"):
        for request in (put, put, put.replace("1", "2")):
            tour.ask("http1", request, f"Idempotency-Key: {key}", {"Idempotency-Key": key})
    batches(tour, "/batch", put.split(" ", 2)[2])
    record = json.loads(tour.send("http1", put.replace("1", "null"))[2])["index"]
    event = json.loads(tour.send("http1", f"GET /events?group=0&from={record}")[2])
    tour.note("GET /events (the value is null)", shape(json.loads(event["data"]), "data"))
    tool(tour, "groups")
    tool(tour, "correct-time", "groups delete rows", "groups delete rows --destroy-data", "groups")
    until("the name is deleted", lambda: tour.send("http1", put)[0] == 403)
    tour.ask("http1", put, "deleted")
    tour.stop("node1", "table node")


def sql(tour: Tour) -> None:
    start_server(tour, "sql-service")
    until_taken(tour, 'POST /db/execute ["CREATE TABLE IF NOT EXISTS t (a INTEGER, b BLOB)"]')
    options = ("", "&associative", "&blob_array", "&timings", "&pretty", "&level=none", "&level=strong")
    for request in (
        'POST /db/execute [["INSERT INTO t VALUES (?, ?)", 1, [1, 255]]]',
        'POST /db/execute?transaction ["DELETE FROM t", "nonsense"]',
        'POST /db/request [["SELECT :a", {"a": 1}], "UPDATE t SET a = 2"]',
        *('POST /db/query ["SELECT a FROM t"]', 'POST /db/query ["DELETE FROM t"]', "POST /db/execute {"),
        *(f"GET /db/query?q=SELECT+*+FROM+t{option}" for option in options),
        *("GET /db/backup", "POST /db/load nonsense"),
        *("GET /readyz", "GET /readyz?noleader", "GET /nodes", "GET /nodes?nonvoters&ver=2"),
        *("GET /db/query?q=SELECT+*+FROM+t&raw_times", 'POST /db/execute ["EXPLAIN QUERY PLAN SELECT a FROM t"]'),
        "POST /db/load CREATE TABLE dumped (a);",
    ):
        tour.ask("http1", request)
    tool(tour, "status", "export state")
    tour.run("lovebird unpack state state.sqlite --json")
    tour.run("lovebird unpack nowhere other.sqlite --json")
    code, content, text = tour.send("http1", "POST /db/load " + (tour.folder / "state.sqlite").read_bytes().decode("latin-1"))
    tour.note("POST /db/load", [f"answers {code} with {content}", *shape(json.loads(text))])
    tour.stop("node1", "sql-service node")
    log_files(tour, "data1")


ENTRY = 'POST /commands {"account":"a","bytes":1}'


def feeds(tour: Tour) -> None:
    (tour.folder / "sink").mkdir()
    start_server(tour, "ledger", "--sink sink")
    until_taken(tour, 'POST /queries "a"')
    for request in (ENTRY, 'POST /queries "a"', "GET /status"):
        tour.ask("http1", request)
    until("the feed delivers", (tour.folder / "sink/events.json").exists)
    tool(tour, "feeds pause nothing", "feeds pause entries")
    until_shown(tour, "feeds", '"state":"paused"')

    # The sink can read its cursor, but not write its next file.
    (tour.folder / "sink/next").mkdir()
    record = json.loads(tour.send("http1", ENTRY)[2])["index"]
    tool(tour, "feeds", case="paused")
    until_shown(tour, "status", '"holder"')
    tour.note("lovebird status --json (a feed holds the log)", shape(status(tour)["holds"], ".holds"))
    backup = tour.folder / tool(tour, "export --out backups")[-1]["file"]
    tour.note("backup.json", shape(json.loads((backup / "backup.json").read_text())))
    tool(tour, "feeds resume entries")
    until_shown(tour, "feeds", '"state":"failing"')
    tool(tour, "feeds", case="failing")
    tour.addresses["record"] = str(record)
    tool(tour, "feeds skip entries {record} --group 0")
    (tour.folder / "sink/next").rmdir()
    tool(tour, "feeds reset entries --group 0 --from now")
    tour.stop("node1", "ledger node")
    start_server(tour, "ledger")
    tool(tour, "feeds remove entries")


def repairs(tour: Tour) -> None:
    start_server(tour, "ledger", "--groups 1 --replicas 2", nodes=(1, 2, 3))
    until_taken(tour, ENTRY)
    tool(tour, "repair 3 --group 0", "repair 9")

    # The group is on two nodes, so it loses its majority with either.
    lost = max(tool(tour, "groups accounts/0")[-1]["groups"][0]["voters"])
    tour.stop(f"node{lost}", "ledger node")
    tour.addresses["lost"] = str(lost)
    # The first attempt can fail so soon after the repair and the loss. If it has revived the group all the same, later
    # attempts are refused. The facts of a success must then come from another run of this tour.
    for _ in range(3):
        if any("done" in line for line in tool(tour, "groups revive accounts/0 --lost {lost}")):
            break
    for name in list(tour.running):
        tour.kill(name)
    tour.run("lovebird rescue --json --data data1 --data data2 --look")
    tour.run("lovebird repair --json --data data3")
    tour.run("lovebird repair --json --data nowhere")


def jobs(tour: Tour) -> None:
    start_server(tour, "pipeline")
    until_taken(tour, 'POST /prices ["tea",1]')
    for second, item in enumerate(("tea", "jam", "rye", "fig"), start=1):
        until_taken(tour, f'POST /sales {{"item":"{item}","second":{second}}}')
    until("the job has the sale", lambda: tour.send("http1", 'POST /totals "tea"')[2] == "1")
    tool(tour, "jobs reprocess nothing 1", "jobs reprocess revenue 2", 'jobs compare revenue 2 "tea"', "jobs switch revenue 2", "jobs")
    tool(tour, "feeds", "jobs delete revenue 2", "jobs delete revenue 1")
    tool(tour, "jobs", case="a version is deleted")


def mounts(tour: Tour) -> None:
    """The routes of a topic, a table, a job and a further service, and the rule for web pages."""
    start_server(tour, "market", "--zone west --leader-zone west --trusted-origin https://shop.example")
    order = 'POST /topics/orders {"item":"tea","count":1}'
    price = "PUT /tables/prices/rows/tea 3"
    visit = 'POST /services/visits/commands "tea"'
    total = 'POST /jobs/totals/queries "tea"'
    for request in (order, price, visit, total):
        until_taken(tour, request)
    for request in (
        *(order, "POST /topics/orders {", "GET /topics/orders/events?from=1", "POST /topics/nothing 1"),
        # Either shard may give the stream its first record. So this step comes while all records are puts.
        "GET /tables/prices/events?from=1",
        *(price, "PUT /tables/prices/rows/tea {", "DELETE /tables/prices/rows/jam"),
        *(f"GET /tables/prices/rows{rest}" for rest in ("", "/tea", "/jam", "?after=a&limit=1", "?limit=0")),
        'POST /tables/prices/commands {"put":{"key":"tea","value":4}}',
        'POST /tables/prices/queries {"get":{"key":"tea"}}',
        *(total, "POST /jobs/totals/queries 1", visit, 'POST /services/visits/queries "tea"'),
    ):
        tour.ask("http1", request)
    for origin in ("https://shop.example", "https://other.example"):
        tour.ask("http1", order, f"Origin: {origin}", {"Origin": origin})
    batches(tour, "/topics/orders/batch", '{"item":"tea","count":1}')
    batches(tour, "/tables/prices/batch", '{"put":{"key":"tea","value":5}}')
    batches(tour, "/services/visits/batch", '"tea"')
    tool(tour, "keys --all", "keys --group orders --max-keys 2000000", "keys --max-keys 2000000", "use-reserve")
    tool(tour, "status", "members", "groups --all", case="with zones")
    openapi(tour)


def openapi(tour: Tour) -> None:
    """A generated client names its functions after the operations, and its types after the schemas."""
    code, content, text = tour.send("http1", "GET /openapi.json")
    document = json.loads(text)
    facts = [f"answers {code} with {content}", *shape(document, depth=1)]
    facts += [f"has the schema {name}" for name in document["components"]["schemas"]]
    for path, operations in document["paths"].items():
        facts += [f"{method} {path} is {operation['operationId']}" for method, operation in operations.items()]
    tour.note("GET /openapi.json", facts)


def archives(tour: Tour) -> None:
    start_server(tour, "arithmetic")
    until_taken(tour, "POST / x+=1")
    tour.start("follower", "lovebird export --follow --out archive --every 1s --metrics {metrics} --json --node {raft1}")
    until("the archive has a point", lambda: count_points(tour))
    # A rehearsal needs a record after the archive's base. The cut of the next point may have begun before the first of these.
    for _ in range(2):
        points = count_points(tour)
        until_taken(tour, "POST / x+=1")
        until("the archive has a further point", lambda: count_points(tour) > points)
    tour.ask("metrics", "GET /metrics", "archive")
    tour.note("GET /metrics (archive)", metric_names(tour.send("metrics", "GET /metrics")[2]))
    tour.stop("follower", "lovebird export --follow")
    for line in tour.printed("follower"):
        tour.note("lovebird export --follow --json", shape(line))

    tool(tour, "export --out backups")
    for place in ("archive", "backups", "nowhere"):
        tour.run(f"lovebird backups {place} --json")
        tour.run(f"lovebird backups {place} --check --json")
    tour.run("lovebird backups archive --check --since 2020-01-01T00:00:00Z --json")
    new_node = "--json --cluster copy --id 1 --address {copy}"
    for data, until_flag in (("newest", ""), ("by-index", "--until 1 "), ("too-early", "--until 2020-01-01T00:00:00Z ")):
        tour.run(f"lovebird import archive {until_flag}--data {data} {new_node}")
    rehearsals(tour)
    next((tour.folder / "archive").glob("*/snapshots/*.0")).write_text("damaged")
    tour.run("lovebird backups archive --check --json", "damaged")


def count_points(tour: Tour) -> int:
    return (tour.folder / "follower.log").read_text().count('"event":"point"')


def rehearsals(tour: Tour) -> None:
    for arguments in ("archive", "archive --write-digests digests", "archive --digests digests", "archive --digests nowhere", "nowhere"):
        tour.run(f"arithmetic history rehearse {arguments}")
    tour.run("arithmetic history rehearse archive --write-digests each --each-state 1..2")
    tour.run("table history rehearse archive --digests digests", "another program")


def restores(tour: Tour) -> None:
    """A restored node replaces a cluster, whose feed has delivered more than the backup has."""
    (tour.folder / "sink").mkdir()
    start_server(tour, "ledger", "--sink sink", nodes=(1, 2))
    until_taken(tour, ENTRY)
    (tour.folder / tool(tour, "export --out backups")[-1]["file"]).rename(tour.folder / "backup")
    until_taken(tour, ENTRY)
    events = tour.folder / "sink/events.json"
    until("the feed delivers both", lambda: events.exists() and len(json.loads(events.read_text())[1]) >= 2)
    for node in (1, 2):
        tour.kill(f"node{node}")
    shutil.rmtree(tour.folder / "data1")
    tour.run("lovebird import backup --json --data data1 --cluster tour --id 1 --address {raft1} --retire-old")
    start_server(tour, "ledger", "--sink sink")
    until_shown(tour, "feeds", '"state":"lost"')
    tool(tour, "feeds", "feeds reset entries --from fork", case="after a restore")

    old = "--id 2 --data data2 --http {http2} --raft {raft2} --peer 1={raft1} --peer 2={raft2} --cluster tour --sink sink"
    tour.run(f"ledger node {old}", "it retires")
    tour.run("lovebird unretire --json --data data2")
    tour.run("lovebird unretire --json --data nowhere")


def metric_names(text: str) -> list[str]:
    return [f"has {line.split()[0]}" for line in text.splitlines() if line.startswith("lovebird_")]


def skips(tour: Tour) -> None:
    """A command panics, and its replica waits until the operator skips it."""
    start_server(tour, "ledger", "--failed-records park")
    until_taken(tour, ENTRY)
    versions = "lovebird versions --json --node {raft1}"
    until("the group can skip", lambda: json.loads(tour.quietly(versions).stdout)["in_force"]["library"] >= 6)
    record = json.loads(tour.send("http1", ENTRY)[2])["index"] + 1
    tour.addresses["record"] = str(record)
    fails = '{"account":"panic","bytes":1}'
    key = {"Idempotency-Key": "ann/1"}
    until("the command is sent", lambda: tour.send("http1", f"POST /commands?timeout_ms=500 {fails}", key)[0] == 504)
    until_shown(tour, "skip", f'"index":{record}')
    tool(tour, "skip", "status", case="parked")
    tool(tour, "skip 999", "skip {record}")
    tour.ask("http1", f"POST /commands {fails}", "skipped", key)
    tool(tour, "skip", case="skipped")
    tour.quietly("lovebird export state --node {raft1}")
    tour.run("ledger history retry data1/skips/group-0-record-{record} --file state")


def reshapes(tour: Tour) -> None:
    """A cluster forms with `init`, and grows from one shard to two."""
    tour.run("table init --data data1")
    start_server(tour, "table", "--groups 1 --auto-join")
    put = 'POST /commands {"put":{"key":"a","value":1}}'
    until_taken(tour, put)
    tour.run("table init --data data1", "it has data")
    reshape = "table reshape --cluster tour --node {raft1}"
    tour.run(f"{reshape} --groups 2 --data grown")
    tour.ask("http1", "GET /ready", "replaced")
    tour.run(f"{reshape} --go-back")
    until_taken(tour, put)
    tour.run(f"{reshape} --groups 2 --data grown", "the directory is not empty")


def sources(tour: Tour) -> None:
    """This tour needs PostgreSQL."""
    with Postgres() as postgres:
        postgres.sql(f"{ACCOUNTS}; INSERT INTO pgbench_accounts VALUES (1)")
        start_server(tour, "pgbench", f"--postgres {postgres.url} --with accounts,job")
        lookup = "POST /jobs/lookup/queries [1]"
        until("the job has the row", lambda: '"aid":1' in tour.send("http1", lookup)[2])
        tour.ask("http1", lookup)
        tool(tour, "feeds", "jobs", case="with a source")
        tool(tour, "feeds pause accounts", "feeds resume accounts", "feeds reset accounts --from first")
        tool(tour, "feeds remove accounts")
        until_shown(tour, "feeds", '"state":"removed"')


def embedded(tour: Tour) -> None:
    """The probes on a shared port, a mirror, and the columns of loads. This tour needs PostgreSQL."""
    with Postgres() as postgres:
        postgres.sql(f"{MIRRORED}; INSERT INTO accounts VALUES (1, 1, '')")
        tour.addresses["http1"] = tour.address("raft1")
        start_server(tour, "relay", f"--postgres {postgres.url}")
        columns = """
            SELECT table_name || ' has the column ' || column_name || ' of the type ' || data_type
            FROM information_schema.columns WHERE table_name IN ('copies', 'history')"""
        for table in ("copies", "history"):
            until(f"the table {table} exists", lambda: postgres.sql(f"SELECT to_regclass('{table}')"))
            until(f"the table {table} has the row", lambda: postgres.rows(table))
        tour.note("a load", postgres.sql(columns).splitlines())
        for request in ("GET /health", "GET /ready", "GET /status", "GET /metrics"):
            tour.ask("http1", request)
        tool(tour, "feeds", "members")
        tool(tour, "feeds pause copy", "feeds resume copy", "feeds reset copy --from state --even-healthy")
        tour.stop("node1", "relay node")


def user_simulator(tour: Tour) -> None:
    """A user's simulator has all commands but `bugs`."""
    tour.flags("lock-service")
    tour.run("lock-service run --seeds 1 --from 1 --json", depth=2)


def simulator(tour: Tour) -> None:
    tour.flags("sim")
    tour.run("sim --no-such-flag")
    tour.run("sim run --seeds 1 --from 1 --json", depth=2)
    tour.run("sim replay 1 --scenario nothing")
    tour.run("sim replay --plan nowhere.json")
    tour.run("sim run --seeds 6 --from 1 --json --bug skip-behind-state", depth=1)

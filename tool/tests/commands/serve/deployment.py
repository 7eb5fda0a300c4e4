"""Starts nodes with the variables of a file in `deploy`. Each has its own network and host name, and gets a new address at each start.

    unshare --map-root-user --net --mount python3 deployment.py FILE PROGRAM TOOL
"""

import http.client
import itertools
import json
import os
import re
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

FILE, PROGRAM, TOOL = sys.argv[1:]
VARIABLES = dict(re.findall(r'(LOVEBIRD_\w+)(?:=|, value: ")([^"\s]+)', re.sub("#.*", "", Path(FILE).read_text())))
DOMAIN = VARIABLES["LOVEBIRD_DNS"]

records: dict[str, str] = {}
nodes: dict[int, subprocess.Popen[bytes]] = {}
addresses = itertools.count(2)


def shell(line: str) -> None:
    subprocess.run(["sh", "-ec", line], check=True, stdout=subprocess.DEVNULL)


def serve_names(server: socket.socket) -> None:
    while True:
        query, client = server.recvfrom(512)
        labels, end = [], 12
        while query[end]:
            labels.append(query[end + 1 : end + 1 + query[end]].decode())
            end += 1 + query[end]
        address, wants_ipv4 = records.get(".".join(labels)), query[end + 1 : end + 3] == b"\0\1"
        answer = b"\xc0\x0c\0\1\0\1\0\0\0\0\0\4" + socket.inet_aton(address) if address and wants_ipv4 else b""
        head = bytes([0x85, 0x80 if address else 0x83, 0, 1, 0, bool(answer), 0, 0, 0, 0])
        server.sendto(query[:2] + head + query[12 : end + 5] + answer, client)


def start(host: int) -> None:
    last = next(addresses)
    own = {name: Path(value).name if value.startswith("/") else value for name, value in VARIABLES.items()}
    script = f"""hostname seats-{host}; ip link add eth0 type veth peer name v{last} netns {os.getpid()}
        nsenter --target {os.getpid()} --net ip link set v{last} master bridge0 up
        ip address add 10.9.0.{last}/24 dev eth0; ip link set eth0 up; ip link set lo up; exec "$0" 2>>{host}.log"""
    command = ["setpriv", "--pdeathsig", "KILL", "unshare", "--net", "--uts", "sh", "-ec", script, PROGRAM]
    nodes[host] = subprocess.Popen(command, env=os.environ | own | {"LOVEBIRD_DATA": f"data{host}"})
    records[f"seats-{host}.{DOMAIN}"] = f"10.9.0.{last}"


def call(host: int, path: str, body: Any = None) -> Any:
    """Only the probes use plain HTTP."""
    tls, name = ssl.create_default_context(cafile="ca.pem"), f"seats-{host}.{DOMAIN}:8001"
    tls.load_cert_chain("client-app.pem", "client-app.key")
    plain = http.client.HTTPConnection(name, timeout=10)
    connection = plain if path == "/ready" else http.client.HTTPSConnection(name, timeout=10, context=tls)
    try:
        connection.request("POST" if body else "GET", path, body and json.dumps(body))
        reply = connection.getresponse()
        return json.load(reply) if reply.status == 200 else {}
    except OSError:
        return {}


def until(what: str, condition: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + 120
    while not (found := condition()):
        assert time.monotonic() < deadline and all(node.poll() is None for node in nodes.values()), what
        time.sleep(0.2)
    return found


def settle() -> None:
    for host in nodes:
        until("all nodes vote", lambda: call(host, "/status").get("voters") == sorted(other + 1 for other in nodes))
        until("each has all groups", lambda: len(call(host, "/status").get("groups", [])) == 8 and call(host, "/ready"))


def story() -> None:
    shell("""ip link set lo up; ip link add bridge0 address 02:00:00:00:00:01 type bridge
        ip address add 10.9.0.1/24 dev bridge0; ip link set bridge0 up
        echo nameserver 10.9.0.1 >resolv; mount --bind resolv /etc/resolv.conf
        echo hosts: dns >switch; mount --bind switch /etc/nsswitch.conf""")
    shell(f"'{TOOL}' certificates --cluster seats --nodes 1,2,3,4,5 --clients app --hosts '*.{DOMAIN}' --out .")
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind(("10.9.0.1", 53))
    threading.Thread(target=serve_names, args=[server], daemon=True).start()

    start(3)
    start(2)
    until("a node runs before the others have names", lambda: call(2, "/status"))
    start(0)
    start(1)
    settle()
    shows = [str(uuid.UUID(int=number)) for number in range(16)]
    for show in shows:
        until("a write", lambda: call(3, "/commands", {"type": "create", "show": show, "price": "1.50"}))
    start(4)
    settle()

    for node in nodes.values():
        node.kill()
        node.wait()
    for host in nodes:
        start(host)
    settle()
    for show in shows:
        assert until("a read", lambda: call(4, "/queries", {"type": "show", "show": show}))["answer"]["price"] == "1.50"
    nodes[4].terminate()
    assert nodes[4].wait(60) == 0
    print("passed")


with tempfile.TemporaryDirectory() as folder:
    os.chdir(folder)
    try:
        story()
    except AssertionError:
        print(*(f"{log}:\n{log.read_text()[-2500:]}" for log in Path().glob("*.log")))
        raise
    finally:
        for process in nodes.values():
            process.kill()
            process.wait()

"""Does for a file in `deploy` what Kubernetes or systemd would do. It must run in namespaces of its own.

Each node has its own network, host name and files, and gets a new address at each start. A node that fails is
started again. The settings always come from the file, and nothing here can change them.
"""

import itertools
import json
import os
import re
import shutil
import socket
import ssl
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from harness import http
from harness.processes import Process, attempt, run
from harness.programs import program
from harness.waiting import until

NAME_SERVER = "10.9.0.1"
RESTART_DELAY_S = 1
WAIT_MAX_S = 120


def shell(script: str) -> str:
    return run("sh", "-ec", script, seconds=WAIT_MAX_S)


def serve_names(server: socket.socket, records: dict[str, str]) -> None:
    while True:
        query, client = server.recvfrom(512)
        labels = []
        end = 12
        while query[end]:
            labels.append(query[end + 1 : end + 1 + query[end]].decode())
            end += 1 + query[end]
        address = records.get(".".join(labels))
        answer = b""
        if address and query[end + 1 : end + 3] == b"\0\1":
            answer = b"\xc0\x0c\0\1\0\1\0\0\0\0\0\4" + socket.inet_aton(address)
        head = bytes([0x85, 0x80 if address else 0x83, 0, 1, 0, bool(answer), 0, 0, 0, 0])
        server.sendto(query[:2] + head + query[12 : end + 5] + answer, client)


def start_network() -> dict[str, str]:
    """Returns the records of the name server."""
    shell(f"""ip link set lo up; ip link add bridge0 address 02:00:00:00:00:01 type bridge
        ip address add {NAME_SERVER}/16 dev bridge0; ip link set bridge0 up
        echo nameserver {NAME_SERVER} >resolv; mount --bind resolv /etc/resolv.conf
        echo hosts: dns >switch; mount --bind switch /etc/nsswitch.conf""")
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind((NAME_SERVER, 53))
    records: dict[str, str] = {}
    threading.Thread(target=serve_names, args=[server, records], daemon=True).start()
    return records


class Deployment:
    """A host is the number at the end of a host name. Its files are in the folder of that name."""

    def __init__(self, file: str) -> None:
        self.program = program("seats")
        self.tool = program("lovebird")
        self.text = Path(file).read_text()
        self.settings = re.sub("#.*", "", self.text)
        self.is_stateful_set = "kind: StatefulSet" in self.settings
        self.variables = dict(re.findall(r'(LOVEBIRD_\w+)(?:=|, value: ")([^"\s]+)', self.settings))
        self.records = start_network()
        self.processes: dict[int, Process] = {}
        self.addresses: dict[int, str] = {}
        self.started_at: dict[int, float] = {}
        self.numbers = itertools.count(2)
        self.is_dns_down = False
        shell(f"""'{self.tool}' certificates --cluster seats --nodes 1,2,3,4,5 --clients app --operators admin \
            --hosts '*.{self.variables["LOVEBIRD_DNS"]}' --out certs""")

    def name(self, host: int) -> str:
        return f"seats-{host}.{self.variables['LOVEBIRD_DNS']}"

    def environment(self, host: int) -> dict[str, str]:
        return os.environ | {key: re.sub("^/", f"seats-{host}/", it) for key, it in self.variables.items()}

    def data(self, host: int) -> Path:
        return Path(self.environment(host)["LOVEBIRD_DATA"])

    def certificates(self, host: int) -> dict[str, str]:
        """Follows the comment at the top of the file. Returns the source of each path that the node sees."""
        if not self.is_stateful_set:
            folder, *files = re.findall("--target-directory (.*)", self.text)[0].split()
            files = [file.replace("node-1", f"node-{host + 1}") for file in files]
            return {f"{folder}/{Path(file).name}": file for file in files}
        command = re.findall(r"kubectl create secret(?:.*\\\n)*.*", self.text)[0].replace("#", "")
        secret = dict(re.findall(r"--from-file=(\S+)=(\S+)", shell(f"echo {command}")))
        mounts = re.findall(r'name: certs, mountPath: (\S+), (?:subPath\w*: "(\S+)")?', self.settings)
        assert all(key for _, key in mounts), "a pod mounts the whole secret"
        return {path: secret[key.replace("$(POD_NAME)", f"seats-{host}")] for path, key in mounts}

    def start(self, *hosts: int) -> None:
        for host in hosts:
            for path, source in self.certificates(host).items():
                assert not source.endswith(".key") or source == f"certs/node-{host + 1}.key"
                shell(f"install -D --mode 600 {source} seats-{host}{path}")
            number = next(self.numbers)
            self.addresses[host] = f"10.9.{number // 256}.{number % 256}"
            script = f"""hostname seats-{host}
                ip link add eth0 type veth peer name v{number} netns {os.getpid()}
                nsenter --target {os.getpid()} --net ip link set v{number} master bridge0 up
                ip address add {self.addresses[host]}/16 dev eth0; ip link set eth0 up; ip link set lo up
                exec "$0" 2>>{host}.log"""
            command = ["setpriv", "--pdeathsig", "KILL", "unshare", "--net", "--uts", "sh", "-ec", script]
            self.processes[host] = Process(*command, self.program, env=self.environment(host))
            self.started_at[host] = time.monotonic()
            if not self.is_dns_down:
                self.records[self.name(host)] = self.addresses[host]

    def kill(self, *hosts: int) -> None:
        for host in hosts:
            self.processes.pop(host).close()
            self.records.pop(self.name(host), None)

    def lose_volumes(self, *hosts: int) -> None:
        self.kill(*self.processes.keys() & hosts)
        for host in hosts:
            shutil.rmtree(f"seats-{host}")
            Path(f"{host}.log").write_text("")

    def break_dns(self) -> None:
        self.is_dns_down = True
        self.records.clear()

    def mend_dns(self) -> None:
        self.is_dns_down = False
        self.records.update({self.name(host): self.addresses[host] for host in self.processes})

    def execute(self, host: int, *command: object) -> subprocess.CompletedProcess[str]:
        """`kubectl exec` passes the node's variables on, and a shell beside a systemd unit has none."""
        environment = self.environment(host) if self.is_stateful_set else None
        return attempt(*command, env=environment, seconds=WAIT_MAX_S)

    def operate(self, host: int, command: str) -> str:
        return shell(f"""'{self.tool}' {command} --node {self.name(host)}:7001 --tls-ca certs/ca.pem \
            --tls-cert certs/operator-admin.pem --tls-key certs/operator-admin.key""")

    def call(self, host: int, path: str, body: Any = None) -> Any:
        """Like a client of a service, this needs no name server. Only the probes use plain HTTP."""
        tls = None
        if path != "/ready":
            tls = ssl.create_default_context(cafile="certs/ca.pem")
            tls.check_hostname = False
            tls.load_cert_chain("certs/client-app.pem", "certs/client-app.key")
        address = f"{self.addresses[host]}:8001"
        try:
            reply = http.send(address, path, body and json.dumps(body), tls=tls, seconds=10 if tls else 1)
        except OSError:
            return {}
        return reply.json() if reply.status == 200 else {}

    def restart_failed_nodes(self) -> None:
        for host, process in self.processes.items():
            if process.poll() is not None and time.monotonic() > self.started_at[host] + RESTART_DELAY_S:
                assert process.returncode == 1, f"seats-{host} ended with {process.returncode}"
                process.close()
                self.start(host)

    def until(self, what: str, condition: Callable[..., Any], *arguments: object) -> Any:
        def look() -> Any:
            if not (found := condition(*arguments)):
                self.restart_failed_nodes()
            return found

        return until(what, look, WAIT_MAX_S)

    def until_logged(self, host: int, text: str) -> None:
        log = Path(f"{host}.log")
        self.until(f"seats-{host} says {text!r}", lambda: log.exists() and text in log.read_text())

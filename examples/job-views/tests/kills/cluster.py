"""Three processes of the example on this machine, and the operator's tool. They talk to each other with TLS."""

import json
import random
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

HOST = "127.0.0.1"
NODES = (1, 2, 3)
PATIENCE_SECONDS = 120


def wait_until(what: str, is_true: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not is_true():
        assert time.monotonic() < deadline, f"gave up waiting until {what}"
        time.sleep(0.2)


class Cluster:
    def __init__(self, programs: Path, folder: Path) -> None:
        self.programs = programs
        self.folder = folder
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.reservations = ExitStack()
        self.http = {node: self.reserve_port() for node in NODES}
        self.raft = {node: self.reserve_port() for node in NODES}
        owners = ["--cluster=job-views", "--nodes=1,2,3", "--operators=admin"]
        subprocess.run([programs / "lovebird", "certificates", *owners, f"--out={folder}/certs"], check=True, stdout=subprocess.DEVNULL)

    def tls(self, owner: str) -> list[str]:
        files = self.folder / "certs"
        return [f"--tls-ca={files}/ca.pem", f"--tls-cert={files}/{owner}.pem", f"--tls-key={files}/{owner}.key"]

    def reserve_port(self) -> int:
        """Linux gives a bound port to nobody else, but lets a node listen on it."""
        holder = self.reservations.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind((HOST, 0))
        return int(holder.getsockname()[1])

    def log(self, node: int) -> Path:
        return self.folder / f"{node}.log"

    def start(self, *nodes: int) -> None:
        for node in nodes:
            command = [str(self.programs / "job-views"), "node", f"--id={node}", f"--data={self.folder / str(node)}"]
            command += [f"--http={HOST}:{self.http[node]}", f"--raft={HOST}:{self.raft[node]}"]
            command += [f"--peer={peer}={HOST}:{port}" for peer, port in self.raft.items()]
            command += ["--snapshot-records=100", "--keep-records=10", "--until-stdin-ends", *self.tls(f"node-{node}")]
            with self.log(node).open("ab") as log:
                self.processes[node] = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log)

    def kill(self, *nodes: int) -> None:
        for node in nodes:
            assert self.processes[node].poll() is None, f"node {node} has ended by itself"
            self.processes[node].kill()
        for node in nodes:
            self.processes[node].communicate()

    def close(self) -> None:
        self.kill(*(node for node, process in self.processes.items() if process.poll() is None))
        self.reservations.close()

    def call(self, method: str, path: str, body: object = None, node: int = 0, status: int = 200) -> Any:
        """Repeats a request while the cluster is unavailable. Without `node`, each attempt goes to any node."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while True:
            try:
                port = self.http[node or random.choice(NODES)]
                with closing(HTTPConnection(HOST, port, timeout=PATIENCE_SECONDS)) as connection:
                    connection.request(method, path, None if body is None else json.dumps(body))
                    response = connection.getresponse()
                    text = response.read().decode()
                if response.status == status:
                    return json.loads(text)
                assert response.status in (503, 504), (method, path, response.status, text)
            except (ConnectionError, HTTPException) as error:
                text = repr(error)
            assert time.monotonic() < deadline, (method, path, text)
            time.sleep(0.02)

    def tool(self, *arguments: str) -> Any:
        """Repeats a command until it succeeds, as an operator does after a node has failed."""
        command = [str(self.programs / "lovebird"), *arguments, "--json", *self.tls("operator-admin")]
        command += [f"--node={HOST}:{port}" for port in self.raft.values()]
        deadline = time.monotonic() + PATIENCE_SECONDS
        while (done := subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_SECONDS)).returncode:
            print(*arguments, "failed:", done.stderr.strip(), flush=True)
            assert done.returncode == 1 and time.monotonic() < deadline
            time.sleep(0.5)
        return json.loads(done.stdout.splitlines()[-1])

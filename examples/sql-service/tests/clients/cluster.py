"""Three processes of the service on this machine, with the restrictions of the systemd unit."""

import json
import os
import socket
import subprocess
import time
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

HOST = "127.0.0.1"
NODES = (1, 2, 3)
PATIENCE_SECONDS = 60
CONFINE = Path(__file__).resolve().with_name("confine")


class Cluster:
    def __init__(self, program: str, folder: Path, nodes: tuple[int, ...] = NODES, disk_mib: int | None = None) -> None:
        self.program = str(Path(program).resolve())
        self.nodes = nodes
        self.environment = {**os.environ, "DISK_MIB": str(disk_mib or "")}
        self.folder = folder
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.reservations = ExitStack()
        self.http = {node: self.reserve_port() for node in self.nodes}
        self.raft = {node: self.reserve_port() for node in self.nodes}

    def reserve_port(self) -> int:
        """Linux gives a bound port to nobody else, but lets a node listen on it."""
        holder = self.reservations.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind((HOST, 0))
        return int(holder.getsockname()[1])

    def log(self, node: int) -> Path:
        return self.folder / f"{node}.log"

    def data(self, node: int) -> Path:
        """The data directory, as the running node sees it."""
        return Path(f"/proc/{self.processes[node].pid}/root{self.folder}/{node}")

    def start(self, *flags: str) -> None:
        for node in self.nodes:
            command = ["sh", str(CONFINE), str(self.folder), self.program]
            command += ["node", *flags, f"--id={node}", f"--data={self.folder / str(node)}"]
            command += [f"--http={HOST}:{self.http[node]}", f"--raft={HOST}:{self.raft[node]}"]
            command += [f"--peer={peer}={HOST}:{port}" for peer, port in self.raft.items()]
            with self.log(node).open("ab") as log:
                self.processes[node] = subprocess.Popen(command, stdout=log, stderr=log, env=self.environment)
        for node in self.nodes:
            self.wait_for(node)

    def wait_for(self, node: int) -> None:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while time.monotonic() < deadline and self.processes[node].poll() is None:
            with suppress(ConnectionError):
                if self.send(node, "/db/query?q=SELECT+1")[0] == 200:
                    return
            time.sleep(0.05)
        raise AssertionError(f"node {node} does not answer:\n{self.log(node).read_text()}")

    def kill(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()

    def close(self) -> None:
        self.kill()
        self.reservations.close()

    def send(self, node: int, path: str, body: object = None, **headers: str) -> tuple[int, bytes]:
        """Sends a GET, or a POST of bytes or JSON."""
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        with closing(HTTPConnection(HOST, self.http[node], timeout=PATIENCE_SECONDS)) as connection:
            connection.request("GET" if data is None else "POST", path, data, headers)
            response = connection.getresponse()
            return response.status, response.read()

    def results(self, node: int, path: str, body: object = None, **headers: str) -> Any:
        status, text = self.send(node, path, body, **headers)
        assert status == 200, (status, text, self.log(node).read_text())
        return json.loads(text)["results"]

    def rows(self, sql: str) -> Any:
        """The rows on which all nodes agree."""
        first, *others = (self.results(node, "/db/query", [sql])[0] for node in self.nodes)
        assert others == [first] * len(others) and "error" not in first, (first, others)
        return first.get("values", [])

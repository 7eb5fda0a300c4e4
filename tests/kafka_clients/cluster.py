"""Processes of a server on this machine."""

import json
import os
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

HOST = "127.0.0.1"
PATIENCE_SECONDS = 60
PROGRAMS = Path(os.environ["LOVEBIRD_PROGRAMS"])


def until(condition: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while time.monotonic() < deadline:
        with suppress(ConnectionError):
            if result := condition():
                return result
        time.sleep(0.02)
    raise AssertionError("the condition has not come true")


def run(*command: object, fails: bool = False, stdin: str = "") -> str:
    """Returns the output, or the error of a command that must fail."""
    done = subprocess.run(list(map(str, command)), input=stdin, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
    assert (done.returncode != 0) == fails, done
    return done.stderr if fails else done.stdout


class Cluster(ExitStack):
    def __init__(self, *flags: str, size: int = 3, program: str = "arithmetic") -> None:
        super().__init__()
        self.program = PROGRAMS / "examples" / program
        self.flags = list(flags)
        self.nodes = range(1, size + 1)
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.http, self.raft, self.kafka = (self.reserve_ports() for _ in range(3))
        self.next_restore = 0.0
        self.callback(self.kill)

    def reserve_ports(self) -> dict[int, str]:
        """Consecutive ports, as the launcher needs them. Linux gives a bound port to nobody else, but lets a node listen on it."""
        ports: list[int] = []
        while len(ports) < len(self.nodes):
            holder = self.enter_context(socket.socket())
            try:
                holder.bind((HOST, ports[-1] + 1 if ports else 0))
                holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                ports.append(holder.getsockname()[1])
            except OSError:
                ports = []
        return {node: f"{HOST}:{port}" for node, port in zip(self.nodes, ports)}

    def command(self, node: int) -> list[str]:
        own = [f"--id={node}", f"--data={self.folder / str(node)}", f"--http={self.http[node]}", f"--raft={self.raft[node]}"]
        return [str(self.program), "node", *own, *(f"--peer={peer}={at}" for peer, at in self.raft.items()), *self.flags]

    def start(self, without_port: tuple[int, ...] = ()) -> "Cluster":
        """Starts the nodes that do not run."""
        for node in set(self.nodes) - set(self.processes):
            port = [] if node in without_port else [f"--kafka={self.kafka[node]}"]
            command = [*self.command(node), *port, "--until-stdin-ends"]
            self.processes[node] = subprocess.Popen(command, stdin=subprocess.PIPE, env={"RUST_LOG": "error"} | dict(os.environ))
        return self.ready()

    def ready(self) -> "Cluster":
        until(lambda: all(self.send(node, "/ready")[0] == 200 for node in self.nodes))
        return self

    def kill(self, *nodes: int) -> None:
        for node in nodes or list(self.processes):
            with self.processes.pop(node) as process:
                process.kill()

    def restore(self, *source: object) -> "Cluster":
        """Replaces all nodes by a restored node 1, which does not run yet."""
        self.kill()
        shutil.rmtree(self.folder / "1")
        self.nodes = range(1, 2)
        self.raft = {1: self.raft[1]}
        # Leader epochs tell two restores apart by their second.
        time.sleep(max(0, self.next_restore - time.monotonic()))
        own = ["--cluster", self.program.name, "--id", 1, "--address", self.raft[1]]
        run(PROGRAMS / "lovebird", "import", *source, "--data", self.folder / "1", *own)
        self.next_restore = time.monotonic() + 1
        return self

    def send(self, node: int, path: str, body: str | None = None) -> tuple[int, Any]:
        with closing(HTTPConnection(self.http[node], timeout=PATIENCE_SECONDS)) as connection:
            connection.request("GET" if body is None else "POST", path, body)
            response = connection.getresponse()
            return response.status, json.load(response)

    def write(self, body: str, path: str = "/") -> Any:
        status, reply = self.send(min(self.processes, default=1), f"{path}?timeout_ms=50000", body)
        assert status == 200, reply
        return reply

    def tool(self, *arguments: object) -> str:
        return run(PROGRAMS / "lovebird", *arguments, "--node", self.raft[1])

    def kcat(self, *arguments: object, node: int = 1, topic: str = "arithmetic", fails: bool = False) -> list[str]:
        """Reads a topic to its end, and returns the lines."""
        settings = ["-X", "fetch.wait.max.ms=20", "-X", "check.crcs=true"]
        return run("kcat", "-Cqe", "-b", self.kafka[node], "-t", topic, *settings, *arguments, fails=fails).splitlines()

    def metadata(self, *arguments: str, node: int = 1) -> Any:
        return json.loads(run("kcat", "-LJ", "-m", PATIENCE_SECONDS, "-b", self.kafka[node], *arguments))

    def topics(self) -> dict[str, list[int]]:
        """The leader of each partition."""
        return {topic["topic"]: [part["leader"] for part in topic["partitions"]] for topic in self.metadata()["topics"]}

"""A PostgreSQL server from Debian's package, and nodes of the example `pgbench`, all on loopback."""

import json
import os
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, TypeVar

HOST = "127.0.0.1"
TIMEOUT_SECONDS = 180

# PostgreSQL refuses to run as root.
SERVER_USER = 65534 if os.geteuid() == 0 else None

ACCOUNTS = """
    CREATE TABLE pgbench_accounts (aid int PRIMARY KEY, bid int DEFAULT 1, abalance int DEFAULT 0, filler text);
    ALTER TABLE pgbench_accounts REPLICA IDENTITY FULL"""

T = TypeVar("T")


def until(what: str, look: Callable[[], T | None], seconds: float = TIMEOUT_SECONDS) -> T:
    deadline = time.monotonic() + seconds
    while not (found := look()):
        assert time.monotonic() < deadline, f"gave up waiting until {what}"
        time.sleep(0.2)
    return found


def reserve_port(cleanups: ExitStack) -> int:
    """Linux gives a bound port to nobody else, but lets a server listen on it."""
    holder = cleanups.enter_context(socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind((HOST, 0))
    return int(holder.getsockname()[1])


class Postgres(ExitStack):
    def __init__(self, *settings: str) -> None:
        super().__init__()
        self.programs = max(Path("/usr/lib/postgresql").iterdir()) / "bin"
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        if SERVER_USER:
            os.chown(self.folder, SERVER_USER, -1)
        self.port = reserve_port(self)
        self.url = f"postgres://test@{HOST}:{self.port}/postgres"
        self.shell(f"{self.programs}/initdb data --no-sync --auth=trust --username=test --locale=C -E UTF8")
        with (self.folder / "data/postgresql.conf").open("a") as file:
            print("wal_level=logical", *settings, sep="\n", file=file)
        self.start()
        self.callback(self.stop)

    def shell(self, line: str) -> None:
        """Runs a command as the server's user, in the folder that has `data`."""
        subprocess.run(
            ["sh", "-ec", line], cwd=self.folder, user=SERVER_USER, check=True, capture_output=True
        )

    def start(self) -> None:
        command = [f"{self.programs}/postgres", "-D", "data", "-h", HOST, "-k", "", "-p", str(self.port)]
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(command, cwd=self.folder, user=SERVER_USER, stderr=log)
        is_ready = [f"{self.programs}/pg_isready", "--quiet", "-d", self.url]
        until("PostgreSQL runs", lambda: subprocess.call(is_ready) == 0)

    def stop(self, how: signal.Signals = signal.SIGQUIT) -> None:
        """By default, all its processes end without a checkpoint. The next start recovers as after a crash."""
        self.process.send_signal(how)
        self.process.wait(TIMEOUT_SECONDS)

    def sql(self, statements: str) -> str:
        command = [f"{self.programs}/psql", "-XqAt", self.url, "-c", statements]
        return subprocess.check_output(command, text=True).strip()

    def rows(self, table: str) -> list[Any]:
        return [json.loads(line) for line in self.sql(f"SELECT to_json(t) FROM {table} t").splitlines()]

    def pgbench(self, *arguments: str) -> subprocess.Popen[bytes]:
        command = [f"{self.programs}/pgbench", *arguments, self.url]
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.enter_context(process)
        self.callback(process.kill)
        return process


class Cluster(ExitStack):
    def __init__(self, program: Path, tool: Path, size: int, *flags: str) -> None:
        super().__init__()
        self.program = program
        self.tool_program = tool
        self.flags = flags
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.http = {node: reserve_port(self) for node in range(1, size + 1)}
        self.raft = {node: f"{HOST}:{reserve_port(self)}" for node in self.http}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.callback(lambda: self.kill(*self.processes))
        self.start(*self.http)

    def start(self, *nodes: int) -> None:
        for node in nodes:
            command = [str(self.program), "node", f"--id={node}", f"--data={self.folder}/{node}", *self.flags]
            command += [f"--http={HOST}:{self.http[node]}", f"--raft={self.raft[node]}", "--until-stdin-ends"]
            command += [f"--peer={peer}={address}" for peer, address in self.raft.items()]
            with (self.folder / f"{node}.log").open("ab") as log:
                self.processes[node] = subprocess.Popen(
                    command, stdin=subprocess.PIPE, stdout=log, stderr=log
                )

    def kill(self, *nodes: int) -> None:
        for node in nodes:
            self.processes[node].kill()
        for node in nodes:
            process = self.processes.pop(node)
            process.communicate()
            assert process.returncode == -signal.SIGKILL, (self.folder / f"{node}.log").read_text()

    def tool(self, *arguments: str) -> Any:
        """Repeats a command until it succeeds, as an operator does after a node has failed."""
        command = [str(self.tool_program), *arguments, "--json"]
        command += [f"--node={self.raft[node]}" for node in self.processes]

        def attempt() -> str | None:
            done = subprocess.run(
                command, capture_output=True, text=True, check=False, timeout=TIMEOUT_SECONDS
            )
            return done.stdout.splitlines()[-1] if done.returncode == 0 else None

        return json.loads(until(f"{arguments} succeeds", attempt))

    def feed(self, name: str, condition: Callable[[Any], object] = bool) -> Any:
        """Waits until the row of a source in `lovebird feeds` meets a condition."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            row = next(row for row in self.tool("feeds")["feeds"] if row["feed"] == name)
            if condition(row):
                return row
            assert time.monotonic() < deadline, row
            time.sleep(0.2)

    def connect(self) -> HTTPConnection:
        return HTTPConnection(HOST, self.http[min(self.processes)], timeout=TIMEOUT_SECONDS)

    def call(self, path: str, body: object = None) -> Any:
        """Repeats a request while the cluster is unavailable. Returns `None` for the status 404."""

        def attempt() -> list[Any] | None:
            try:
                with closing(self.connect()) as connection:
                    if body is None:
                        connection.request("GET", path)
                    else:
                        connection.request("POST", path, json.dumps(body))
                    response = connection.getresponse()
                    text = response.read()
            except (ConnectionError, HTTPException):
                return None
            assert response.status in (200, 404, 503, 504), text
            if response.status == 404:
                return [None]
            return [json.loads(text)] if response.status == 200 else None

        return until(f"{path} answers", attempt)[0]

    def rows(self, table: str) -> list[Any]:
        values: list[Any] = []
        after = ""
        while page := self.call(f"/tables/{table}/rows{after}")["rows"]:
            values += [row["value"] for row in page]
            after = f"?after={page[-1]['key']}"
        return values

    def changes(self, first: int, last: int) -> Iterator[Any]:
        """The items of the topic with these log indexes, as they arrive."""
        with closing(self.connect()) as connection:
            connection.request("GET", f"/topics/changes/events?from={first}")
            for line in connection.getresponse():
                if line.startswith(b"data:"):
                    record = json.loads(line[5:])
                    yield record["command"]
                    if record["index"] == last:
                        return
        raise AssertionError("the stream has ended early")

"""The nodes of a Lovebird program on loopback, and the operator's tool."""

import json
import os
import random
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Self, TypeVar

from . import http, programs
from .ports import Ports
from .processes import Process, attempt, log_ends, run
from .waiting import PATIENCE_SECONDS, NotYet, eventually, until

# A write outlasts an election, but fails before the connection times out.
WRITE_TIMEOUT_MS = 50_000

T = TypeVar("T")


class Cluster(ExitStack):
    """Owns a temporary folder, ports and processes. No node runs before `start`.

    Each start of a node reads `program`, `flags`, `wrapper` and `environment` anew. Tests change them.
    Nodes and the tool run in `folder`. A method that takes `*nodes` means all nodes if it is given none.
    """

    # The seconds for which the cluster's methods wait.
    patience: float = PATIENCE_SECONDS

    def __init__(self, program: str | Path, *flags: str, size: int = 3, tool: Path | None = None) -> None:
        """`program` is a path, or a name for `programs.program`."""
        super().__init__()
        self.program = program.absolute() if isinstance(program, Path) else programs.program(program)
        self.tool_program = tool and tool.absolute()
        self.flags = list(flags)
        # The flags of each command of the tool that talks to nodes, such as those for TLS.
        self.tool_flags: list[str] = []
        # A command that ends by replacing itself with the node's program, such as `prlimit`.
        self.wrapper: list[object] = []
        # The variables that a node gets in addition to those of this process.
        self.environment: dict[str, str] = {}
        self.nodes = list(range(1, size + 1))
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.ports = self.enter_context(Ports())
        self.http = self.reserve_addresses()
        self.raft = self.reserve_addresses()
        # The nodes that have been started, and not killed or stopped since.
        self.processes: dict[int, Process] = {}
        self.push(self.end)

    def reserve_addresses(self) -> dict[int, str]:
        """A further address for each node."""
        return dict(zip(self.nodes, self.ports.reserve_consecutive(len(self.nodes)), strict=True))

    def data(self, node: int) -> Path:
        return self.folder / str(node)

    def log(self, node: int) -> Path:
        """The output of all runs of a node."""
        return self.folder / f"{node}.log"

    def until(self, what: str, look: Callable[[], T | None]) -> T:
        """`waiting.until`, with the cluster's patience."""
        return until(what, look, self.patience)

    # Processes.

    def node_flags(self, node: int) -> list[str]:
        own = [f"--id={node}", f"--data={self.data(node)}"]
        own += [f"--http={self.http[node]}", f"--raft={self.raft[node]}"]
        return [*own, *(f"--peer={peer}={self.raft[peer]}" for peer in self.nodes), *self.flags]

    def start(self, *nodes: int, program: Path | None = None, flags: Iterable[str] = ()) -> Self:
        """Starts nodes that do not run, and does not wait. `program` and `flags` are only for this start."""
        further = [*flags, "--until-stdin-ends"]
        for node in nodes or [node for node in self.nodes if node not in self.processes]:
            assert node not in self.processes, f"node {node} already runs"
            command = [*self.wrapper, program or self.program, "node", *self.node_flags(node), *further]
            environment = os.environ | self.environment
            self.processes[node] = Process(*command, log=self.log(node), cwd=self.folder, env=environment)
        return self

    def ready(self, *nodes: int, path: str = "/ready") -> Self:
        """Waits until each node answers with the status 200."""

        def wait_for(node: int) -> None:
            def is_ready() -> bool:
                has_ended = node in self.processes and self.processes[node].poll() is not None
                assert not has_ended, f"node {node} has ended by itself\n{log_ends(self.folder)}"
                return self.send(node, path).status == 200

            self.until(f"node {node} is ready", is_ready)

        for node in nodes or self.nodes:
            wait_for(node)
        return self

    def kill(self, *nodes: int) -> None:
        """Kills the nodes at the same moment. Fails if one of them has ended by itself."""
        killed = {node: self.processes.pop(node) for node in nodes or list(self.processes)}
        for process in killed.values():
            process.kill()
        for process in killed.values():
            process.close()
        ended = {node: it.returncode for node, it in killed.items() if it.returncode != -signal.SIGKILL}
        assert not ended, f"these nodes have ended by themselves: {ended}\n{log_ends(self.folder)}"

    def stop(self, node: int) -> int:
        """Sends SIGTERM, and returns the exit code."""
        return self.processes.pop(node).stop(seconds=self.patience)

    def end(self, failure: type[BaseException] | None, *_: object) -> None:
        """Kills the nodes, and shows what their logs can explain before the folder is removed."""
        if failure:
            for process in self.processes.values():
                process.close()
            print(log_ends(self.folder), file=sys.stderr, flush=True)
            return
        self.kill()
        # `unittest` does not tell its cleanups whether the test has failed.
        for log in sorted(self.folder.glob("*.log")):
            lines = log.read_text(errors="replace").splitlines()
            for line in [line for line in lines if "ERROR" in line or "panicked" in line][-5:]:
                print(f"{log.name}: {line}", file=sys.stderr, flush=True)

    # Requests.

    def send(self, node: int, path: str, body: str | bytes | None = None, **options: Any) -> http.Reply:
        """Sends one request. The options are those of `http.stream`."""
        return http.send(self.http[node], path, body, **{"seconds": self.patience} | options)

    def write(self, body: str | bytes, path: str = "/") -> Any:
        """Sends a request that must not be repeated to the first node that runs. Returns the reply's JSON."""
        reply = self.send(self.running()[0], f"{path}?timeout_ms={WRITE_TIMEOUT_MS}", body)
        assert reply.status == 200, reply
        return reply.json()

    def ask(self, path: str, value: object = None, *, node: int | None = None, **options: Any) -> http.Reply:
        """Sends a value as JSON, and repeats that while the cluster is unavailable.

        Without `node`, each attempt goes to any node that runs.
        """

        def once() -> http.Reply:
            body = None if value is None else json.dumps(value)
            reply = self.send(node or random.choice(self.running()), path, body, **options)
            if reply.status in (503, 504):
                raise NotYet(f"{path} is still unavailable: {reply}")
            return reply

        return eventually(once, self.patience, (NotYet, ConnectionError))

    def call(self, path: str, value: object = None, *, status: int = 200, **options: Any) -> Any:
        """Like `ask`, but requires a status, and returns the JSON of the reply."""
        reply = self.ask(path, value, **options)
        assert reply.status == status, (path, reply)
        return reply.json()

    def running(self) -> list[int]:
        """The nodes to talk to. While none runs, another thread may be about to start any of them."""
        return sorted(self.processes) or self.nodes

    # The operator's tool.

    def lovebird(self) -> Path:
        return self.tool_program or programs.program("lovebird")

    def tool_command(
        self, *arguments: object, nodes: Iterable[int] | None = None, program: Path | None = None
    ) -> list[object]:
        """By default, the command names the nodes that run."""
        addresses = [f"--node={self.raft[node]}" for node in (self.running() if nodes is None else nodes)]
        return [program or self.lovebird(), *arguments, *self.tool_flags, *addresses]

    def tool_once(self, *arguments: object, **options: Any) -> str:
        """The output of a command that must succeed at once. The options are those of `tool_command`."""
        return run(*self.tool_command(*arguments, **options), cwd=self.folder, seconds=self.patience)

    def tool(self, *arguments: object, **options: Any) -> Any:
        """Repeats a command until it succeeds, as an operator does after a failure. Returns its JSON."""

        def once() -> Any:
            command = self.tool_command(*arguments, "--json", **options)
            done = attempt(*command, cwd=self.folder, seconds=self.patience)
            # Any other exit code is a wrong command line or a crash.
            if done.returncode == 1:
                raise NotYet(f"the tool still fails: {done}")
            assert done.returncode == 0, done
            return json.loads(done.stdout.splitlines()[-1])

        return eventually(once, self.patience, (NotYet,))

    def feed(self, name: str, condition: Callable[[Any], object] = bool) -> Any:
        """Waits until a row of `lovebird feeds` meets a condition, and returns it."""

        def once() -> Any:
            row = next(row for row in self.tool("feeds")["feeds"] if row["feed"] == name)
            if not condition(row):
                raise NotYet(f"gave up waiting for the feed: {row}")
            return row

        return eventually(once, self.patience, (NotYet,))

    def restore(self, *source: object, name: str | None = None, program: Path | None = None) -> Self:
        """Replaces all nodes by a node 1 from `lovebird import`, which does not run yet.

        `name` is that of the cluster. By default, a cluster is named after its program.
        """
        self.kill()
        shutil.rmtree(self.data(1))
        self.nodes = [1]
        own = [f"--data={self.data(1)}", "--id=1", f"--address={self.raft[1]}"]
        own += [f"--cluster={name or self.program.name}", "--retire-old"]
        self.tool_once("import", *source, *own, nodes=[], program=program)
        return self

    def create_certificates(self, *owners: str) -> Path:
        """Has all nodes use TLS from their next start. Returns the folder of the certificates.

        `owners` are further flags of `lovebird certificates`, such as `--clients=app`.
        """
        folder = self.folder / "certs"
        own = [f"--cluster={self.program.name}", f"--nodes={','.join(map(str, self.nodes))}"]
        run(self.lovebird(), "certificates", *own, *owners, f"--out={folder}")
        # A node puts its own id in place of `{id}`.
        self.flags += self.tls_flags("node-{id}")
        # `send` speaks plain HTTP, unless a test gives it a certificate.
        self.flags.append("--insecure-http")
        return folder

    def tls_flags(self, owner: str) -> list[str]:
        files = self.folder / "certs" / owner
        return [f"--tls-ca={files.parent}/ca.pem", f"--tls-cert={files}.pem", f"--tls-key={files}.key"]

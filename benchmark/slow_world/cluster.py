"""Three processes of the arithmetic service on loopback, and callers for them."""

import asyncio
import itertools
import json
import os
import signal
import subprocess
import time
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import Any

NODES = (1, 2, 3)


def raft_port(node: int) -> int:
    return 7000 + node


class Caller:
    """One HTTP connection."""

    def __init__(self, node: int) -> None:
        self.node = node
        self.stream: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def call(self, request: str, body: str = "") -> Any:
        """Returns the JSON of a successful reply, and otherwise None."""
        try:
            reader, writer = self.stream = self.stream or await asyncio.open_connection("127.0.0.1", 8000 + self.node)
            writer.write(f"{request} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
            head = (await reader.readuntil(b"\r\n\r\n")).lower()
            reply = await reader.readexactly(int(head.split(b"content-length:")[1].split()[0]))
            return json.loads(reply) if head.split()[1] == b"200" else None
        except (OSError, EOFError):
            self.close()
            return None

    def close(self) -> None:
        if self.stream:
            self.stream[1].close()
        self.stream = None


async def status(node: int) -> dict[str, Any]:
    caller = Caller(node)
    answer = await caller.call("GET /status")
    caller.close()
    return answer or {}


async def replicas(nodes: Iterable[int] = NODES) -> list[dict[str, Any]]:
    return [replica for node in nodes for replica in (await status(node)).get("groups") or []]


async def until(condition: Callable[[], Awaitable[Any]], pause: float = 0.1) -> Any:
    while not (value := await condition()):
        await asyncio.sleep(pause)
    return value


async def write(variables: Iterable[str], callers: int, nodes: tuple[int, ...] = NODES) -> int:
    """Adds 1 to each variable, with retries. Returns the number of variables."""
    left = iter(variables)

    async def run(caller: Caller) -> int:
        done = 0
        for variable in left:
            await until(lambda: caller.call("POST /", f"{variable}+=1"))
            done += 1
        caller.close()
        return done

    return sum(await asyncio.gather(*(run(Caller(nodes[number % len(nodes)])) for number in range(callers))))


def variable_of_each_group(count: int) -> list[str]:
    """Uses the hash that `lovebird::group_of` documents."""
    found: dict[int, str] = {}
    names = (f"v{number}" for number in itertools.count())
    while len(found) < count:
        name, value = next(names), 0xCBF29CE484222325
        for byte in name.encode():
            value = (value ^ byte) * 0x100000001B3 % 2**64
        for factor in (0xFF51AFD7ED558CCD, 0xC4CEB9FE1A85EC53, 1):
            value = (value ^ value >> 33) * factor % 2**64
        found[value % count] = name
    return list(found.values())


class Cluster:
    def __init__(self, program: str, folder: Path) -> None:
        self.command, self.folder = [program, "node"], folder
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.paused: set[int] = set()
        self.throttles: list[asyncio.Task[None]] = []

    def start(self, *nodes: int) -> None:
        peers = [f"--peer={node}=127.0.0.1:{raft_port(node)}" for node in NODES]
        for node in nodes:
            own = [f"--id={node}", f"--data={node}", f"--http=127.0.0.1:{8000 + node}", f"--raft=127.0.0.1:{raft_port(node)}"]
            with open(self.folder / "log", "ab") as log:
                self.processes[node] = subprocess.Popen(self.command + own + peers, cwd=self.folder, stdout=log, stderr=log)

    def kill(self, *nodes: int) -> None:
        for node in nodes:
            self.processes[node].kill()
            self.processes.pop(node).wait()

    async def start_groups(self, count: int) -> list[str]:
        """Returns a variable of each group, when all groups have taken a write and sleep."""
        self.command.append(f"--groups={count}")
        self.start(*NODES)
        variables = variable_of_each_group(count)
        await write(variables, 12)
        # Some groups return to their intended leaders only after a few seconds.
        await asyncio.sleep(5)
        await until(self.sleeps, 1)
        return variables

    async def sleeps(self) -> bool:
        return all(replica["leader"] and replica["activity"] == "asleep" for replica in await replicas(self.processes))

    async def leader(self) -> int | None:
        return max([node for node in self.processes if (await status(node)).get("role") == "leader"], default=None)

    def proc(self, node: int, name: str) -> Path:
        return Path(f"/proc/{self.processes[node].pid}/{name}")

    def peak_mib(self) -> int:
        return max(int(self.proc(node, "status").read_text().split("VmHWM:")[1].split()[0]) for node in NODES) // 1024

    def throttle(self, share: float) -> None:
        self.throttles = [asyncio.create_task(self.keep_within(node, share)) for node in NODES]

    async def keep_within(self, node: int, share: float) -> None:
        """Stops a process while it is paused, or has used more than its share of a core. It can save up for a second."""

        def surplus() -> float:
            ticks = self.proc(node, "stat").read_text().rsplit(")", 1)[1].split()[11:13]
            return time.monotonic() * share - sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")

        floor = surplus()
        while True:
            floor = max(floor, (now := surplus()) - share)
            self.processes[node].send_signal(signal.SIGSTOP if now < floor or node in self.paused else signal.SIGCONT)
            await asyncio.sleep(0.01)

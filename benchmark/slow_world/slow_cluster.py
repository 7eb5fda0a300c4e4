"""Three processes of the arithmetic service on loopback, and callers for them."""

import asyncio
import itertools
import json
import os
import signal
import time
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any

from harness.cluster import Cluster
from harness.ports import HOST, port_of

NODES = (1, 2, 3)


class Caller:
    """One HTTP connection. Hundreds of them share one thread, which those of the harness cannot."""

    def __init__(self, address: str) -> None:
        self.port = port_of(address)
        self.stream: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def call(self, request: str, body: str = "") -> Any:
        """Returns the JSON of a successful reply, and otherwise None."""
        try:
            reader, writer = self.stream = self.stream or await asyncio.open_connection(HOST, self.port)
            writer.write(
                f"{request} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
            )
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


async def until(condition: Callable[[], Awaitable[Any]], pause: float = 0.1) -> Any:
    while not (value := await condition()):
        await asyncio.sleep(pause)
    return value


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


class SlowCluster(Cluster):
    def __init__(self, program: Path) -> None:
        super().__init__(program)
        self.paused: set[int] = set()
        self.throttles: list[asyncio.Task[None]] = []

    async def status(self, node: int) -> dict[str, Any]:
        caller = Caller(self.http[node])
        answer = await caller.call("GET /status")
        caller.close()
        return answer or {}

    async def replicas(self, nodes: Iterable[int]) -> list[dict[str, Any]]:
        return [replica for node in nodes for replica in (await self.status(node)).get("groups") or []]

    async def add(self, variables: Iterable[str], callers: int, nodes: tuple[int, ...] = NODES) -> int:
        """Adds 1 to each variable, with retries. Returns the number of variables."""
        left = iter(variables)

        async def run(node: int) -> int:
            caller = Caller(self.http[node])
            done = 0
            for variable in left:
                await until(partial(caller.call, "POST /", f"{variable}+=1"))
                done += 1
            caller.close()
            return done

        return sum(await asyncio.gather(*(run(nodes[number % len(nodes)]) for number in range(callers))))

    async def start_groups(self, count: int) -> list[str]:
        """Returns a variable of each group, when all groups have taken a write and sleep."""
        self.flags.append(f"--groups={count}")
        self.start(*NODES)
        variables = variable_of_each_group(count)
        await self.add(variables, 12)
        # Some groups return to their intended leaders only after a few seconds.
        await asyncio.sleep(5)
        await until(self.sleeps, 1)
        return variables

    async def sleeps(self) -> bool:
        return all(
            replica["leader"] and replica["activity"] == "asleep"
            for replica in await self.replicas(self.processes)
        )

    async def leader(self) -> int | None:
        return max(
            [node for node in self.processes if (await self.status(node)).get("role") == "leader"],
            default=None,
        )

    def peak_mib(self) -> int:
        return max(process.peak_mib() for process in self.processes.values())

    def throttle(self, share: float) -> None:
        self.throttles = [asyncio.create_task(self.keep_within(node, share)) for node in NODES]

    async def keep_within(self, node: int, share: float) -> None:
        """Stops a process while it is paused, or has used more than its share of a core. It can save up for a second."""

        def surplus() -> float:
            ticks = self.processes[node].proc("stat").read_text().rsplit(")", 1)[1].split()[11:13]
            return time.monotonic() * share - sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")

        floor = surplus()
        while True:
            floor = max(floor, (now := surplus()) - share)
            self.processes[node].send_signal(
                signal.SIGSTOP if now < floor or node in self.paused else signal.SIGCONT
            )
            await asyncio.sleep(0.01)

"""The ways into a cluster. Each starts three nodes, sends numbered requests, and reads back what has run."""

import asyncio
import json
import re
import struct
from contextlib import AsyncExitStack, closing
from typing import Any, Self

from harness.cluster import Cluster
from harness.load import Connection, Connections, Load, Outcome, Request, Response, exchange
from harness.programs import program
from log_server.cluster import LogServers, lines

# The cap on memory also counts what is mapped and never touched, such as most of each thread's stack.
LIMITS: list[object] = ["prlimit", "--nofile=1024:1024", f"--data={1536 << 20}"]

# Where the load consists of reads, one request in so many is a write.
WRITE_EVERY = 20


def outcome_of(status: int, body: Any) -> Outcome:
    if status in (200, 201):
        return Outcome.DONE
    assert status in (503, 504), (status, body)
    return Outcome.REFUSED if body.get("outcome") == "not-committed" else Outcome.UNKNOWN


class Way(AsyncExitStack):
    """Item `i` of the request `n` writes the number `n * items + i`."""

    items = 1
    # The nodes that get requests over HTTP.
    nodes: tuple[int, ...] = (1, 2, 3)
    # So many callers use up the capacity, and do not exceed it.
    callers = 16
    # More than the 256 connections that each of the nodes serves.
    open_max = 1500

    cluster: Cluster

    async def __aenter__(self) -> Self:
        # No `with` block has begun yet that would clean up after a failure.
        try:
            self.cluster = self.enter_context(self.make_cluster())
            self.cluster.wrapper = LIMITS
            self.cluster.start().ready()
            addresses = [self.cluster.http[node] for node in self.nodes]
            self.http = self.enter_context(closing(Connections(*addresses)))
            self.load = Load(self.send, self.open_max)
            await self.prepare()
        except BaseException:
            await self.aclose()
            raise
        return self

    def make_cluster(self) -> Cluster:
        raise NotImplementedError

    async def prepare(self) -> None:
        pass

    async def send(self, number: int) -> list[Outcome]:
        raise NotImplementedError

    def is_write(self, number: int) -> bool:
        return True

    def has_recovered(self, write: Request) -> bool:
        return write.is_done()

    def stored(self) -> list[int]:
        """Each number, as often as it has been written."""
        raise NotImplementedError

    def numbers(self, request: int) -> range:
        return range(request * self.items, (request + 1) * self.items)

    async def ask(self, method: str, path: str, body: str = "") -> Response:
        response = await exchange(self.http, method, path, body.encode())
        assert response.status != 503 or "retry-after" in response.headers, response
        return response

    async def post(self, path: str, body: str) -> Outcome:
        response = await self.ask("POST", path, body)
        return outcome_of(response.status, json.loads(response.body))


# The service whose calls sleep.


class Http(Way):
    # With shorter calls, Python could not offer ten times the capacity.
    ms = 5

    def make_cluster(self) -> Cluster:
        return Cluster("slow")

    def command(self, number: int) -> str:
        return f'{{"number":{number},"ms":{self.ms}}}'

    async def send(self, number: int) -> list[Outcome]:
        return [await self.post("/commands", self.command(number))]

    def stored(self) -> list[int]:
        return list(self.cluster.call("/queries", "Numbers")["answer"])


class Batches(Http):
    ms = 1
    items = 50

    async def send(self, number: int) -> list[Outcome]:
        response = await self.ask("POST", "/batch", "\n".join(map(self.command, self.numbers(number))))
        body = json.loads(response.body)
        if "results" not in body:
            return [outcome_of(response.status, body)] * self.items
        assert len(body["results"]) == self.items, body
        return [outcome_of(result.get("status", 200), result) for result in body["results"]]


class Queries(Http):
    # Each of the three nodes answers queries.
    ms = 15

    def is_write(self, number: int) -> bool:
        return number % WRITE_EVERY == 0

    async def send(self, number: int) -> list[Outcome]:
        if self.is_write(number):
            return await super().send(number)
        return [await self.post("/queries", f'{{"Sleep":{{"ms":{self.ms}}}}}')]


class RustClient(Http):
    """One client in a process of its own, with the default timeout."""

    ms = 2
    callers = 64
    # More than the client queues.
    open_max = 200_000

    async def prepare(self) -> None:
        pipe = asyncio.subprocess.PIPE
        addresses = self.cluster.raft.values()
        command = [*map(str, LIMITS), str(program("slow_client")), *addresses]
        self.client = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe)
        self.waiting: dict[int, asyncio.Future[str]] = {}
        self.push_async_callback(self.end_client, asyncio.create_task(self.read_outcomes()))

    async def read_outcomes(self) -> None:
        assert self.client.stdout
        async for line in self.client.stdout:
            number, outcome = line.decode().strip().split(" ", 1)
            if not (waiting := self.waiting.pop(int(number))).cancelled():
                waiting.set_result(outcome)

    async def end_client(self, reading: asyncio.Task[None]) -> None:
        assert self.client.returncode is None, f"the client has ended by itself: {self.client.returncode}"
        self.client.kill()
        await reading
        await self.client.wait()

    async def send(self, number: int) -> list[Outcome]:
        assert self.client.stdin
        waiting = self.waiting[number] = asyncio.Future()
        self.client.stdin.write(f"{self.command(number)}\n".encode())
        outcome = await waiting
        assert outcome in list(Outcome), outcome
        return [Outcome(outcome)]


# The SQL service.


class Sql(Way):
    # A statement counts so far. SQL cannot sleep.
    steps = 1000

    def make_cluster(self) -> Cluster:
        return Cluster("sql-service")

    async def prepare(self) -> None:
        self.cluster.call("/db/execute", ["CREATE TABLE IF NOT EXISTS written (number, steps)"])

    async def send(self, number: int) -> list[Outcome]:
        steps = f"steps(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM steps WHERE n < {self.steps})"
        insert = f"WITH RECURSIVE {steps} INSERT INTO written SELECT {number}, max(n) FROM steps"
        response = await self.ask("POST", "/db/execute", json.dumps([insert]))
        body = json.loads(response.body)
        assert response.status != 200 or body["results"][0].get("rows_affected") == 1, body
        return [outcome_of(response.status, body)]

    def stored(self) -> list[int]:
        rows = self.cluster.call("/db/query", ["SELECT number FROM written"])["results"][0]["values"]
        return [number for (number,) in rows]


# The log server.


class LogServer(Way):
    cluster: LogServers
    value = "x"

    def make_cluster(self) -> Cluster:
        return LogServers()

    async def prepare(self) -> None:
        self.cluster.create("/topics/written")

    async def append(self, number: int) -> list[Outcome]:
        body = "".join(f'{{"key":"{it}","value":"{self.value}"}}\n' for it in self.numbers(number))
        return [await self.post("/topics/written/records", body)] * self.items

    def stored(self) -> list[int]:
        reply = self.cluster.ask("/topics/written/records")
        assert reply.status == 200 and b'"error"' not in reply.body, reply.body[-300:]
        return [int(key) for key in re.findall(rb'"key":"(\d+)"', reply.body)]


class Uploads(LogServer):
    """An upload has more than 1 MiB, and so counts as a large request."""

    items = 70
    value = "x" * 16_000
    callers = 4
    # Uploads are not refused, but wait for their turn. So many exceed one node's memory for large bodies, and
    # more would only make the test longer.
    nodes = (1,)
    open_max = 100

    async def send(self, number: int) -> list[Outcome]:
        return await self.append(number)


class Readers(LogServer):
    """Each read is for the first records of a topic that does not change."""

    VALUES = tuple(f"value {number:03}" for number in range(100))

    async def prepare(self) -> None:
        await super().prepare()
        self.cluster.create("/topics/read")
        self.cluster.append("/topics/read", lines(("key", value) for value in self.VALUES))

    def is_write(self, number: int) -> bool:
        return number % WRITE_EVERY == 0

    async def send(self, number: int) -> list[Outcome]:
        return await self.append(number) if self.is_write(number) else [await self.read()]

    async def read(self) -> Outcome:
        raise NotImplementedError

    def count_values(self, answer: bytes) -> int:
        values = tuple(re.findall(r"value \d{3}", answer.decode("latin-1")))
        assert values == self.VALUES[: len(values)], values
        return len(values)


class Subscriptions(Readers):
    async def read(self) -> Outcome:
        response = await self.ask("GET", f"/topics/read/records?follow=true&limit={len(self.VALUES)}")
        if self.count_values(response.body) == len(self.VALUES):
            return Outcome.DONE
        # A stream that fails says so in its last line.
        error = json.loads(response.body.splitlines()[-1]) if response.body.strip() else {}
        assert error.get("status", response.status) in (503, 504), (response.status, error)
        return Outcome.REFUSED


class Kafka(Readers):
    """A request is one fetch. Real clients would not keep to a fixed rate."""

    # The key and the version of each request, and its fields.
    API_VERSIONS = struct.pack(">hh", 18, 0), b""
    FETCH = (
        struct.pack(">hh", 1, 4),
        # No replica, the longest wait, the least and the most bytes, and the isolation.
        struct.pack(">iiiib", -1, 500, 1, 1 << 20, 0)
        # One topic, and one partition with its offset and its most bytes.
        + struct.pack(">ih4siiqi", 1, 4, b"read", 1, 0, 1, 1 << 20),
    )
    # The correlation id, the throttle time, the topic and the partition come before the error code.
    FETCHED = struct.Struct(">iiih4siih")
    # LEADER_NOT_AVAILABLE, NOT_LEADER_OR_FOLLOWER and REQUEST_TIMED_OUT.
    PASSING_ERRORS = (5, 6, 7)

    async def prepare(self) -> None:
        await super().prepare()
        self.kafka = self.enter_context(closing(Connections(*self.cluster.kafka.values(), idle_seconds=10)))

    async def call(self, connection: Connection, api: bytes, fields: bytes) -> bytes:
        # The correlation id is 0, and the client's id is empty.
        request = api + struct.pack(">ih", 0, 0) + fields
        reader = await connection.send(len(request).to_bytes(4) + request)
        return await reader.readexactly(int.from_bytes(await reader.readexactly(4)))

    async def read(self) -> Outcome:
        with self.kafka.lend() as connection:
            if not connection.streams:
                # The protocol refuses a connection by closing it. After its greeting, it is owed answers.
                try:
                    await self.call(connection, *self.API_VERSIONS)
                except (ConnectionError, EOFError):
                    connection.close()
                    return Outcome.REFUSED
            answer = await self.call(connection, *self.FETCH)
        code = self.FETCHED.unpack_from(answer)[-1]
        assert code in (0, *self.PASSING_ERRORS), f"a fetch has the error {code}"
        return Outcome.DONE if self.count_values(answer) else Outcome.REFUSED


class Names(LogServer):
    """Makes topics and tables. The open files suffice for 8 such tables, and the catalog for 200 names."""

    callers = 2

    async def prepare(self) -> None:
        pass

    async def send(self, number: int) -> list[Outcome]:
        kind, shards = ("tables", 4) if number % 4 == 3 else ("topics", 1)
        response = await self.ask("PUT", f"/{kind}/n{number}", json.dumps({"shards": shards}))
        if response.status == 409:
            return [Outcome.REFUSED]
        return [outcome_of(response.status, json.loads(response.body))]

    def has_recovered(self, write: Request) -> bool:
        # The catalog may be full by now.
        return write.is_done() or write.outcomes == [Outcome.REFUSED]

    def stored(self) -> list[int]:
        listed = [it for kind in ("topics", "tables") for it in self.cluster.call(f"/{kind}")[kind]]
        # A table may be listed although its files do not fit. It must not be a dead end.
        for table in self.cluster.call("/tables")["tables"]:
            self.cluster.call(f"/tables/{table['name']}", method="DELETE")
        return [int(it["name"].removeprefix("n")) for it in listed]

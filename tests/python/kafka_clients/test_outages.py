"""Ordinary consumers read on while nodes restart, and while shards are down."""

import itertools
import json
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import confluent_kafka as confluent
import kafka
from confluent_kafka.admin import AdminClient
from harness.waiting import PATIENCE_SECONDS, until

from .test_clients import TOPIC, Case


class Member(kafka.ConsumerRebalanceListener):
    """What one consumer has seen. It ends at any error."""

    def __init__(self, servers: list[str], group: str) -> None:
        self.servers = servers
        self.group = group
        self.operands: list[int] = []
        self.partitions: set[int] = set()
        self.rebalances = 0
        # By partition: the offset after the last message, and that of the last automatic commit.
        self.positions: dict[int, int] = {}
        self.committed: dict[int, int] = {}
        self.stop = threading.Event()

    def on_partitions_assigned(self, assigned: Any) -> None:
        self.partitions = {part.partition for part in assigned}
        self.rebalances += 1

    def on_partitions_revoked(self, revoked: Any) -> None:
        self.partitions = set()

    def with_confluent(self) -> None:
        settings: dict[str, Any] = {"bootstrap.servers": ",".join(self.servers), "log_level": 0}
        # librdkafka can fail one of two commits that overlap while the coordinator changes.
        settings["enable.auto.commit"] = False
        with closing(confluent.Consumer(settings | {"group.id": self.group})) as consumer:
            consumer.subscribe(
                [TOPIC],
                on_assign=lambda _, parts: self.on_partitions_assigned(parts),
                on_revoke=lambda _, parts: self.on_partitions_revoked(parts),
            )
            while not self.stop.is_set():
                offsets = {}
                operands = []
                for message in consumer.consume(1000, 0.1):
                    assert message.error() is None, message.error()
                    part = message.partition()
                    offsets[part] = confluent.TopicPartition(TOPIC, part, message.offset() + 1)
                    operands.append(json.loads(message.value())["operand"])
                if offsets:
                    committed = consumer.commit(offsets=list(offsets.values()), asynchronous=False)
                    assert not any(part.error for part in committed), committed
                    self.operands += operands

    def with_python(self) -> None:
        with closing(kafka.KafkaConsumer(bootstrap_servers=self.servers, group_id=self.group)) as consumer:
            consumer.subscribe([TOPIC], listener=self)
            while not self.stop.is_set():
                if messages := list(itertools.chain(*consumer.poll(500).values())):
                    consumer.commit()
                    self.operands += [json.loads(message.value)["operand"] for message in messages]

    def with_confluent_defaults(self) -> None:
        def on_commit(error: Any, parts: Any) -> None:
            # librdkafka defers a commit only once, with any broker. A later commit must store these offsets.
            if error is not None and error.code() == confluent.KafkaError._WAIT_COORD:
                return
            # librdkafka also reports that there was nothing new to commit.
            assert error is None or error.code() == confluent.KafkaError._NO_OFFSET, error
            assert not any(part.error for part in parts), parts
            self.committed |= {part.partition: part.offset for part in parts if part.offset >= 0}

        settings = {"bootstrap.servers": ",".join(self.servers), "group.id": self.group}
        with closing(confluent.Consumer(settings | {"log_level": 0, "on_commit": on_commit})) as consumer:
            consumer.subscribe(
                [TOPIC],
                on_assign=lambda _, parts: self.on_partitions_assigned(parts),
                on_revoke=lambda _, parts: self.on_partitions_revoked(parts),
            )
            while not self.stop.is_set():
                for message in consumer.consume(1000, 0.1):
                    assert message.error() is None, message.error()
                    self.positions[message.partition()] = message.offset() + 1
                    self.operands.append(json.loads(message.value())["operand"])

    def with_python_defaults(self) -> None:
        def on_commit(offsets: Any, result: Any) -> None:
            if isinstance(result, Exception):
                # This is how the library learns of a new coordinator. It repeats the commit by itself.
                assert isinstance(result, kafka.errors.RetriableError), result
            else:
                self.committed |= {part.partition: at.offset for part, at in offsets.items()}

        settings = {"bootstrap_servers": self.servers, "group_id": self.group}
        with closing(kafka.KafkaConsumer(**settings, default_offset_commit_callback=on_commit)) as consumer:
            consumer.subscribe([TOPIC], listener=self)
            while not self.stop.is_set():
                for message in itertools.chain(*consumer.poll(500).values()):
                    self.positions[message.partition] = message.offset + 1
                    self.operands.append(json.loads(message.value)["operand"])


# These commit after each poll with messages.
LIBRARIES = {"confluent": Member.with_confluent, "python": Member.with_python}
# The further ones leave that to their library.
CONSUMERS = LIBRARIES | {
    "confluent-defaults": Member.with_confluent_defaults,
    "python-defaults": Member.with_python_defaults,
}


class Outages(Case):
    def begin(self, shards: int, *flags: str, size: int = 3) -> None:
        cluster = self.new(f"--groups={shards}", *flags, size=size).serve()
        self.threads = self.enterContext(ThreadPoolExecutor(8))
        self.members: dict[Member, Any] = {}
        self.numbers = itertools.count(1)
        # A variable in each shard.
        self.variables: dict[int, str] = {}
        while len(self.variables) < shards:
            name = f"v{next(self.numbers)}"
            self.variables[cluster.write(f"{name}+=0")["group"]] = name

    def subscribe(self, group: str, library: str) -> Member:
        member = Member([self.cluster.kafka[node] for node in self.cluster.running()], group)
        self.members[member] = self.threads.submit(CONSUMERS[library], member)
        self.addCleanup(member.stop.set)
        return member

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        def look() -> object:
            for thread in self.members.values():
                if thread.done():
                    thread.result()
            return condition()

        until(what, look)

    def write(self, *shards: int) -> set[int]:
        operands = {shard: next(self.numbers) for shard in shards}
        for shard, operand in operands.items():
            self.cluster.write(f"{self.variables[shard]}+={operand}")
        return set(operands.values())

    def read_by(self, group: str) -> list[int]:
        return [operand for member in self.members if member.group == group for operand in member.operands]

    def wait_until_reading(self, group: str, shard: int) -> None:
        """A consumer without an offset begins at the end of the log, at some time after its assignment."""
        written: set[int] = set()

        def has_read() -> set[int]:
            written.update(self.write(shard))
            return written.intersection(self.read_by(group))

        self.wait(f"{group} reads shard {shard}", has_read)

    def wait_for(self, operands: set[int], groups: Iterable[str] = LIBRARIES) -> None:
        self.wait(
            f"all groups have read {operands}",
            lambda: all(operands <= set(self.read_by(group)) for group in groups),
        )

    def coordinator(self) -> int:
        admin = AdminClient(self.config(self.cluster.running()[0]))
        described = admin.describe_consumer_groups(["python"], request_timeout=PATIENCE_SECONDS)
        return int(described["python"].result().coordinator.id)

    def test_members_notice_neither_ten_rolling_restarts_nor_a_failover(self) -> None:
        self.begin(4)
        members = [self.subscribe(library, library) for library in CONSUMERS for _ in range(2)]
        self.wait("each has two partitions", lambda: all(len(one.partitions) == 2 for one in members))
        # Shard 3 stays quiet at first, so librdkafka has no committed offset for it.
        for group, shard in itertools.product(CONSUMERS, range(3)):
            self.wait_until_reading(group, shard)
        rebalances = [member.rebalances for member in members]

        for _ in range(10):
            written = set()
            for node in self.cluster.nodes:
                written |= self.write(0, 1, 2)
                self.assertEqual(self.cluster.stop(node), 0)
                written |= self.write(0, 1, 2)
                self.cluster.serve()
            self.wait_for(written, CONSUMERS)
        self.cluster.kill(self.coordinator())
        self.wait_for(self.write(0, 1, 2, 3), CONSUMERS)
        self.wait("all is committed", lambda: all(one.committed == one.positions for one in members))

        self.assertEqual([member.rebalances for member in members], rebalances)
        for group in CONSUMERS:
            self.assertCountEqual(self.read_by(group), set(self.read_by(group)))

    def test_a_shard_without_a_majority_stops_only_its_partition(self) -> None:
        self.read_around_dead_shards(size=5, replicas=3)

    def test_a_shard_without_any_replica_stops_only_its_partition(self) -> None:
        self.read_around_dead_shards(size=3, replicas=1)

    def read_around_dead_shards(self, size: int, replicas: int) -> None:
        self.begin(6, f"--replicas={replicas}", size=size)
        offsets = [confluent.TopicPartition(TOPIC, shard, 1) for shard in range(6)]
        for group in LIBRARIES:
            self.confluent(group_id=group).commit(offsets=offsets, asynchronous=False)
        before = self.write(*range(6))
        healthy = self.kill_some_shards(replicas // 2 + 1)

        # Two groups continue at their offsets, and two new ones must look for the end of each log.
        for library in LIBRARIES:
            self.subscribe(library, library)
            self.subscribe(f"new-{library}", library)
        self.wait_for(self.write(*healthy))
        for library, shard in itertools.product(LIBRARIES, healthy):
            self.wait_until_reading(f"new-{library}", shard)

        self.cluster.serve()
        self.wait_for(before | self.write(*range(6)))

    def kill_some_shards(self, majority: int) -> list[int]:
        """Kills that many nodes, and spares the group with the offsets. Returns the healthy shards."""
        rows = self.cluster.tool("groups", "--all")["groups"]
        voters = {row["group"]: set(row["voters"]) for row in rows}
        for victims in itertools.combinations(self.cluster.nodes, majority):
            dead = {label for label, nodes in voters.items() if 2 * len(nodes - set(victims)) <= len(nodes)}
            if dead and all(label.startswith("variables/") for label in dead):
                self.cluster.kill(*victims)
                return [shard for shard in self.variables if f"variables/{shard}" not in dead]
        self.fail(f"no nodes hold the majority of only some shards: {voters}")

    def test_another_node_coordinates_for_a_leader_without_a_port(self) -> None:
        self.begin(2)
        members = [self.subscribe(library, library) for library in LIBRARIES]
        for group, shard in itertools.product(LIBRARIES, range(2)):
            self.wait_until_reading(group, shard)
        rebalances = [member.rebalances for member in members]
        leader = self.coordinator()
        self.cluster.stop(leader)
        self.cluster.serve(without_port=(leader,))
        self.cluster.tool("transfer", leader, "--group=lovebird.kafka/0")
        self.wait_for(self.write(0, 1))
        self.assertEqual([member.rebalances for member in members], rebalances)

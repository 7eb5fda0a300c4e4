"""After a restore, readers continue without a gap or a repeat. LOVEBIRD_RESTORE_POINTS sets the length of the last test."""

import json
import os
import random
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from itertools import cycle
from typing import Any

import confluent_kafka as confluent
from harness import http
from harness.processes import Process, attempt
from harness.waiting import PATIENCE_SECONDS, until
from kafka import errors

from .cluster import KafkaCluster
from .test_clients import TOPIC, Case, at, next_error, take

POINTS = int(os.environ.get("LOVEBIRD_RESTORE_POINTS", "3"))
MONEY = 50_000
# Debug builds under full load make slow cuts, and the archiver then adds few points.
STEP_PAUSE_SECONDS = 0.2
# A switch waits for the job, which each kill holds up.
SWITCH_SECONDS = 600
QUICK_RECONNECT = {"reconnect_backoff_max_ms": 200}


class OneLog(Case):
    """The backup has the records 1 to 3. The records 4 and 5 get lost."""

    def setUp(self) -> None:
        self.new(size=1).serve()
        self.write(3)
        self.confluent().commit(offsets=at(2), asynchronous=False)
        self.cluster.operate("export", "--out", self.cluster.folder / "backup")
        self.write(2)

    def write(self, count: int) -> None:
        for _ in range(count):
            self.cluster.write("x+=1")

    def restore(self, new_records: int = 4) -> None:
        """No consumer sees the log before it has grown beyond the lost records."""
        self.cluster.restore(*self.cluster.folder.glob("backup/*")).serve(without_port=(1,))
        self.write(new_records)
        self.cluster.kill()
        self.cluster.serve()

    def reader(self, offset: int = confluent.OFFSET_STORED, **more: Any) -> confluent.Consumer:
        consumer = self.confluent(**QUICK_RECONNECT, **more)
        consumer.assign(at(offset))
        return consumer

    def test_a_consumer_that_has_lost_records_goes_back_to_the_fork_or_fails(self) -> None:
        lenient = [
            self.reader(auto_offset_reset="latest"),
            self.python(auto_offset_reset="latest", **QUICK_RECONNECT),
        ]
        strict = self.reader()
        strict_python = self.python(auto_offset_reset="none", **QUICK_RECONNECT)
        for consumer in [*lenient, strict, strict_python]:
            self.assertEqual(take(consumer, 4), [2, 3, 4, 5])
        self.restore()
        self.assertIn("truncation", next_error(strict).str())
        self.assertRaises(errors.LogTruncationError, take, strict_python, 1)
        for consumer in lenient:
            self.assertEqual(take(consumer, 4), [4, 5, 6, 7])

        # A second restore of the same backup is a further fork.
        self.restore(new_records=5)
        for consumer in lenient:
            self.assertEqual(take(consumer, 5), [4, 5, 6, 7, 8])

    def test_committed_offsets_continue_up_to_the_fork_and_no_further(self) -> None:
        self.restore()
        self.assertEqual(take(self.reader(), 6), [2, 3, 4, 5, 6, 7])
        consumer = self.confluent()
        with self.assertRaisesRegex(confluent.KafkaException, "out of range"):
            consumer.commit(
                offsets=[confluent.TopicPartition(TOPIC, 0, 5, leader_epoch=0)], asynchronous=False
            )
        consumer.commit(offsets=[confluent.TopicPartition(TOPIC, 0, 4, leader_epoch=0)], asynchronous=False)
        self.assertEqual(take(self.reader(), 1), [4])


class Events(Case):
    def test_a_stream_continues_at_the_fork_and_names_the_restore_after_it(self) -> None:
        cluster = self.new("--groups=1", size=1).serve(without_port=(1,))
        self.assertEqual(self.write_with_key("writer/5000"), 200)
        # A refusal is an entry without records. It makes the snapshot younger than its last record.
        self.assertEqual(self.write_with_key("writer/1"), 410)
        cluster.operate("export", "--out", cluster.folder / "backup")
        cluster.write("x+=1")
        kept, lost = self.event_ids("", 2)
        cluster.restore(*cluster.folder.glob("backup/*")).serve(without_port=(1,))
        cluster.write("x+=1")
        cluster.write("x+=1")
        self.assertEqual([id.split("-")[0] for id in self.event_ids(kept, 2)], ["2", "3"])
        self.assertIn(b"restored", cluster.send(1, "/events", headers={"Last-Event-ID": lost}).body)

    def write_with_key(self, key: str) -> int:
        return self.cluster.send(1, "/", "x+=1", headers={"Idempotency-Key": key}).status

    def event_ids(self, last_id: str, count: int) -> list[str]:
        """The ids of the next server-sent events."""
        with http.stream(self.cluster.http[1], "/events", headers={"Last-Event-ID": last_id}) as response:
            new = (event["id"] for event in http.events(response) if event.get("id", last_id) != last_id)
            return [next(new) for _ in range(count)]


@contextmanager
def repeating(*steps: Callable[[], object]) -> Iterator[None]:
    """Repeats each step in a thread of its own."""
    stop = threading.Event()

    def repeat(step: Callable[[], object]) -> None:
        while not stop.wait(STEP_PAUSE_SECONDS):
            step()

    with ThreadPoolExecutor(len(steps)) as pool:
        threads = [pool.submit(repeat, step) for step in steps]
        try:
            yield
        finally:
            stop.set()
            for thread in threads:
                thread.result()


class Archiver:
    def __init__(self, cluster: KafkaCluster) -> None:
        self.place = cluster.folder / "archive"
        self.output = cluster.folder / "archiver.json"
        flags = ["--follow", f"--out={self.place}", "--every=200ms", "--base-every=20s", "--json"]
        self.command = cluster.tool_command("export", *flags)
        self.start()

    def start(self) -> None:
        with self.output.open("a") as output:
            self.process = Process(*self.command, stdout=output)

    def close(self) -> None:
        self.process.close()

    def times(self) -> list[str]:
        """The time of each restore point."""
        events = [json.loads(line).get("progress", {}) for line in self.output.read_text().split("\n")[:-1]]
        return [event["time"] for event in events if event.get("event") == "point"]

    def wait_for_points(self, count: int) -> None:
        known = len(self.times())
        for before in range(known, known + count):
            until("the archive has a further point", lambda before=before: len(self.times()) > before)


class Receipts:
    """A Kafka consumer of the job's output. The amount with offset 1 is the first in its list."""

    def __init__(self, consumer: confluent.Consumer, amounts: list[int]) -> None:
        self.consumer = consumer
        self.amounts = amounts
        self.rewinds = 0
        consumer.assign([confluent.TopicPartition("receipts", 0)])

    def poll(self) -> None:
        for message in self.consumer.consume(10_000, 0.05):
            assert message.error() is None, message.error()
            before = message.offset() - 1
            assert before <= len(self.amounts), f"a gap before offset {message.offset()}"
            self.rewinds += before < len(self.amounts)
            self.amounts[before:] = [json.loads(message.value())["amount"]]

    def agrees_with(self, totals: dict[str, int]) -> bool:
        self.poll()
        return len(self.amounts) == totals["debits"] and sum(self.amounts) == totals["debited"]


def debit() -> str:
    return json.dumps({"Debit": {"from": str(random.random()), "to": str(random.random())}})


class Bank(Case):
    def test_each_restore_point_has_all_money_and_all_readers_go_on(self) -> None:
        cluster = self.new("--snapshot-records=50", "--keep-records=10", program="bank").serve()
        self.settled_totals()
        cluster.operate("jobs", "reprocess", "turnover", 2)
        survivor = Receipts(self.confluent(auto_offset_reset="earliest", **QUICK_RECONNECT), [])
        self.transfer_and_compare(survivor)
        survivor.consumer.commit(asynchronous=False)

        archiver = self.archive_under_load(survivor)
        self.transfer_and_compare(survivor)
        self.assertEqual(survivor.rewinds, 0)
        original = list(survivor.amounts)

        debits = []
        for moment in sorted(random.sample(archiver.times(), POINTS), reverse=True):
            cluster.restore(archiver.place, "--until", moment).serve()
            debits.append(self.settled_totals()["debits"])
            # One consumer has run all the time. Another one begins at the offset that the point has.
            with closing(self.confluent()) as consumer:
                [committed] = consumer.committed([confluent.TopicPartition("receipts", 0)], PATIENCE_SECONDS)
                self.assertGreater(committed.offset, 1)
                successor = Receipts(consumer, original[: committed.offset - 1])
                self.transfer_and_compare(survivor, successor)
            self.assertEqual(successor.rewinds, 0)
            self.assertEqual(survivor.amounts, successor.amounts)
        self.assertEqual(debits, sorted(debits, reverse=True))
        self.assertLess(debits[-1], len(original))
        print(
            f"restored {POINTS} of {len(archiver.times())} points, with {debits[-1]} to {debits[0]} transfers"
        )

    def archive_under_load(self, receipts: Receipts) -> Archiver:
        """Kills a node and the archiver in turn, while money moves and the job switches between its versions."""
        cluster = self.cluster
        versions = cycle("21")

        def transfer() -> None:
            with suppress(OSError):
                cluster.send(random.choice(cluster.nodes), "/commands", debit())

        def consume() -> None:
            receipts.poll()
            with suppress(confluent.KafkaException):
                receipts.consumer.commit(asynchronous=False)

        def switch() -> None:
            """A kill may make the switch fail."""
            command = cluster.tool_command("jobs", "switch", "turnover", next(versions), nodes=[1])
            attempt(*command, seconds=SWITCH_SECONDS)
            time.sleep(3)

        with repeating(transfer, transfer, consume, switch), closing(Archiver(cluster)) as archiver:
            stride = max(1, POINTS // 16)
            victims = cycle(reversed(cluster.nodes))
            while len(archiver.times()) < POINTS:
                archiver.wait_for_points(stride)
                cluster.kill(next(victims))
                archiver.wait_for_points(stride)
                cluster.serve()
                archiver.close()
                archiver.start()
                archiver.wait_for_points(stride)
        return archiver

    def transfer_and_compare(self, *readers: Receipts) -> None:
        for _ in range(20):
            self.cluster.write(debit(), "/commands")
        totals = self.settled_totals()
        for reader in readers:
            until("the reader has each transfer", lambda reader=reader: reader.agrees_with(totals))

    def settled_totals(self) -> dict[str, int]:
        """Waits until the link, the job, its output and the view have each transfer once, and no feed is stopped."""

        def settled() -> dict[str, int] | None:
            reply = self.cluster.send(1, "/totals")
            totals = reply.json()
            if reply.status != 200 or totals["money"] != MONEY or totals["receipts"] != totals["debits"]:
                return None
            feeds = json.loads(self.cluster.operate("feeds", "--json"))["feeds"]
            are_running = all(feed["state"] == "running" for feed in feeds)
            return totals if are_running and totals["job"] == totals["view"] == totals["debited"] else None

        try:
            return until("the totals agree", settled)
        except AssertionError:
            self.fail(
                f"{self.cluster.send(1, '/totals')}\n{self.cluster.operate('feeds')}\n{self.cluster.operate('jobs')}"
            )

"""Kafka's real clients read real processes."""

import json
import shutil
import socket
import subprocess
import time
import unittest
from contextlib import closing
from typing import Any

import confluent_kafka as confluent
import kafka
from confluent_kafka import KafkaError
from confluent_kafka.admin import AdminClient
from harness.ports import HOST, port_of
from harness.processes import Process, run
from harness.waiting import PATIENCE_SECONDS, until
from kafka import errors

from .cluster import KafkaCluster

TOPIC = "arithmetic"
FIRST = kafka.TopicPartition(TOPIC, 0)
OFFSETS = ("-f", "%o\n")


def at(offset: int = confluent.OFFSET_STORED) -> list[confluent.TopicPartition]:
    return [confluent.TopicPartition(TOPIC, 0, offset)]


def take(consumer: Any, count: int) -> list[int]:
    """The offsets of the next messages, from either library."""
    offsets: list[int] = []

    def poll() -> bool:
        if isinstance(consumer, kafka.KafkaConsumer):
            offsets.extend(
                message.offset
                for part in consumer.poll(50, count - len(offsets)).values()
                for message in part
            )
        else:
            for message in consumer.consume(count - len(offsets), 0.05):
                assert message.error() is None, message.error()
                offsets.append(message.offset())
        return len(offsets) == count

    until("the messages have arrived", poll)
    return offsets


def next_error(consumer: confluent.Consumer) -> KafkaError:
    return consumer.poll(PATIENCE_SECONDS).error()


class Case(unittest.TestCase):
    cluster: KafkaCluster

    def new(self, *flags: str, **settings: Any) -> KafkaCluster:
        self.cluster = self.enterContext(KafkaCluster(*flags, **settings))
        return self.cluster

    def config(self, node: int = 1, **more: Any) -> dict[str, Any]:
        dotted = {name.replace("_", "."): value for name, value in more.items()}
        return {"bootstrap.servers": self.cluster.kafka[node], "log_level": 0} | dotted

    def confluent(self, node: int = 1, **more: Any) -> confluent.Consumer:
        usual = {
            "group_id": self.id(),
            "enable_auto_commit": False,
            "fetch_wait_max_ms": 50,
            "auto_offset_reset": "error",
        }
        return self.enterContext(closing(confluent.Consumer(self.config(node, **usual | more))))

    def python(self, node: int = 1, part: Any = FIRST, **more: Any) -> kafka.KafkaConsumer:
        usual = {
            "group_id": self.id(),
            "enable_auto_commit": False,
            "fetch_max_wait_ms": 50,
            "auto_offset_reset": "earliest",
        }
        consumer = self.enterContext(
            closing(kafka.KafkaConsumer(bootstrap_servers=self.cluster.kafka[node], **usual | more))
        )
        if part:
            consumer.assign([part])
        return consumer


class FiveRecords(Case):
    times: list[int]

    @classmethod
    def setUpClass(cls) -> None:
        cls.cluster = cls.enterClassContext(KafkaCluster(size=1)).serve()
        assert cls.cluster.kcat() == cls.cluster.kcat("-o", 0) == [], "kcat ends on an empty log"
        for number in range(1, 6):
            cls.cluster.write(f"v{number}+={number}")
            time.sleep(0.003)
        cls.times = [record["time_ms"] for record in cls.cluster.send(1, "/log").json()]

    def test_a_message_has_the_index_the_key_the_log_time_and_json(self) -> None:
        messages = map(json.loads, self.cluster.kcat("-J"))
        self.assertEqual(
            [(one["offset"], one["key"], one["ts"], json.loads(one["payload"])) for one in messages],
            [
                (n, f"v{n}", ms, {"name": f"v{n}", "operator": "Add", "operand": n})
                for n, ms in enumerate(self.times, 1)
            ],
        )

    def test_clients_seek_by_offset_and_time(self) -> None:
        for start, expected in [
            (0, "12345"),
            (4, "45"),
            (-1, "5"),
            ("end", ""),
            (f"s@{self.times[2]}", "345"),
        ]:
            self.assertEqual(self.cluster.kcat("-o", start, *OFFSETS), list(expected))
        one, other = self.confluent(), self.python()
        self.assertEqual(one.get_watermark_offsets(at()[0]), (1, 6))
        self.assertEqual(
            (other.beginning_offsets([FIRST]), other.end_offsets([FIRST])), ({FIRST: 1}, {FIRST: 6})
        )
        for ms, offset in [(1, 1), (self.times[1], 2), (self.times[1] + 1, 3), (self.times[4] + 1, -1)]:
            self.assertEqual(one.offsets_for_times(at(ms))[0].offset, offset)
            self.assertEqual(getattr(other.offsets_for_times({FIRST: ms})[FIRST], "offset", -1), offset)

    def test_a_message_beyond_the_size_limit_arrives(self) -> None:
        self.assertEqual(self.cluster.kcat("-X", "fetch.message.max.bytes=1", *OFFSETS), list("12345"))
        self.assertEqual(
            take(self.python(max_partition_fetch_bytes=1, fetch_max_bytes=1), 5), [1, 2, 3, 4, 5]
        )

    def test_each_client_continues_at_the_commit_of_another(self) -> None:
        one = self.python()
        self.assertEqual(take(one, 2), [1, 2])
        one.commit()
        other = self.confluent()
        other.assign(at())
        self.assertEqual(take(other, 1), [3])
        other.commit(asynchronous=False)
        self.assertEqual(
            self.cluster.kcat("-o", "stored", "-X", f"group.id={self.id()}", *OFFSETS), ["4", "5"]
        )
        admin = AdminClient(self.config())
        admin.delete_consumer_groups([self.id()])[self.id()].result()
        self.assertIsNone(self.python().committed(FIRST))

    def test_writes_are_refused(self) -> None:
        self.assertIn(
            "authorization failed",
            run("kcat", "-P", "-b", self.cluster.kafka[1], "-t", TOPIC, stdin="x\n", fails=True),
        )
        results: list[KafkaError] = []
        producer = confluent.Producer(self.config())
        producer.produce(TOPIC, b"x" * 900_000, on_delivery=lambda error, _: results.append(error))
        producer.flush(PATIENCE_SECONDS)
        self.assertEqual(results[0].code(), KafkaError.TOPIC_AUTHORIZATION_FAILED)
        producer = confluent.Producer(self.config(enable_idempotence=True))
        producer.produce(TOPIC, b"x", on_delivery=lambda error, _: results.append(error))
        producer.flush(PATIENCE_SECONDS)
        self.assertEqual(results[1].code(), KafkaError.TOPIC_AUTHORIZATION_FAILED)
        with self.assertRaisesRegex(confluent.KafkaException, "TRANSACTIONAL_ID_AUTHORIZATION_FAILED"):
            confluent.Producer(self.config(transactional_id="t")).init_transactions(PATIENCE_SECONDS)
        for is_idempotent in (False, True):
            with (
                closing(
                    kafka.KafkaProducer(
                        bootstrap_servers=self.cluster.kafka[1], enable_idempotence=is_idempotent
                    )
                ) as producer,
                self.assertRaisesRegex(errors.KafkaError, "AuthorizationFailed"),
            ):
                producer.send(TOPIC, b"x").get(PATIENCE_SECONDS)
        self.assertEqual(self.cluster.send(1, "/status").json()["last"], 5)

    def test_the_newer_group_protocols_are_refused(self) -> None:
        consumer = self.confluent(group_protocol="consumer")
        consumer.subscribe([TOPIC])
        self.assertIn("API version not supported", next_error(consumer).str())
        with closing(confluent.ShareConsumer(self.config(group_id="shared"))) as shared:
            shared.subscribe([TOPIC])
            with self.assertRaisesRegex(confluent.KafkaException, "API version not supported"):
                until("the consumer fails", lambda: shared.poll(0.1))

    def test_an_unknown_topic_is_not_created(self) -> None:
        self.assertIn("Unknown topic", self.cluster.kcat(topic="other", fails=True)[0])
        self.assertEqual(
            self.confluent().list_topics("other").topics["other"].error.code(),
            KafkaError.UNKNOWN_TOPIC_OR_PART,
        )
        self.assertFalse(self.python().partitions_for_topic("other"))
        self.assertEqual(list(self.cluster.topics()), [TOPIC])


class Clusters(Case):
    def test_clients_continue_when_their_only_address_dies(self) -> None:
        cluster = self.new().serve()
        cluster.write("x+=1")
        [dying] = cluster.topics()[TOPIC]
        one, other = self.confluent(dying), self.python(dying)
        one.assign(at(0))
        command = ["kcat", "-Cqu", "-b", cluster.kafka[dying], "-t", TOPIC, "-c", "2", *OFFSETS]
        kcat = self.enterContext(
            Process(*command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        )
        assert kcat.stdout
        self.assertEqual((take(one, 1), take(other, 1), kcat.stdout.readline()), ([1], [1], "1\n"))
        other.commit()
        cluster.kill(dying)
        cluster.write("x+=1")
        self.assertEqual(
            (take(one, 1), take(other, 1), kcat.communicate(timeout=PATIENCE_SECONDS)[0]), ([2], [2], "2\n")
        )
        self.assertEqual(one.committed(at(), PATIENCE_SECONDS)[0].offset, 2)
        other.commit()
        self.assertEqual(one.committed(at(), PATIENCE_SECONDS)[0].offset, 3)

    def test_the_flag_comes_and_goes(self) -> None:
        cluster = self.new().serve(without_port=(1, 2, 3))
        cluster.write("x+=1")
        cluster.kill(1)
        cluster.serve()
        with closing(self.python()) as consumer:
            self.assertEqual(take(consumer, 1), [1])
            self.assertRaises(errors.PolicyViolationError, consumer.commit)
        cluster.operate("export", cluster.folder / "with-one-port")
        cluster.kill(1)
        cluster.serve(without_port=(1,)).kill()
        cluster.serve()
        self.confluent().commit(offsets=at(2), asynchronous=False)
        # Without the flag, even a new disk gets the offsets.
        cluster.kill()
        cluster.serve(without_port=(1, 2, 3)).kill(3)
        shutil.rmtree(cluster.data(3))
        cluster.flags.append("--replace")
        self.assertEqual(cluster.serve(without_port=(3,)).write("x+=1")["value"], 2)
        cluster.kill(1)
        cluster.serve().kill(2)
        self.assertEqual(take(self.python(), 1), [2])

    def test_a_backup_has_the_offsets(self) -> None:
        cluster = self.new(size=1).serve()
        cluster.write("x+=1")
        self.confluent().commit(offsets=at(2), asynchronous=False)
        self.confluent(group_id="ahead").commit(offsets=at(3), asynchronous=False)
        export = cluster.tool_command("export", cluster.folder / "only-the-service", nodes=[1])
        self.assertIn("would cover only group 0", run(*export, cwd=cluster.folder, fails=True))
        run(*export, "--group=0", cwd=cluster.folder)
        cluster.operate("export", "--out", cluster.folder / "backup")
        cluster.restore(*cluster.folder.glob("backup/*"))
        self.assertEqual(cluster.serve().write("x+=1")["value"], 2)
        self.assertEqual(take(self.python(auto_offset_reset="none"), 1), [2])
        self.assertIsNone(self.python(group_id="ahead").committed(FIRST))

    def test_purged_offsets_are_out_of_range(self) -> None:
        cluster = self.new("--keep-records=2", size=1).serve()
        for _ in range(2):
            for _ in range(10):
                cluster.write("x+=1")
            cluster.operate("snapshot")
        until("the log is purged", lambda: cluster.send(1, "/status").json()["first"] > 2)
        self.assertIn(
            "out of range", "".join(cluster.kcat("-o", 1, "-X", "auto.offset.reset=error", fails=True))
        )
        for offset in (0, 2, 22):
            one, other = self.confluent(), self.python(auto_offset_reset="none")
            one.assign(at(offset))
            self.assertIn("out of range", next_error(one).str())
            other.seek(FIRST, offset)
            self.assertRaises(errors.OffsetOutOfRangeError, take, other, 1)
        self.assertEqual(
            list(map(int, cluster.kcat(*OFFSETS))),
            list(range(cluster.send(1, "/status").json()["first"], 21)),
        )

    def test_the_launcher_serves_groups_in_primary_backup(self) -> None:
        cluster = self.new()
        ports = [
            f"--{name}-port={port_of(at[1])}" for name, at in [("http", cluster.http), ("raft", cluster.raft)]
        ]
        flags = [
            f"--data={cluster.folder}",
            f"--kafka={cluster.kafka[1]}",
            "--groups=4",
            "--replicas=1",
            "--mode=primary-backup",
        ]
        flags.append(f"--kafka-advertise={cluster.kafka[1].replace(HOST, 'localhost')}")
        self.addCleanup(Process(cluster.program, *ports, *flags, log=cluster.folder / "launcher.log").stop)
        written = {name: cluster.ready().write(f"{name}+=7") for name in "abcdefgh"}
        expected = [
            f'{at["group"]} {at["index"]} {name} {{"name":"{name}","operator":"Set","operand":7}}'
            for name, at in written.items()
        ]
        self.assertCountEqual(
            cluster.kcat("-X", "broker.address.family=v4", "-f", "%p %o %k %s\n", node=3), expected
        )
        brokers = [broker["name"] for broker in cluster.metadata()["brokers"]]
        self.assertEqual(brokers, [address.replace(HOST, "localhost") for address in cluster.kafka.values()])

    def test_events_gaps_and_further_topics(self) -> None:
        cluster = self.new("--groups=1", "--notes", size=1, program="seats").serve()
        show = "00000000-0000-0000-0000-000000000001"
        create = json.dumps({"type": "create", "show": show, "price": "1"})
        cluster.write(create, "/commands")
        cluster.write(
            json.dumps({"type": "hold", "show": show, "seats": [7, 8, 9], "hold_ms": 1}), "/commands"
        )
        self.assertEqual(
            until("the hold has expired", lambda: cluster.kcat(*OFFSETS, topic="seats.events")),
            ["3000000", "3000001", "3000002"],
        )
        self.assertEqual(
            [json.loads(line)["seat"] for line in cluster.kcat("-o", 3000001, topic="seats.events")], [8, 9]
        )
        # The log ends with a wake.
        self.assertEqual(cluster.kcat(*OFFSETS, topic="seats"), ["1", "2"])
        self.assertEqual(cluster.kcat("-o", 3, topic="seats"), [])
        until(
            "the notes have arrived",
            lambda: (
                "notes" in cluster.topics() and cluster.kcat("-K=", topic="notes") == ['a note="a note"'] * 2
            ),
        )

        # Many responses in a row have only a gap.
        part = kafka.TopicPartition("seats.events", 0)
        one, other = self.confluent(enable_partition_eof=True, fetch_wait_max_ms=10), self.python(part=part)
        one.assign([confluent.TopicPartition(*part, 4_000_000)])
        for end in range(4, 20):
            message = one.poll(PATIENCE_SECONDS)
            self.assertEqual(
                (message.error().code(), message.offset()), (KafkaError._PARTITION_EOF, end * 1_000_000)
            )
            cluster.write(create, "/commands")
        self.assertEqual(take(other, 3), [3_000_000, 3_000_001, 3_000_002])
        until(
            "the consumer has passed the gaps",
            lambda: self.assertFalse(other.poll(50)) or other.position(part) == 20_000_000,
        )

    def test_only_a_client_of_the_cluster_reads_with_tls(self) -> None:
        cluster = self.new("--groups=3", "--replicas=1")
        public = f"--kafka={cluster.kafka[1].replace(HOST, '0.0.0.0')}"
        self.assertIn(
            "--insecure-kafka", run(cluster.program, "node", *cluster.node_flags(1), public, fails=True)
        )
        files = cluster.create_certificates("--clients=app", "--operators=admin", f"--hosts={HOST}")
        # Node 1 also serves the groups that it does not hold.
        cluster.serve(without_port=(2, 3))
        self.assertEqual({cluster.write(f"{name}+=1")["group"] for name in "abcdefgh"}, {0, 1, 2})

        def tls(owner: str) -> list[str]:
            own = [
                f"-Xssl.certificate.location={files}/{owner}.pem",
                f"-Xssl.key.location={files}/{owner}.key",
            ]
            return ["-Xsecurity.protocol=SSL", f"-Xssl.ca.location={files}/ca.pem", *own]

        self.assertCountEqual(cluster.kcat(*tls("client-app"), "-f", "%k\n"), "abcdefgh")
        for owner in ("operator-admin", "node-2"):
            self.assertIn("authorization failed", cluster.kcat(*tls(owner), fails=True)[0])
        for stranger in ([], tls("")[:2]):
            cluster.kcat("-m", 1, *stranger, fails=True)
        own = {
            "ssl_cafile": f"{files}/ca.pem",
            "ssl_certfile": f"{files}/client-app.pem",
            "ssl_keyfile": f"{files}/client-app.key",
        }
        self.assertEqual(take(self.python(security_protocol="SSL", **own), 1), [1])

    def test_the_short_end_of_a_long_response_leaves_with_tls(self) -> None:
        """The port flushes only once, so its socket must not gather."""
        cluster = self.new(size=1)
        files = cluster.create_certificates("--clients=app")
        cluster.serve()
        # The response is a little longer than one piece of 256 KiB.
        for _ in range(33):
            cluster.write("x" * 4000 + "+=1")
        own = [
            f"-Xssl.certificate.location={files}/client-app.pem",
            f"-Xssl.key.location={files}/client-app.key",
        ]
        self.assertEqual(
            len(cluster.kcat("-Xsecurity.protocol=SSL", f"-Xssl.ca.location={files}/ca.pem", *own, *OFFSETS)),
            33,
        )

    def test_connections_are_limited_and_silent_ones_take_no_place(self) -> None:
        cluster = self.new("--kafka-connections=2", size=1).serve()
        address = (HOST, port_of(cluster.kafka[1]))
        sockets = [self.enterContext(socket.create_connection(address, PATIENCE_SECONDS)) for _ in range(8)]

        def is_answered(connection: socket.socket) -> bool:
            api_versions = bytes.fromhex("0000000a 0012 0000 00000001 ffff")
            try:
                connection.sendall(api_versions)
                return bool(connection.recv(1000))
            except ConnectionError:
                return False

        self.assertEqual([is_answered(connection) for connection in sockets[5:]], [True, True, False])
        sockets[5].close()
        until(
            "a place is free",
            lambda: is_answered(self.enterContext(socket.create_connection(address, PATIENCE_SECONDS))),
        )

"""Kafka's consumers subscribe, each as its own quick start does."""

import json
import subprocess
import sys
import time
from contextlib import closing

import kafka
from confluent_kafka import ConsumerGroupState, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic
from harness.processes import Process
from harness.waiting import until
from kafka_clients.test_clients import TOPIC, Case, next_error, take

# Each prints the key of every message. Only the session is shorter than by default, so that a death is noticed soon.
PYTHON = [sys.executable, "-u", "-c"]
CONSUMERS = {
    "kcat": [
        "sh",
        "-c",
        r"exec kcat -qu -E -b $0 -X auto.offset.reset=earliest -X session.timeout.ms=10000 -f '%k\n' -G $1 arithmetic",
    ],
    "confluent-kafka": PYTHON
    + [
        """
import sys, confluent_kafka
consumer = confluent_kafka.Consumer({"bootstrap.servers": sys.argv[1], "group.id": sys.argv[2],
    "auto.offset.reset": "earliest", "session.timeout.ms": 10000})
consumer.subscribe(["arithmetic"])
while True:
    if (message := consumer.poll(1)) and not message.error():
        print(message.key().decode())
"""
    ],
    "kafka-python": PYTHON
    + [
        """
import sys, kafka
for message in kafka.KafkaConsumer("arithmetic", bootstrap_servers=sys.argv[1].split(","), group_id=sys.argv[2],
        auto_offset_reset="earliest", session_timeout_ms=10000):
    print(message.key.decode())
"""
    ],
    "aiokafka": PYTHON
    + [
        """
import asyncio, sys, aiokafka
async def consume():
    async with aiokafka.AIOKafkaConsumer("arithmetic", bootstrap_servers=sys.argv[1], group_id=sys.argv[2],
            auto_offset_reset="earliest") as consumer:
        async for message in consumer:
            print(message.key.decode())
asyncio.run(consume())
"""
    ],
    "kafkajs": [
        "node",
        "-e",
        """
const { Kafka } = require("kafkajs");
const consumer = new Kafka({ brokers: process.argv[1].split(","), logLevel: 0 })
    .consumer({ groupId: process.argv[2], sessionTimeout: 10000 });
consumer.connect()
    .then(() => consumer.subscribe({ topic: "arithmetic", fromBeginning: true }))
    .then(() => consumer.run({ eachMessage: async ({ message }) => console.log(String(message.key)) }));
""",
    ],
}


class Groups(Case):
    def admin(self, **more):
        self.kept_admin = AdminClient(self.config(min(self.cluster.processes), **more))
        return self.kept_admin

    def describe(self, group):
        return self.admin().describe_consumer_groups([group])[group].result()

    def lag(self, group):
        lines = []
        for node in self.cluster.processes:
            lines += self.cluster.send(node, "/metrics").text().splitlines()
        return sum(float(line.split()[-1]) for line in lines if f'consumer_group="{group}"' in line)

    def test_five_clients_share_the_partitions_through_the_deaths_of_members_and_of_the_coordinator(self):
        cluster = self.new("--groups=4", "--election-ms=2000").serve()
        processes = {}
        for name, command in CONSUMERS.items():
            for twin in "ab":
                with (cluster.folder / f"{name}.{twin}").open("w") as out:
                    arguments = [*command, ",".join(cluster.kafka.values()), name]
                    process = Process(*arguments, stdout=out, stderr=subprocess.DEVNULL)
                processes[name, twin] = self.enterContext(process)

        def keys(name, twins="ab"):
            return [key for twin in twins for key in (cluster.folder / f"{name}.{twin}").read_text().split()]

        def shares(name):
            time.sleep(0.2)
            group = self.describe(name)
            is_stable = group.state == ConsumerGroupState.STABLE
            return is_stable and [len(member.assignment.topic_partitions) for member in group.members]

        written = set()

        def write_and_await():
            for _ in range(20):
                key = f"k{len(written)}"
                until(
                    "a write succeeds",
                    lambda key=key: cluster.send(min(cluster.processes), "/", f"{key}+=1").status == 200,
                )
                written.add(key)
            for name in CONSUMERS:
                with self.subTest(name, written=len(written)):
                    until(f"{name} has each key", lambda name=name: set(keys(name)) == written)

        until("each member has two partitions", lambda: all(shares(name) == [2, 2] for name in CONSUMERS))
        write_and_await()
        for name in CONSUMERS:
            self.assertTrue(0 < len(keys(name, "a")) < len(keys(name)) == 20, name)
            processes[name, "a"].kill()
        write_and_await()
        cluster.kill(self.describe("kcat").coordinator.id)
        write_and_await()
        until("each survivor has all partitions", lambda: all(shares(name) == [4] for name in CONSUMERS))
        write_and_await()

    def test_a_group_is_listed_guarded_and_measured(self):
        cluster = self.new().serve()
        for _ in range(5):
            cluster.write("x+=1")
        settings = {
            "group_id": "g",
            "auto_offset_reset": "earliest",
            "partition_assignment_strategy": "cooperative-sticky",
        }
        member = self.confluent(**settings)
        member.subscribe([TOPIC])
        self.assertEqual(take(member, 2), [1, 2])
        member.commit(asynchronous=False)
        until("the lag is 3", lambda: self.lag("g") == 3)

        with self.assertRaisesRegex(KafkaException, "NON_EMPTY_GROUP"):
            self.admin().delete_consumer_groups(["g"])["g"].result()
        with self.assertRaisesRegex(KafkaException, "UNKNOWN_MEMBER_ID"):
            self.confluent(group_id="g").commit(offsets=[TopicPartition(TOPIC, 0, 6)], asynchronous=False)
        outsider = self.confluent(group_id="g")
        outsider.committed([TopicPartition(TOPIC, 0)])
        successor = self.describe("g").coordinator.id % 3 + 1
        cluster.operate("transfer", successor, "--group=lovebird.kafka/0")
        until("the successor coordinates", lambda: self.describe("g").coordinator.id == successor)
        until("the member has returned", lambda: member.poll(0.1) is None and self.describe("g").members)
        with self.assertRaises(KafkaException):
            outsider.commit(offsets=[TopicPartition(TOPIC, 0, 6)], asynchronous=False)
        member.close()
        until("the group is empty", lambda: self.describe("g").state == ConsumerGroupState.EMPTY)

        cluster.kill()
        cluster.serve()
        until("the lag is 3 again", lambda: self.lag("g") == 3)
        self.assertEqual(
            [group.group_id for group in self.admin().list_consumer_groups().result().valid], ["g"]
        )
        with closing(kafka.KafkaAdminClient(bootstrap_servers=cluster.kafka[2])) as admin:
            self.assertEqual([group["group_id"] for group in admin.list_groups()], ["g"])
        successor = self.python(part=None, group_id="g")
        successor.subscribe([TOPIC])
        self.assertEqual(take(successor, 3), [3, 4, 5])
        successor.commit()
        until("the lag is gone", lambda: self.lag("g") == 0)

    def test_a_table_has_all_its_rows_and_tombstones_and_each_topic_has_settings(self):
        cluster = self.new("--snapshot-records=20", "--keep-records=0", program="market", size=1).serve()
        for number in range(300):
            cluster.write(
                json.dumps({"put": {"key": f"k{number}", "value": number}}), "/tables/prices/commands"
            )
        until(
            "the log is purged",
            lambda: cluster.send(1, "/tables/prices/queries?group=0&at=1", '{"range": {}}').status == 410,
        )
        rows = cluster.kcat("-f", "%k=%s\n", topic="prices")
        self.assertCountEqual(rows, [f"k{number}={number}" for number in range(300)])
        cluster.write('{"delete": {"key": "k0"}}', "/tables/prices/commands")
        self.assertIn("k0 -1", cluster.kcat("-f", "%k %S\n", topic="prices"))

        cluster.write('"tea"', "/commands")
        self.assertEqual(cluster.kcat("-f", "%k\n", topic="market"), ["tea"])

        for topic, key, value in [("prices", "cleanup.policy", "compact"), ("orders", "retention.ms", "-1")]:
            (settings,) = self.admin().describe_configs([ConfigResource("topic", topic)]).values()
            self.assertEqual(settings.result()[key].value, value)
        with self.assertRaisesRegex(KafkaException, "the program of the nodes declares them"):
            self.admin().create_topics([NewTopic("other", 1)])["other"].result()

    def test_a_tenant_sees_only_its_topics_and_groups(self):
        cluster = self.new(program="market", size=1)
        folder = cluster.create_certificates("--clients=app,guest")
        cluster.environment["MARKET_SECRET"] = "only for this test"
        cluster.serve()

        def of(name):
            return {
                "security_protocol": "SSL",
                "ssl_ca_location": f"{folder}/ca.pem",
                "ssl_certificate_location": f"{folder}/client-{name}.pem",
                "ssl_key_location": f"{folder}/client-{name}.key",
            }

        owner = self.confluent(group_id="app", auto_offset_reset="earliest", **of("app"))
        owner.subscribe(["orders"])
        until("the owner has its partitions", lambda: owner.poll(0.1) is None and owner.assignment())
        for name, topics, groups in [
            ("app", {"market", "orders", "prices"}, 1),
            ("guest", {"market", "prices"}, 0),
        ]:
            self.assertEqual(set(self.admin(**of(name)).list_topics().topics), topics)
            self.assertEqual(len(self.admin(**of(name)).list_consumer_groups().result().valid), groups)
        for group, topic, code in [
            ("guest", "orders", KafkaError.TOPIC_AUTHORIZATION_FAILED),
            ("app", "prices", KafkaError.GROUP_AUTHORIZATION_FAILED),
        ]:
            guest = self.confluent(group_id=group, **of("guest"))
            guest.subscribe([topic])
            self.assertEqual(next_error(guest).code(), code)

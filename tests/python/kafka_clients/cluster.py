"""A cluster whose nodes have a Kafka port."""

import json
import time
from typing import Any, Self

from harness.cluster import Cluster
from harness.processes import run
from harness.waiting import PATIENCE_SECONDS


class KafkaCluster(Cluster):
    def __init__(self, *flags: str, size: int = 3, program: str = "arithmetic") -> None:
        super().__init__(program, *flags, size=size)
        self.kafka = self.reserve_addresses()
        self.next_restore = 0.0

    def serve(self, without_port: tuple[int, ...] = ()) -> Self:
        """Starts the nodes that do not run, and waits until all are ready."""
        for node in set(self.nodes) - set(self.processes):
            self.start(node, flags=[] if node in without_port else [f"--kafka={self.kafka[node]}"])
        return self.ready()

    def restore(self, *source: object, **options: Any) -> Self:
        self.kill()
        # Leader epochs tell two restores apart by their second.
        time.sleep(max(0, self.next_restore - time.monotonic()))
        super().restore(*source, **options)
        self.next_restore = time.monotonic() + 1
        return self

    def operate(self, *arguments: object) -> str:
        """Runs the tool once, through node 1."""
        return self.tool_once(*arguments, nodes=[1])

    def kcat(
        self, *arguments: object, node: int = 1, topic: str = "arithmetic", fails: bool = False
    ) -> list[str]:
        """Reads a topic to its end, and returns the lines."""
        command = ["kcat", "-Cqe", "-b", self.kafka[node], "-t", topic]
        settings = ["-X", "fetch.wait.max.ms=20", "-X", "check.crcs=true"]
        return run(*command, *settings, *arguments, fails=fails).splitlines()

    def metadata(self) -> Any:
        return json.loads(run("kcat", "-LJ", "-m", PATIENCE_SECONDS, "-b", self.kafka[1]))

    def topics(self) -> dict[str, list[int]]:
        """The leader of each partition."""
        topics = self.metadata()["topics"]
        return {topic["topic"]: [part["leader"] for part in topic["partitions"]] for topic in topics}

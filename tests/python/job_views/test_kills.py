"""An operator fixes the job under load, while nodes are killed. Counts, output, index and files must equal those of `simple`."""

import os
import time
import unittest
from collections import Counter, defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import groupby
from random import Random
from threading import Event
from typing import Any
from urllib.parse import quote

import duckdb
from harness.cluster import Cluster

from .simple import HOUR, LATENESS, Input, View

SECONDS = float(os.environ.get("LOVEBIRD_SECONDS", "10"))
SEED = int(os.environ.get("LOVEBIRD_SEED", "1"))
NODES = (1, 2, 3)
POSTINGS = (1, 2, 3)
WORDS = ("rust", "c", "c++", "c#", "AND", "NOT", "NEAR", "zürich")
KEPT_HOURS = 7 * 24


class Story:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.input = Input()
        self.began = time.monotonic()
        self.stop = Event()
        self.command_begins = Event()
        self.clock = 400_000 * HOUR - LATENESS // 2
        self.members = [f"visitor-{number}" for number in range(8)]
        self.seen_counts: dict[tuple[int, int], Counter[str]] = defaultdict(Counter)
        self.seen_rows: set[View] = set()
        self.seen_hours: list[Any] = []
        self.after = 0
        self.kills = 0
        self.edits = 0

    def send(self, *views: tuple[str, int, int]) -> None:
        new = [View(f"web/{len(self.input.views) + number + 1}", *view) for number, view in enumerate(views)]
        with ThreadPoolExecutor(8) as senders:
            list(senders.map(lambda view: self.cluster.call("/views", view._asdict()), new))
        self.input.views += new

    def search(self, text: str, node: int | None = None) -> dict[int, str]:
        return {
            hit["posting"]: hit["title"] for hit in self.cluster.call(f"/search?q={quote(text)}", node=node)
        }

    def counts(self, posting: int, node: int | None = None) -> tuple[dict[int, Counter[str]], int]:
        report = self.cluster.call(f"/counts/{posting}", node=node)
        return {int(start): Counter(views) for start, views in report["hours"].items()}, report["late"]

    def hours(self) -> list[Any]:
        while (page := self.cluster.call(f"/hours?after={self.after}"))["hours"]:
            self.seen_hours += page["hours"]
            self.after = page["after"]
        return self.seen_hours

    def files(self) -> list[str]:
        return [str(path) for path in self.cluster.folder.glob("warehouse/**/*.parquet")]

    def rows(self) -> list[View]:
        with duckdb.connect(config={"autoinstall_known_extensions": False, "threads": 1}) as db:
            select, files = (
                "SELECT id, member, posting, epoch(time)::BIGINT FROM read_parquet(?)",
                self.files(),
            )
            return [View(*row) for row in db.execute(select, [files]).fetchall()] if files else []

    # The load. Each of these five steps repeats on a thread of its own.

    def write_views(self, random: Random) -> None:
        """Sends views out of order, within the lateness, and then a late one. The new member's views must find its profile."""
        member, industry = f"member-{len(self.members)}", random.choice(("software", "finance", "农业"))
        self.cluster.call(f"/members/{member}", {"industry": industry}, method="PUT")
        self.input.industries[member] = industry
        self.members.append(member)
        viewers = [member] * len(POSTINGS) + self.members[:8] + random.choices(self.members, k=5)
        postings = [*POSTINGS, *random.choices(POSTINGS, k=13)]
        self.send(
            *(
                (name, posting, self.clock + random.randrange(LATENESS))
                for name, posting in zip(viewers, postings)
            )
        )
        self.send((member, random.choice(POSTINGS), self.clock - 2 * HOUR))
        self.clock += HOUR // 2

    def edit_posting(self, random: Random) -> None:
        """Any node must find a change right after its acknowledgement."""
        self.edits += 1
        titles = self.input.titles
        posting = random.choice(list(titles)) if len(titles) > random.randrange(60) else self.edits
        if posting in titles and random.random() < 0.5:
            self.cluster.call(f"/postings/{posting}", method="DELETE")
            del titles[posting]
        else:
            titles[posting] = " ".join(["job", str(self.edits), *random.sample(WORDS, 2)])
            self.cluster.call(f"/postings/{posting}", {"title": titles[posting]}, method="PUT")
        found = self.search("job")
        assert found == titles, (
            f"after a change of {posting}, the index differs in {found.items() ^ titles.items()}"
        )

    def read_counts(self, random: Random) -> None:
        """No count goes back. Only `unknown` does on the way back, because version 1 lacks it."""
        posting = random.choice(POSTINGS)
        hours, _ = self.counts(posting)
        oldest = min(hours) if len(hours) >= KEPT_HOURS else 0
        for (other, start), seen in self.seen_counts.items():
            if other == posting and start >= oldest:
                assert hours.get(start, Counter()) >= seen, (
                    f"hour {start} went from {seen} back to {hours.get(start)}"
                )
        for start, views in hours.items():
            del views["unknown"]
            self.seen_counts[posting, start] = views

    def read_files(self, _: Random) -> None:
        """At any time, the files are whole, have no view twice, and have lost none."""
        rows = self.rows()
        assert len(set(rows)) == len(rows) and set(rows) >= self.seen_rows
        self.seen_rows = set(rows)
        self.stop.wait(1)

    def kill(self, random: Random) -> None:
        """Once the time is up, there is only one kill for each of the operator's commands. So the test also ends on a slow machine."""
        if time.monotonic() < self.began + SECONDS:
            known = len(self.seen_counts)
            self.cluster.until(
                "the job counts a further hour", lambda: len(self.seen_counts) > known or self.stop.is_set()
            )
            self.command_begins.wait(random.uniform(0, 4))
        elif not self.command_begins.is_set() and self.kills > 2:
            return
        self.command_begins.clear()
        if self.stop.wait(random.uniform(0, 1)):
            return
        nodes = NODES if self.kills % 8 == 2 else (random.choice(NODES),)
        self.cluster.kill(*nodes)
        self.kills += 1
        self.stop.wait(random.uniform(0, 2))
        self.cluster.start(*nodes)
        self.search("job", nodes[0])

    def repeat(self, step: Callable[[Random], None]) -> None:
        random = Random(f"{SEED} {step.__name__}")
        try:
            while not self.stop.wait(0.1):
                step(random)
        finally:
            self.stop.set()

    def operate(self) -> None:
        steps = (("reprocess counts 2", 1), ("compare counts 2 1", 1), ("switch counts 2", 2))
        steps_back = (("switch counts 1", 1), ("switch counts 2", 2), ("delete counts 1", 2))
        self.wait_for_output(1)
        for number, (command, live) in enumerate(steps + steps_back, 1):
            if self.stop.wait(self.began + SECONDS * number / 7 - time.monotonic()):
                return
            self.command_begins.set()
            answer = self.cluster.tool("jobs", *command.split(), nodes=NODES)
            print(
                f"{time.monotonic() - self.began:4.0f} s, {self.kills} kills, {len(self.input.views)} views: {command}",
                flush=True,
            )
            if command.startswith("compare"):
                # Both have read the same views, so only the fix makes them differ.
                old, new = (
                    [line.strip() for line in answer[side][0].splitlines() if '"' in line]
                    for side in ("live", "other")
                )
                assert (
                    not answer["are_equal"] and old and old == [line for line in new if "unknown" not in line]
                ), answer
            self.wait_for_output(live)
        self.stop.wait(self.began + SECONDS - time.monotonic())
        self.cluster.until("all nodes were killed at once", lambda: self.kills > 2 or self.stop.is_set())

    def wait_for_output(self, version: int) -> None:
        known = len(self.hours())
        self.cluster.until(
            f"version {version} closes an hour",
            lambda: self.stop.is_set() or any(hour["version"] == version for hour in self.hours()[known:]),
        )

    def run_load(self) -> None:
        steps = (self.write_views, self.edit_posting, self.read_counts, self.read_files, self.kill)
        with ThreadPoolExecutor(len(steps)) as threads:
            running = [threads.submit(self.repeat, step) for step in steps]
            try:
                self.operate()
            finally:
                self.stop.set()
                for thread in running:
                    thread.result()

    # The comparisons at the end.

    def check_job(self) -> None:
        # Later views of another posting, in both groups of the topic, close all hours. Its own hour then marks the end of the output.
        for hours in (2, 4):
            self.send(*((member, 0, self.clock + hours * HOUR) for member in self.members[:8]))
        self.cluster.until("all hours are closed", lambda: self.hours()[-1]["posting"] == 0)
        output = self.hours()
        assert [version for version, _ in groupby(hour["version"] for hour in output)] == [1, 2, 1, 2]
        senders = {hour["start"]: hour["version"] for hour in output}
        for posting in POSTINGS:
            (old, _), (new, late) = self.input.counts(1, posting), self.input.counts(2, posting)
            # Version 1 has nothing to send for an hour with only unknown viewers.
            due = [(start, (new if senders.get(start) == 2 else old).get(start)) for start in sorted(new)]
            sent = [(hour["start"], hour["views"]) for hour in output if hour["posting"] == posting]
            assert sent == [hour for hour in due if hour[1]], (sent, due)
            expected = dict(sorted(new.items())[-KEPT_HOURS:]), late
            for node in NODES:
                assert (found := self.counts(posting, node)) == expected, (found, expected)
        states = {row["version"]: row["state"] for row in self.cluster.tool("jobs")["jobs"]}
        assert states == {1: "deleted", 2: "live"}, states

    def check_index(self) -> None:
        # Node 3 must build its index again from the table's rows.
        self.cluster.kill(3)
        for file in self.cluster.folder.glob("3.search.db*"):
            file.unlink()
        self.cluster.start(3)
        for node in NODES:
            for word in ("job", *WORDS):
                assert self.search(word, node) == self.input.search(word), (node, word)
        for text in ('"job', 'job"', "(job", "job *", "-job", "^job", "job\0", "  JOB "):
            assert self.search(text) == self.input.titles, text
        for text in ("", '"', "*", "jo*", "job OR rust", "title:job", "'; DROP TABLE postings; --"):
            assert self.search(text) == {}, text
        assert self.search("job NOT") == self.input.search("NOT")

    def check_files(self) -> None:
        self.cluster.until("the files have all views", lambda: len(self.rows()) >= len(self.input.views))
        assert sorted(self.rows()) == sorted(self.input.views)

    def check_refusals(self) -> None:
        view = self.input.views[-1]._asdict()
        self.cluster.call("/views", view)
        assert not any(
            group["keys"]["used"] for group in self.cluster.tool("keys", "--group", "views")["groups"]
        )
        for wrong in (
            {"id": "web"},
            {"time": -1},
            {"time": 2**32 - 1},
            {"time": self.clock * 1000},
            {"posting": "one"},
        ):
            self.cluster.call("/views", view | {"id": "refused/1"} | wrong, status=400)
        self.cluster.call("/search?q=" + "a" * 1001, status=400)


class Kills(unittest.TestCase):
    def test_all_results_equal_those_of_the_simple_program(self) -> None:
        print(f"LOVEBIRD_SEED={SEED}", flush=True)
        with Cluster("job-views", "--snapshot-records=100", "--keep-records=10") as cluster:
            cluster.patience = 120
            cluster.create_certificates("--operators=admin")
            cluster.tool_flags = cluster.tls_flags("operator-admin")
            story = Story(cluster.start())
            assert story.counts(1) == ({}, 0) and story.search("job") == {}
            story.run_load()
            story.check_refusals()
            story.check_job()
            story.check_index()
            story.check_files()
            assert not any("panicked" in cluster.log(node).read_text() for node in NODES)
            print(
                f"{len(story.input.views)} views in {len(story.files())} files, {story.edits} edits, {story.kills} kills"
            )

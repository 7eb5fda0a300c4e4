"""Checks that the programs still offer what scripts rely on: flags, defaults, routes, statuses, exit codes and JSON fields.

A *tour* (`tours.py`) uses the programs as a script would, and notes *facts*, such as `lovebird status: .nodes[].term is a number`.
`tests/promises/interface` holds the facts of the releases. Each of them must still hold. New facts are welcome.

    interface.py check  TOUR,… FOLDER
    interface.py record TOUR,… FOLDER     with the programs of a new release; adds its facts

FOLDER has the programs, as `target/debug` does. PYTHONPATH must have `tests/python`.
"""

import json
import re
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from harness import http
from harness.ports import Ports
from harness.processes import Process, attempt
from harness.programs import program
from harness.waiting import PATIENCE_SECONDS

FACTS = Path(__file__).resolve().parents[1] / "interface"

# A field can be null or a list empty for a moment, for example during an election. So a release's facts are those of all these runs, and a
# check has this many runs to see each fact.
RUNS = 3

# Scripts compare the values of these fields with fixed words.
WORDS = {"done", "standing", "outcome", "health", "kind", "model", "verdict", "operation", "type", "result"}

# These fields exist only while a group is in that state.
CHANCE = (".states.asleep", ".states.awake")

TYPES = {bool: "a boolean", int: "a number", float: "a number", str: "a string", list: "a list", dict: "an object"}


def field(key: str) -> str:
    """Some objects have a field for each node's address, which differs from run to run."""
    return "ADDRESS" if re.fullmatch(r"[\d.]+:\d+", key) else key


def shape(value: Any, path: str = "", depth: int = 99) -> Iterator[str]:
    """The facts about a JSON value."""
    if path.endswith(CHANCE):
        return
    if value is not None:
        yield f"{path or '.'} is {TYPES[type(value)]}"
    elif path:
        yield f"{path} exists"
    if isinstance(value, str) and path.rsplit(".")[-1] in WORDS and re.fullmatch(r"[\w-]+", value):
        yield f"{path} can be {value}"
    if isinstance(value, dict | list) and depth > 0:
        parts = [(f".{field(key)}", part) for key, part in value.items()] if isinstance(value, dict) else [("[]", part) for part in value]
        for step, part in parts:
            yield from shape(part, path + step, depth - 1)


def holds(fact: str, seen: set[str]) -> bool:
    return fact in seen or (fact.endswith(" exists") and any(other.startswith(fact.removesuffix("exists") + "is ") for other in seen))


class Tour(ExitStack):
    """Runs programs in a temporary folder, and notes what they do. In a command line, `{name}` stands for a free address."""

    def __init__(self, build: Path) -> None:
        super().__init__()
        self.build = build
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.ports = self.enter_context(Ports())
        self.facts: set[str] = set()
        self.addresses: dict[str, str] = {}
        self.running: dict[str, Process] = {}

    def address(self, name: str) -> str:
        if name not in self.addresses:
            self.addresses[name] = self.ports.reserve()
        return self.addresses[name]

    def command(self, line: str) -> list[object]:
        name, *arguments = re.sub(r"\{(\w+)\}", lambda found: self.address(found[1]), line).split()
        return [program(name, self.build), *arguments]

    def note(self, subject: str, facts: Iterator[str] | list[str]) -> None:
        self.facts.update(f"{subject}: {fact}" for fact in facts)

    def quietly(self, line: str) -> subprocess.CompletedProcess[str]:
        """Runs a command without noting anything."""
        return attempt(*self.command(line), cwd=self.folder, seconds=2 * PATIENCE_SECONDS)

    def run(self, line: str, case: str = "", progress: bool = False, depth: int = 99) -> list[Any]:
        """Notes the exit code and all JSON of a command. Whether a command has time to print progress is mostly chance."""
        done, subject = self.quietly(line), f"{line} ({case})" if case else line
        self.note(subject, [f"exits with {done.returncode}"])
        if "--json" not in line:
            return []
        for text in done.stderr.splitlines():
            if text.startswith("{"):
                self.note(subject, shape(json.loads(text), "stderr"))
        try:
            values = [json.loads(done.stdout)]
        except json.JSONDecodeError:
            values = [json.loads(text) for text in done.stdout.splitlines() if text.startswith("{")]
        for value in values:
            if progress or "progress" not in value:
                self.note(subject, shape(value, depth=depth))
        return values

    def flags(self, line: str, has_commands: bool = True) -> None:
        """Notes the commands and flags in the help, with their defaults and their possible values."""
        section = ""
        # If a flag is long, clap puts each description on a line of its own.
        for text in re.sub(r"\n {10}(?=\S)", "  ", self.quietly(f"{line} -h").stdout).splitlines():
            section = text if text[:1].isalpha() else section
            if section == "Commands:" and (command := re.match(r"  ([a-z][\w-]*)", text)) and command[1] != "help":
                self.note(line, [f"has the command {command[1]}"])
                if has_commands:
                    self.flags(f"{line} {command[1]}")
            elif option := re.match(r" {2,6}(?:(-\w), )?(--[\w-]+)( [<A-Z])?", text):
                short, flag, takes_value = option.groups()
                facts = [f"has {name}{' VALUE' * bool(takes_value)}" for name in (short, flag) if name]
                facts += [f"{flag} is {value} by default" for value in re.findall(r"\[default: (.*?)\]", text)]
                for values in re.findall(r"\[possible values: (.*?)\]", text):
                    facts += [f"{flag} can be {value}" for value in values.split(", ")]
                self.note(line, facts)

    def start(self, name: str, line: str) -> None:
        process = Process(*self.command(line), log=self.folder / f"{name}.log", cwd=self.folder)
        self.running[name] = self.enter_context(process)

    def stop(self, name: str, subject: str) -> None:
        """Notes the exit code after SIGTERM."""
        self.note(subject, [f"exits with {self.running.pop(name).stop()} after SIGTERM"])

    def kill(self, name: str) -> None:
        self.running.pop(name).close()

    def printed(self, name: str) -> list[Any]:
        """The lines of JSON that a started program has printed."""
        lines = (self.folder / f"{name}.log").read_text().splitlines()
        return [json.loads(line) for line in lines if line.startswith("{")]

    def send(self, server: str, request: str, headers: dict[str, str] | None = None) -> tuple[int, str, str]:
        """Sends `METHOD PATH [BODY]`. Returns status, content type and body. Status 0 is no answer.

        Each character of BODY is one byte. Of a stream, the result has the fields of the first event with data, as JSON.
        """
        method, path, *rest = request.split(" ", 2)
        body = rest[0].encode("latin-1") if rest else None
        try:
            with http.stream(self.address(server), path, body, method=method, headers=headers) as reply:
                content = reply.getheader("content-type", "").split(";")[0]
                if content == "text/event-stream":
                    return reply.status, content, json.dumps(next(event for event in http.events(reply) if "data" in event))
                return reply.status, content, reply.read().decode(errors="replace")
        except ConnectionError:
            return 0, "", ""

    def ask(self, server: str, request: str, case: str = "", headers: dict[str, str] | None = None) -> None:
        """Notes the status, the content type and the JSON of a reply."""
        status, content, text = self.send(server, request, headers)
        subject = request[:60] + (f" ({case})" if case else "")
        self.note(subject, [f"answers {status} with {content}"])
        if content == "application/json":
            self.note(subject, shape(json.loads(text)))
        elif content == "text/event-stream":
            event = json.loads(text)
            # An id that is more than a log index differs from run to run.
            first = f"the id {event['id']}" if event["id"].isdigit() else "an id"
            self.note(subject, [f"begins with {first}", *shape(json.loads(event["data"]), "data")])


def facts_of(tour: Callable[[Tour], None], build: Path) -> tuple[set[str], bool]:
    """The facts of one run, and whether the run has reached its end."""
    with Tour(build) as state:
        try:
            tour(state)
            return state.facts, True
        except Exception:
            traceback.print_exc()
            return state.facts, False


def released(name: str) -> set[str]:
    file = FACTS / f"{name}.txt"
    return set(file.read_text().splitlines()) if file.exists() else set()


def check(tour: Callable[[Tour], None], build: Path) -> bool:
    missing = released(tour.__name__)
    assert missing, f"the tour {tour.__name__} has no facts"
    for run in range(1, RUNS + 1):
        seen, _ = facts_of(tour, build)
        missing = {fact for fact in missing if not holds(fact, seen)}
        if not missing:
            print(f"the released interface, {tour.__name__}: kept (run {run})", flush=True)
            return True
        print(f"run {run} of {tour.__name__} has not shown {len(missing)} facts, such as `{min(missing)}`", flush=True)
    print(f"the released interface, {tour.__name__}: BROKEN. These facts no longer hold:", *sorted(missing), sep="\n  ", flush=True)
    return False


def record(tour: Callable[[Tour], None], build: Path) -> bool:
    runs = [facts_of(tour, build) for _ in range(RUNS)]
    if not all(has_ended for _, has_ended in runs):
        return False
    facts = {fact for seen, _ in runs for fact in seen if all(holds(fact, other) for other, _ in runs)}
    (FACTS / f"{tour.__name__}.txt").write_text("".join(f"{fact}\n" for fact in sorted(facts | released(tour.__name__))))
    return True


def main(action: str, names: str, folder: str) -> bool:
    import tours

    act = {"check": check, "record": record}[action]
    with ThreadPoolExecutor() as pool:
        return all(list(pool.map(lambda name: act(getattr(tours, name), Path(folder)), names.split(","))))


if __name__ == "__main__":
    sys.exit(not main(*sys.argv[1:]))

"""Checks that the programs still offer what scripts rely on: flags, defaults, routes, statuses, exit codes and JSON fields.

A *tour* (`tours.py`) uses the programs as a script would, and notes *facts*, such as `lovebird status: .nodes[].term is a number`.
`tests/promises/interface` holds the facts of the releases. Each of them must still hold. New facts are welcome.

    interface.py check  TOUR,… NAME=PROGRAM…
    interface.py record TOUR,… NAME=PROGRAM…     with the programs of a new release; adds its facts
"""

import http.client
import json
import re
import socket
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

FACTS = Path(__file__).resolve().parents[1] / "interface"

# A field can be null or a list empty for a moment, for example during an election. So a release's facts are those of all these runs, and a
# check has this many runs to see each fact.
RUNS = 3

WAIT_SECONDS = 60

# Scripts compare the values of these fields with fixed words.
WORDS = {"done", "standing", "outcome", "health", "kind", "model", "verdict", "operation", "type", "result"}

# These fields exist only while a group is in that state.
CHANCE = (".states.asleep", ".states.awake")

TYPES = {bool: "a boolean", int: "a number", float: "a number", str: "a string", list: "a list", dict: "an object"}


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
        parts = [(f".{key}", part) for key, part in value.items()] if isinstance(value, dict) else [("[]", part) for part in value]
        for step, part in parts:
            yield from shape(part, path + step, depth - 1)


def holds(fact: str, seen: set[str]) -> bool:
    return fact in seen or (fact.endswith(" exists") and any(other.startswith(fact.removesuffix("exists") + "is ") for other in seen))


def until(what: str, condition: Callable[[], Any]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited in vain until {what}")
        time.sleep(0.05)


class Tour:
    """Runs programs in a temporary folder, and notes what they do. In a command line or a path, `{name}` stands for a free address."""

    def __init__(self, programs: dict[str, str], folder: Path) -> None:
        self.programs, self.folder = programs, folder
        self.facts: set[str] = set()
        self.addresses: dict[str, str] = {}
        self.reserved: list[socket.socket] = []
        self.running: dict[str, subprocess.Popen[bytes]] = {}

    def close(self) -> None:
        for name in list(self.running):
            self.kill(name)
        for reserved in self.reserved:
            reserved.close()

    def address(self, name: str) -> str:
        # A socket that is bound but does not listen keeps other processes from being given the port. A node can still listen there.
        if name not in self.addresses:
            reserved = socket.socket()
            reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            reserved.bind(("127.0.0.1", 0))
            self.reserved.append(reserved)
            self.addresses[name] = f"127.0.0.1:{reserved.getsockname()[1]}"
        return self.addresses[name]

    def command(self, line: str) -> list[str]:
        program, *arguments = re.sub(r"\{(\w+)\}", lambda found: self.address(found[1]), line).split()
        return [self.programs[program], *arguments]

    def note(self, subject: str, facts: Iterator[str] | list[str]) -> None:
        self.facts.update(f"{subject}: {fact}" for fact in facts)

    def quietly(self, line: str) -> subprocess.CompletedProcess[str]:
        """Runs a command without noting anything."""
        return subprocess.run(
            self.command(line), cwd=self.folder, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=2 * WAIT_SECONDS
        )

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
        for text in self.quietly(f"{line} -h").stdout.splitlines():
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
        with open(self.folder / f"{name}.log", "ab") as log:
            self.running[name] = subprocess.Popen(self.command(line), cwd=self.folder, stdin=subprocess.PIPE, stdout=log, stderr=log)

    def stop(self, name: str, subject: str) -> None:
        """Notes the exit code after SIGTERM."""
        self.running[name].terminate()
        self.note(subject, [f"exits with {self.running[name].wait(WAIT_SECONDS)} after SIGTERM"])
        self.kill(name)

    def kill(self, name: str) -> None:
        with self.running.pop(name) as process:
            process.kill()

    def send(self, server: str, request: str, headers: dict[str, str] | None = None) -> tuple[int, str, str]:
        """Sends `METHOD PATH [BODY]`. Returns status, content type and body, or the first event of a stream. Status 0 is no answer."""
        method, path, *body = request.split(" ", 2)
        connection = http.client.HTTPConnection(self.address(server), timeout=WAIT_SECONDS)
        try:
            connection.request(method, path, *body, headers=headers or {})
            reply = connection.getresponse()
            content = reply.getheader("content-type", "").split(";")[0]
            text = b"".join(iter(reply.readline, b"\n")) if content == "text/event-stream" else reply.read()
            return reply.status, content, text.decode(errors="replace")
        except ConnectionError:
            return 0, "", ""
        finally:
            connection.close()

    def ask(self, server: str, request: str, case: str = "", headers: dict[str, str] | None = None) -> None:
        """Notes the status, the content type and the JSON of a reply."""
        status, content, text = self.send(server, request, headers)
        subject = request[:60] + (f" ({case})" if case else "")
        self.note(subject, [f"answers {status} with {content}"])
        if content == "application/json":
            self.note(subject, shape(json.loads(text)))
        elif content == "text/event-stream":
            event = dict(line.split(": ", 1) for line in text.splitlines())
            # An id that is more than a log index differs from run to run.
            first = f"the id {event['id']}" if event["id"].isdigit() else "an id"
            self.note(subject, [f"begins with {first}", *shape(json.loads(event["data"]), "data")])


def facts_of(tour: Callable[[Tour], None], programs: dict[str, str]) -> tuple[set[str], bool]:
    """The facts of one run, and whether the run has reached its end."""
    with tempfile.TemporaryDirectory() as folder:
        state = Tour(programs, Path(folder))
        try:
            tour(state)
            return state.facts, True
        except Exception:
            traceback.print_exc()
            return state.facts, False
        finally:
            state.close()


def released(name: str) -> set[str]:
    file = FACTS / f"{name}.txt"
    return set(file.read_text().splitlines()) if file.exists() else set()


def check(tour: Callable[[Tour], None], programs: dict[str, str]) -> bool:
    missing = released(tour.__name__)
    assert missing, f"the tour {tour.__name__} has no facts"
    for run in range(1, RUNS + 1):
        seen, _ = facts_of(tour, programs)
        missing = {fact for fact in missing if not holds(fact, seen)}
        if not missing:
            print(f"the released interface, {tour.__name__}: kept (run {run})", flush=True)
            return True
    print(f"the released interface, {tour.__name__}: BROKEN. These facts no longer hold:", *sorted(missing), sep="\n  ", flush=True)
    return False


def record(tour: Callable[[Tour], None], programs: dict[str, str]) -> bool:
    runs = [facts_of(tour, programs) for _ in range(RUNS)]
    if not all(has_ended for _, has_ended in runs):
        return False
    facts = {fact for seen, _ in runs for fact in seen if all(holds(fact, other) for other, _ in runs)}
    (FACTS / f"{tour.__name__}.txt").write_text("".join(f"{fact}\n" for fact in sorted(facts | released(tour.__name__))))
    return True


def main(action: str, names: str, *given: str) -> bool:
    import tours

    programs = {name: str(Path(path).resolve(strict=True)) for name, path in (each.split("=", 1) for each in given)}
    act = {"check": check, "record": record}[action]
    with ThreadPoolExecutor() as pool:
        return all(list(pool.map(lambda name: act(getattr(tours, name), programs), names.split(","))))


if __name__ == "__main__":
    sys.exit(not main(*sys.argv[1:]))

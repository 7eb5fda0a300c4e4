"""Generates the pages in `docs/reference` from the `--help` of the built programs, or checks them.

    python3 .ci/reference.py check|write PROGRAMS_FOLDER
    python3 .ci/reference.py check|write --simulator PATH_OF_SIM

PROGRAMS_FOLDER, such as target/debug, holds `lovebird`, `lovebird-log` and `examples/arithmetic`.
Each page begins with an introduction, which this script keeps. It replaces the text after the marker.
"""

import difflib
import re
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

PAGES = Path(__file__).resolve().parent.parent / "docs/reference"
MARKER = "<!-- .ci/reference.py generates the rest of this page. -->\n"

# The arithmetic example stands for every server, but these flags are its own.
FLAGS_OF_THE_EXAMPLE = {"--mode", "--webhook"}

# clap indents an entry by two columns, or by six if it has no short flag. Descriptions are indented further.
ENTRY = re.compile(r"(?: {2}| {6}(?=--))(\S.*?)(?: {2,}(.*))?")
DEFAULT = re.compile(r"\s*\[default: (.*?)\]")


@dataclass
class Entry:
    """An option, an argument or a subcommand."""

    syntax: str
    description: str

    @property
    def flag(self) -> str:
        return next((word for word in self.syntax.split() if word.startswith("--")), "")


@dataclass
class Help:
    """The parts of a help text that clap has printed."""

    about: str
    usage: list[str]
    commands: list[Entry] = field(default_factory=list)
    options: list[Entry] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


def help_text(program: Path, words: Sequence[str]) -> str:
    """Runs `--help`. The first word is the name that the program sees as its own.

    The environment is empty, so that neither the terminal nor a `LOVEBIRD_` variable changes the text.
    """
    if not program.is_file():
        sys.exit(f"{program} does not exist: build it first")
    command = [*words, "--help"]
    return subprocess.check_output(
        command, executable=program.resolve(), env={}, stdin=subprocess.DEVNULL, encoding="utf-8", timeout=60
    )


def parse(text: str) -> Help:
    about, has_usage, rest = text.partition("Usage: ")
    if not has_usage:
        sys.exit(f"this help text has no usage line:\n{text}")
    usage, _, sections = rest.partition("\n\n")
    parsed = Help(about.strip(), [line.strip() for line in usage.splitlines()])
    entries = parsed.options
    for line in filter(str.strip, sections.splitlines()):
        if re.fullmatch(r"\w[\w ]*:", line):
            entries = parsed.commands if line == "Commands:" else parsed.options
        elif not line.startswith(" "):
            parsed.notes.append(line)
        elif entry := ENTRY.fullmatch(line):
            entries.append(Entry(entry[1], entry[2] or ""))
        else:
            # A default has a line of its own only in clap's long layout. Both layouts must give equal entries.
            separator = " " if DEFAULT.fullmatch(line) else "\n"
            entries[-1].description = (entries[-1].description + separator + line.strip()).strip()
    parsed.commands = [command for command in parsed.commands if command.syntax != "help"]
    parsed.options = [option for option in parsed.options if option.flag != "--help"]
    return parsed


def sentence(text: str) -> str:
    """Turns a description into Markdown, and restores the full stop that clap removes."""
    parts = " ".join(text.split()).split("`")
    for index in range(0, len(parts), 2):
        plain = parts[index].replace("<", "&lt;").replace("[", "(").replace("]", ")")
        parts[index] = re.sub(r"--[a-z][a-z-]*", r"`\g<0>`", plain)
    text = "`".join(parts)
    return text if text.endswith((".", ":")) else f"{text}."


def cells(option: Entry) -> dict[str, str]:
    default = DEFAULT.search(option.description)
    lines = DEFAULT.sub("", option.description).splitlines()
    return {
        "option": f"`{option.syntax}`",
        "default": f"`{default[1]}`" if default else "",
        "description": " ".join(sentence(re.sub(r"^- ([\w-]+)", r"`\1`", line)) for line in lines),
    }


def table(rows: Sequence[dict[str, str]]) -> str:
    """A Markdown table without its empty columns."""
    if not rows:
        return ""
    columns = [name for name in rows[0] if any(row[name] for row in rows)]
    body = [[row[name].replace("|", r"\|") for name in columns] for row in rows]
    return "\n".join(f"| {' | '.join(line)} |" for line in [columns, ["---"] * len(columns), *body])


def code(text: str) -> str:
    return f"```text\n{text.strip()}\n```"


def commands(program: Path, words: Sequence[str], top: Help | None = None) -> Iterator[str]:
    """The paragraphs about a command and its subcommands, without what the program's own help, `top`, says."""
    own = parse(help_text(program, words))
    yield f"## {' '.join(words)}"
    yield from (sentence(paragraph) for paragraph in own.about.split("\n\n") if paragraph)
    yield code("\n".join(own.usage))
    yield table([cells(option) for option in own.options if not top or option not in top.options])
    yield from (sentence(note) for note in own.notes if not top or note not in top.notes)
    names = [command.syntax for command in own.commands]
    if names:
        yield "Commands: " + ", ".join(f"[`{name}`](#{'-'.join([*words, name])})" for name in names) + "."
    for name in names:
        yield from commands(program, [*words, name], top or own)


def variable(program: Path, flag: str) -> str:
    """The environment variable of a server's flag, or nothing if the server does not read it.

    A server calls a variable invalid if it is not UTF-8, and unknown if it does not read it.
    """
    name = "LOVEBIRD_" + flag.removeprefix("--").replace("-", "_").upper()
    command = [str(program.resolve()), "node"]
    result = subprocess.run(
        command, env={name.encode(): b"\xff"}, capture_output=True, check=False, timeout=60
    )
    return f"`{name}`" if f"invalid {name}".encode() in result.stderr else ""


def server(program: Path) -> Iterator[str]:
    def described(option: Entry) -> dict[str, str]:
        row = cells(option)
        if row["default"] == f"`{program.name}`":
            row["default"] = "set by the program"
        return row

    def with_variable(option: Entry) -> dict[str, str]:
        row = described(option)
        return {"option": row.pop("option"), "variable": variable(program, option.flag), **row}

    node = parse(help_text(program, ["PROGRAM", "node"]))
    launcher = parse(help_text(program, ["PROGRAM"]))
    yield "## Run one node"
    yield code(node.usage[0])
    yield table([with_variable(option) for option in node.options if option.flag not in FLAGS_OF_THE_EXAMPLE])
    init = parse(help_text(program, ["PROGRAM", "init"]))
    yield "## Form a new cluster"
    yield "Beyond loopback, and with `--auto-join`, nodes [wait for this command](../operations.md#init)."
    yield code(init.usage[0])
    yield table([with_variable(option) for option in init.options])
    reshape = parse(help_text(program, ["PROGRAM", "reshape"]))
    yield "## Reshape a cluster"
    yield "[Growing a service](../guide/growing.md) explains this command."
    yield code(reshape.usage[0])
    options = [option for option in reshape.options if option.flag not in FLAGS_OF_THE_EXAMPLE]
    yield table([described(option) for option in options])
    yield "## Run three local nodes"
    yield code(launcher.usage[0])
    yield table([cells(option) for option in launcher.options if option.flag not in FLAGS_OF_THE_EXAMPLE])
    yield "## Flags that only the arithmetic example has"
    yield table([with_variable(option) for option in node.options if option.flag in FLAGS_OF_THE_EXAMPLE])


def pages(arguments: Sequence[str]) -> dict[str, list[str]]:
    """The generated paragraphs of each page that the arguments select."""
    match arguments:
        case ["--simulator", path]:
            return {"simulator.md": list(commands(Path(path), ["sim"]))}
        case [folder] if not folder.startswith("-"):
            example = Path(folder, "examples/arithmetic")
            return {
                "server.md": list(server(example)),
                "history.md": [code(help_text(example, ["PROGRAM", "history"]))],
                "tool.md": list(commands(Path(folder, "lovebird"), ["lovebird"])),
                "log.md": list(commands(Path(folder, "lovebird-log"), ["lovebird-log"])),
            }
        case _:
            sys.exit(__doc__)


def main() -> None:
    if len(sys.argv) < 2 or sys.argv[1] not in ("check", "write"):
        sys.exit(__doc__)
    action, *arguments = sys.argv[1:]
    differences: list[str] = []
    for name, paragraphs in pages(arguments).items():
        old = (PAGES / name).read_text(encoding="utf-8")
        introduction, has_marker, _ = old.partition(MARKER)
        if not has_marker:
            sys.exit(f"{PAGES / name} lacks the line {MARKER}")
        new = introduction + MARKER + "".join(f"\n{paragraph}\n" for paragraph in paragraphs if paragraph)
        if action == "write":
            (PAGES / name).write_text(new, encoding="utf-8")
        else:
            differences += difflib.unified_diff(
                old.splitlines(), new.splitlines(), name, "--help", lineterm=""
            )
    if differences:
        print("\n".join(differences), file=sys.stderr)
        sys.exit(f"docs/reference is out of date: run `python3 .ci/reference.py write {' '.join(arguments)}`")


if __name__ == "__main__":
    main()

"""Finds the programs of a build."""

import os
from contextlib import suppress
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]

# These are examples for cargo. All other programs for tests are subcommands of `test-program`.
EXAMPLES = {"arithmetic"}


def program(name: str, build: Path | None = None) -> Path:
    """The path of a program in a folder such as `target/debug`, by default in LOVEBIRD_TEST_PROGRAMS.

    Do not resolve the path. `test-program` chooses its subcommand by the name of the link that starts it.
    """
    folder = (build or Path(os.environ["LOVEBIRD_TEST_PROGRAMS"])).absolute()
    if (folder / name).is_file():
        return folder / name
    if name not in EXAMPLES and (folder / "test-program").is_file():
        link = folder / "programs" / name
        link.parent.mkdir(exist_ok=True)
        with suppress(FileExistsError):
            link.symlink_to("../test-program")
        return link
    if (folder / "examples" / name).is_file():
        return folder / "examples" / name
    raise FileNotFoundError(f"{folder} has no program {name}. CONTRIBUTING.md says how to build the tests.")

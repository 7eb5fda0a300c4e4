"""Compiles single crates against the libraries that cargo has built already.

A workspace of its own would give the dependencies other features, and cargo would compile nearly all of them again. So the checks ask
cargo where its libraries are, and call rustc themselves.
"""

import json
import os
import subprocess
import tomllib
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[3]

# The file of each library, by the name of its crate.
Crates = dict[str, Path]


def crate_of(package: str) -> str:
    return package.replace("-", "_")


def read_toml(path: Path) -> dict[str, Any]:
    return tomllib.loads(path.read_text())


class Built:
    """The libraries of one cargo command in the workspace `root`."""

    def __init__(self, root: Path, command: list[str]) -> None:
        self.locked: list[dict[str, Any]] = read_toml(root / "Cargo.lock")["package"]
        self.libraries: dict[tuple[str, str], tuple[str, Path]] = {}
        self.flags: list[str] = ["--edition", "2024", *os.environ.get("RUSTFLAGS", "").split()]
        self.is_simulated = any("madsim" in flag for flag in self.flags)
        printed = subprocess.run(
            [*command, "--message-format", "json-render-diagnostics"], check=True, stdout=subprocess.PIPE, text=True
        )
        folders: set[str] = set()
        builds: dict[tuple[str, str], list[Path]] = {}
        for message in map(json.loads, printed.stdout.splitlines()):
            if message["reason"] == "build-script-executed":
                folders.update(message["linked_paths"])
            elif message["reason"] == "compiler-artifact" and not message["profile"]["test"]:
                if message["target"]["kind"][0] in ("lib", "rlib", "proc-macro"):
                    name, version = message["target"]["name"], message["package_id"].replace("#", "@").split("@")[-1]
                    file = Path(message["filenames"][0])
                    # For a library that the command has selected, cargo names a link in the folder above `build`.
                    if file.parent.name != "out":
                        file = next(other for other in file.parent.glob(f"build/*/*/out/lib{name}-*") if other.samefile(file))
                    builds.setdefault((name, version), []).append(file)
                    folders.add(f"dependency={file.parent}")
        # A build script may have its own build of a library. The metadata of `lovebird` names the builds that it uses.
        ours = next(files[-1] for (name, _), files in builds.items() if name == "lovebird")
        metadata = ours.with_suffix(".rmeta").read_bytes()
        for (name, version), files in builds.items():
            used = (file for file in files if file.stem.rpartition("-")[2].encode() in metadata)
            self.libraries[name, version] = (name, next(used, files[-1]))
        self.flags += [f"-L{folder}" for folder in sorted(folders)]

    def crates(self, package: str | None = None) -> Crates:
        """All libraries. Of one with several versions, the version on which `package` depends."""
        crates = dict(self.libraries.values())
        for locked in self.locked:
            if locked["name"] == package:
                wanted = (dependency.split() for dependency in locked.get("dependencies", []))
                keys = ((crate_of(words[0]), words[1]) for words in wanted if len(words) > 1)
                crates.update(self.libraries[key] for key in keys if key in self.libraries)
        return crates

    def rustc(self, source: Path, crates: Crates, *arguments: str) -> list[str]:
        """The command that compiles `source`."""
        externs = [f"--extern={name}={file}" for name, file in crates.items()]
        return ["rustc", str(source), *self.flags, *externs, *arguments]

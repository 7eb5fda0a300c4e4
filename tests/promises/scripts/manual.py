"""Compiles the code in the manual and the examples of a release against the present crates.

    manual.py check COMMIT CARGO_COMMAND…    type-checks all of it
    manual.py test  COMMIT CARGO_COMMAND…    builds and runs the examples' tests and the guide's doctests

Both use the libraries that the command builds. With `--cfg madsim` in RUSTFLAGS, `check` takes the examples'
simulators instead. The code comes from git, and gets no other change than `STEPS`.
"""

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from built import ROOT, Built, crate_of, read_toml

# These names, in a path from the root of `lovebird` or in a list of imports from there.
IN_ROOT = r"(\blovebird::|\blovebird::\{{(?:[^;{{}}]*[ ,\n])?)({})\b"

# The upgrade steps: the words by which the changelog names a step, a pattern, and its replacement.
STEPS = [
    ('version = "0.3"', r'(?m)^(lovebird[\w-]* = .*version = )"0\.2[.\d]*"', r'\1"0.3"'),
    ("expect_once_keys", r"\s*\.expect_once_keys\(\)", ""),
    ("allow_feeds", r"\s*\.allow_feeds\(\)", ""),
    ("allow_jobs", r"\s*\.allow_jobs\(\)", ""),
    ("replace_if_spare", r"\.replace_if_spare\(\)", ".replace()"),
    ("allow_partial_input", r"\.allow_late_start\(\)", ".allow_partial_input()"),
    ("Server::compatible", r"\s*\.compatible\([^()]*\)", ""),
    (
        "subscriptions::Event",
        IN_ROOT.format("Event|Logged|SubscribeError|Subscription"),
        r"\1subscriptions::\2",
    ),
    ("clients::Key", IN_ROOT.format("Key"), r"\1clients::\2"),
    ("services::NoService", IN_ROOT.format("NoService"), r"\1services::\2"),
    ("reshape::OwnedKeys", IN_ROOT.format("MemorySnapshot|OwnedKeys"), r"\1reshape::\2"),
    ("operations::Standing", IN_ROOT.format("Standing"), r"\1operations::\2"),
    ("status::Health", IN_ROOT.format("Health"), r"\1status::\2"),
    ("store::Room", IN_ROOT.format("Room"), r"\1store::\2"),
]

# A block that is marked `ignore` is no doctest. The guide quotes most of those from examples or these files.
QUOTED = ["tests/extended/library/guide/mod.rs", "tests/extended/programs/shop.rs"]
TEMPLATE = "simulation/examples/template"

BLOCK = re.compile(r"^```(.*?)\n(.*?)^```$", re.DOTALL | re.MULTILINE)
VERSION = read_toml(ROOT / "Cargo.toml")["workspace"]["package"]["version"]


def unnamed_steps() -> list[str]:
    """The steps that the changelog's section on the present version does not name."""
    sections = re.split(r"(?m)^## ", (ROOT / "CHANGELOG.md").read_text())
    section = next((section for section in sections if section.split()[0] == VERSION), "")
    return [name for name, _, _ in STEPS if name not in section]


def extract(commit: str, release: Path) -> None:
    """Puts the code of the release into a folder, and takes the steps."""
    folders = [Path(file).parent for file in QUOTED]
    command = ["git", "archive", commit, "README.md", "docs/guide", "examples", TEMPLATE, *map(str, folders)]
    archive = subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout
    subprocess.run(["tar", "-x", "-C", release], input=archive, check=True)
    for file in release.rglob("*"):
        if file.suffix in (".rs", ".md", ".toml"):
            text = file.read_text()
            for _, pattern, replacement in STEPS:
                # One list of imports may need the same step several times.
                while (changed := re.sub(pattern, replacement, text)) != text:
                    text = changed
            file.write_text(text)


def unmet_dependencies(manifest: Path) -> Iterator[str]:
    """What cargo would miss in the present crates. The compiler does not read an example's manifest."""
    package = read_toml(manifest)
    for section in [package, *package.get("target", {}).values()]:
        for name, wanted in section.get("dependencies", {}).items():
            if name.startswith("lovebird"):
                # The path is relative to the example's folder, which is two levels below the root.
                present = read_toml(ROOT / wanted["path"].removeprefix("../..").lstrip("/") / "Cargo.toml")
                if wanted["version"].split(".")[:2] != VERSION.split(".")[:2]:
                    yield f"{name} {wanted['version']}"
                for feature in set(wanted.get("features", [])) - set(present.get("features", {})):
                    yield f"{name}/{feature}"


def as_program(block: str) -> str:
    """Shows the hidden lines of a doctest, and gives it a `main`, as rustdoc does."""
    code = re.sub(r"(?m)^( *)#( |$)", r"\1", block)
    if re.search(r"\bfn main\(", code):
        return code
    return f"fn main() -> impl std::process::Termination {{ {code} }}"


def write_doctests(release: Path) -> Path:
    """Writes one crate with a module for each doctest. An error in it has the page's name and line."""
    modules = []
    for page in [release / "README.md", *sorted(release.glob("docs/guide/*.md"))]:
        text = page.read_text()
        for block in BLOCK.finditer(text):
            if block[1] not in ("", "rust", "rust,no_run"):
                continue
            lines_before = text.count("\n", 0, block.start(2))
            name = f"{crate_of(page.stem)}_{lines_before}"
            program = "\n" * lines_before + as_program(block[2])
            # The README's service listens on a fixed port.
            if block[1] != "rust,no_run" and page.parent != release:
                program += "\n#[test] fn runs() -> impl std::process::Termination { main() }"
            (release / f"{name}.rs").write_text(program)
            modules.append(f"mod {name};\n")
    assert modules, "the manual has no doctests"
    (release / "doctests.rs").write_text("".join(modules))
    return release / "doctests.rs"


class Compiler:
    """Compiles the crates of one example, or one file of the manual."""

    def __init__(self, built: Built, package: str, folder: Path, out: Path, runs_tests: bool) -> None:
        self.built = built
        self.crates = built.crates(package)
        self.folder = folder
        self.out = out
        self.runs_tests = runs_tests
        self.environment = os.environ | {
            "CARGO_PKG_NAME": package,
            "CARGO_PKG_VERSION": "0.0.0",
            "CARGO_MANIFEST_DIR": str(folder),
            "OUT_DIR": str(out),
        }

    def compile(self, source: Path, name: str, *arguments: str) -> None:
        own = [f"--crate-name={name}", f"--out-dir={self.out}", "--cap-lints=allow", "-Cmetadata=released"]
        command = self.built.rustc(source, self.crates, *own, *arguments)
        subprocess.run(command, check=True, env=self.environment)

    def run(self, name: str, *arguments: str, stdout: int | None = None) -> None:
        command = [str(self.out / name), *arguments]
        subprocess.run(command, cwd=self.folder, env=self.environment, stdout=stdout, check=True, timeout=600)

    def program(self, source: Path) -> None:
        """Takes a program with its tests. Linking is slow, so only the tests are ever built."""
        if self.built.is_simulated:
            self.compile(source, "program", "--emit=metadata")
        elif not self.runs_tests:
            self.compile(source, "program", "--test", "--emit=metadata")
        elif has_tests(source.parent):
            self.compile(source, "tests", "--test")
            self.run("tests", "--quiet")

    def package(self) -> None:
        name = crate_of(self.folder.name)
        # The present build has the present version of the example.
        self.crates.pop(name, None)
        if (self.folder / "build.rs").exists():
            self.compile(self.folder / "build.rs", "build_script")
            self.run("build_script", stdout=subprocess.DEVNULL)
        library = self.folder / "src/lib.rs"
        if library.exists():
            if has_tests(library.parent) and not self.built.is_simulated:
                self.program(library)
            self.compile(
                library, name, "--crate-type=lib", "--emit=link" if self.runs_tests else "--emit=metadata"
            )
            self.crates[name] = next(self.out.glob(f"lib{name}.*"))
        self.program(self.folder / "src/main.rs")
        if not self.built.is_simulated:
            for test in [*self.folder.glob("tests/*.rs"), *self.folder.glob("tests/*/main.rs")]:
                self.program(test)


def has_tests(folder: Path) -> bool:
    return any(re.search(r"#\[(tokio::)?test\b", file.read_text()) for file in folder.rglob("*.rs"))


def is_kept(built: Built, release: Path, source: Path, runs_tests: bool) -> bool:
    """`source` is the manifest of a package, or the first file of a program."""
    is_package = source.name == "Cargo.toml"
    faults = (
        [f"the present crates lack {unmet}" for unmet in unmet_dependencies(source)] if is_package else []
    )
    with tempfile.TemporaryDirectory() as out:
        package = source.parent.name if is_package else "lovebird"
        compiler = Compiler(built, package, source.parent, Path(out), runs_tests)
        try:
            if is_package:
                compiler.package()
            else:
                compiler.program(source)
        except subprocess.CalledProcessError as error:
            faults.append(f"{Path(error.cmd[0]).name} has failed")
    verdict = f"BROKEN: {', '.join(faults)}" if faults else "kept"
    print(f"the released code, {source.relative_to(release)}: {verdict}", flush=True)
    return not faults


def has_simulator(package: Path) -> bool:
    # The simulated build of the tests has no generator of code for a build script.
    return "#[cfg(madsim)]" in (package / "src/main.rs").read_text() and not (package / "build.rs").exists()


def find_sources(release: Path, is_simulated: bool, runs_tests: bool) -> list[Path]:
    packages = sorted(release.glob("examples/*/Cargo.toml"))
    template = release / TEMPLATE / "main.rs"
    if is_simulated:
        return [*(manifest for manifest in packages if has_simulator(manifest.parent)), template]
    programs = [write_doctests(release), *sorted(release.glob("examples/*/main.rs")), template]
    quoted = [] if runs_tests else [release / file for file in QUOTED]
    return [*programs, *packages, *quoted]


def main(action: str, commit: str, *command: str) -> bool:
    runs_tests = {"check": False, "test": True}[action]
    if unnamed := unnamed_steps():
        print(f"the section {VERSION} of CHANGELOG.md does not name these steps: {', '.join(unnamed)}")
    built = Built(ROOT, list(command))
    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor(os.cpu_count()) as pool:
        release = Path(folder)
        extract(commit, release)
        sources = find_sources(release, built.is_simulated, runs_tests)
        verdicts = list(pool.map(lambda source: is_kept(built, release, source, runs_tests), sources))
    return all(verdicts) and not unnamed


if __name__ == "__main__":
    sys.exit(not main(*sys.argv[1:]))

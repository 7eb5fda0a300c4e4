"""Builds the examples of releases against the present crates, and runs their tests.

`examples.py COMMIT,… CARGO_COMMAND…` uses the libraries that the command builds. With `--cfg madsim` in RUSTFLAGS, it type-checks the
examples' simulators instead.

Each program and each test is type-checked. Linking takes several times as long, so the script builds and runs only the tests.
An example that has the same files in several releases is checked once.
"""

import os
import re
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from built import ROOT, Built, crate_of

# The path and the content of each file of an example.
Files = frozenset[tuple[Path, bytes]]

# A released test may expect the lack of something that was added later. Only those expectations are changed, and never a
# program. Each entry has a commit, a file, a text in it, and its replacement.
REFUSALS = "sql-service/tests/sql/refusals.rs"
CHECKSUMS = "sql-service/tests/sql/checksums.rs"
IS_REFUSED = "assert_eq!(SqliteStore::open(remains.path()).unwrap_err().kind(), ErrorKind::InvalidData);"
IS_WHOLE = "SqliteStore::open(remains.path()).unwrap().check().unwrap();"
TWICE = "for _ in 0..2 {\n            "
AFTER_CLOSE = """] {
        fs::copy(closed.path().join(file), remains.path().join(file)).unwrap();
    }
    flip(&remains.path().join("state.sqlite-wal"));
    """
OUTDATED_EXPECTATIONS = [
    # Deferred foreign keys work from library version 6 on. The present tests check the refusal before that version.
    ("ed78cb42", REFUSALS, '"CREATE TABLE u (a REFERENCES t DEFERRABLE INITIALLY /**/ deferred)",', ""),
    ("ed78cb42", REFUSALS, '"ALTER TABLE t ADD a REFERENCES t DEFERRABLE INITIALLY DEFERRED",', ""),
    # Only commands refuse EXPLAIN. Queries may use it.
    ("ed78cb42", REFUSALS, '"EXPLAIN SELECT * FROM t",', ""),
    # A store has two more files in its own folder.
    ("ed78cb42", "sql-service/tests/sql/files.rs", '3, "the copy is gone"', '5, "the copy is gone"'),
    # A store opens in spite of a damaged write-ahead log if its record, a private file, proves the database file whole.
    ("c6d1059e", CHECKSUMS, TWICE + IS_REFUSED, TWICE + IS_WHOLE),
    ("bd48c8b6", CHECKSUMS, TWICE + IS_REFUSED, TWICE + IS_WHOLE),
    ("bd48c8b6", CHECKSUMS, '"export-wal-note"' + AFTER_CLOSE + IS_REFUSED, '"export-synced"' + AFTER_CLOSE + IS_WHOLE),
]


def update_expectations(commit: str, examples: Path) -> None:
    for release, file, old, new in OUTDATED_EXPECTATIONS:
        if commit.startswith(release):
            text = (examples / file).read_text()
            assert text.count(old) == 1, f"{file} must have {old} once"
            (examples / file).write_text(text.replace(old, new))


def has_tests(folder: Path) -> bool:
    return any(re.search(r"#\[(tokio::)?test\b", file.read_text()) for file in folder.rglob("*.rs"))


def run_build_script(built: Built, example: Path, out: Path, environment: dict[str, str]) -> None:
    """Lets an example generate its code into OUT_DIR."""
    out.mkdir(parents=True)
    script = out / "build-script"
    subprocess.run(built.rustc(example / "build.rs", built.crates(example.name), "-o", str(script)), check=True)
    subprocess.run([script], cwd=example, check=True, stdout=subprocess.DEVNULL, env=environment)


def check(built: Built, example: Path, out: Path) -> bool:
    out = out / example.name
    is_simulated = any("madsim" in flag for flag in built.flags)
    is_package = (example / "Cargo.toml").exists()
    if is_simulated and not (is_package and "#[cfg(madsim)]" in (example / "src/main.rs").read_text()):
        return True
    has_build_script = (example / "build.rs").exists()
    # The simulated build of the tests has no generator of code.
    if is_simulated and has_build_script:
        return True
    crates = built.crates(example.name if is_package else "lovebird")
    told = os.environ | {"CARGO_PKG_NAME": example.name, "CARGO_PKG_VERSION": "0.0.0", "CARGO_MANIFEST_DIR": str(example)}
    told["OUT_DIR"] = str(out)

    def rustc(source: Path, name: str, *arguments: str) -> None:
        command = built.rustc(source, crates, f"--crate-name={name}", f"--out-dir={out}", "--cap-lints=allow", "-Cmetadata=old", *arguments)
        subprocess.run(command, check=True, env=told)

    def test(source: Path, name: str) -> None:
        rustc(source, name, "--test")
        done = subprocess.run([out / name], cwd=example, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=600)
        print(f"{source.relative_to(example.parent)}:", done.stdout if done.returncode else done.stdout.split("\n")[-3], flush=True)
        done.check_returncode()

    try:
        if has_build_script:
            run_build_script(built, example, out, told)
        if is_package:
            name = crate_of(example.name)
            crates.pop(name, None)
            library = example / "src/lib.rs"
            tests = [*example.glob("tests/*.rs"), *example.glob("tests/*/main.rs")]
            if library.exists():
                rustc(library, name, "--crate-type=lib", "--emit=metadata" if is_simulated else "--emit=link")
                crates[name] = next(out.glob(f"lib{name}.*"))
                tests += [library] * has_tests(library.parent)
            rustc(example / "src/main.rs", "program", "--emit=metadata")
            if not is_simulated:
                for source in tests:
                    test(source, f"tests_of_{source.stem}")
        else:
            rustc(example / "main.rs", "program", "--emit=metadata")
            if has_tests(example):
                test(example / "main.rs", "tests")
    except subprocess.CalledProcessError:
        print(f"the released example {example.name}: BROKEN", flush=True)
        return False
    print(f"the released example {example.name}: kept", flush=True)
    return True


def files_of(example: Path) -> Files:
    return frozenset((file.relative_to(example.parent), file.read_bytes()) for file in example.rglob("*") if file.is_file())


def check_release(built: Built, commit: str, checked: set[Files]) -> bool:
    """Leaves out the examples in `checked`, and adds the others to it."""
    print(f"the examples of {commit}", flush=True)
    with tempfile.TemporaryDirectory() as name, ThreadPoolExecutor(os.cpu_count()) as pool:
        archive = subprocess.run(["git", "archive", commit, "examples"], cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout
        subprocess.run(["tar", "-x", "-C", name], input=archive, check=True)
        update_expectations(commit, Path(name, "examples"))
        examples = [example for example in sorted(Path(name, "examples").iterdir()) if files_of(example) not in checked]
        checked.update(map(files_of, examples))
        return all(list(pool.map(lambda example: check(built, example, Path(name, "out")), examples)))


def main(commits: str, *command: str) -> bool:
    built = Built(ROOT, list(command))
    checked: set[Files] = set()
    return all([check_release(built, commit, checked) for commit in commits.split(",")])


if __name__ == "__main__":
    sys.exit(not main(*sys.argv[1:]))

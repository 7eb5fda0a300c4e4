"""Type-checks `tests/promises/api` against the present crates.

`api.py BUILD CARGO_COMMAND…` uses the libraries that the command builds. BUILD is one of these:

    featured    the crates as the tests have them
    madsim      the simulated build; RUSTFLAGS must have `--cfg madsim`
    plain       the crates without their features; this is slower, because it type-checks all of them first
"""

import subprocess
import sys
import tempfile
from pathlib import Path

from built import ROOT, Built, Crates

API = ROOT / "tests/promises/api"


def compiles(built: Built, crates: Crates, build: str, out: Path) -> bool:
    # `--test` keeps the tests that a macro declares.
    arguments = ["--test", "--emit=metadata", f"--out-dir={out}", f"-L{out}", *(["--cfg", build] if build != "madsim" else [])]
    is_good = subprocess.run(built.rustc(API / "lib.rs", crates, *arguments)).returncode == 0
    print(f"the released API, {build}: {'kept' if is_good else 'BROKEN'}", flush=True)
    return is_good


def has_all_features(built: Built) -> bool:
    released = [line.split("/") for line in (API / "features.txt").read_text().splitlines() if not line.startswith("#")]
    gone = [f"{package}/{feature}" for package, feature in released if feature not in built.features(package)]
    print(f"the released features: {'BROKEN, these are gone: ' + ', '.join(gone) if gone else 'kept'}", flush=True)
    return not gone


def check(build: str, built: Built) -> bool:
    # With a wrong name, no generated line would be compiled.
    assert build in ("featured", "madsim", "plain"), f"unknown build {build}"
    assert (build == "madsim") == any("madsim" in flag for flag in built.flags), f"RUSTFLAGS does not fit the build {build}"
    with tempfile.TemporaryDirectory() as name:
        out = Path(name)
        crates = built.without_features(out) if build == "plain" else built.crates()
        return has_all_features(built) and compiles(built, crates, build, out)


if __name__ == "__main__":
    sys.exit(not check(sys.argv[1], Built(ROOT, sys.argv[2:])))

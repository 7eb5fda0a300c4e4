"""Type-checks `tests/promises/api` against the present crates.

`api.py CARGO_COMMAND…` uses the libraries that the command builds. With `--cfg madsim` in RUSTFLAGS, it checks the simulated build.
"""

import subprocess
import sys
import tempfile
from pathlib import Path

from built import PUBLISHED, ROOT, Built, Crates, read_toml

API = ROOT / "tests/promises/api"


def compiles(built: Built, crates: Crates, build: str, out: Path) -> bool:
    # `--test` keeps the tests that a macro declares.
    arguments = ["--test", "--emit=metadata", f"--out-dir={out}", f"-L{out}", *(["--cfg", build] if build != "madsim" else [])]
    is_good = subprocess.run(built.rustc(API / "lib.rs", crates, *arguments)).returncode == 0
    print(f"the released API, {build}: {'kept' if is_good else 'BROKEN'}", flush=True)
    return is_good


def has_all_features() -> bool:
    released = [line.split("/") for line in (API / "features.txt").read_text().splitlines() if not line.startswith("#")]
    present = {package: read_toml(ROOT / folder / "Cargo.toml").get("features", {}) for package, folder in PUBLISHED.items()}
    gone = [f"{package}/{feature}" for package, feature in released if feature not in present[package]]
    print(f"the released features: {'BROKEN, these are gone: ' + ', '.join(gone) if gone else 'kept'}", flush=True)
    return not gone


def check(built: Built) -> bool:
    with tempfile.TemporaryDirectory() as name:
        out = Path(name)
        if any("madsim" in flag for flag in built.flags):
            return compiles(built, built.crates(), "madsim", out)
        return (
            has_all_features()
            and compiles(built, built.crates(), "featured", out)
            and compiles(built, built.without_features(out), "plain", out)
        )


if __name__ == "__main__":
    sys.exit(not check(Built(ROOT, sys.argv[1:])))

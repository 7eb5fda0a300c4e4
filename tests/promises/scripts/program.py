"""`program.py SOURCE OUT CARGO_COMMAND…` builds one file against the libraries that the command builds."""

import subprocess
import sys
from pathlib import Path

from built import ROOT, Built


def main(source: str, out: str, *command: str) -> int:
    built = Built(ROOT, list(command))
    rustc = built.rustc(Path(source), built.crates("lovebird"), "-Cstrip=debuginfo", "-o", out)
    return subprocess.run(rustc, check=False).returncode


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))

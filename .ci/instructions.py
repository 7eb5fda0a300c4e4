"""Fails if a write costs a tenth more instructions than `docs/benchmarks.md` says.

    python3 .ci/instructions.py COUNTS

COUNTS is a file with the output of the benchmark. Background work adds to some rounds, so only the lowest
counts are compared.
"""

import re
import sys
from pathlib import Path

PAGE = Path(__file__).resolve().parent.parent / "docs/benchmarks.md"
RATIO_MAX = 1.1


def lowest_counts(file: Path) -> dict[str, int]:
    section = file.read_text().lower().partition("### instructions")[2].partition("\n#")[0]
    rows = re.findall(r"^\| ([^|]+) \| [\d,]+ \| ([\d,]+) to ", section, re.MULTILINE)
    return {load: int(count.replace(",", "")) for load, count in rows}


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    counted = lowest_counts(Path(sys.argv[1]))
    expected = lowest_counts(PAGE)
    if counted.keys() != expected.keys():
        sys.exit(f"the benchmark counts {sorted(counted)}, but {PAGE.name} lists {sorted(expected)}")
    ratios = {load: counted[load] / count for load, count in expected.items()}
    for load, ratio in ratios.items():
        print(f"{load}: {counted[load]:,.0f} instructions, {ratio:.2f}× the published count")
    if max(ratios.values()) >= RATIO_MAX:
        sys.exit(
            "a count has risen by a tenth. The benchmark's flag --profiles shows where the instructions go"
        )


if __name__ == "__main__":
    main()

"""Measures the source for PostgreSQL, and the memory of a job on disk. `METHOD.md` has the method.

Needs Python 3.11, Linux, Debian's package postgresql, and about 15 GB of disk.
"""

import argparse
import statistics
import sys
import time
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/python"))

from harness.postgres import Postgres
from harness.processes import run
from harness.programs import program
from harness.waiting import until
from postgres.cluster import ACCOUNTS, SourceCluster

# The size of a row for the figures of memory.
ROW_BYTES = 1000

ROUNDS = 3
TRANSACTION_ROWS = 100
COMMITS_A_SECOND = 1000
LOAD_SECONDS_MAX = 3600


@dataclass
class Benchmark:
    program: Path
    tool: Path
    # All sizes are divided by this.
    divisor: int

    def cluster(self, postgres: Postgres, size: int, parts: str) -> SourceCluster:
        flags = [f"--postgres={postgres.url}", f"--with={parts}"]
        return SourceCluster(self.program, *flags, size=size, tool=self.tool).start()

    def backlog(self, size: int) -> None:
        count = 500_000 // self.divisor
        ours = []
        theirs = []
        with database() as postgres, self.cluster(postgres, size, "changes") as cluster:
            wait_until_idle(cluster, 0)
            postgres.sql(
                "SELECT pg_copy_logical_replication_slot(slot_name, 'probe') FROM pg_replication_slots"
            )
            for last in range(count, ROUNDS * count + 1, count):
                cluster.tool("feeds", "pause", "changes")
                postgres.sql(f"""DO $$ BEGIN FOR low IN {last - count + 1}..{last} BY {TRANSACTION_ROWS} LOOP
                    INSERT INTO pgbench_accounts SELECT n, 1, 0, repeat(' ', 84)
                        FROM generate_series(low, low + {TRANSACTION_ROWS - 1}) n;
                    COMMIT; END LOOP; END $$""")
                theirs.append(count / seconds_of_pg_recvlogical(postgres))
                began = time.monotonic()
                cluster.tool("feeds", "resume", "changes")
                assert next(cluster.changes(last, last))["insert"]["aid"] == last
                ours.append(count / (time.monotonic() - began))
        ratios = sorted(one / other for one, other in zip(ours, theirs, strict=True))
        rates = f"{statistics.median(ours):,.0f} against {statistics.median(theirs):,.0f} rows a second"
        spread = f"{ratios[0]:.2f} to {ratios[-1]:.2f}"
        show(
            f"a backlog, cluster of {size}",
            f"{statistics.median(ratios):.2f} x pg_recvlogical ({spread}); {rates}",
        )

    def delay(self) -> None:
        count = 30 * COMMITS_A_SECOND // self.divisor
        with database() as postgres, self.cluster(postgres, 3, "changes") as cluster:
            wait_until_idle(cluster, 0)
            postgres.sql("CREATE SEQUENCE ids")
            script = postgres.folder / "insert.sql"
            script.write_text("INSERT INTO pgbench_accounts VALUES (nextval('ids'), 1, 0, repeat(' ', 84))")
            postgres.pgbench("-n", f"-f{script}", "-c10", f"-R{COMMITS_A_SECOND}", f"-t{count // 10}")
            arrived = {change["insert"]["aid"]: time.time() for change in cluster.changes(1, count)}
            commits = postgres.rows(
                "(SELECT aid, extract(epoch FROM pg_xact_commit_timestamp(xmin)) AS at FROM pgbench_accounts)"
            )
        delays = [1000 * (arrived[row["aid"]] - row["at"]) for row in commits]
        rate = count / (max(row["at"] for row in commits) - min(row["at"] for row in commits))
        figures = (
            f"median {statistics.median(delays):.1f} ms, p99 {statistics.quantiles(delays, n=100)[-1]:.1f} ms"
        )
        show(f"from commit to commit, at {rate:,.0f} a second", figures)

    def source_memory(self, megabytes: int) -> None:
        count = megabytes * 1_000_000 // ROW_BYTES // self.divisor
        with database() as postgres:
            with self.cluster(postgres, 1, "changes") as cluster:
                wait_until_idle(cluster, 0)
                fill(postgres, count)
                wait_until_idle(cluster, count)
                show(f"one transaction of {megabytes // self.divisor} MB", peak_memory(cluster))
                cluster.tool("feeds", "remove", "changes")
                cluster.feed("changes", lambda row: row["state"] == "removed")
            with self.cluster(postgres, 1, "changes") as cluster:
                wait_until_idle(cluster, count)
                show(f"a first copy of {megabytes // self.divisor} MB", peak_memory(cluster))

    def job_memory(self, megabytes: int) -> None:
        count = megabytes * 1_000_000 // ROW_BYTES // self.divisor
        with database() as postgres:
            fill(postgres, count)
            with self.cluster(postgres, 1, "accounts,job") as cluster:

                def has(keys: range) -> bool:
                    return all(cluster.find("/jobs/lookup/queries", list(keys))["answers"][0])

                until("the job has its table", lambda: has(range(count - 20, count + 1)), LOAD_SECONDS_MAX)
                assert all(has(range(first, count, count // 500)) for first in range(1, 21))
                show(f"a job's table of {megabytes // self.divisor} MB", peak_memory(cluster))


def database() -> Postgres:
    postgres = Postgres("track_commit_timestamp=on", "autovacuum=off")
    postgres.sql(ACCOUNTS)
    return postgres


def fill(postgres: Postgres, count: int) -> None:
    rows = f"SELECT n, 1, 0, rpad('', {ROW_BYTES}, md5(n::text)) FROM generate_series(1, {count}) n"
    postgres.sql(f"INSERT INTO pgbench_accounts {rows}")


def wait_until_idle(cluster: SourceCluster, count: int) -> None:
    cluster.feed("changes", lambda row: row["cursor"] == count and row["lag_records"] == 0)


def seconds_of_pg_recvlogical(postgres: Postgres) -> float:
    command = [
        f"{postgres.programs}/pg_recvlogical",
        "-d",
        postgres.url,
        "--slot=probe",
        "--start",
        "--no-loop",
    ]
    command += ["-o", "proto_version=1", "-o", "publication_names=lovebird_changes"]
    command += [f"--endpos={postgres.sql('SELECT pg_current_wal_lsn()')}", f"--file={postgres.folder}/probe"]
    began = time.monotonic()
    run(*command, seconds=LOAD_SECONDS_MAX)
    return time.monotonic() - began


def peak_memory(cluster: SourceCluster) -> str:
    return f"the node peaks at {cluster.processes[1].peak_mib()} MiB"


def show(figure: str, measured: str) -> None:
    print(f"{figure:45} {measured}", flush=True)


def main() -> None:
    rows = ["backlog", "delay", "source-memory", "job-memory"]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("build", type=Path, help="the folder with test-program, such as target/release")
    parser.add_argument("tool", type=Path, help="the tool lovebird")
    parser.add_argument("--only", nargs="+", choices=rows, default=rows)
    parser.add_argument("--smoke", action="store_true", help="only check that the benchmark works")
    options = parser.parse_args()
    benchmark = Benchmark(program("pgbench", options.build), options.tool, 100 if options.smoke else 1)
    if "backlog" in options.only:
        benchmark.backlog(1)
        benchmark.backlog(3)
    if "delay" in options.only:
        benchmark.delay()
    if "source-memory" in options.only:
        benchmark.source_memory(100)
        benchmark.source_memory(1000)
    if "job-memory" in options.only:
        benchmark.job_memory(200)
        benchmark.job_memory(2000)


if __name__ == "__main__":
    main()

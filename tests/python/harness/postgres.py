"""A PostgreSQL server on loopback. It is Debian's, unless LOVEBIRD_POSTGRES names another installation."""

import json
import os
import signal
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from .ports import HOST, Ports, port_of
from .processes import Process, attempt, log_ends, run
from .waiting import until

# PostgreSQL refuses to run as root.
SERVER_USER = 65534 if os.geteuid() == 0 else None

# A start may have to recover from a crash, and a statement may write gigabytes or wait for a lock.
START_SECONDS = 180
STATEMENT_SECONDS = 3600

INITDB_OPTIONS = "-N --auth=trust --username=test --locale=C -E UTF8"


class Postgres(ExitStack):
    """A running server with logical replication. The settings are further lines of `postgresql.conf`.

    A standby has the installation and the settings of its primary, and uses the slot `standby` there.
    """

    def __init__(
        self, *settings: str, installation: Path | None = None, standby_of: "Postgres | None" = None
    ) -> None:
        super().__init__()
        usual = os.environ.get("LOVEBIRD_POSTGRES") or max(Path("/usr/lib/postgresql").iterdir())
        self.programs: Path = standby_of.programs if standby_of else Path(installation or usual) / "bin"
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.log = self.folder / "postgres.log"
        self.ports = self.enter_context(Ports())
        self.port = port_of(self.ports.reserve())
        self.url: str = f"postgres://test@{HOST}:{self.port}/postgres"
        # No `with` block has begun yet that would clean up after a failure.
        try:
            if SERVER_USER:
                os.chown(self.folder, SERVER_USER, -1)
            if standby_of:
                options = "--no-sync --checkpoint=fast --write-recovery-conf --create-slot --slot=standby"
                self.shell(f"{self.programs}/pg_basebackup -D data -d {standby_of.url} {options}")
            else:
                self.shell(f"{self.programs}/initdb data {INITDB_OPTIONS}")
            self.configure("wal_level=logical", *settings)
            self.start()
        except BaseException:
            self.close()
            raise

    @property
    def version(self) -> int:
        """The major version."""
        return int((self.folder / "data/PG_VERSION").read_text())

    def configure(self, *settings: str) -> None:
        """Adds lines to `postgresql.conf`, for the next start or reload."""
        with (self.folder / "data/postgresql.conf").open("a") as file:
            print(*settings, sep="\n", file=file)

    def shell(self, line: str) -> None:
        """Runs a command as the server's user, in the folder that has `data`."""
        run("sh", "-ec", line, cwd=self.folder, user=SERVER_USER, seconds=START_SECONDS)

    def start(self) -> None:
        command = [self.programs / "postgres", "-D", "data", "-h", HOST, "-k", "", "-p", self.port]
        self.process = Process(*command, log=self.log, cwd=self.folder, user=SERVER_USER)
        # After SIGKILL, the server's children and its shared memory would be left behind.
        self.callback(self.process.stop, signal.SIGQUIT, START_SECONDS)

        def is_ready() -> bool:
            assert self.process.poll() is None, f"PostgreSQL has ended\n{log_ends(self.folder)}"
            return attempt(self.programs / "pg_isready", "-d", self.url).returncode == 0

        until("PostgreSQL runs", is_ready, START_SECONDS)

    def stop(self, how: signal.Signals = signal.SIGQUIT) -> None:
        """By default, the server ends without a checkpoint. The next start recovers as after a crash."""
        self.process.stop(how, START_SECONDS)

    def sql(self, statements: str) -> str:
        return run(
            self.programs / "psql", "-XqAt", self.url, "-c", statements, seconds=STATEMENT_SECONDS
        ).strip()

    def rows(self, table: str) -> list[Any]:
        return [json.loads(line) for line in self.sql(f"SELECT to_json(t) FROM {table} t").splitlines()]

    def pgbench(self, *arguments: str) -> Process:
        command = [self.programs / "pgbench", *arguments, self.url]
        return self.enter_context(Process(*command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))

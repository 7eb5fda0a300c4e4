"""Runs commands and processes. The parts of a command may be paths or numbers as well as strings."""

import os
import re
import signal
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from .waiting import PATIENCE_SECONDS

# These variables steer the tests. A node refuses to start with a `LOVEBIRD_` variable that it does not know.
STEERING = {f"LOVEBIRD_{it}" for it in ("NEWER_POSTGRES", "POSTGRES", "RESTORE_POINTS", "SECONDS", "SEED")}


def without_steering(options: dict[str, Any]) -> dict[str, Any]:
    environment = os.environ if options.get("env") is None else options["env"]
    return options | {"env": {name: value for name, value in environment.items() if name not in STEERING}}


def attempt(
    *command: object, stdin: str = "", seconds: float = PATIENCE_SECONDS, **options: Any
) -> subprocess.CompletedProcess[str]:
    """Runs a command to its end, whatever its exit code. The options are those of `subprocess.run`."""
    arguments = [str(part) for part in command]
    options = without_steering(options)
    return subprocess.run(
        arguments, input=stdin, capture_output=True, text=True, timeout=seconds, check=False, **options
    )


def run(*command: object, fails: bool = False, **options: Any) -> str:
    """Returns the output of a command that must succeed, or the error of one that must fail."""
    done = attempt(*command, **options)
    assert (done.returncode != 0) == fails, done
    return done.stderr if fails else done.stdout


class Process(subprocess.Popen[bytes]):
    """A process that is killed at the end of its `with` block. The options are those of `subprocess.Popen`.

    Its output is added to the file `log`, if there is one. Its input is a pipe that ends with this program,
    so a node with `--until-stdin-ends` does not outlive a test that is killed.
    With `process_group=0`, `close` also kills the children of the process.
    """

    def __init__(self, *command: object, log: Path | None = None, **options: Any) -> None:
        self.has_own_group = options.get("process_group") == 0
        with ExitStack() as files:
            output = files.enter_context(log.open("ab")) if log else None
            usual: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": output, "stderr": output}
            super().__init__([str(part) for part in command], **usual | without_steering(options))

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Kills the process if it still runs, and waits for its end."""
        # Once a process has been waited for, its id may belong to another one.
        if self.has_own_group and self.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(self.pid, signal.SIGKILL)
        self.kill()
        super().__exit__(None, None, None)

    def stop(self, how: signal.Signals = signal.SIGTERM, seconds: float = PATIENCE_SECONDS) -> int:
        """Asks the process to end, and returns its exit code."""
        try:
            self.send_signal(how)
            return self.wait(seconds)
        finally:
            self.close()

    def proc(self, name: str) -> Path:
        """A file or folder in which Linux describes the process."""
        return Path(f"/proc/{self.pid}/{name}")

    def peak_mib(self) -> int:
        """The most memory that the process has had."""
        return int(re.findall(r"VmHWM:\s*(\d+)", self.proc("status").read_text())[0]) // 1024


def log_ends(folder: Path, lines: int = 30) -> str:
    """The last lines of each log in a folder, to explain a failure."""
    report = []
    for log in sorted(folder.glob("*.log")):
        report += [f"-- {log.name}", *log.read_text(errors="replace").splitlines()[-lines:]]
    return "\n".join(report)

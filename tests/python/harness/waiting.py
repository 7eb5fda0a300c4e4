"""Waits for conditions."""

import time
from collections.abc import Callable
from typing import TypeVar

# How long a test waits for anything, unless it says otherwise.
PATIENCE_SECONDS = 60

# The pauses between attempts double. So a short wait ends promptly, and a long one costs little.
FIRST_PAUSE_SECONDS = 0.02
LONGEST_PAUSE_SECONDS = 0.2

T = TypeVar("T")


def until(what: str, look: Callable[[], T | None], seconds: float = PATIENCE_SECONDS) -> T:
    """Returns the first true result of `look`. A server that refuses or drops the connection is asked again.

    Any other exception ends the wait, also a failed assertion.
    """

    def attempt() -> T:
        if found := look():
            return found
        raise NotYet(f"the last result was {found!r}")

    try:
        return eventually(attempt, seconds, (NotYet, ConnectionError))
    except (NotYet, ConnectionError) as error:
        raise AssertionError(f"gave up waiting until {what}: {error}") from None


class NotYet(AssertionError):
    """An attempt has failed in a way that time may mend."""


def eventually(
    attempt: Callable[[], T],
    seconds: float = PATIENCE_SECONDS,
    passing: tuple[type[Exception], ...] = (AssertionError, ConnectionError),
) -> T:
    """Repeats `attempt` while it raises a passing error. Returns its result, or raises its last error."""
    deadline = time.monotonic() + seconds
    pause = FIRST_PAUSE_SECONDS
    while True:
        try:
            return attempt()
        except passing:
            if time.monotonic() > deadline:
                raise
        time.sleep(pause)
        pause = min(2 * pause, LONGEST_PAUSE_SECONDS)

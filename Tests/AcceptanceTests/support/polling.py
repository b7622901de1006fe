"""Waits for a condition by polling.

`until` raises `TimedOut`, which the test runner may retry. Write `assert poll(...)` if missing the deadline is a fault.
"""

import contextlib
import time

from support.server import PATIENCE, TimedOut


def poll(probe, *, accept=bool, seconds=PATIENCE, interval=0.02, ignoring=()):
    """Calls `probe` until `accept` is true for its result, and returns whether that happened within `seconds`.

    An exception of a type in `ignoring` counts as a failed attempt.
    """
    deadline = time.monotonic() + seconds
    while True:
        with contextlib.suppress(*ignoring):
            if accept(probe()):
                return True
        if time.monotonic() > deadline:
            return False
        time.sleep(interval)


def until(probe, description="the condition", *, seconds=PATIENCE, error=TimedOut, **options):
    """Returns the first result that `poll` accepts, or raises `error` with `description` and the last result.

    `description` may be a function, which is called only after the deadline has passed.
    """
    result = None

    def attempt():
        nonlocal result
        result = probe()
        return result

    if not poll(attempt, seconds=seconds, **options):
        text = description() if callable(description) else description
        raise error(f"Waited {seconds:g} s for: {text}\nLast result: {result!r}")
    return result

"""Runs stages as soon as their prerequisites allow, prints progress, and stops them after an interruption."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Iterator, Sequence

from .stage import ROOT, Result, Stage

PROGRESS_SECONDS = 20
CLEANUP_SECONDS = 30
"""The time that an interrupted stage has to stop its servers."""
RETRIES_MAX = 20
"""More timeouts than this are not explained by a busy machine, so no test is retried."""

_running: dict[str, subprocess.Popen[bytes]] = {}
_starting = threading.Lock()
"""Held while a process starts, and permanently after `stop_all`."""


def run(plan: Sequence[Stage]) -> None:
    """Returns when all stages have ended. Prerequisites that are not in `plan` count as passed."""
    ended = {stage.name: threading.Event() for stage in plan}
    by_name = {stage.name: stage for stage in plan}

    def run_when_ready(stage: Stage) -> None:
        try:
            for name in {*stage.needs, *stage.after} & ended.keys():
                ended[name].wait()
            if missing := [name for name in stage.needs if name in by_name and by_name[name].code != 0]:
                say(f"{stage.name}: not run because {' and '.join(missing)} did not pass")
            else:
                _run_stage(stage)
        finally:
            ended[stage.name].set()

    for stage in plan:
        threading.Thread(target=run_when_ready, args=(stage,), daemon=True).start()
    for event in ended.values():
        while not event.wait(PROGRESS_SECONDS):
            say("running: " + ", ".join(stage.progress() for stage in plan if stage.name in _running))


def _run_stage(stage: Stage) -> None:
    say(f"{stage.name}: started" + ("" if stage.is_live else f", logging to {os.path.relpath(stage.log, ROOT)}"))
    try:
        with _starting:
            process = _running[stage.name] = stage.start()
        stage.finish(process)
    except Exception:
        traceback.print_exc()
        stage.code = stage.code or 1
    _running.pop(stage.name, None)
    say(f"{stage.name}: {'passed' if stage.code == 0 else 'FAILED'} after {clock(stage.seconds)}")


def stop_all() -> None:
    """Ends the running stages and starts no more. SIGINT comes first, so that pytest stops its servers."""
    _starting.acquire()
    for number in (signal.SIGINT, signal.SIGKILL):
        for process in list(_running.values()):
            with contextlib.suppress(ProcessLookupError):
                (os.killpg if os.getpgid(process.pid) == process.pid else os.kill)(process.pid, number)
        deadline = time.monotonic() + CLEANUP_SECONDS
        while _running and time.monotonic() < deadline:
            time.sleep(0.05)


def retry_timeouts(plan: Sequence[Stage]) -> list[Result]:
    """Retries the tests of the stages whose only failures are timeouts, and returns those that then passed."""
    timed_out = [stage for stage in plan if stage.only_timed_out]
    if sum(len(stage.failures) for stage in timed_out) > RETRIES_MAX:
        return []
    for stage in timed_out:
        again = stage.again()
        run([again])
        results = {test.name: test for test in again.tests}
        for test in stage.failures:
            if (result := results.get(test.name)) and result.outcome == "passed":
                test.outcome, test.operations = "retried", result.operations
            elif result:
                test.output += f"\nThe retry did not pass either:\n{result.output}"
        if again.code == 0 and not stage.failures:
            stage.code = 0
    return [test for stage in timed_out for test in stage.tests if test.outcome == "retried"]


@contextlib.contextmanager
def cpu_load(count: int) -> Iterator[None]:
    """Runs `count` busy loops, which end with this process."""
    loops = [subprocess.Popen(["sh", "-c", "while kill -0 $PPID; do :; done"], start_new_session=True)
             for _ in range(count)]
    try:
        yield
    finally:
        for loop in loops:
            loop.kill()
            loop.wait()


def say(line: str) -> None:
    # One write keeps the lines of concurrent stages apart.
    sys.stdout.write(f"{time.strftime('%H:%M:%S')} {line}\n")
    sys.stdout.flush()


def clock(seconds: float) -> str:
    return f"{seconds:.0f} s" if seconds < 120 else f"{seconds / 60:.1f} min"

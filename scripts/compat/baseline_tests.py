"""Extracts the baseline commit's single-server acceptance tests from Git and runs them against a given binary."""

from __future__ import annotations

import fnmatch
import os
import pathlib
import re
import signal
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass

from releases import RELEASES
from verdicts import Observation

BASELINES = tuple(RELEASES[version] for version in ("0.3.0", "0.2.0", "0.2.0-pre"))
"""The released commits that can be compared with, newest first."""
HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[1]
EXCLUDED_FILES = (
    # These need several processes that form a cluster. Tests/AcceptanceTests/cluster is not searched at all.
    "test_member_*.py", "test_helm.py",
    # These read the sources, or compare a response with a source file.
    "test_openapi.py", "test_alerts.py",
)
EXCLUDED_TESTS = ("test_pages.py::test_what_a_page_shows_works_as_it_stands[docs/membership.md]",)
WORKERS = 6


class CannotRun(Exception):
    """The comparison could not be made, so there is no result."""


def extract(baseline: str, tree: pathlib.Path) -> pathlib.Path:
    """Writes the baseline commit, without its Swift sources, to `tree` and returns the directory of its tests."""
    archive = subprocess.run(["git", "archive", baseline], cwd=ROOT, capture_output=True)
    if archive.returncode != 0:
        raise CannotRun(f"Cannot read commit {baseline}: {archive.stderr.decode().strip()}\n"
                        "If this is a shallow clone, run `git fetch --unshallow`.")
    tree.mkdir()
    subprocess.run(["tar", "-x", "-C", tree, "--exclude=*.swift"], input=archive.stdout, check=True)
    (tree / ".venv").symlink_to(sys.prefix)
    tests = tree / "Tests/AcceptanceTests"
    # Releases before 0.3.0 look only for the full browser, which `make deps-ci` does not install.
    browser = tests / "chromium.py"
    source = browser.read_text(encoding="utf-8").replace('"chromium-browser"', '"chromium-headless-shell"')
    browser.write_text(source, encoding="utf-8")
    return tests


def single_server_files(tests: pathlib.Path) -> list[str]:
    paths = [*tests.glob("test_*.py"), *tests.glob("sql/test_*.py")]
    names = sorted(str(path.relative_to(tests)) for path in paths)
    return [name for name in names if not any(fnmatch.fnmatch(name, pattern) for pattern in EXCLUDED_FILES)]


def set_timeout(tests: pathlib.Path, seconds: int) -> None:
    """Changes how long the tests wait for the server, which is 120 s in the baseline commit."""
    file = tests / "server.py"
    source = re.sub(r"(?m)^PATIENCE = \d+$", f"PATIENCE = {seconds}", file.read_text(encoding="utf-8"))
    file.write_text(source, encoding="utf-8")


def loopback_only(command: Sequence[str]) -> list[str]:
    """Wraps `command` in a new network namespace. The command does not start if the namespace cannot be created.

    The baseline's stored-data tests open stores that have an active webhook to an external host name.
    """
    user = [] if os.geteuid() == 0 else ["--map-current-user", "--keep-caps"]
    script = 'PATH="$PATH:/usr/sbin:/sbin" ip link set lo up && exec "$@"'
    return ["unshare", "--net", *user, "sh", "-c", script, "sh", *command]


@dataclass
class Runner:
    """Runs pytest in `tests`, the directory that `extract` returned."""

    tests: pathlib.Path
    binary: pathlib.Path
    expected_differences: pathlib.Path
    seed: int
    workers: int = WORKERS

    def run(self, selection: Sequence[str], output: pathlib.Path) -> list[Observation]:
        """Runs the tests that the pytest arguments in `selection` name. `output` is a new directory for the results."""
        output.mkdir(parents=True)
        # Arguments go in a file because a test ID can exceed the length limit of a command-line argument.
        arguments = output / "arguments.txt"
        deselected = [f"--deselect=Tests/AcceptanceTests/{test}" for test in EXCLUDED_TESTS]
        arguments.write_text("\n".join([*deselected, *selection]), encoding="utf-8")
        command = [
            sys.executable, "-m", "pytest", "-q", "--tb=short", "--show-capture=no", "-r", "N",
            # Only this policy deletes a test's files when it ends. A whole run would leave about 80 GB.
            f"--rootdir={self.tests.parents[1]}", "-o", "tmp_path_retention_policy=failed",
            f"--basetemp={self.tests.parents[2] / 'tmp'}",
            "-p", "no:cacheprovider", "-p", "xdist", "-p", "pool", "-p", "timeouts_plugin",
            "-p", "baseline_plugin",
            "-n", str(self.workers), "--dist", "loadgroup", "--no-loadscope-reorder",
            f"--expected-differences={self.expected_differences}", f"--observations={output}", f"@{arguments}"]
        log = output / "pytest.log"
        code = self._wait(loopback_only(command), log)
        text = log.read_text(encoding="utf-8", errors="replace")
        observations = [
            Observation.from_json(line)
            for file in output.glob("*.jsonl") for line in file.read_text(encoding="utf-8").splitlines()]
        # A crashed worker or a module that cannot be imported leaves tests without an observation.
        incomplete = re.search(r"crashed while running|ERROR collecting", text)
        if incomplete or not observations or code != int(any(observation.error for observation in observations)):
            raise CannotRun(f"The baseline tests did not run to completion (exit code {code}):\n{text[-4000:]}")
        return observations

    def _wait(self, command: Sequence[str], log: pathlib.Path) -> int:
        with log.open("wb") as file, subprocess.Popen(
                command, cwd=self.tests, env=self._environment(), stdin=subprocess.DEVNULL, stdout=file,
                stderr=subprocess.STDOUT, start_new_session=True) as process:
            try:
                return process.wait()
            except KeyboardInterrupt:
                # After SIGINT, pytest's fixtures stop the servers that they started.
                os.killpg(process.pid, signal.SIGINT)
                process.wait()
                raise

    def _environment(self) -> dict[str, str]:
        tree = self.tests.parents[1]
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("MILLRACE_", "PYTEST_"))}
        # The baseline's client, connectors and scripts take precedence over the current ones.
        path = [
            HERE, tree / "Tests", tree / "clients/python/src", tree / "connectors/src", tree / "scripts", HERE.parent]
        return {
            **inherited, "MILLRACE_BINARY": str(self.binary), "MILLRACE_SEED": str(self.seed),
            "PYTHONPATH": os.pathsep.join(map(str, path)), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

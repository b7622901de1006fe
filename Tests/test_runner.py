"""Tests the test runner: it distinguishes timeouts from faults, and selects tests by name or by change."""

import json
import pathlib
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator

import pytest

import pool
import ports
import selection
from suite import long_plan, plans, scheduler
from suite.report import report
from suite.stage import PYTEST, ROOT, SWIFT_TEST, Stage


@pytest.fixture
def folder(monkeypatch: pytest.MonkeyPatch) -> Iterator[pathlib.Path]:
    """Inside of the repository: names of tests begin there."""
    (ROOT / ".build").mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=ROOT / ".build") as made:
        monkeypatch.setattr("suite.stage.RESULTS", pathlib.Path(made))
        yield pathlib.Path(made)


def ended(folder: pathlib.Path, source: str, *options: str) -> tuple[int, Stage]:
    """The exit code of a run with one file of tests, and its stage."""
    file = folder / "test_it.py"
    file.write_text(f"import pathlib\nfolder = pathlib.Path({str(folder)!r})\n{source}")
    stage = Stage("it", [*PYTEST, *options, str(file)])
    scheduler.run([stage])
    return report([stage], 1), stage


@pytest.mark.parametrize("name", ["a.py::test", "a.py::test[x]", "a.py::test[b@c]"])
def test_a_failed_test_is_found_again_by_its_name(name: str) -> None:
    assert pool.without_groups(name) == pool.without_groups(f"{name}@erlang_a") == name


FAILS_ONCE = """
import os, signal, socket, subprocess, sys, pytest
from timeouts import TimedOut
def is_first(name="ran"):
    return not (folder / name).exists() and not (folder / name).touch()
def server(script):
    (folder / "millrace").exists() or (folder / "millrace").symlink_to("/bin/sh")
    return subprocess.Popen([folder / "millrace", "-c", f"ulimit -c 0; {script}", "serve"])
"""


def test_a_test_that_ran_out_of_time_is_retried_and_named(folder, capsys):
    code, stage = ended(folder, FAILS_ONCE + """
@pytest.mark.parametrize("text", ["[" * 200_000])
def test_helper(text):
    if is_first("helper"): raise TimedOut("not yet")
def test_socket():
    near, far = socket.socketpair()
    near.settimeout(0.001)
    if is_first("socket"): near.recv(1)
def test_process():
    if is_first("process"): subprocess.run(["sleep", "60"], timeout=0.001)
def test_after_a_deliberate_kill():
    killed = server("exec sleep 60")
    killed.kill()
    killed.wait()
    if is_first("kill"): raise TimedOut()
def test_good(): pass
""", "-n", "1")
    said = capsys.readouterr().out
    assert code == 0 and "5 passed, 0 failed, 0 skipped" in said
    retried = said.partition("== Retried tests")[2]
    assert "test_it.py::test_helper" in retried and "test_it.py::test_socket" in retried and "test_good" not in retried
    assert "not yet" in stage.log.read_text() and "4 passed" in (folder / "it-again.log").read_text()


def test_no_other_failure_is_retried(folder):
    code, stage = ended(folder, FAILS_ONCE + """
def test_wrong_value(): assert 6 * 7 == 43, "TimedOut: timed out, TimeoutError"
def test_reset(): raise ConnectionResetError()
def test_timeout_while_cleaning_up():
    try: assert False
    finally: raise TimedOut()
@pytest.fixture
def leaking():
    yield
    assert False, "a descriptor leaked"
def test_timeout_and_leak(leaking): raise TimedOut()
def test_unnoticed_crash(): server("kill -ILL $$").wait()
@pytest.mark.parametrize("script", ["kill -SEGV $$", "kill -KILL $$", "exit 1"])
def test_timeout_after_a_crash(script):
    server(script).wait()
    raise TimedOut()
def test_only_a_timeout(): raise TimedOut()
@pytest.fixture(scope="module")
def shared(): return server("sleep 0.1; exit 1")
def test_loses_the_shared_server(shared): shared.wait()
def test_timeout_without_the_shared_server(shared): raise TimedOut()
""")
    assert code == 1 and not (folder / "it-again.log").exists()
    assert [test.name.partition("::")[2] for test in stage.tests if test.outcome == "passed" or test.timed_out] == [
        "test_only_a_timeout", "test_loses_the_shared_server"]
    assert len(stage.failures) == 10 and "crashed with SIGILL" in stage.failures[4].output


def test_a_second_timeout_fails_the_run_and_shows_why(folder, capsys):
    code, _ = ended(folder, FAILS_ONCE + "def test_hangs(): raise TimedOut('first' if is_first() else 'second wait')\n")
    said = capsys.readouterr().out
    assert code == 1 and "0 passed, 1 failed" in said and "TimedOut: second wait" in said and "Retried" not in said


def test_the_report_ends_with_the_name_seed_and_error_of_a_failure(folder, capsys):
    ended(folder, "def test_bad():\n    print('SEED=17')\n    assert 6 * 7 == 43, 'the sum is wrong'\n")
    name, error, *_ = capsys.readouterr().out.splitlines()[-5:]
    assert name.endswith("test_it.py::test_bad (SEED=17)")
    assert error == "  AssertionError: the sum is wrong"


@pytest.mark.parametrize("source", ["import nothing_of_this_name\n", "import os\ndef test_end(): os._exit(0)\n"])
def test_a_run_that_breaks_off_has_not_passed(folder, source):
    assert ended(folder, source)[0] == 1


@pytest.mark.parametrize("end", ["os._exit(1)", "raise KeyboardInterrupt"])
def test_a_run_that_breaks_off_after_a_timeout_is_not_retried(folder: pathlib.Path, end: str) -> None:
    code, _ = ended(folder, f"""
import os
def test_slow(): raise TimeoutError()
def test_end(): {end}
""")
    assert code == 1 and not (folder / "it-again.log").exists()


def test_a_run_that_cannot_begin_is_not_judged_by_the_one_before(folder: pathlib.Path) -> None:
    ended(folder, "def test_bad(): assert False\n")
    (folder / "conftest.py").write_text("import nothing_of_this_name\n")
    code, stage = ended(folder, "def test_bad(): pass\n")
    assert code == 1 and stage.tests == []


def test_a_retry_has_the_seed_of_the_first_run(folder: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("SEED", raising=False)
    monkeypatch.delenv("MILLRACE_SEED", raising=False)
    code, _ = ended(folder, """
from support.server import drawn_seed
def test_bad():
    (folder / f"seed-{drawn_seed()}").touch()
    if len(list(folder.glob("seed-*"))) == 1: raise TimeoutError()
""")
    assert code == 1 and "1 failed" in (folder / "it-again.log").read_text()


def test_rounds_count_how_often_a_test_failed_and_give_no_second_chance(folder, capsys):
    file = folder / "test_it.py"
    file.write_text(f"import os\ndef test_once(): os.rmdir({str(folder / 'luck')!r})\ndef test_good(): pass\n")
    (folder / "luck").mkdir()
    plan = plans.rounds([Stage("made", ["true"]), Stage("it", [*PYTEST, str(file)], ["made"])], 3)
    assert [(stage.name, stage.after) for stage in plan][::3] == [("made", ()), ("it-3", ["it-1"])]
    scheduler.run(plan)
    assert report(plan, 1, times=3) == 1
    said = capsys.readouterr().out
    assert "4 passed, 2 failed" in said and "again" not in said
    assert said.partition("in 3 rounds\n")[2].split()[0] == "2"


@pytest.mark.parametrize("ending", [signal.SIGINT, signal.SIGTERM])
def test_a_run_that_is_broken_off_clears_up_and_begins_nothing_more(folder, ending):
    file = folder / "test_it.py"
    file.write_text(f"""
import pathlib, time, pytest
folder = pathlib.Path({str(folder)!r})
@pytest.fixture
def server():
    yield
    (folder / "cleared").touch()
def test_long(server):
    (folder / "began").touch()
    time.sleep(600)
""")
    runner = subprocess.Popen([sys.executable, "-c", f"""
import pathlib, sys, tests, suite.stage
from suite.stage import PYTEST, Stage
suite.stage.RESULTS = pathlib.Path({str(folder)!r})
tests.plans.quick = lambda: [
    Stage("it", [*PYTEST, {str(file)!r}]),
    Stage("next", ["touch", {str(folder / "next")!r}], after=["it"])]
sys.exit(tests.main())"""], cwd=ROOT / "scripts")
    while not (folder / "began").exists():
        assert runner.poll() is None
        time.sleep(0.05)
    runner.send_signal(ending)
    assert runner.wait(120) == 130
    assert (folder / "cleared").exists() and not (folder / "next").exists()


def test_a_held_port_is_free_for_its_server_alone_also_after_that_has_gone() -> None:
    port, holder = ports.held_port()
    with holder:
        for _ in range(2):
            assert ports.holder_of(port) is None
            with socket.create_server(("127.0.0.1", port)), socket.create_connection(("127.0.0.1", port)):
                pass


def test_a_name_finds_its_tests():
    assert selection.named("a name finds").python == ["Tests/test_runner.py::test_a_name_finds_its_tests"]
    assert selection.named("test_runner").python == ["Tests/test_runner.py"]
    assert selection.named("an unknown room is caught").python == [
        "Tests/test_tidy.py::TidyTests::test_an_unknown_room_is_caught"]
    assert selection.named("Base64Tests").swift == [r"^WireTests\..*/Base64Tests\.swift:"]
    assert selection.named("arbitrary bytes round-trip").swift and not selection.named("no test has this name").swift


def test_a_change_finds_the_tests_that_lean_on_it():
    found = selection.touched(["Sources/Membership/Swim/Swim.swift", "Tests/AcceptanceTests/support/receiver.py"])
    assert {"^MembershipTests\\.", "^CommandTests\\."} <= set(found.swift) and "^WireTests\\." not in found.swift
    assert "Tests/AcceptanceTests/webhooks/test_webhooks.py" in found.python
    assert "Tests/AcceptanceTests/transport/test_tls.py" not in found.python


@pytest.mark.parametrize("file, test", [
    ("deploy/prometheus/millrace.rules.yaml", "test_alerts"), ("docs/monitoring.md", "test_alerts"),
    ("clients/erlang/rebar.config", "test_erlang_client"), ("Tests/faults/conftest.py", "test_stores"),
    ("Tests/contract_hooks.py", "test_contract"), ("Tests/requirements.txt", "test_scenarios"),
    ("Package.resolved", "test_append"), ("Sources/Engine/Core/Cluster/PeerCall.swift", "test_processes")])
def test_a_file_that_nobody_imports_finds_its_tests(file, test):
    assert test in [path.stem for path in selection.python_tests(file)]


@pytest.mark.parametrize("file", ["deploy/helm/millrace/values.yaml", "deploy/nats/nats-server.conf"])
def test_deployment_tests_run_after_a_change_and_in_the_long_suite_only(file):
    changed = [str(path.relative_to(ROOT)) for path in selection.python_tests(file)]
    [stage] = [stage for stage in plans.selected(selection.Selection(python=changed)) if stage.name == "deploy"]
    assert "Tests/deploy/test_helm_release.py" in stage.command and stage.environment["MILLRACE_LONG"] == "1"
    assert any("Tests/deploy" in stage.command for stage in long_plan.plan([]))
    assert not any("Tests/deploy" in stage.command for stage in [*plans.quick(), *plans.ci()])


def test_the_long_suite_checks_invariants_except_where_it_measures():
    checked = {stage.name for stage in long_plan.plan([]) if stage.environment.get("MILLRACE_CHECK_INVARIANTS") == "1"}
    assert checked == {
        "minio-short", "seaweedfs-short",
        "features", "storage", "sql", "clients", "composition", "api", "connectors", "transport", "cluster", "any-node",
        "postgres-18", "mysql-8", "mysql-9", "minio", "seaweedfs", "faults", "contract"}


def test_the_tests_in_swift_are_read_from_their_own_report(folder):
    stage = Stage("swift", SWIFT_TEST)

    def event(kind: str, name: str, at: float, **more: object) -> str:
        payload = {"kind": kind, "testID": f"WireTests.Suite/`{name}`()/File.swift:1:2", "instant": {"absolute": at},
                   "messages": [{"symbol": "fail", "text": "6 is not 7"}], **more}
        return json.dumps({"kind": "event", "payload": payload}, ensure_ascii=False)

    stage.results.write_text("\n".join([
        event("testStarted", "one\u2028line", 1), event("testEnded", "one\u2028line", 3),
        event("testStarted", "fails", 1), event("issueRecorded", "fails", 1, issue={"isKnown": False}),
        event("testEnded", "fails", 2), event("testStarted", "traps", 2)]) + "\n", encoding="utf-8")
    stage.tests = list(stage.read())
    found = {test.name: test for test in stage.tests}
    assert [test.outcome for test in found.values()] == ["passed", "failed", "failed"]
    assert found["WireTests.Suite/`one\u2028line`()"].seconds == 2
    assert "6 is not 7" in found["WireTests.Suite/`fails`()"].output
    assert "in the middle" in found["WireTests.Suite/`traps`()"].output and not stage.is_complete
    assert not any(test.timed_out for test in stage.tests)
    stage.results.write_text(json.dumps({"kind": "event", "payload": {"kind": "runEnded"}}) + "\n")
    assert list(stage.read()) == [] and stage.is_complete


def test_a_swift_test_that_hangs_is_killed_and_named(folder, monkeypatch):
    payload = {"kind": "testStarted", "testID": "WireTests.Suite/hangs()/File.swift:1:2", "instant": {"absolute": 1}}
    stage = Stage("swift", SWIFT_TEST)
    stage.results.write_text(json.dumps({"kind": "event", "payload": payload}) + "\n")
    monkeypatch.setattr("suite.stage.SWIFT_SILENCE_SECONDS_MAX", 0.1)
    stage.finish(subprocess.Popen(["sleep", "600"], start_new_session=True))
    assert stage.code == -signal.SIGKILL and not stage.only_timed_out
    assert [test.name for test in stage.failures] == ["WireTests.Suite/hangs()"]
    assert "No test made progress" in stage.failures[0].output

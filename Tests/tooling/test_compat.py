"""`make compat-test` waives exactly the listed differences and reports all others."""

import pytest

import baseline_tests
import compare as compat
import expected_differences
import swift_api
from verdicts import judge_api, judge_tests

HELPER = """\
def check_message(actual, expected):
    assert actual == expected
"""
TESTS = """\
from helper import check_message
def test_compound():
    status, text = 500, "new"
    assert text == "old" and status == 400
    assert status == 401
def test_helper():
    check_message("new", "old")
    check_message("new", "older")
def test_loop():
    while True:
        assert "ready" in "started"
def test_unchanged():
    assert True
def test_parses():
    "listening on 1".index("bound to")
def test_expects_a_failure():
    import pytest
    with pytest.raises(AssertionError):
        check_message("a", "b")
"""


@pytest.fixture
def compare(tmp_path, monkeypatch):
    """Runs a small baseline, which needs no server, with the given list of expected differences."""
    monkeypatch.setattr(baseline_tests, "loopback_only", list)
    directory = tmp_path / "Tests/AcceptanceTests"
    directory.mkdir(parents=True)
    (directory.parent / "pool.py").touch()
    (directory / "helper.py").write_text(HELPER)

    def run(listed, source=TESTS, workers=0):
        (directory / "test_old.py").write_text(source)
        (tmp_path / "list.txt").write_text(listed)
        entries = expected_differences.parse(listed)
        for entry in entries:
            if entry.kind == "replace":
                expected_differences.apply_replacement(entry, directory)
        runner = baseline_tests.Runner(directory, tmp_path / "unused", tmp_path / "list.txt", seed=1, workers=workers)
        observations = runner.run(["test_old.py"], tmp_path / "results")
        return judge_tests(compat.retry_timeouts(runner, observations, entries, tmp_path / "retry"), entries)

    return run


def test_one_run_reports_every_difference_as_a_valid_entry(compare):
    unlisted = compare("", workers=1).unlisted
    report = "\n".join(difference.as_entry() for difference in unlisted)
    assert "assert 500 == 400" in report
    assert [entry.target for entry in expected_differences.parse(report.replace("REASON", "message-text"))] == [
        "test_old.py:4/1", "test_old.py:4/2", "test_old.py:5", "test_old.py:7>helper.py:2", "test_old.py:8>helper.py:2",
        "test_old.py::test_loop", "test_old.py::test_parses"]


def test_an_entry_waives_nothing_else_and_unused_entries_are_reported(compare):
    verdict = compare("""
        message-text assert test_old.py:4/1
        message-text assert test_old.py:7>helper.py:2
        message-text replace test_old.py:15 "bound to" "listening on"
        corrected-result test test_old.py::test_loop
        message-text assert test_old.py:13
        console-page test test_old.py::test_unchanged
        added-field assert test_old.py:99
    """)
    assert [found.target for found in verdict.unlisted] == [
        "test_old.py:4/2", "test_old.py:5", "test_old.py:8>helper.py:2"]
    assert [entry.target for entry in verdict.obsolete] == ["test_old.py:13", "test_old.py::test_unchanged"]
    assert [entry.target for entry in verdict.unreached] == ["test_old.py:99"]


@pytest.mark.parametrize("source", ["import missing\n", "import os\ndef test_exit(): os._exit(0)\n", ""])
def test_an_incomplete_run_has_no_verdict(compare, source):
    with pytest.raises(baseline_tests.CannotRun):
        compare("", source, workers=int("_exit" in source))


@pytest.mark.parametrize("listed", [
    "REASON assert a.py:1", "flaky test a.py::test_a", "message-text file a.py", "message-text assert a.py",
    "message-text assert a.py:1\nadded-field assert a.py:1", 'message-text replace test_old.py:1 "absent" "new"'])
def test_an_invalid_entry_is_rejected(compare, listed):
    with pytest.raises(expected_differences.InvalidList):
        compare(listed)


@pytest.mark.parametrize("baseline", baseline_tests.BASELINES)
def test_the_checked_in_lists_are_valid(baseline):
    expected_differences.parse((baseline_tests.ROOT / f"Tests/compat/expected-differences-{baseline}.txt").read_text())


def test_only_a_test_that_ran_out_of_time_is_retried(compare, capsys):
    verdict = compare("", """
import pathlib, subprocess, time
def is_first(name):
    return not pathlib.Path(name).exists() and not pathlib.Path(name).touch()
def wait(name):
    deadline = time.monotonic() + (-1 if is_first(name) else 60)
    assert time.monotonic() < deadline, "too slow"
def test_deadline(): wait("deadline")
def test_socket():
    if is_first("socket"): raise TimeoutError()
def test_wrong_value(): assert not is_first("value")
def test_wrong_value_then_timeout():
    assert not is_first("both")
    wait("then")
def test_reset():
    if is_first("reset"): raise ConnectionResetError()
def test_timeout_after_a_crash():
    if is_first("crash"): subprocess.run(["sh", "-c", "exit 1", "millrace", "serve"])
    wait("crashed")
""")
    assert {test.partition("::")[2] for found in verdict.unlisted for test in found.tests} == {
        "test_wrong_value", "test_wrong_value_then_timeout", "test_reset", "test_timeout_after_a_crash"}
    assert capsys.readouterr().out.splitlines()[2:] == ["test_old.py::test_deadline", "test_old.py::test_socket"]


def test_only_api_changes_that_can_break_a_caller_are_differences():
    kept = {"M.Kind: case a", "M.Store: [required] func open()"}
    old = kept | {"M.Limits: init(a: Int)", "M: func removed()"}
    new = kept | {
        "M.Limits: init(a: Int, b: Int = 0)", "M.Limits: var b: Int", "M.Kind: case b", "M.NewKind: case a",
        "M.Store: [required] func close()"}
    entries = expected_differences.parse("added-field api - M.Limits: init(a: Int)\nadded-field api - M: func gone()")
    verdict = judge_api(swift_api.differences(old, new), entries)
    assert [found.target for found in verdict.unlisted] == [
        "- M: func removed()", "+ M.Kind: case b", "+ M.Store: [required] func close()"]
    assert [entry.target for entry in verdict.obsolete] == ["- M: func gone()"]


def test_a_renamed_type_is_compatible_only_with_an_alias_and_all_its_members():
    unrelated = {"N.Quota: struct Rest", "N.Quota.Rest: var left: Int"}
    old = unrelated | {
        "M: enum Rest", "M.Rest: case a", "M.Rest: func copy() -> Rest", "M.Message: case rest(Rest)",
        "N: func send(_: [Rest])"}
    renamed = unrelated | {
        "M: enum Records", "M.Records: case a", "M.Records: func copy() -> Records", "M.Message: case rest(Records)",
        "N: func send(_: [Records])"}
    aliased = renamed | {"M: typealias Rest = Records"}

    def targets(new):
        return [found.target for found in swift_api.differences(old, new)]

    assert targets(aliased) == []
    assert targets(aliased - {"M.Records: case a"}) == ["- M.Rest: case a"]
    assert targets(aliased | {"M.Records: case b"}) == ["+ M.Rest: case b"]
    for alias in (set(), {"N: typealias Rest = Records"}, {"M: typealias Rest = Other"}):
        assert targets(renamed | alias) == [f"- {line}" for line in sorted(old - unrelated)]


def test_a_declaration_may_move_to_a_module_that_is_reexported():
    old = {"M: enum Kind", "M.Kind: case a", "M.Kind: conforms to M.Named", "M: protocol Named"}
    moved = {"Deep: enum Kind", "Deep.Kind: case a", "M.Kind: conforms to Near.Named", "Near: protocol Named"}
    near, deep = "M: @_exported import Near", "Near: @_exported import Deep"

    def targets(old, new):
        return [found.target for found in swift_api.differences(old, new)]

    assert targets(old, moved | {near, deep}) == []
    assert targets(old, moved | {near}) == ["- M.Kind: case a", "- M: enum Kind"]
    assert targets(old, moved | {near, deep, "Deep.Kind: case b"}) == ["+ M.Kind: case b"]
    assert targets({near, "Near: protocol Named"}, {"Near: protocol Named"}) == ["- M: protocol Named"]


@pytest.mark.parametrize(("argument", "folder"), [("", "Sources/M/Folder"), ('in: "Job/Core", ', "Sources/Job/Core")])
def test_reexports_are_read_from_the_sources(tmp_path, argument, folder):
    swift_api.folders.cache_clear()
    (tmp_path / "Package.swift").write_text(f'module("M", {argument}.none), module("Near", .none)')
    (tmp_path / folder).mkdir(parents=True)
    (tmp_path / folder / "A.swift").write_text("@_exported import Near\n@_exported import Glibc\nimport M\n")
    assert swift_api.reexport_lines(tmp_path) == {"M: @_exported import Near"}

"""`make compat-test` waives exactly the listed differences and reports all others."""

import shutil

import pytest

import baseline_tests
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
    shutil.copy(baseline_tests.ROOT / "Tests/pool.py", directory.parent)
    (directory / "helper.py").write_text(HELPER)

    def run(listed, source=TESTS):
        (directory / "test_old.py").write_text(source)
        (tmp_path / "list.txt").write_text(listed)
        entries = expected_differences.parse(listed)
        for entry in entries:
            if entry.kind == "replace":
                expected_differences.apply_replacement(entry, directory)
        runner = baseline_tests.Runner(directory, tmp_path / "unused", tmp_path / "list.txt", seed=1, workers=1)
        return judge_tests(runner.run(["test_old.py"], tmp_path / "results"), entries)

    return run


def test_one_run_reports_every_difference_as_a_valid_entry(compare):
    unlisted = compare("").unlisted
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
        compare("", source)


@pytest.mark.parametrize("listed", [
    "REASON assert a.py:1", "flaky test a.py::test_a", "message-text file a.py", "message-text assert a.py",
    "message-text assert a.py:1\nadded-field assert a.py:1", 'message-text replace test_old.py:1 "absent" "new"'])
def test_an_invalid_entry_is_rejected(compare, listed):
    with pytest.raises(expected_differences.InvalidList):
        compare(listed)


def test_the_checked_in_list_is_valid():
    expected_differences.parse((baseline_tests.ROOT / "Tests/compat/expected-differences.txt").read_text())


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

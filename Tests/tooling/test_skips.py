"""A missing tool fails the run, and the report gives the reason for every skipped test."""

import shutil

import skips
from suite import scheduler
from suite.report import report
from suite.stage import PYTEST, ROOT, Stage


def test_a_missing_tool_fails_and_skips_are_grouped_by_reason(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr("suite.stage.RESULTS", tmp_path)
    monkeypatch.delenv("CI", raising=False)
    shutil.copy(ROOT / "Tests/conftest.py", tmp_path)
    (tmp_path / "test_module.py").write_text("import pytest\npytest.skip('no IPv6', allow_module_level=True)\n")
    (tmp_path / "test_cases.py").write_text("""
import pytest
@pytest.mark.tools("sh", "no-such-tool")
def test_tool(): pass
@pytest.mark.skip(reason="requires root")
def test_marked(): pass
def test_called(): pytest.skip("requires root")
""")
    stage = Stage("example", [*PYTEST, f"--rootdir={tmp_path}", f"--confcutdir={tmp_path}", str(tmp_path)])
    scheduler.run([stage])
    assert report([stage], 1, times=2) == 1
    output = capsys.readouterr().out
    assert "Required tools are not installed: no-such-tool." in output
    assert "2  requires root\n         test_cases.py (2)\n    1  no IPv6\n" in output
    assert "test_cases.py::test_marked" in (tmp_path / "skipped.txt").read_text()


def test_the_reason_is_read_from_a_swift_event():
    assert skips.swift_skip_reason([{"text": 'Test "a b" skipped: "too long"'}]) == "too long"
    assert skips.swift_skip_reason([{"text": "Test a() skipped."}]) == skips.UNKNOWN_REASON

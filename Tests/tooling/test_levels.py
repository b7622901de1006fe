"""The levels of the test suite omit no test, and the report accounts for skips, CPU time and API operations."""

import re

import pytest
import yaml

import selection
from suite import levels, long_plan, operations, plans, scheduler
from suite.report import report
from suite.stage import PYTEST, ROOT, Result, Stage


@pytest.fixture(autouse=True)
def results(tmp_path, monkeypatch):
    monkeypatch.setattr("suite.stage.RESULTS", tmp_path)


def test_every_entry_of_the_ci_list_exists():
    for name, section in levels.entries().items():
        path, _, test = name.partition("::")
        assert section in ("optimized", "tools", "privileged", "slow", "exceptions") and (ROOT / path).exists(), name
        assert not test or test.partition("[")[0] in selection.tests_in(ROOT / path), name


def test_an_entry_covers_what_it_contains_and_no_similar_name(monkeypatch):
    listed = {"a": "tools", "a/test_b.py::test_c": "optimized", "d/test_e.py::test_f[x/y]": "slow"}
    monkeypatch.setattr(levels, "entries", lambda: listed)
    assert levels.section_of("a/test_b.py::test_c[1]") == "optimized"
    assert levels.section_of("a/test_b.py::test_c_too") == "tools"
    assert levels.section_of("d/test_e.py::test_f[x/y]") == "slow"
    assert not any(map(levels.section_of, ["ab/test_b.py", "d/test_e.py", "d/test_e.py::test_f[z]"]))
    assert levels.is_wholly_listed("a")
    listed["a/test_b.py::test_g"] = "exceptions"
    assert not levels.section_of("a/test_b.py::test_g") and not levels.is_wholly_listed("a")


def test_the_long_suite_reaches_every_test_file():
    commands = [stage.command for stage in long_plan.plan([]) if "MILLRACE_TESTS_ON" not in stage.environment]
    for file in selection.python_files():
        relative = file.relative_to(ROOT)
        paths = [str(path) for path in (relative, *relative.parents)]
        assert not file.name.startswith("test_") or any(
            any(path in command for path in paths) and not any(f"--ignore={path}" in command for path in paths)
            for command in commands), relative


@pytest.mark.parametrize("text", ["test_webhook", "tiering", "test_cli", "sql/"])
def test_part_of_a_path_selects_whole_files(text):
    files = {str(path.relative_to(ROOT)) for path in (ROOT / "Tests").rglob("test_*.py")}
    expected = {name for name in files if text in name}
    assert len(expected) > 3 and expected <= set(selection.named(text).python)


def test_a_name_from_the_report_selects_its_test():
    case = "test_part_of_a_path_selects_whole_files[sql/]"
    assert selection.named(case).python == [f"Tests/tooling/test_levels.py::{case}"]
    swift = "WireTests.Base64Tests/`arbitrary bytes round-trip`()"
    [pattern] = selection.named(swift).swift
    assert re.match(pattern, f"{swift}/Base64Tests.swift:1:2")


def test_a_swift_name_on_a_line_of_its_own_is_found():
    assert selection.named("shards are shared out among").swift


def test_a_selected_test_needs_the_release_build_only_if_it_is_listed():
    def stages(text):
        return [stage.name for stage in plans.selected(selection.named(text))]

    assert stages("test_pull.py") == ["tools", "dev", "tests"]
    assert stages("Base64Tests") == ["nats", "swift-build", "swift"]
    assert stages("test_allocations.py") == ["ci-tools", "release", "optimized"]


def test_a_source_folder_selects_the_tests_of_its_feature():
    found = selection.python_tests("Sources/CLI/Commands/Read/A.swift")
    assert set(found) == set((ROOT / levels.ACCEPTANCE).glob("*/test_cli_*.py"))
    for source, features in selection.FEATURES.items():
        assert any((ROOT / "Sources").rglob(f"{source}/")), source
        assert all((ROOT / levels.ACCEPTANCE / feature).is_dir() for feature in features), source


def test_nothing_is_compiled_if_a_prerequisite_is_missing(capsys):
    plan = plans.quick()
    for stage in plan:
        stage.command = ["false" if stage.name == "tools" else "true"]
    scheduler.run(plan)
    assert [stage.name for stage in plan if stage.code is not None] == ["tools"]
    assert report(plan, 1) == 1 and capsys.readouterr().out.endswith("\n0 passed, 1 failed, 0 skipped\n")


@pytest.mark.parametrize("ci, counts", [("", "0 failed, 2 skipped"), ("true", "1 failed, 1 skipped")])
def test_ci_fails_a_test_that_lacks_a_privilege(ci, counts, monkeypatch, capsys):
    monkeypatch.setenv("CI", ci)
    tests = [Result("it", "a", 0, "skipped", reason) for reason in ("requires root", "runs only in `make test-long`")]
    assert report([Stage("it", [], code=0, tests=tests, is_complete=True)], 1) == int(bool(ci))
    assert capsys.readouterr().out.endswith(f"\n0 passed, {counts}\n")


def test_every_operation_has_a_route():
    document = yaml.load((ROOT / "openapi.yaml").read_text(), yaml.CLoader)
    expected = {
        operation["operationId"]: (method.upper(), path) for path, item in document["paths"].items()
        for method, operation in item.items() if isinstance(operation, dict)}
    assert operations.routes().keys() == expected.keys()
    assert [operations.operation_of(*request) for request in expected.values()] == list(expected)


def test_a_result_has_the_successful_operations_and_the_cpu_time_of_running_servers(tmp_path, capsys):
    (tmp_path / "busy_server.py").write_text("""
import http.server, time
while time.process_time() < 0.6: pass
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
server = http.server.HTTPServer(("127.0.0.1", 0), Handler)
print(server.server_port, flush=True)
server.serve_forever()
""")
    (tmp_path / "test_it.py").write_text("""
import atexit, http.client, os, subprocess, sys
def test_requests():
    server = subprocess.Popen([sys.executable, "busy_server.py"], cwd=os.path.dirname(__file__), stdout=subprocess.PIPE)
    atexit.register(server.kill)
    port = int(server.stdout.readline())
    for method in ("GET", "DELETE"):
        connection = http.client.HTTPConnection("127.0.0.1", port)
        connection.request(method, "/v1/streams/orders?a=b/c")
        connection.getresponse()
""")
    stage = Stage("it", [*PYTEST, f"--rootdir={tmp_path}", f"--confcutdir={tmp_path}", str(tmp_path)])
    scheduler.run([stage])
    assert stage.tests[0].cpu_seconds >= 0.5
    assert report([stage], 1, operations=["getStream"]) == 0
    assert report([stage], 1, operations=["getStream", "deleteStream"]) == 1
    assert "these API operations: deleteStream\n" in capsys.readouterr().out

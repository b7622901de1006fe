"""Which tests a name means, and which ones a change touches."""

from __future__ import annotations

import ast
import json
import pathlib
import re
import subprocess
from collections.abc import Iterable
from dataclasses import dataclass, field

ROOT = pathlib.Path(__file__).resolve().parents[1]
ACCEPTANCE = "Tests/AcceptanceTests"
HELM = "Tests/deploy/test_helm*.py"
TERRAFORM = "Tests/deploy/test_terraform*.py"
OTHERS = ("connectors/tests", "clients/python/tests")
"""Where there are tests in Python beside those under Tests."""
FEATURES = {
    **{name: [name.lower()] for name in (
        "Access", "Append", "Backup", "CLI", "Connectors", "Console", "Erasure", "Inboxes", "Lifecycle", "Monitoring",
        "SQL", "Streams", "Transport", "Webhooks")},
    **dict.fromkeys(["Cluster", "JetStream", "Migration", "Peers", "Pools"], ["cluster", "../faults"]),
    "Filters": ["sql"],
    **dict.fromkeys(["Queries", "Tables", "Views"], ["sql", "tables"]),
    **dict.fromkeys(["Live", "MultiStream", "Read"], ["read", "durable"]),
    **dict.fromkeys(["Member", "Membership"], ["membership", "cluster"]),
    **dict.fromkeys(["S3", "Snapshots", "Tiering"], ["tiering", "backup"]),
    "Compression": ["transport"],
    "Deduplication": ["append", "storage"],
    "DurableStreams": ["durable"],
    "Embedded": ["storage", "backup", "upgrades"],
    "Journals": ["connectors", "sql"],
    "Subscriptions": ["subscriptions", "webhooks", "sql", "erasure"],
}
"""The acceptance test folders for each folder name in Sources. A source file in none of them affects all tests."""
TOUCHED = {
    "Package.": [f"{ACCEPTANCE}/**/test_*.py"],
    "Sources/": [f"{ACCEPTANCE}/**/test_*.py"],
    "connectors/": ["connectors/tests/test_*.py", f"{ACCEPTANCE}/*/test_connector*.py"],
    "rebar.config": [f"{ACCEPTANCE}/*/test_erlang_client.py"],
    "clients/python/": ["clients/python/tests/test_*.py"],
    "clients/typescript/": [f"{ACCEPTANCE}/*/test_typescript_*.py", f"{ACCEPTANCE}/console/test_files.py"],
    "clients/": ["clients/python/tests/test_*.py", *(
        f"{ACCEPTANCE}/*/test_{name}_client.py" for name in ("erlang", "typescript"))],
    "openapi.yaml": [f"{ACCEPTANCE}/*/test_{name}.py" for name in ("openapi", "contract", "generated_clients")],
    "README.md": [f"{ACCEPTANCE}/*/test_pages*.py"],
    "examples/": [f"{ACCEPTANCE}/*/test_{name}.py" for name in ("pages*", "tutorial")],
    "CHANGELOG.md": [f"{ACCEPTANCE}/*/test_pages_of_last_release.py"],
    "docs/tutorial.md": [f"{ACCEPTANCE}/*/test_{name}.py" for name in ("tutorial", "pages_of_last_release")],
    "docs/guides/tiering.md": [f"{ACCEPTANCE}/*/test_{name}.py" for name in ("pages*", "tiering_guide")],
    "docs/guides/typescript.md": [f"{ACCEPTANCE}/*/test_{name}.py" for name in ("pages*", "typescript_guide")],
    "docs/monitoring.md": [f"{ACCEPTANCE}/*/test_{name}.py" for name in ("pages*", "alerts")],
    "docs/reverse-proxy.md": [f"{ACCEPTANCE}/*/test_pages*.py", f"{ACCEPTANCE}/transport/test_proxies.py"],
    f"{ACCEPTANCE}/stores/": [f"{ACCEPTANCE}/**/test_stored*.py"],
    "docs/": [f"{ACCEPTANCE}/*/test_pages*.py"],
    "scripts/contract.py": [f"{ACCEPTANCE}/*/test_contract.py"],
    "Tests/contract_hooks.py": [f"{ACCEPTANCE}/*/test_contract.py"],
    "Tests/requirements": [f"{place}/**/test_*.py" for place in ("Tests", *OTHERS)],
    "scripts/demo.py": [f"{ACCEPTANCE}/*/test_pages.py", f"{ACCEPTANCE}/*/test_contract.py"],
    **dict.fromkeys(
        ["scripts/tests.py", "scripts/suite/", "Tests/ci-only.txt", "Makefile", "pytest.ini"],
        ["Tests/test_runner.py", "Tests/tooling/test_*.py"]),
    f"{ACCEPTANCE}/support/": [f"{ACCEPTANCE}/**/test_*.py"],
    "bench/publish/": ["Tests/tooling/test_bench_publish.py"],
    "scripts/timeouts": ["Tests/test_runner.py"],
    "scripts/selection.py": ["Tests/test_runner.py"],
    **dict.fromkeys(
        ["scripts/skips.py", "scripts/lint", "ruff.toml", "mypy.ini", "scripts/deps.sh", "scripts/releases.py"],
        ["Tests/tooling/test_*.py"]),
    "scripts/cluster.py": [
        f"{ACCEPTANCE}/cluster/test_*.py", "Tests/faults/test_*.py", f"{ACCEPTANCE}/*/test_pages.py",
        f"{ACCEPTANCE}/*/test_contract.py"],
    "scripts/ports.py": ["Tests/test_runner.py", f"{ACCEPTANCE}/*/test_start.py", "Tests/faults/test_alone.py"],
    **dict.fromkeys(
        ["scripts/build_release.py", "scripts/bundled.py", "deploy/compose/", ".github/", "Dockerfile"],
        ["Tests/packages/release/test_*.py"]),
    **dict.fromkeys(
        ["deploy/packages/", "deploy/systemd/", "scripts/package.py", "scripts/manual.py"],
        ["Tests/packages/test_*.py", TERRAFORM]),
    "deploy/terraform/": ["Tests/packages/test_terraform.py", TERRAFORM],
    "Tests/deploy/terraform_": [TERRAFORM],
    "deploy/helm/": [HELM, f"{ACCEPTANCE}/*/test_chart_values.py"],
    "deploy/nats/": [f"{ACCEPTANCE}/cluster/test_*.py", HELM, TERRAFORM],
    # The chart ships both.
    **dict.fromkeys(
        ["deploy/prometheus/", "deploy/grafana/"],
        [HELM, *(f"{ACCEPTANCE}/*/{name}.py" for name in ("test_alerts", "test_dashboard"))]),
    **dict.fromkeys(["deploy/", "Tests/deploy/"], [HELM, TERRAFORM]),
}
"""The Python tests of what does not name its tests itself: the first line that fits a changed file counts."""


@dataclass
class Selection:
    """Patterns of Swift tests, and files (or `FILE::TEST`) of Python tests."""

    swift: list[str] = field(default_factory=list)
    python: list[str] = field(default_factory=list)


def python_files() -> list[pathlib.Path]:
    places = [(ROOT / "Tests").rglob("*.py"), *((ROOT / place).glob("*.py") for place in OTHERS)]
    return sorted(path for found in places for path in found)


def tests_in(file: pathlib.Path) -> Iterable[str]:
    """Their names as pytest takes them behind the file's."""
    for top in ast.parse(file.read_bytes()).body:
        suite, members = (f"{top.name}::", top.body) if isinstance(top, ast.ClassDef) else ("", [top])
        for member in members:
            if isinstance(member, (ast.FunctionDef, ast.AsyncFunctionDef)) and member.name.startswith("test_"):
                yield suite + member.name


def named(text: str) -> Selection:
    """Returns the tests whose path, suite or name contains `text`. A space also matches an underscore in Python."""
    found = Selection()
    text = text.removeprefix(f"{ROOT}/").removeprefix("./")
    if re.match(r"\w+Tests\..*\)$", text):
        # A Swift test, as the report prints it.
        return Selection(swift=[f"^{re.escape(text)}/"])
    if case := re.fullmatch(r"(test_\w+)(\[.*\])", text):
        return Selection(python=[name + case[2] for name in named(case[1]).python if name.endswith(f"::{case[1]}")])
    path, has_test, rest = text.partition("::")
    words = re.sub(r"\W+", "_", text) if "/" not in text else text
    for file in python_files():
        name = str(file.relative_to(ROOT))
        if not file.stem.startswith("test_"):
            continue
        if has_test:
            found.python += [f"{name}::{rest}"] if f"/{name}".endswith(f"/{path}") else []
        elif text in name or words in file.stem:
            found.python.append(name)
        elif words in file.read_text(encoding="utf-8"):
            found.python += [f"{name}::{test}" for test in tests_in(file) if words in test]
    # The ID of a Swift test has the form Module.Suite/name()/File.swift:line:column.
    declaration = re.compile(rf"(?:@Suite(?:(?!struct|class).)*(?:struct|class)|@Test(?:(?!func\s).)*func"
                             rf"|(?:struct|class)(?= \w+Tests\b))\s+(?:`[^`]*|\w*){re.escape(text)}", re.DOTALL)
    for file in sorted((ROOT / "Tests").rglob("*.swift")):
        source, relative = file.read_text(encoding="utf-8"), file.relative_to(ROOT)
        if "@Test" not in source:
            continue
        if text in str(relative):
            found.swift.append(f"^{relative.parts[1]}\\..*/{re.escape(file.name)}:")
        elif declaration.search(source) and re.escape(text) not in found.swift:
            found.swift.append(re.escape(text))
    return found


def changed(since: str = "") -> Selection:
    """The tests of what differs from a commit, or from where this branch left the others'; new files count, too."""

    def git(*words: str) -> list[str]:
        done = subprocess.run(["git", *words], cwd=ROOT, capture_output=True, text=True)
        if done.returncode:
            raise SystemExit(f"git {' '.join(words)}: {done.stderr.strip()}")
        return done.stdout.splitlines()

    if not since:
        remotes = git("for-each-ref", "--format=%(refname)", "refs/remotes/*/main", "refs/remotes/*/HEAD")
        since = git("merge-base", "HEAD", remotes[0])[0] if remotes else "HEAD"
    return touched({*git("diff", "--name-only", since), *git("ls-files", "--others", "--exclude-standard")})


def touched(files: Iterable[str]) -> Selection:
    files = list(files)
    python = {str(path.relative_to(ROOT)) for file in files for path in python_tests(file)}
    return Selection([f"^{name}\\." for name in swift_targets(files)], sorted(python))


def python_tests(file: str) -> Iterable[pathlib.Path]:
    path = ROOT / file
    # These tests are packages, whose relative imports the search below does not follow.
    is_in_package = path.parent.name in ("ageing", "composition", "transport") and not path.name.startswith("test_")
    if path.name == "conftest.py" or is_in_package:
        return list(path.parent.rglob("test_*.py"))
    if file not in TOUCHED and path.suffix == ".py" and path in (known := python_files()):
        # A test itself, or what tests import: those that do, by whatever way.
        reached, more = {path}, {path}
        while more:
            names = "|".join(one.stem for one in more)
            users = re.compile(rf"^\s*(from support import .*\b|(from|import) [\w.]*\b)({names})\b", re.MULTILINE)
            more = {one for one in known if one not in reached and users.search(one.read_text(encoding="utf-8"))}
            reached |= more
        if tests := [one for one in reached if one.stem.startswith("test_") and one.exists()]:
            return tests
    if file.startswith("Sources/"):
        # The folders of the command line are named after the server's features, but do not affect them.
        folders = ["CLI"] if file.startswith("Sources/CLI/") else file.split("/")[1:-1]
        if features := {feature for folder in folders for feature in FEATURES.get(folder, [])}:
            # Other folders have tests that combine features, such as sql/test_cli_sql.py.
            patterns = [f"{name}/test_*.py" for name in features]
            patterns += [f"*/test_{name.removesuffix('s')}_*.py" for name in features if name.isalpha()]
            return {one.resolve() for pattern in patterns for one in (ROOT / ACCEPTANCE).glob(pattern)}
    for start, patterns in TOUCHED.items():
        if file.startswith(start):
            return [one for pattern in patterns for one in ROOT.glob(pattern)]
    return []


def swift_targets(files: Iterable[str]) -> list[str]:
    """The test targets that build on the files, as Package.swift has it."""
    package = json.loads(subprocess.run(
        ["swift", "package", "dump-package"], cwd=ROOT, check=True, capture_output=True, text=True).stdout)
    targets = {target["name"]: target for target in package["targets"]}
    reached = set()
    for name, target in targets.items():
        folder = target.get("path") or f"{'Tests' if target['type'] == 'test' else 'Sources'}/{name}"
        if any(file.startswith(f"{folder}/") or file.startswith("Package.") for file in files):
            reached.add(name)
    while True:
        users = {
            name for name, target in targets.items()
            if any(used in reached for kind in target["dependencies"] for used in kind.get("byName", [])[:1])}
        if users <= reached:
            return sorted(name for name in reached if targets[name]["type"] == "test")
        reached |= users

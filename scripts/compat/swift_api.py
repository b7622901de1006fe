"""Compares the public Swift API of the built library products with a generated list from the baseline commit.

The declarations come from symbol graphs of modules that are already built, so nothing is compiled. Run this file with
a directory of Swift modules to print their declarations in the format of the list.
"""

from __future__ import annotations

import collections
import json
import pathlib
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from typing import Any

from baseline_tests import BASELINE, ROOT, CannotRun
from verdicts import Difference

BASELINE_LIST = ROOT / f"Tests/compat/swift-api-{BASELINE}.txt"
MODULES = ("Wire", "Membership", "Storage", "Engine", "Gateway")
"""The library products of the baseline commit, and Storage, which Engine re-exports."""
IMPLICIT_CONFORMANCES = ("Swift.SendableMetatype", "Swift.Copyable", "Swift.Escapable")
REQUIRED = "[required] "
"""Marks a protocol requirement that has no default implementation."""


def declarations(modules: pathlib.Path) -> set[str]:
    """Returns one `Module.Scope: declaration` line for each public declaration and protocol conformance."""
    build_plan = ROOT / ".build/release.yaml"
    if not build_plan.exists() or not modules.is_dir():
        raise CannotRun(f"The Swift API comparison needs {build_plan} and {modules}. Run `make build`.")
    module_maps = sorted(set(re.findall(r'"(-fmodule-map-file=[^"]+)"', build_plan.read_text(encoding="utf-8"))))
    target = json.loads(_output("swiftc", "-print-target-info"))["target"]["triple"]
    lines: set[str] = set()
    for module in MODULES:
        with tempfile.TemporaryDirectory(prefix="millrace-api-") as graphs:
            _output(
                "swift", "symbolgraph-extract", "-module-name", module, "-target", target, "-I", str(modules),
                "-minimum-access-level", "public", "-skip-synthesized-members", "-output-dir", graphs,
                *(word for flag in module_maps for word in ("-Xcc", flag)))
            for file in pathlib.Path(graphs).glob("*.json"):
                lines.update(graph_lines(module, json.loads(file.read_bytes())))
    return lines


def graph_lines(module: str, graph: dict[str, Any]) -> Iterator[str]:
    relationships = graph["relationships"]
    required = {one["source"] for one in relationships if one["kind"] == "requirementOf"}
    required -= {one["target"] for one in relationships if one["kind"] == "defaultImplementationOf"}
    paths = {symbol["identifier"]["precise"]: symbol["pathComponents"] for symbol in graph["symbols"]}
    for symbol in graph["symbols"]:
        scope = ".".join([module, *symbol["pathComponents"][:-1]])
        marker = REQUIRED if symbol["identifier"]["precise"] in required else ""
        yield f"{scope}: {marker}{_signature(symbol['declarationFragments'])}"
    for one in relationships:
        if one["kind"] in ("conformsTo", "inheritsFrom") and one["source"] in paths:
            parent = ".".join([module, *paths[one["target"]]]) if one["target"] in paths else one["targetFallback"]
            if parent not in IMPLICIT_CONFORMANCES:
                yield f"{'.'.join([module, *paths[one['source']]])}: conforms to {parent}"


def _signature(fragments: list[dict[str, str]]) -> str:
    """Omits what callers cannot observe: internal parameter names, `convenience`, and whether a property is stored."""
    text = "".join(fragment["spelling"] for fragment in fragments if fragment["kind"] != "internalParam")
    text = " ".join(text.split()).replace(" :", ":").replace(" { get set }", "").replace("convenience init", "init")
    return re.sub(r"\blet (.*)", r"var \1 { get }", text)


def with_old_names(old: set[str], new: set[str]) -> set[str]:
    """Rewrites `new` with the baseline's name for each renamed type that is still available as a type alias."""
    old_types = {
        (found[1], found[2]) for line in old
        if (found := re.match(r"([\w.]+): [\w@ ]*\b(?:struct|class|enum|protocol|actor) (\w+)", line))}
    old_names = {
        found[3]: found[2] for line in new
        if (found := re.fullmatch(r"([\w.]+): typealias (\w+) = (\w+)", line)) and (found[1], found[2]) in old_types}
    return {line if line in old else re.sub(r"\w+", lambda word: old_names.get(word[0], word[0]), line) for line in new}


def differences(old: set[str], new: set[str]) -> list[Difference]:
    """Returns the changes that can stop a dependent package from compiling.

    These are removed or changed declarations, and cases or requirements that were added to an existing enum or
    protocol. Other additions are compatible, and so is renaming a type if its old name remains as an alias.
    """
    new = with_old_names(old, new)
    added = collections.defaultdict(list)
    for line in sorted(new - old):
        added[_name(line)].append(line)
    found = [
        Difference("api", f"- {line}", [f"now: {other}" for other in added.get(_name(line), [])] or ["removed"])
        for line in sorted(old - new)]
    old_scopes = {line.partition(": ")[0] for line in old}
    changed = {_name(line) for line in old - new}
    for line in sorted(new - old):
        scope, _, declaration = line.partition(": ")
        is_breaking = declaration.startswith(("case ", "indirect case ", REQUIRED))
        if is_breaking and scope in old_scopes and _name(line) not in changed:
            found.append(Difference("api", f"+ {line}", ["added to an existing enum or protocol"]))
    return found


def _name(line: str) -> str:
    """Returns the scope and base name of a declaration, which its old and new forms share."""
    scope, _, declaration = line.partition(": ")
    name = re.search(r"\b(?:init|subscript|(?:func|var|case|struct|class|enum|protocol|typealias) [^ (<:]+)",
                     declaration)
    return f"{scope}: {name[0] if name else declaration}"


def compare(modules: pathlib.Path) -> list[Difference]:
    old = {line for line in BASELINE_LIST.read_text(encoding="utf-8").splitlines() if not line.startswith("#")}
    new = declarations(modules)
    comparable = with_old_names(old, new)
    print(f"Swift API: {len(old)} declarations in commit {BASELINE}; {len(old - comparable)} removed or changed, "
          f"{len(comparable - old)} added.")
    return differences(old, new)


def _output(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode != 0:
        raise CannotRun(f"`{' '.join(command[:4])}` failed:\n{done.stderr[-4000:]}")
    return done.stdout


if __name__ == "__main__":
    print("# Generated by scripts/compat/swift_api.py from the release build of the commit in this file's name.")
    print("\n".join(sorted(declarations(pathlib.Path(sys.argv[1])))))

"""Compares the public Swift API of the built library products with a generated list from the baseline commit.

The declarations come from symbol graphs of modules that are already built, so nothing is compiled. Run this file with
a directory of Swift modules to print their declarations in the format of the list.

A declaration belongs to the API of every module that provides it, directly or through `@_exported import`, so it may
move to a module that its old module re-exports.
"""

from __future__ import annotations

import collections
import json
import pathlib
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))

from baseline_tests import ROOT, CannotRun
from modules import folders
from verdicts import Difference

MODULES = ("Wire", "Membership", "Storage", "Engine", "IO", "Gateway")
"""The library products, and the modules whose types appear in their API."""
REEXPORT = "@_exported import "
IMPLICIT_CONFORMANCES = ("Swift.SendableMetatype", "Swift.Copyable", "Swift.Escapable")
REQUIRED = "[required] "
"""Marks a protocol requirement that has no default implementation."""


def declarations(modules: pathlib.Path) -> set[str]:
    """Returns one `Module.Scope: declaration` line for each public declaration, protocol conformance and re-export.

    `modules` is `.build/release/Modules` of a checkout, whose build plan and sources are also read.
    """
    build = next((parent for parent in modules.resolve().parents if (parent / "release.yaml").exists()), None)
    if not build or not modules.is_dir():
        raise CannotRun(f"The Swift API comparison needs {modules} and its build plan, release.yaml. Run `make build`.")
    build_plan = (build / "release.yaml").read_text(encoding="utf-8")
    module_maps = sorted(set(re.findall(r'"(-fmodule-map-file=[^"]+)"', build_plan)))
    target = json.loads(_output("swiftc", "-print-target-info"))["target"]["triple"]
    reexports = reexport_lines(build.parent)
    names = {name for module in MODULES for name in _reexported(module, reexports)}
    graphs = []
    for module in sorted(names):
        with tempfile.TemporaryDirectory(prefix="millrace-api-") as output:
            _output(
                "swift", "symbolgraph-extract", "-module-name", module, "-target", target, "-I", str(modules),
                "-minimum-access-level", "public", "-skip-synthesized-members", "-output-dir", output,
                *(word for flag in module_maps for word in ("-Xcc", flag)))
            graphs += [(module, json.loads(file.read_bytes())) for file in pathlib.Path(output).glob("*.json")]
    return {*graph_lines(graphs), *(line for line in reexports if _module(line) in names)}


def reexport_lines(root: pathlib.Path) -> set[str]:
    """Returns a `Module: @_exported import Other` line for each module of a checkout that another one re-exports."""
    pattern = re.compile(r"^@_exported\s+(?:public\s+)?import\s+(\w+)\s*(?://.*)?$", re.MULTILINE)
    return {
        f"{module}: {REEXPORT}{name}"
        for module, folder in folders(root).items() for file in (root / folder).rglob("*.swift")
        for name in pattern.findall(file.read_text(encoding="utf-8")) if name in folders(root)}


def graph_lines(graphs: Sequence[tuple[str, dict[str, Any]]]) -> Iterator[str]:
    """Takes the graphs of all modules together, because a module can extend the types and protocols of another."""
    relationships = [one for _, graph in graphs for one in graph["relationships"]]
    required = {one["source"] for one in relationships if one["kind"] == "requirementOf"}
    required -= {one["target"] for one in relationships if one["kind"] == "defaultImplementationOf"}
    paths = {
        symbol["identifier"]["precise"]: (module, symbol["pathComponents"])
        for module, graph in graphs for symbol in graph["symbols"]}
    for module, graph in graphs:
        for symbol in graph["symbols"]:
            scope = ".".join([module, *symbol["pathComponents"][:-1]])
            marker = REQUIRED if symbol["identifier"]["precise"] in required else ""
            yield f"{scope}: {marker}{_signature(symbol['declarationFragments'])}"
        for one in graph["relationships"]:
            if one["kind"] in ("conformsTo", "inheritsFrom") and one["source"] in paths:
                known = paths.get(one["target"])
                parent = ".".join([known[0], *known[1]]) if known else one["targetFallback"]
                if parent not in IMPLICIT_CONFORMANCES:
                    yield f"{'.'.join([module, *paths[one['source']][1]])}: conforms to {parent}"


def provided(lines: set[str], modules: Iterable[str]) -> set[str]:
    """Returns the declarations that importing each of `modules` provides, each under the imported module's name."""
    found = set()
    for module in modules:
        visible = _reexported(module, lines)
        found |= {
            re.sub(r": conforms to \w+\.", ": conforms to ", module + line.removeprefix(_module(line)))
            for line in lines if _module(line) in visible and REEXPORT not in line}
    return found


def _reexported(module: str, lines: set[str]) -> set[str]:
    """Returns `module` and the modules that it re-exports, directly or indirectly."""
    prefix = f"{module}: {REEXPORT}"
    direct = [line.removeprefix(prefix) for line in lines if line.startswith(prefix)]
    return {module}.union(*(_reexported(name, lines) for name in direct))


def _module(line: str) -> str:
    return line.partition(":")[0].partition(".")[0]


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
    modules = {_module(line) for line in old}
    old = provided(old, modules)
    new = with_old_names(old, provided(new, modules))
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


def compare(baseline: str, modules: pathlib.Path) -> list[Difference]:
    listed = (ROOT / f"Tests/compat/swift-api-{baseline}.txt").read_text(encoding="utf-8")
    old = {line for line in listed.splitlines() if not line.startswith("#")}
    found = differences(old, declarations(modules))
    print(f"Swift API: {len(old)} declarations in commit {baseline}; {len(found)} incompatible changes.")
    return found


def _output(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode != 0:
        raise CannotRun(f"`{' '.join(command[:4])}` failed:\n{done.stderr[-4000:]}")
    return done.stdout


if __name__ == "__main__":
    print("# Generated by scripts/compat/swift_api.py from the release build of the commit in this file's name.")
    print("\n".join(sorted(declarations(pathlib.Path(sys.argv[1])))))

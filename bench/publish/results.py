"""Loads saved results, and rejects them unless they describe one commit on one machine."""
import collections
import json
import pathlib
import statistics
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, TypeVar

from harness import provenance

T = TypeVar("T")


class Unpublishable(Exception):
    """The results cannot be published. The message says what to do."""


class NotMeasured(Exception):
    """The results lack a benchmark, or a row of one."""


@dataclass(frozen=True)
class Benchmark:
    name: str
    title: str
    setup: provenance.Provenance
    runs: dict[str, list[dict[str, Any]]]
    """The results of every run, by row label."""
    tables: list[str]
    verdicts: list[tuple[str, str, str, bool]]

    def values(self, label: str, key: str) -> list[float]:
        if not self.runs.get(label):
            raise NotMeasured(f"{self.name} has no row {label!r}")
        return [run[key] for run in self.runs[label]]

    def median(self, label: str, key: str) -> float:
        return statistics.median(self.values(label, key))

    def best(self, prefix: str, key: str) -> str:
        """Returns the label with the highest median among those that start with `prefix`."""
        labels = [label for label in self.runs if label.startswith(prefix)]
        if not labels:
            raise NotMeasured(f"{self.name} has no row that starts with {prefix!r}")
        return max(labels, key=lambda label: self.median(label, key))

    def best_median(self, prefix: str, key: str) -> float:
        return self.median(self.best(prefix, key), key)


@dataclass(frozen=True)
class Run:
    commit: str
    hardware: str
    peers: dict[str, str]
    benchmarks: dict[str, Benchmark]

    def __getitem__(self, name: str) -> Benchmark:
        if name not in self.benchmarks:
            raise NotMeasured(f"{name} was not run")
        return self.benchmarks[name]

    def describe(self) -> str:
        peers = ", ".join(f"{name} {version}" for name, version in self.peers.items())
        return f"All results are for commit `{self.commit}`. {self.hardware}" + (
            f" Other systems: {peers}." if peers else "")

    def available(self, kind: str, parts: list[Callable[["Run"], T]]) -> Iterator[T]:
        """Yields the parts whose results exist, and reports the others."""
        for part in parts:
            try:
                yield part(self)
            except NotMeasured as error:
                print(f"Omitted a {kind}: {error}.", file=sys.stderr)


def only(what: str, values: dict[str, str]) -> str:
    """Returns the value that all benchmarks share. `values` is keyed by benchmark."""
    groups = collections.defaultdict(list)
    for name, value in values.items():
        groups[value].append(name)
    if len(groups) > 1:
        listing = "".join(f"\n  {value}: {', '.join(names)}" for value, names in groups.items())
        raise Unpublishable(f"The results mix {what}. Repeat or delete the outdated ones in bench/results.{listing}")
    return next(iter(groups))


def load(directory: pathlib.Path, order: list[str]) -> Run:
    """Returns the benchmarks in the given order, followed by any others."""
    paths = {path.stem: path for path in sorted(directory.glob("*.json"))}
    if not paths:
        raise Unpublishable(f"{directory} has no results. Run `bench/run.sh headline` first.")
    benchmarks = {}
    for name in dict.fromkeys([*(name for name in order if name in paths), *paths]):
        saved = json.loads(paths[name].read_text())
        if "setup" not in saved:
            raise Unpublishable(f"{paths[name]} does not record its commit. Repeat the benchmark or delete the file.")
        benchmarks[name] = Benchmark(
            name, saved["title"], saved["setup"], saved["runs"], saved["tables"], saved["verdicts"])
    setups = {name: benchmark.setup for name, benchmark in benchmarks.items()}
    commit = only("commits", {name: setup["commit"] for name, setup in setups.items()})
    if commit == provenance.UNKNOWN or commit.endswith(provenance.MODIFIED):
        raise Unpublishable(
            f"The commit of the results is {commit}. Measure a build without uncommitted changes. If you set "
            "MILLRACE, also set BENCH_COMMIT.")
    peers = {}
    for peer in dict.fromkeys(peer for setup in setups.values() for peer in setup["peers"]):
        versions = {name: setup["peers"][peer] for name, setup in setups.items() if peer in setup["peers"]}
        peers[peer] = only(f"versions of {peer}", versions)
    return Run(commit, only("machines", {name: setup["hardware"] for name, setup in setups.items()}), peers, benchmarks)

"""Reads the last release's manual from the Git history, and checks its examples against the current server."""

from __future__ import annotations

import contextlib
import dataclasses
import io
import os
import re
import subprocess
import tarfile
import tempfile
from pathlib import Path

import releases
from allowed_differences import Difference
from page_runner import TIERING, TUTORIAL, TYPESCRIPT, Block, blocks, reader_environment, replaced, run_page
from page_setups import bucket_environment, bucket_names, node_environment, server_first, share_exports
from support.buckets import Bucket
from support.server import BINARY, ROOT

Files = dict[str, str]
"""The text of the user pages and of the files in `examples`, by their path in the repository."""


def read_manual(repository: Path = ROOT) -> Files:
    """Raises `releases.Unavailable` if the repository lacks the release's commit."""
    commit = releases.RELEASES[releases.LAST]
    # `docs/decisions` exists only in the commits of releases up to 0.4.0.
    paths = ["README.md", "docs/*.md", "examples", ":!docs/dev", ":!docs/design", ":!docs/decisions"]
    archive = subprocess.run(["git", "archive", commit, *paths], cwd=repository, capture_output=True)
    if archive.returncode != 0:
        raise releases.Unavailable(
            f"Cannot read the manual of {releases.LAST} from commit {commit}. If this is a shallow clone, run "
            f"`git fetch --unshallow`. Git reported: {archive.stderr.decode().strip()}")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as tar:
        return {member.name: tar.extractfile(member).read().decode() for member in tar if member.isfile()}


def run_blocks(text: str) -> list[Block]:
    return [block for block in blocks(text) if block.is_run]


@dataclasses.dataclass
class Page:
    """A page of the last release, with `differences` applied to it."""

    name: str
    manual: Files
    differences: list[Difference]

    def steps(self) -> list[Block]:
        skipped = [difference.old for difference in self.differences if difference.new is None]
        return [block for block in run_blocks(self._text(self.name)) if not any(old in block.code for old in skipped)]

    def example_files(self) -> Files:
        """Returns the files of each folder in `examples` that a step names."""
        code = "".join(block.code for block in self.steps())
        return {name: self._text(name) for name in self.manual
                if name.startswith("examples/") and "/".join(name.split("/")[:2]) in code}

    def is_covered_by(self, checkout: Path) -> bool:
        """Returns whether the page in `checkout` begins with the same steps, and has the same example files."""
        def read(name: str) -> str:
            return (checkout / name).read_text(encoding="utf-8") if (checkout / name).exists() else ""

        def meaning(steps: list[Block]) -> list[tuple[str, list[str], bool, bool]]:
            return [(block.code, block.texts, block.is_tail, block.is_server) for block in steps]

        steps = meaning(self.steps())
        return steps == meaning(run_blocks(read(self.name)))[:len(steps)] and all(
            read(name) == text for name, text in self.example_files().items())

    def without(self, difference: Difference) -> Page:
        return Page(self.name, self.manual, [other for other in self.differences if other is not difference])

    def first_fault(self) -> str | None:
        """Runs the steps once against a new server, and describes the first one that fails."""
        if not (steps := self.steps()):
            return None
        with contextlib.ExitStack() as stack:
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="millrace-manual-")))
            if ROOT / self.name == TYPESCRIPT:
                steps, environment = server_first(steps), node_environment(directory)
            elif ROOT / self.name == TIERING:
                names, environment = bucket_names(stack.enter_context(Bucket())), bucket_environment(directory)
                for step in steps:
                    step.code = replaced(step.code, names)
            else:
                environment = reader_environment(directory)
            if ROOT / self.name == TUTORIAL:
                share_exports(steps)
            environment["ROOT"] = str(self._create_root(directory / "root"))
            faults = stack.enter_context(contextlib.closing(run_page(steps, 1, str(BINARY), environment)))
            try:
                return next((f"line {block.line}: {fault}" for block, fault in faults), None)
            except SystemExit as error:  # The page's server did not start.
                return str(error)

    def _text(self, name: str) -> str:
        text = self.manual[name]
        for difference in self.differences:
            if difference.new is not None:
                text = text.replace(difference.old, difference.new)
        return text

    def _create_root(self, root: Path) -> Path:
        """Creates a view of the current checkout that has the released example files."""
        root.mkdir()
        for name in set(os.listdir(ROOT)) - {"examples"}:
            (root / name).symlink_to(ROOT / name)
        for name, text in self.example_files().items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text, encoding="utf-8")
        return root


def undocumented(differences: list[Difference], changelog: str) -> list[Difference]:
    """Returns the differences whose step is not in the upgrade notes of the changelog's first section."""
    notes = re.search(r"^### Upgrade notes\n(.*?)(?=^### |\Z)", changelog.split("\n## ")[1], re.M | re.S)
    text = " ".join(notes[1].split()) if notes else ""
    return [one for one in differences if not one.step.strip() or " ".join(one.step.split()) not in text]


def unnecessary(page: Page) -> list[Difference]:
    """Returns the differences without which the page still works. Runs the page once for each difference."""
    return [difference for difference in page.differences if page.without(difference).first_fault() is None]

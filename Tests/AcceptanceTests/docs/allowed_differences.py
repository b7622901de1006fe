"""The examples of the last release's manual that need an upgrade step. Empty the list when `releases.LAST` changes."""

from __future__ import annotations

from typing import NamedTuple


class Difference(NamedTuple):
    page: str
    """The page's path in the last release, such as `docs/guides/read.md`."""
    old: str
    """Text in the page's commands, in their `<!-- run -->` comments, or in the files that they use from `examples`."""
    new: str | None
    """The replacement for every occurrence of `old`. `None` skips the blocks whose commands contain `old`."""
    step: str
    """A quotation from the upgrade notes in the first section of CHANGELOG.md. Line breaks do not matter."""


ALLOWED: list[Difference] = [
    Difference("README.md", '"retention":{"age":"7d"', '"retention":{"age":null',
               "A new stream keeps its records until you give it a retention."),
    Difference("docs/guides/views.md", '"after":"2h"}}, "time":"at",', '"after":"2h"}}, "time":"at", "lateness":"2s",',
               "A new query that sets `time` must set `lateness`."),
]

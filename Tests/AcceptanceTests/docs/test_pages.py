"""The commands that the documentation shows, page by page, each page against a fresh server. Those of the README and
the guides are run a second time there, as by somebody who pastes them again; and no two of these pages may use the
same name or port, so that they can be pasted in any order.

A ```sh block is run when the line before it is a comment that says so:
  <!-- run -->                      it must succeed
  <!-- run, expect: TEXT -->        and its output must hold TEXT (several: TEXT && TEXT)
  <!-- run until: TEXT -->          it is a tail: it runs until TEXT has come out, and is then ended
  <!-- run instead: COMMAND -->     it takes a network: COMMAND does the same without; $ROOT is the repository
  <!-- run as the server -->        it starts the page's server, and goes on; other pages have one from the beginning
Every other ```sh block is not run. A block may answer with a problem only if it expects its code. The second time only
that holds, and what ends a tail: a repeated append, say, is a duplicate then.

The pages say port 8420, 9000 to 9003 for services of the reader's own, and 17001 to 17009 and 19001 to 19009 for
members; the test puts free ones in their place. `millrace` is the release build, and `make run` starts it without
building. What a page starts and does not end is ended after it.
"""

import re

import pytest

from page_runner import TIERING, TUTORIAL, TYPESCRIPT, blocks, reader_environment, run_page
from page_setups import marks
from support.server import BINARY, ROOT

# What a page makes, or what it listens on: one page's alone.
MADE = re.compile(r"-X PUT \S*?/v1/(\w+/[\w.-]+)|localhost:(9\d\d\d)|^cat > (\S+)|tee (\S+\.json)", re.M)


# What new users read, in any order and more than once.
FOR_USERS = [ROOT / "README.md", *sorted((ROOT / "docs/guides").glob("*.md"))]


def pages():
    """What has something to run: the page's blocks, and how many times they are run."""
    for path in [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]:
        if path in (TUTORIAL, TIERING, TYPESCRIPT):
            continue  # each has a test of its own
        if marked := [block for block in blocks(path.read_text(encoding="utf-8")) if block.is_run]:
            yield pytest.param(
                marked, 2 if path in FOR_USERS else 1, id=str(path.relative_to(ROOT)), marks=marks(path, marked))


@pytest.mark.parametrize("found, times", pages())
def test_what_a_page_shows_works_as_it_stands(found, times, tmp_path):
    environment = reader_environment(tmp_path)
    faults = [f"line {block.line}: {fault}" for block, fault in run_page(found, times, str(BINARY), environment)]
    assert not faults, "\n".join(faults)


def test_pages_for_users_share_no_names():
    owners = {}
    for path in FOR_USERS:
        for found in MADE.finditer(path.read_text(encoding="utf-8")):
            owners.setdefault(next(filter(None, found.groups())), set()).add(path.name)
    assert not {name: pages for name, pages in owners.items() if len(pages) > 1}

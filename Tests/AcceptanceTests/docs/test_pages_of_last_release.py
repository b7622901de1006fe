"""The examples of the last release's manual work on this server, apart from those in allowed_differences.py."""

import subprocess

import pytest

import releases
from allowed_differences import ALLOWED, Difference
from page_setups import marks
from released_manual import Page, read_manual, run_blocks, undocumented, unnecessary
from support.server import LONG, ROOT


def released_pages():
    try:
        manual = read_manual()
    except releases.Unavailable:
        return  # An error here would abort the whole run. `test_every_difference_names_a_page…` reports it.
    for name, text in manual.items():
        if found := run_blocks(text):
            page = Page(name, manual, [difference for difference in ALLOWED if difference.page == name])
            yield pytest.param(page, id=name, marks=marks(ROOT / name, found))


@pytest.mark.parametrize("page", list(released_pages()))
def test_the_released_examples_work(page, monkeypatch):
    # The tests of the current pages already run the examples that have not changed.
    if (LONG or not page.is_covered_by(ROOT)) and (fault := page.first_fault()):
        pytest.fail(f"{page.name} of {releases.LAST}, {fault}\nFix the server, or add an upgrade step to CHANGELOG.md "
                    "and an entry to allowed_differences.py.", pytrace=False)
    # The next runs are expected to fail, which a block with `run until` does only at the time limit.
    monkeypatch.setattr("page_runner.TIME_LIMIT", 20)
    assert not unnecessary(page), "The page works without these entries. Remove them from allowed_differences.py."


def test_every_difference_names_a_page_and_an_upgrade_step():
    pages = {name for name, text in read_manual().items() if run_blocks(text)}
    assert "README.md" in pages
    assert not {difference.page for difference in ALLOWED} - pages, f"{releases.LAST} has no examples on these pages."
    missing = undocumented(ALLOWED, (ROOT / "CHANGELOG.md").read_text(encoding="utf-8"))
    assert not missing, "The upgrade notes in the first section of CHANGELOG.md do not contain these steps."


SAMPLE = {"examples/a/word": "old", "a.md": """\
<!-- run, expect: new -->
```sh
cat "$ROOT/examples/a/word"
```
<!-- run -->
```sh
millrace removed-command
```
"""}


def test_a_difference_must_repair_a_failing_example():
    replace, skip = Difference("a.md", "old", "new", ""), Difference("a.md", "removed-command", None, "")
    obsolete = Difference("a.md", "cat ", "cat -- ", "")
    page = Page("a.md", SAMPLE, [replace, skip, obsolete])
    assert page.first_fault() is None
    assert page.without(skip).first_fault().startswith("line 7: the block exited")
    assert unnecessary(page) == [obsolete]


def test_a_page_that_has_changed_or_is_gone_is_not_covered(tmp_path):
    page = Page("a.md", SAMPLE, [])
    assert not page.is_covered_by(tmp_path)
    (tmp_path / "examples/a").mkdir(parents=True)
    for old, new, is_covered in [("<!-- run -->", "Prose.\n<!-- run -->", True), ("expect: new", "expect: n", False),
                                 ("removed", "renamed", False), ("old", "new", False)]:
        for name, text in SAMPLE.items():
            (tmp_path / name).write_text(text.replace(old, new))
        assert page.is_covered_by(tmp_path) == is_covered, old


def test_only_the_current_upgrade_notes_document_a_difference():
    changelog = "# Log\n## 2\n### Upgrade notes\n#### CLI\n- Use\n  `b`.\n### Added\nC\n## 1\n### Upgrade notes\nD\n"
    differences = [Difference("a.md", "a", "b", step) for step in ("Use `b`.", "Added", "D", "")]
    assert undocumented(differences, changelog) == differences[1:]


def test_a_clone_without_the_release_is_explained(tmp_path):
    subprocess.run(["git", "init", "--quiet", tmp_path], check=True)
    with pytest.raises(releases.Unavailable, match="git fetch --unshallow"):
        read_manual(tmp_path)

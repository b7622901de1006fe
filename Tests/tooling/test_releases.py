"""scripts/releases.py builds each release once, in a cache outside the checkout."""

import concurrent.futures
import subprocess

import pytest

import releases

MAKEFILE = """\
build:
\techo built >>../builds
\tmkdir -p .build/release && touch .build/release/millrace
\ttest -z "$$BUILD_FAILS"
"""


@pytest.fixture
def commit(tmp_path, monkeypatch):
    """The commit of version 1.0.0 in a repository whose build only creates an empty file."""
    (tmp_path / "Makefile").write_text(MAKEFILE)
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false"]
    for command in ("init -q", "add Makefile", "commit -qm first", "rev-parse HEAD"):
        output = subprocess.check_output([*git, *command.split()], cwd=tmp_path, text=True)
    monkeypatch.setattr(releases, "ROOT", tmp_path)
    monkeypatch.setattr(releases, "RELEASES", {"1.0.0": output[:8], "0.9.0": "0000000"})
    monkeypatch.setenv("MILLRACE_RELEASES", str(tmp_path / "cache"))
    return output.strip()


def test_all_names_of_a_release_share_one_build(commit, tmp_path, capfd):
    with concurrent.futures.ThreadPoolExecutor() as pool:
        paths = set(pool.map(releases.binary, ["1.0.0", commit, commit[:7], "HEAD"]))
    assert paths == {tmp_path / "cache" / commit[:8] / ".build/release/millrace"}
    assert (tmp_path / "cache/builds").read_text() == "built\n"
    assert capfd.readouterr().out == ""


def test_the_binary_of_a_failed_build_is_not_used(commit, tmp_path, monkeypatch):
    monkeypatch.setenv("BUILD_FAILS", "1")
    with pytest.raises(releases.Unavailable, match="failed"):
        releases.binary("1.0.0")
    monkeypatch.delenv("BUILD_FAILS")
    releases.binary("1.0.0")
    assert (tmp_path / "cache/builds").read_text() == "built\n" * 2


@pytest.mark.parametrize(("name", "message"), [("2.0.0", "nor a release"), ("0.9.0", "shallow clone")])
def test_an_unavailable_release_is_explained(commit, name, message):
    with pytest.raises(releases.Unavailable, match=message):
        releases.binary(name)


def test_the_default_cache_follows_xdg(monkeypatch):
    monkeypatch.delenv("MILLRACE_RELEASES", raising=False)
    monkeypatch.setenv("HOME", "/home/ada")
    for value, expected in (("", "/home/ada/.cache"), ("/caches", "/caches")):
        monkeypatch.setenv("XDG_CACHE_HOME", value)
        assert str(releases.cache()) == f"{expected}/millrace/releases"

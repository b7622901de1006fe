"""The Erlang client: its own tests, and scenarios that every client passes."""

import os
import pathlib
import re
import shutil
import subprocess
import sys

import pytest

from support.server import BINARY, LONG, ROOT, drawn_seed

sys.path.append(str(ROOT / "clients/scenarios"))

from run import play, scenarios  # noqa: E402

from conda import install  # noqa: E402

CLIENT = ROOT / "clients/erlang"
# What depends on the client most. The others are played by `make test-long`.
QUICK = ("produce", "killed", "resume", "workers", "drain", "revoked", "bad-records", "abandoned", "token-function",
         "mistakes", "late-columns", "failure-reason")
pytestmark = [pytest.mark.single, pytest.mark.xdist_group("erlang"), pytest.mark.tools("rebar3")]


def rebar3(folder: pathlib.Path, *words: str, project: pathlib.Path = CLIENT) -> None:
    # What it builds does not lie between the sources.
    environment = {**os.environ, "REBAR_BASE_DIR": str(folder), "MILLRACE_BINARY": str(BINARY.resolve())}
    done = subprocess.run(
        ["rebar3", *words], cwd=project, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT, start_new_session=True, text=True, timeout=1800)
    assert done.returncode == 0, done.stdout[-6000:]


def build_player(folder, path):
    """Compiles the client with the OTP that `path` selects, and returns the command that plays scenarios."""
    sources = [*sorted((CLIENT / "src").glob("*.erl")), CLIENT / "test/millrace_player.erl"]
    environment = ["env", f"PATH={path}", f"MILLRACE_ERLANG={folder}"]
    subprocess.run(
        [*environment, "erlc", "-Werror", "-o", str(folder), *map(str, sources)], check=True, stdin=subprocess.DEVNULL)
    shutil.copy(CLIENT / "src/millrace.app.src", folder / "millrace.app")
    return [*environment, str(CLIENT / "test/player.sh")]


@pytest.fixture(scope="module")
def player(tmp_path_factory):
    return build_player(tmp_path_factory.mktemp("ebin"), os.environ["PATH"])


@pytest.fixture(scope="module")
def newest_player(tmp_path_factory):
    programs = install(tmp_path_factory.mktemp("conda") / "otp", "erlang>=27")
    return build_player(tmp_path_factory.mktemp("ebin"), f"{programs}:{os.environ['PATH']}")


@pytest.mark.parametrize(
    "scenario", [one for one in scenarios(LONG) if LONG or one["name"] in QUICK], ids=lambda scenario: scenario["name"])
def test_scenario(scenario, player):
    play(scenario, player, drawn_seed(), LONG)


@pytest.mark.long
@pytest.mark.tools("micromamba")
@pytest.mark.parametrize("scenario", scenarios(), ids=lambda scenario: scenario["name"])
def test_scenario_on_the_newest_otp(scenario, newest_player):
    play(scenario, newest_player, drawn_seed())


def test_no_module_uses_a_word_that_otp_27_reserves():
    for source in [*CLIENT.glob("src/*.erl"), *CLIENT.glob("test/*.erl")]:
        code = re.sub(r"""\$\\?.|%.*|"(?:\\.|[^"\\])*"|'[^']*'""", "", source.read_text(encoding="utf-8"))
        assert not re.search(r"\b(maybe|else)\b", code), source


@pytest.mark.parametrize("source", [
    '{git_subdir, "file://REPOSITORY", {branch, "main"}, "clients/erlang/millrace"}',
    pytest.param('{git, "file://REPOSITORY", {branch, "main"}}', marks=pytest.mark.long)], ids=["git_subdir", "git"])
def test_the_client_is_usable_as_a_git_dependency(tmp_path, source):
    repository, project = tmp_path / "repository", tmp_path / "project"
    shutil.copytree(CLIENT, repository / "clients/erlang", symlinks=True, ignore=shutil.ignore_patterns("_build"))
    shutil.copy(ROOT / "rebar.config", repository)
    for command in (["init", "-b", "main"], ["add", "."], ["commit", "-m", "client"]):
        subprocess.run(
            ["git", "-c", "user.name=test", "-c", "user.email=test@example.org", *command], cwd=repository, check=True,
            capture_output=True)
    (project / "src").mkdir(parents=True)
    (project / "rebar.config").write_text("{deps, [{millrace, %s}]}." % source.replace("REPOSITORY", str(repository)))
    (project / "src/gateway.app.src").write_text('{application, gateway, [{vsn, "1"}, {applications, [millrace]}]}.')
    rebar3(tmp_path / "build", "compile", project=project)
    start = "{ok, _} = application:ensure_all_started(gateway), halt()."
    paths = map(str, tmp_path.glob("build/default/lib/**/ebin"))
    subprocess.run(["erl", "-noshell", "-pa", *paths, "-eval", start], cwd=tmp_path, check=True, timeout=120)


def test_parts_and_the_whole(tmp_path):
    rebar3(tmp_path, "do", "eunit,", "ct")


@pytest.mark.skipif(not LONG, reason="runs only in `make test-long`")
def test_types(tmp_path):
    rebar3(tmp_path, "do", "xref,", "dialyzer")

"""The Erlang client: its own tests, and scenarios that every client passes."""

import os
import pathlib
import shutil
import subprocess
import sys

import pytest

from server import BINARY, LONG, ROOT, drawn_seed

sys.path.append(str(ROOT / "clients/scenarios"))

from run import play, scenarios  # noqa: E402

CLIENT = ROOT / "clients/erlang"
# What depends on the client most. The others are played by `make test-long`.
QUICK = ("produce", "killed", "resume", "workers", "drain", "revoked")
pytestmark = [pytest.mark.single, pytest.mark.xdist_group("erlang"), pytest.mark.tools("rebar3")]


def rebar3(folder: pathlib.Path, *words: str) -> None:
    # What it builds does not lie between the sources.
    environment = {**os.environ, "REBAR_BASE_DIR": str(folder), "MILLRACE_BINARY": str(BINARY.resolve())}
    done = subprocess.run(
        ["rebar3", *words], cwd=CLIENT, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT, start_new_session=True, text=True, timeout=1800)
    assert done.returncode == 0, done.stdout[-6000:]


@pytest.fixture(scope="module")
def player(tmp_path_factory):
    """The command that plays scenarios."""
    folder = tmp_path_factory.mktemp("ebin")
    sources = [*sorted((CLIENT / "src").glob("*.erl")), CLIENT / "test/millrace_player.erl"]
    subprocess.run(["erlc", "-o", str(folder), *map(str, sources)], check=True, stdin=subprocess.DEVNULL)
    shutil.copy(CLIENT / "src/millrace.app.src", folder / "millrace.app")
    return ["env", f"MILLRACE_ERLANG={folder}", str(CLIENT / "test/player.sh")]


@pytest.mark.parametrize(
    "scenario", [one for one in scenarios(LONG) if LONG or one["name"] in QUICK], ids=lambda scenario: scenario["name"])
def test_scenario(scenario, player):
    play(scenario, player, drawn_seed(), LONG)


def test_parts_and_the_whole(tmp_path):
    rebar3(tmp_path, "do", "eunit,", "ct")


@pytest.mark.skipif(not LONG, reason="runs only in `make test-long`")
def test_types(tmp_path):
    rebar3(tmp_path, "do", "xref,", "dialyzer")

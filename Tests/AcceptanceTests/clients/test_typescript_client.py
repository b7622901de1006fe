"""The TypeScript client in Node.js: its own tests, and the scenarios that every client must pass."""

import os
import subprocess
import sys

import pytest

from support.node import CLIENT, node
from support.server import LONG, ROOT, Server, drawn_seed

sys.path.append(str(ROOT / "clients/scenarios"))

from run import play, scenarios  # noqa: E402

from conda import install  # noqa: E402

QUICK = ("produce", "resume", "redelivery", "drain", "bad-records", "abandoned", "token-function", "mistakes",
         "late-columns", "failure-reason")
"""The long suite plays the other scenarios too."""
pytestmark = pytest.mark.single


@pytest.fixture(scope="session", params=[
    "installed", *(pytest.param(version, marks=pytest.mark.xdist_group(version))
                   for version in ("nodejs=20", "nodejs>=24") if LONG)])
def program(request, tmp_path_factory):
    """The Node.js executable. The long suite adds the oldest supported version and the newest."""
    if request.param == "installed":
        return node()
    return str(install(tmp_path_factory.mktemp("conda") / "node", request.param) / "node")


@pytest.mark.parametrize(
    "scenario", [one for one in scenarios(LONG) if LONG or one["name"] in QUICK], ids=lambda scenario: scenario["name"])
def test_scenario(scenario, program):
    play(scenario, [program, str(CLIENT / "test/player.js")], drawn_seed(), LONG and program == node())


def test_the_javascript_tests_pass(program):
    with Server(arguments=["--webhook-allow", "127.0.0.0/8"]) as server:
        token = server.request("PUT", "/v1/tokens/admin", {"scopes": ["admin"]}).json["secret"]
        seed = drawn_seed()
        result = subprocess.run(
            [program, CLIENT / "test/client.test.js"], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
            env={**os.environ, "MILLRACE_URL": server.url, "MILLRACE_TOKEN": token, "SEED": str(seed)}, timeout=900)
    print(f"seed {seed}:\n{result.stdout}")
    assert result.returncode == 0

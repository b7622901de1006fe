"""Three nodes over three servers of NATS, for the tests of a file; each of them finds all six at work."""

import shutil
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest

from asking import is_whole, until, view
from support.server import BINARY, PATIENCE
from support.tokens import Tokens


@pytest.fixture(scope="module")
def running(request):
    from cluster import Cluster, Fault, nats_server, scratch

    try:
        nats_server()
    except Fault as fault:
        pytest.fail(str(fault), pytrace=False)
    folder = scratch()
    made = Cluster(folder, BINARY, settings=["--log-format", "json", *getattr(request.module, "NODE_SETTINGS", [])])
    try:
        made.start()
        until(lambda: all(len(view(node)) == 3 for node in made.nodes), "all nodes see all")
        for number in range(4):
            assert made["n1"].call("PUT", f"/v1/streams/s{number}", {"shards": 4}, timeout=60)[0] == 201
        yield made
    finally:
        made.kill()
        shutil.rmtree(folder, ignore_errors=True)


@pytest.fixture
def cluster(running):
    until(lambda: is_whole(running), "everything is served")
    return running


@pytest.fixture
def make() -> Iterator[Any]:
    """Makes clusters, each in a folder of its own; not started yet."""
    from cluster import Cluster, Fault, nats_server, scratch

    try:
        nats_server()
    except Fault as fault:
        pytest.fail(str(fault), pytrace=False)
    made = []

    def new() -> Any:
        made.append(Cluster(scratch(), BINARY))
        return made[-1]

    yield new
    for cluster in made:
        cluster.kill()
        shutil.rmtree(cluster.folder, ignore_errors=True)


@pytest.fixture(scope="module")
def guarded():
    """A cluster whose first token was written to its store."""
    from cluster import Cluster, Fault, nats_server, scratch

    try:
        nats_server()
    except Fault as fault:
        pytest.fail(str(fault), pytrace=False)
    folder = scratch()
    made = Cluster(folder, BINARY)
    try:
        made.start()
        until(lambda: is_whole(made), "everything is served")
        created = subprocess.run(
            [str(BINARY), "tokens", "create", "--scope", "admin", "--id", "first"], capture_output=True, text=True,
            timeout=PATIENCE, env={"MILLRACE_STORE": made.store})
        assert created.returncode == 0, created
        made.root = created.stdout.strip()
        until(lambda: all(node.call("GET", "/v1/streams")[0] == 401 for node in made.nodes), "all nodes ask for it")
        yield made
    finally:
        made.kill()
        shutil.rmtree(folder, ignore_errors=True)


@pytest.fixture(scope="module")
def tokens(guarded, tmp_path_factory):
    return Tokens(guarded.nodes[0].port, tmp_path_factory.mktemp("foreign"), guarded.root)

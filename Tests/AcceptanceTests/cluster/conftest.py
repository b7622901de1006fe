"""Three nodes over three servers of NATS, for the tests of a file; each of them finds all six at work."""

import shutil

import pytest

from asking import is_whole, until, view
from support.server import BINARY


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

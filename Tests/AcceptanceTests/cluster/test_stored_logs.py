"""Clusters' logs that earlier releases wrote open whole, and data directories that they wrote move into a cluster."""

import os
import shutil
import subprocess
import sys

import pytest

from support.server import BINARY, ROOT, free_port
from support.stored import archives, sampled

# One server of NATS by itself, as it was when the logs were written.
CONFIGURATION = """
listen: $NATS_LISTEN
http: $NATS_MONITOR
max_payload: 8MB
jetstream { store_dir: $NATS_STORE, sync_interval: always }
"""
ACCESS = ("--store-replicas", "1", "--allow-unsynced")


@pytest.fixture
def nats(stored, tmp_path):
    """Starts a server of NATS, over what is in a folder already; gives how nodes name their store there."""
    # Depends on `stored` so that NATS starts in the same network namespace as the node.
    sys.path.append(str(ROOT / "scripts"))
    from cluster import Cluster

    configuration = tmp_path / "nats.conf"
    configuration.write_text(CONFIGURATION)
    cluster = Cluster(tmp_path / "nats", BINARY, configuration=configuration)
    server = cluster["s1"]

    def start(name, folder=None):
        if folder:
            shutil.copytree(folder, server.data)
        cluster.wait_ready([server.start()], 60)
        return f"nats://{server.place.host}:{server.client_port}/{name}"

    yield start
    server.kill()


def node(store, place):
    gossip = f"127.0.0.1:{free_port()}"
    return store.server("--store", place, *ACCESS, "--node", "n1", "--gossip", gossip).start()


@pytest.mark.parametrize("archive", archives(of_clusters=True))
def test_a_clusters_log_is_there_and_goes_on(archive, stored, nats):
    store = stored(archive)
    server = node(store, nats("check", store.folder / "nats"))
    store.lives_on(server)


@pytest.mark.parametrize("archive", sampled(archives(of_clusters=False), "2cacb39-whole", "d647a56-two-lines"))
def test_a_data_directory_moves_into_a_cluster(archive, stored, nats, tmp_path):
    store, place = stored(archive), nats("moved")
    moved = subprocess.run(
        [BINARY, "migrate", "--quiet", "--from", f"file:{store.folder / 'data'}", "--to", place, *ACCESS],
        env={**os.environ, **store.environment()}, capture_output=True, text=True, timeout=120)
    assert moved.returncode == 0, moved
    shutil.rmtree(store.folder / "data")
    server = node(store, place)
    store.check(server)
    store.append(server)
    store.take_rest(server)

"""The same load at one machine alone: what fails here is no fault of the cluster's, or one of the load itself."""

import pathlib
import types

import pytest

from cluster import Daemon, Place
from load import SEED, Load
from support.server import BINARY


class Alone(Daemon):
    """`millrace serve` with its own store."""

    READY = "/readyz"

    def __init__(self, folder):
        super().__init__("alone", folder, Place())
        self.port = self.place.free_port()

    def command(self):
        return [str(BINARY), "serve", "--data", str(self.data), "--listen", f"127.0.0.1:{self.port}"]


@pytest.fixture
def alone(tmp_path):
    node = Alone(pathlib.Path(tmp_path)).start()
    yield types.SimpleNamespace(nodes=[node], servers=[])
    node.kill()


@pytest.mark.long
def test_kill_9_of_a_machine_alone(alone):
    node, = alone.nodes
    with Load(alone, "alone", SEED) as load:
        for number in range(3):
            with load.trouble(f"kill -9, {number + 1} of 3"):
                node.kill()
                load.restart(node)

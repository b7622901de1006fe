"""Runs the command-line tool, and restores a backup into a new cluster."""

import contextlib
import os
import subprocess

from pooled import new_cluster
from support.server import BINARY


def command(*arguments, **environment):
    return subprocess.run(
        [BINARY, *map(str, arguments)], capture_output=True, text=True, timeout=300, env={**os.environ, **environment})


def start_nodes(cluster):
    assert command("member", "keys", "generate", "--key-file", cluster.key).returncode == 0
    cluster.wait_ready([node.start() for node in cluster.nodes], 60)


@contextlib.contextmanager
def restored(archive, *flags):
    with new_cluster(*flags) as cluster:
        cluster.start_servers()
        done = command("restore", archive, "--to", cluster.store, "--store-replicas", 1, "--scratch", archive.parent)
        assert done.returncode == 0 and cluster.password not in done.stdout, done
        assert not list(archive.parent.glob("millrace-restore-*"))
        start_nodes(cluster)
        yield cluster

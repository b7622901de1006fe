"""Runs `millrace migrate` from a server's data directory to a cluster."""

import os
import subprocess

from support.server import BINARY


def migrate(server, cluster, *flags):
    return [str(BINARY), "migrate", "--from", f"file:{server.directory / 'data'}", *flags], {
        **os.environ, "MILLRACE_STORE": cluster.store}


def run(server, cluster, *flags, timeout=600):
    command, environment = migrate(server, cluster, *flags)
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=timeout)

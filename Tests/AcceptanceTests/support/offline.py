"""Confines a test, and every process that it starts, to a network namespace that has only a loopback interface."""

import contextlib
import json
import subprocess
from collections.abc import Iterator

from support.networks import isolated


@contextlib.contextmanager
def loopback_only() -> Iterator[None]:
    """Moves the calling thread into a new namespace. Skips the test if creating a namespace is not permitted."""
    with contextlib.closing(isolated()) as namespace, namespace.entered():
        yield


def require_loopback_only() -> None:
    """Raises `RuntimeError` unless loopback is the only interface that a process started by this thread could use."""
    listed = subprocess.run(["ip", "-json", "link", "show", "up"], check=True, capture_output=True).stdout
    interfaces = [link["ifname"] for link in json.loads(listed) if link]
    if interfaces != ["lo"]:
        raise RuntimeError(f"Expected a network namespace with only loopback, but found the interfaces {interfaces}.")

"""Helpers for the tests of upgrades: the state of the store's format, and nodes that change their release."""

from __future__ import annotations

from typing import Any

from asking import get, is_whole, until
from support.server import PATIENCE

MIGRATED = {"version": 2, "latest": 2, "waiting_for": []}
REFUSAL = 'the feature "store-format"'
"""Part of the error with which the last release refuses a migrated store."""


def store_format(node: Any) -> dict[str, Any]:
    return get(node, "/v1/cluster")["format"]


def waiting_for(*names: str) -> dict[str, Any]:
    """Returns the `format` that a new node reports while these nodes have not been upgraded."""
    return {"version": 1, "latest": 2, "waiting_for": list(names)}


def wait_for_format(nodes: list[Any], expected: dict[str, Any]) -> None:
    until(
        lambda: [store_format(node) for node in nodes], f"the format {expected}",
        accept=lambda found: found == [expected] * len(nodes))


def upgrade_warnings(node: Any) -> list[dict[str, Any]]:
    return [item for item in get(node, "/v1/problems")["items"] if item["kind"] == "upgrade_unfinished"]


def switch(binary: Any, *nodes: Any) -> None:
    """Restarts one node at a time with `binary`, and waits until all three nodes serve again."""
    for node in nodes:
        assert node.stop(PATIENCE) == 0, node.last_words()
        node.binary = binary
        node.cluster.wait_ready([node.start()], PATIENCE)
        until(lambda node=node: is_whole(node.cluster), "all nodes serve")


def failed_start(node: Any, binary: Any) -> str:
    """Starts a stopped node with a binary that must exit with an error, and returns the output of that start."""
    node.binary, size_before = binary, node.log.stat().st_size
    code = node.start().process.wait(PATIENCE)
    output = node.log.read_bytes()[size_before:].decode()
    assert code == 1, output
    return output

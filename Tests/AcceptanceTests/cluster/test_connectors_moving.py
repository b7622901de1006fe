"""A connector's records while the shard that takes them moves from node to node."""

from __future__ import annotations

import json
import pathlib
import shutil
from collections.abc import Iterator
from typing import Any

import pytest

from asking import get, is_whole, until, view
from support.connectors import program
from support.server import BINARY, LONG

MOVES = 40 if LONG else 4


@pytest.fixture
def cluster() -> Iterator[Any]:
    from cluster import Cluster, scratch

    folder = pathlib.Path(scratch())
    (folder / "types").mkdir()
    (folder / "types/source-odd.json").write_text(json.dumps({"command": program("source-odd")}))
    made = Cluster(folder, BINARY, settings=[
        "--connectors", str(folder / "types"), "--connector-key", str(folder / "connector.key")])
    try:
        made.start()
        until(lambda: all(len(view(node)) == 3 for node in made.nodes), "all nodes see all")
        yield made
    finally:
        made.kill()
        shutil.rmtree(folder, ignore_errors=True)


def test_records_come_once_and_in_order_though_their_shard_moves(cluster: Any) -> None:
    asked = cluster["n1"]
    for path, body in (("/v1/streams/numbers", {}), ("/v1/connectors/source", {
            "type": "source-odd", "schedule": "once", "streams": [{"name": "numbers", "stream": "numbers"}],
            "config": {"behaviour": "count", "count": 10_000_000, "every": 5, "pause": 0.001}})):
        status, answer = asked.call("PUT", path, body, timeout=60)
        assert status == 201, answer

    def count() -> int:
        return int(get(asked, "/v1/streams/numbers/shards")["items"][0]["tail"])

    for _ in range(MOVES):
        before = count()
        until(lambda before=before: count() > before, "more records come")
        owner = cluster.owner("numbers")
        assert asked.call("POST", f"/v1/cluster/nodes/{owner.name}:drain", timeout=60)[0] < 300
        until(lambda owner=owner: cluster.owner("numbers") not in (None, owner), "another node has the shard")
        assert asked.call("POST", f"/v1/cluster/nodes/{owner.name}:resume", timeout=60)[0] < 300
        until(lambda: not all(node.running for node in cluster.nodes) or is_whole(cluster), "everything is served")
        ended = {node.name: node.process.returncode for node in cluster.nodes if not node.running}
        assert not ended, ended
    assert asked.call("DELETE", "/v1/connectors/source", timeout=60)[0] == 204
    found: list[int] = []
    while len(found) < count():
        page = get(asked, f"/v1/streams/numbers/shards/0/records?from={len(found)}&limit=10000")
        found += [record["value"]["id"] for record in page["records"]]
    assert found == list(range(len(found)))

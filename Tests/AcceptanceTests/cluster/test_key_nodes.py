"""Keys that need several pages or snapshot parts survive a failover."""

import json
from concurrent.futures import ThreadPoolExecutor

from asking import until


def test_many_keys_survive_the_restart_of_every_node(cluster):
    nodes = cluster.nodes
    assert nodes[0].call("PUT", "/v1/streams/keyed", {"shards": 2})[0] == 201

    def append(node, number, shard):
        """Returns whether the request is a duplicate, or the status of an error."""
        headers = {"Content-Type": "application/json", "Idempotency-Key": str(number).rjust(255, "k")}
        status, body = node.call("POST", f"/v1/streams/keyed/shards/{shard}/records", "1", headers)
        return json.loads(body)["duplicate"] if status == 200 else status

    def settled(node, number, shard):
        results = []
        until(lambda: results.append(append(node, number, shard)) or results[-1] in (True, False, 422),
              "the append has a final result")
        return results[-1]

    # These keys take more than the megabyte of one snapshot part.
    numbers = range(4000)
    with ThreadPoolExecutor(16) as pool:
        assert 422 not in list(pool.map(lambda number: settled(nodes[number % 3], number, 0), numbers))
    for node in nodes:
        node.stop()
        cluster.wait_ready([node.start()], 60)
    for number in [*numbers[::37], *numbers[120:140], numbers[-1]]:
        assert settled(nodes[number % 3], number, 1) == 422
        assert settled(nodes[number % 3], number, 0) is True

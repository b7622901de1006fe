"""A running cluster follows the format version in its catalog."""

import json

from asking import until
from pooled import ModelStream, new_cluster, restart, send
from snapshots import Line
from support.server import PATIENCE
from upgrading import MIGRATED, failed_start, store_format

VERSION_KEY = "requires-newer-millrace-for-store-format"


def write_counter(cluster, key, value):
    """Writes a catalog entry as a later release would."""
    with Line(cluster.servers[0]) as line:
        assert "error" not in json.loads(line.ask(f"millrace.demo.meta.counters.{key}", value))


def test_a_node_ignores_an_unknown_counter_and_stops_serving_a_later_format():
    with new_cluster() as cluster:
        [node] = cluster.start().nodes
        assert store_format(node) == send(node, "POST", "/v1/cluster:finish-upgrade")["format"] == MIGRATED
        write_counter(cluster, "unknown", b"text")
        stream = ModelStream(node, "events")
        stream.append(node)
        restart(cluster, node)
        stream.append(node)
        stream.check(node)

        write_counter(cluster, VERSION_KEY, b"3 from 2")
        until(lambda: not node.is_ready, "the node stops serving")
        assert node.call("PUT", "/v1/streams/late", {}, timeout=PATIENCE)[0] >= 500
        assert node.call(*stream.next_request(10), timeout=PATIENCE)[0] == 503
        node.kill()
        assert "format 3" in failed_start(node, node.binary)

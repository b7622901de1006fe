"""Streams that were deleted or have expired leave nothing in NATS."""

import re
from typing import Any

from asking import until
from pooled import SMALL_POOLS, ModelStream, nats, new_cluster, send


def subjects(cluster: Any) -> set[str]:
    """Returns the subjects that have messages, in all NATS streams."""
    return {
        subject for log in nats(cluster, "NAMES")["streams"]
        for subject in nats(cluster, f"INFO.{log}", subjects_filter=">")["state"].get("subjects", {})}


def test_short_streams_leave_no_messages_behind() -> None:
    with new_cluster(*SMALL_POOLS) as cluster:
        node = cluster.start()["n1"]
        kept = ModelStream(node, "kept")
        kept.append(node)
        streams = [ModelStream(node, f"short-{number}", idle_ttl="1h") for number in range(6)]
        ids = {stream.shard for stream in streams}
        for stream in streams:
            stream.append(node)
            settings = {"stream": stream.name, "delete_with_stream": True}
            ids.add(send(node, "PUT", f"/v1/subscriptions/{stream.name}", settings)["incarnation"])
            assert send(node, "POST", f"/v1/subscriptions/{stream.name}:pull", {"wait": "30s"})["messages"]

        def remaining() -> set[str]:
            pattern = rf"short-|\.(made|shard|pool\.\d+)\.({'|'.join(ids)})\b"
            return {subject for subject in subjects(cluster) if re.search(pattern, subject)}

        assert len(remaining()) >= 3 * len(streams)
        for stream in streams:
            send(node, "DELETE", stream.path)
        ids.add(ModelStream(node, "short-expiring", idle_ttl="1s").shard)
        until(lambda: not remaining(), "the messages of the streams are purged")
        reused = ModelStream(node, streams[0].name)
        assert reused.shard not in ids
        for stream in kept, reused:
            stream.append(node)
            stream.check(node)

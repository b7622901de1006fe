"""Helpers for tests that restore a server from its bucket."""

import json
import subprocess
from collections.abc import Callable
from typing import Any

from support.buckets import Bucket
from support.data_files import data, tool
from support.polling import until
from support.query_api import append
from support.server import Server

TIERED = {"tier": {"local": "0s"}}
Fresh = Callable[..., Server]


def run_restore(bucket: Bucket, *flags: object) -> subprocess.CompletedProcess[str]:
    return tool("restore", "--from", bucket.url, *bucket.access_flags, *flags)


def restore(bucket: Bucket, target: Server, *flags: str) -> Any:
    """Fills the data directory of `target`, and returns the report."""
    done = run_restore(bucket, "--data", data(target), "--json", *flags)
    assert done.returncode == 0, done
    # SeaweedFS can delay a write for seconds. A killed store's last renewal would then make a takeover refuse.
    bucket.proxy.wait_for_forwarded()
    return json.loads(done.stdout)


def shards(report: Any, stream: str) -> Any:
    return next(one["shards"] for one in report["streams"] if one["name"] == stream)


def span(start: int, end: int) -> dict[str, str] | None:
    return {"from": str(start), "to": str(end)} if start < end else None


def values(server: Server, stream: str, shard: int | None = None) -> list[Any]:
    return [record["value"] for record in server.read_all(stream, shard)]


def wait_until_cold(server: Server, stream: str) -> None:
    def is_cold() -> bool:
        status = server.get(f"/v1/streams/{stream}/tier")
        return status.status == 200 and all(one["local_from"] == one["tail"] for one in status.json["shards"])

    until(is_cold)


def wait_for_snapshot(bucket: Bucket) -> None:
    """Waits for two more snapshots, because the first one may have started before this call."""
    earlier = set(bucket.names("snapshots/"))
    until(lambda: len(set(bucket.names("snapshots/")) - earlier) >= 2)


def reject_uploads(bucket: Bucket, part: str) -> None:
    bucket.proxy.intercept = lambda call, forward: None if call.method == "PUT" and part in call.name else forward()


def lose(server: Server, bucket: Bucket) -> None:
    """Kills the server once a snapshot has its current state."""
    wait_for_snapshot(bucket)
    server.kill()


def erase(server: Server, stream: str, key: str) -> str:
    """Returns the path of the erasure's status."""
    response = server.request("POST", f"/v1/streams/{stream}:erase", {"key": key, "cascade": False})
    assert response.status == 200, response
    return f"/v1/streams/{stream}/erasures/{response.json['erasure']['id']}"


def flags(bucket: Bucket, **overrides: str) -> list[str]:
    return bucket.serve_flags(**{"tier_snapshot_interval": "200ms", "tier_delete_after": "1h", **overrides})


def cold_keys(fresh: Fresh, bucket: Bucket) -> Server:
    server = fresh(*flags(bucket)).start()
    server.create("s", TIERED)
    append(server, "s", [{"k": "forgotten"}, {"k": "kept"}], key="k")
    wait_until_cold(server, "s")
    return server

"""A tenant: its token, its quotas, and the check that it stays within them."""

import itertools
import time

from .client import Client, wait_until

AMPLE_BYTES = 1 << 30
SLACK_BYTES = 64 << 10
"""Covers writes in flight during a measurement, storage framing, and the page size of a view's state."""
SCOPES = ("streams:read", "streams:append", "streams:manage", "subscriptions:consume", "subscriptions:manage",
          "queries:manage")


class Tenant:
    """Owns the names that start with `NAME.`. The count limits start low, so most creations reach them first."""

    external = ("token_numbers", "revoked_tokens")
    """The attributes that restoring a backup does not rewind."""

    def __init__(self, name, deployment):
        self.name, self.deployment = name, deployment
        self.admin = deployment.admin
        self.limits = {"streams": 1, "queries": 1, "stored_bytes": AMPLE_BYTES}
        self.bytes_ceiling = AMPLE_BYTES
        self.sizes = [(time.monotonic(), 0)]
        self.token_numbers = itertools.count(1)
        self.revoked_tokens = set()
        """The tokens in the erasure list, which a restored store must reject too."""
        self.issue_token()

    def __str__(self):
        return f"tenant {self.name}"

    def issue_token(self):
        self.token = f"{self.name}-{next(self.token_numbers)}"
        scopes = [f"{scope}:{self.name}.*" for scope in SCOPES] + ["connectors:admin", "sql:run"]
        response = self.admin.call("PUT", f"/v1/tokens/{self.token}", {"scopes": scopes, "limits": self._limits()})
        client = Client(self.deployment, response.json["secret"])
        self.deployment.wait_for_token(client, self.token)
        self.client = client

    def _limits(self):
        return {**self.limits, "stored_bytes": str(self.limits["stored_bytes"])}

    def set_limit(self, name, value):
        self.limits[name] = value
        self.admin.call("PATCH", f"/v1/tokens/{self.token}", {"limits": self._limits()})

    def create(self, method, path, body=None):
        """Sends a request that may create something, and raises each count limit that rejects it."""
        while (response := self.client.call(method, path, body, expect=(200, 201, 204, 429))).status == 429:
            assert response.json["code"] == "quota_full", response
            limit = response.json["limit"]
            assert self.counts()[limit] >= self.limits[limit], f"{path} was rejected below the limit: {response}"
            self.set_limit(limit, self.limits[limit] + 1)
        return response

    def _list(self, collection):
        items = self.admin.get(f"/v1/{collection}?page_size=1000")["items"]
        return [item for item in items if item["name"].startswith(f"{self.name}.")]

    def counts(self):
        """A token's `queries` limit does not count the queries of the tenant's earlier tokens."""
        queries = self._list("queries") + self._list("views")
        return {
            "streams": len(self._list("streams")),
            "queries": sum(query["created_by"] == self.token for query in queries)}

    def stored_bytes(self):
        size = sum(int(view.get("state_bytes") or 0) for view in self._list("views"))
        for stream in self._list("streams"):
            response = self.admin.call("GET", f"/v1/streams/{stream['name']}/shards", expect=(200, 404))
            size += sum(int(shard["bytes"] or 0) for shard in response.json.get("items", []))
        self.sizes.append((time.monotonic(), size))
        return size

    def restrict_bytes(self, headroom_bytes):
        """Lowers `stored_bytes`, and computes the size that the documented measuring interval allows."""
        limit = self.stored_bytes() + headroom_bytes
        self.set_limit("stored_bytes", limit)
        self.bytes_ceiling = max(limit, self.stored_bytes()) + SLACK_BYTES
        # Each node of a cluster admits writes against its own last measurement, and does not see those of the others.
        since = time.monotonic() - 2 * self.deployment.measuring_seconds
        first = max((index for index, (at, _) in enumerate(self.sizes) if at < since), default=0)
        if "cluster" in self.deployment.features:
            self.bytes_ceiling += len(self.deployment.ports) * (limit - min(size for _, size in self.sizes[first:]))

    def lift_bytes(self):
        self.set_limit("stored_bytes", AMPLE_BYTES)
        self.bytes_ceiling = AMPLE_BYTES

    def revoke_token(self):
        """Webhooks and destinations keep running. Release 0.4.0 never pauses them, and has no `hand_over_to`."""
        revoked, client = self.token, self.client
        self.issue_token()
        query = f"?hand_over_to={self.token}" if self.deployment.is_node_upgraded else ""
        response = self.admin.call("DELETE", f"/v1/tokens/{revoked}{query}", expect=(200, 204, 404))
        assert response.status != 200 or "handed_over" in response.json, response
        if self.deployment.is_upgraded:
            self.revoked_tokens.add(revoked)
        self._wait_until_rejected(client, revoked)

    def replace_restored_token(self):
        """Issues a new token if the backup's one has been revoked since, because a restore repeats revocations."""
        if self.token in self.revoked_tokens:
            self._wait_until_rejected(self.client, self.token)
            self.issue_token()

    def _wait_until_rejected(self, client, token):
        wait_until(
            lambda: all(client.send("GET", "/v1/streams", port=port).status == 401 for port in self.deployment.ports),
            f"every node to reject the token {token}")

    def check_counts(self):
        for name, count in self.counts().items():
            assert count <= self.limits[name], f"{self} exceeds its limit `{name}`"

    def check_limits(self):
        self.check_counts()
        assert self.stored_bytes() <= self.bytes_ceiling, f"{self} exceeds its limits {self.limits}"

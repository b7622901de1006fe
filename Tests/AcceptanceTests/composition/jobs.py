"""A short stream that closes and expires by itself, while a worker holds its result through the faults of a round."""

from .client import wait_until


class Job:
    """Belongs to the administrator, so that the quotas of the tenants stay exact."""

    def __init__(self, graph):
        self.client, self.name = graph.deployment.admin, f"job{graph.next_number()}"
        self.stream, self.worker = f"/v1/streams/{self.name}", f"/v1/subscriptions/{self.name}"
        self.client.call("PUT", f"/v1/stream/{self.name}", {"result": self.name})
        self.client.call("PUT", self.worker, {"stream": self.name, "ack_deadline": "1h", "delete_with_stream": True})
        self.lease = wait_until(self.pull, f"the result of {self.name}")
        self.client.call("PATCH", self.stream, {"close_after": "1s", "idle_ttl": "1h"})

    def pull(self):
        return self.client.call("POST", f"{self.worker}:pull", {"wait": "100ms"}).json["messages"]

    def finish(self):
        wait_until(lambda: self.client.get(self.stream).get("closed"), f"{self.name} to be closed")
        # A restart or a failover ends the lease, and the record is then delivered again.
        message, = self.pull() or self.lease
        assert message["record"]["value"] == {"result": self.name}
        self.client.call("PATCH", self.stream, {"idle_ttl": "200ms"})
        self.client.call("POST", f"{self.worker}:ack", {"ack": [message["ack_id"]]}, expect=(200, 404, 410))
        for path in (self.stream, self.worker):
            wait_until(lambda path=path: self.client.send("GET", path).status == 404, f"{path} to be deleted")

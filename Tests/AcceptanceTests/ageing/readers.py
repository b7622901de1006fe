"""The kinds of durable readers, with only their required settings, and the ways in which each one stays away."""

import json
from typing import Any

from support.polling import until
from support.receiver import Receiver

from .workload import RetainedStream, Workload


class Reader:
    """Must come to have the ID of every record of its `input`, however long it was away."""

    collection: str

    def __init__(self, workload: Workload, name: str, input: RetainedStream) -> None:
        self.deployment, self.admin, self.rng = workload.deployment, workload.admin, workload.rng
        self.name, self.path, self.input = name, f"/v1/{self.collection}/{name}", input
        self.is_away = False
        self.admin.call("PUT", self.path, self.settings())

    def settings(self) -> dict[str, Any]:
        raise NotImplementedError

    def received(self) -> set[int]:
        """Does the work of the reader's client, and returns the IDs that have arrived so far."""
        raise NotImplementedError

    def leave(self) -> None:
        self.admin.call("POST", f"{self.path}:pause")

    def come_back(self) -> None:
        self.admin.call("POST", f"{self.path}:resume")

    def check_away(self) -> None:
        """Checks what the reader's own requests return during its absence."""

    def needed(self) -> set[int]:
        """The IDs that the input must keep for this reader."""
        return self.input.values.keys() - self.received()

    def check(self) -> None:
        if self.is_away:
            return self.check_away()
        until(self.needed, f"{self.name} to receive every record", accept=lambda missing: not missing)


class Worker(Reader):
    """Its subscription is paused, or the worker just stops pulling."""

    collection = "subscriptions"

    def settings(self) -> dict[str, Any]:
        self.acknowledged: set[int] = set()
        return {"stream": self.input.name}

    def leave(self) -> None:
        if self.rng.random() < 0.5:
            super().leave()

    def received(self) -> set[int]:
        if not self.is_away:
            for message in self.pull():
                self.settle("ack", message["ack_id"], message, self.acknowledged)
        return self.acknowledged

    def pull(self) -> Any:
        return self.admin.call("POST", f"{self.path}:pull", {"wait": "0s"}).json["messages"]

    def settle(self, verb: str, item: Any, message: Any, settled: set[int]) -> None:
        [result] = self.admin.call("POST", f"{self.path}:ack", {verb: [item]}).json["results"]
        if result["status"] == "ok":
            settled.add(message["record"]["value"]["id"])


class FailingWorker(Worker):
    """Keeps pulling while it is away, but gives up on some records. Its return replays or dismisses them."""

    def settings(self) -> dict[str, Any]:
        self.failed: set[int] = set()
        self.dismissed: set[int] = set()
        return super().settings()

    def leave(self) -> None:
        pass

    def received(self) -> set[int]:
        return super().received() | self.dismissed

    def check_away(self) -> None:
        def settle_next() -> set[int]:
            for message in self.pull():
                if not self.failed or self.rng.random() < 0.2:
                    self.settle("term", {"ack_id": message["ack_id"]}, message, self.failed)
                else:
                    self.settle("ack", message["ack_id"], message, self.acknowledged)
            return self.needed() - self.failed

        until(settle_next, f"{self.name} to settle every record", accept=lambda unsettled: not unsettled)

    def come_back(self) -> None:
        if self.failed and self.rng.random() < 0.5:
            self.admin.call("POST", f"{self.path}/dead_letters:replay", expect=(202,))
        elif self.failed:
            counts = self.admin.get(self.path)["status"]["counts"]
            count = int(counts["dead_letters"]) + int(counts["dropped"])
            self.admin.call("POST", f"/v1/problems:dismiss?type=subscription&name={self.name}&failed={count}")
            self.dismissed |= self.failed
        self.failed = set()


class DeadLetteringWorker(FailingWorker):
    def settings(self) -> dict[str, Any]:
        self.admin.call("PUT", f"/v1/streams/{self.name}.dead", {})
        return {**super().settings(), "dead_letter": {"stream": f"{self.name}.dead"}}


class Webhook(Reader):
    """The webhook is paused, or its endpoint is down. The server then drops records, or disables the webhook."""

    collection = "subscriptions"

    def settings(self) -> dict[str, Any]:
        self.status = 204
        self.endpoint = self.deployment.cleanup.enter_context(Receiver(lambda post: self.status))
        return {"stream": self.input.name, "delivery": {"type": "webhook", "url": self.endpoint.url}}

    def received(self) -> set[int]:
        return {post.json["id"] for post in self.endpoint.accepted}

    def leave(self) -> None:
        self.status = self.rng.choice([204, 410, 422, 500])
        if self.status == 204:
            super().leave()

    def come_back(self) -> None:
        self.status = 204
        super().come_back()

        def replay_dropped() -> set[int]:
            """The last attempt of a record can fail just before the repair, so one replay may not be enough."""
            self.admin.call("POST", f"{self.path}/dead_letters:replay", expect=(202, 409))
            return self.needed()

        until(replay_dropped, f"{self.name} to deliver every record", accept=lambda ids: not ids, interval=0.2)


class Destination(Reader):
    collection = "connectors"

    def settings(self) -> dict[str, Any]:
        self.file = self.deployment.directory / f"{self.name}.ndjson"
        self.file.touch()
        config = {"behaviour": "prompt", "path": str(self.file)}
        return {"type": "destination-odd", "config": config, "stream": self.input.name}

    def received(self) -> set[int]:
        *lines, _unfinished = self.file.read_text().split("\n")
        return {json.loads(line)["id"] for line in lines}

    def check(self) -> None:
        super().check()
        if not self.is_away:
            # A leap before the confirmation would end the run as silent.
            until(lambda: self.admin.get(self.path), f"{self.name} to confirm its records",
                  accept=lambda connector: connector["lag"] == "0")


class Query(Reader):
    collection = "queries"

    def settings(self) -> dict[str, Any]:
        return {"sql": f'SELECT id FROM "{self.input.name}"', "into": f"{self.name}.out"}

    def received(self) -> set[int]:
        ids = [record["value"]["id"] for record in self.admin.read(f"/v1/streams/{self.name}.out")[0]]
        assert ids == list(range(len(ids))), f"The output of {self.name} lacks or repeats records"
        return set(ids)

    def check_away(self) -> None:
        if self.received():
            self.admin.expect_force_required("POST", f"{self.path}:reset")


class View(Reader):
    collection = "views"

    def settings(self) -> dict[str, Any]:
        return {"sql": f'SELECT id FROM "{self.input.name}" GROUP BY id'}

    def received(self) -> set[int]:
        return row_ids(self.admin, self.name, "?fresh=false")

    def check(self) -> None:
        if self.is_away:
            return self.check_away()
        assert row_ids(self.admin, self.name) == self.input.values.keys(), f"{self.name} lacks acknowledged records"

    def check_away(self) -> None:
        if self.needed():
            error = self.admin.call("GET", f"{self.path}/rows", expect=(409,)).json
            assert error["code"] == "view_stopped" and "fresh=false" in error["detail"], error


def row_ids(admin: Any, name: str, query: str = "") -> set[int]:
    page = admin.get(f"/v1/views/{name}/rows{query}")
    assert not page["next_page_token"]
    return {row["value"]["id"] for row in page["items"]}


KINDS = (Worker, FailingWorker, DeadLetteringWorker, Webhook, Destination, Query, View)

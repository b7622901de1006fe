"""The tutorial's webhook with an unreliable endpoint, and webhooks whose endpoint never works."""

import datetime
import random
from typing import Any

from standardwebhooks.webhooks import Webhook

from support.polling import until
from support.receiver import Post, Receiver

from .deployment import Deployment
from .workload import Workload

LARGE_CENTS = 10_000


class Endpoint(Receiver):
    """The library would reject the fast clock's timestamps, so this compares only the signature."""

    def is_signed(self, post: Post, secrets: Any = None) -> bool:
        sent_at = datetime.datetime.fromtimestamp(int(post.headers["webhook-timestamp"]), datetime.UTC)
        signatures = post.headers["webhook-signature"].split()
        return any(Webhook(secret).sign(post.id, sent_at, post.body.decode()) in signatures for secret in self.secrets)


class LargeOrders:
    """The endpoint has outages, fails the first attempt of some orders, and always rejects poison orders."""

    PATH = "/v1/subscriptions/large-orders"

    def __init__(self, deployment: Deployment) -> None:
        self.admin = deployment.admin
        self.is_down = False
        self.expected: dict[int, dict[str, Any]] = {}
        self.poison: set[int] = set()
        self.attempted: set[int] = set()
        self.accepted: dict[int, dict[str, Any]] = {}
        self.endpoint = deployment.cleanup.enter_context(Endpoint(self._respond))
        self.admin.call("PUT", "/v1/streams/orders.dead", {"retention": {"age": "30d"}})
        # A leap of the clock allows only one retry, so a few failures in a row could look like five days of them.
        self.admin.call("PUT", self.PATH, {
            "stream": "orders", "where": f"cents >= {LARGE_CENTS}", "dead_letter": {"stream": "orders.dead"},
            "delivery": {"type": "webhook", "url": self.endpoint.url, "disable_after": None}})

    def rotate_secret(self) -> None:
        secret = self.admin.call("POST", f"{self.PATH}/secrets:rotate", {}).json["secret"]
        self.endpoint.secrets = [secret, self.endpoint.secrets[0]]

    def expect(self, order: dict[str, Any], is_poison: bool) -> None:
        if is_poison:
            self.poison.add(order["id"])
        else:
            self.expected[order["id"]] = order

    def check(self) -> None:
        assert not self.endpoint.unsigned
        assert self.accepted.copy().items() <= self.expected.items(), "The webhook delivered a wrong order"

    def end_month(self) -> None:
        until(lambda: self.expected.keys() - self.accepted.copy().keys(), "the webhook to deliver every large order",
              accept=lambda missing: not missing)
        self.check()
        dead_letters = self.admin.read_retained("/v1/streams/orders.dead")
        ids = [record["value"]["id"] for record in dead_letters]
        assert set(ids) <= self.poison
        assert self.admin.get(self.PATH)["status"]["counts"]["dead_letters"] == str(len(self.poison))

    def _respond(self, post: Post) -> int:
        number = post.json["id"]
        is_first = number not in self.attempted
        self.attempted.add(number)
        if number in self.poison:
            return 422
        if self.is_down or is_first and number % 5 == 0:
            return 500
        self.accepted[number] = post.json
        return 204


class AbandonedWebhooks(Workload):
    """In each busy month a customer registers an endpoint that always fails, and the server disables its webhook."""

    def __init__(self, deployment: Deployment, rng: random.Random) -> None:
        super().__init__(deployment, rng)
        self.endpoint = deployment.cleanup.enter_context(Receiver(lambda post: 500))
        self.path: str | None = None

    def start_month(self, is_quiet: bool) -> None:
        self.path = None if is_quiet else f"/v1/subscriptions/customer-{self.clock.offset_seconds}"
        if self.path:
            self.admin.call("PUT", self.path, {
                "stream": "orders", "start": "tail", "delivery": {"type": "webhook", "url": self.endpoint.url}})

    def end_month(self) -> None:
        if self.path:
            assert self.admin.get(self.path)["state"] == "disabled"
            self.admin.call("DELETE", self.path, expect=(204, 404))

"""The tutorial's application: an inbox, a stream of orders, a view with a live page, a worker and a webhook."""

import collections
import contextlib
import json
import random
from typing import Any

from support.inboxes import standard_headers
from support.polling import until
from support.server import EventReader

from .deployment import Deployment, TLSClient
from .webhooks import LARGE_CENTS, LargeOrders
from .workload import RetainedStream, Workload

PRICES = {"cup": 600, "teapot": 2500, "kettle": 4200, "samovar": 18_000}
TOTALS = "SELECT item, count(*) AS orders, sum(cents) AS cents FROM orders GROUP BY item"
ORDERS_PER_STEP = 6


class Token(TLSClient):
    def __init__(self, deployment: Deployment, name: str, scope: str) -> None:
        self.path = f"/v1/tokens/{name}"
        super().__init__(deployment, deployment.admin.call("PUT", self.path, {"scopes": [scope]}).json["secret"])


class Shop(Workload):
    def __init__(self, deployment: Deployment, rng: random.Random) -> None:
        super().__init__(deployment, rng)
        self.orders = RetainedStream.create(deployment, "orders", 90, shards=4)
        inbox = {"stream": "orders", "scheme": "standard_webhooks", "key_pointer": "/customer"}
        self.inbox_secret = self.admin.call("PUT", "/v1/inboxes/checkout", inbox).json["secret"]
        self.admin.call("PUT", "/v1/views/revenue", {"sql": TOTALS})
        self.admin.call("PUT", "/v1/subscriptions/packing", {"stream": "orders"})
        self.webhook = LargeOrders(deployment)
        self.anonymous = TLSClient(deployment)
        self.dashboard = Token(deployment, "dashboard", "streams:read:revenue")
        self.worker = Token(deployment, "worker", "subscriptions:consume:packing")
        # The audit log would otherwise be retained data that grows.
        auditor = Token(deployment, "auditor", "streams:manage:_audit")
        auditor.call("PATCH", "/v1/streams/_audit", {"retention": {"age": "30d"}})
        self.unpacked: set[int] = set()
        self.replaced_secrets: list[str] = []

    def start_month(self, is_quiet: bool) -> None:
        self.replaced_secrets = []
        for client, name in (self.dashboard, "dashboard"), (self.worker, "worker"), (self.admin, "owner"):
            self.replaced_secrets.append(client.secret)
            client.secret = self.admin.call("POST", f"/v1/tokens/{name}/secrets:rotate", {}).json["secret"]
        self.inbox_secret = self.admin.call("POST", "/v1/inboxes/checkout/secrets:rotate", {}).json["secret"]
        self.webhook.rotate_secret()
        if not is_quiet:
            self._order("samovar", is_poison=True)

    def work(self, day: float) -> None:
        self.webhook.is_down = 10 <= day < 12
        for _ in range(ORDERS_PER_STEP):
            order = self._order(self.rng.choice(list(PRICES)))
        assert self._check_out(order)["duplicate"]
        self._pack()
        assert self._rows_of_page() == totals(self.orders.values.values())

    def check(self) -> None:
        self.webhook.check()

    def end_month(self) -> None:
        self.orders.check()
        self.webhook.end_month()
        self.resume()
        until(self._check_sql, "a statement during which retention trims nothing")
        for secret in self.replaced_secrets:
            TLSClient(self.deployment, secret).call("GET", "/v1/whoami", expect=(401,))

    def resume(self) -> None:
        """Reconnects the page and the worker, which makes a restarted server load their state."""
        assert self._rows_of_page() == totals(self.orders.values.values())
        assert self._pull("0s") == []

    def _check_sql(self) -> bool:
        """Compares a statement's result with the retained orders. Returns False if they changed in the meantime."""
        expected = totals(self.orders.read())
        rows = self.admin.call("POST", "/v1/sql", {"sql": TOTALS}).json["rows"]
        if totals(self.orders.read()) != expected:
            return False
        assert sorted(rows) == sorted(list(row.values()) for row in expected.values())
        return True

    def _order(self, item: str, is_poison: bool = False) -> dict[str, Any]:
        """Most customers order only once, so anything that is kept for each key grows."""
        number = len(self.orders.values)
        customer = f"customer-{number}" if is_poison or number % 4 else self.rng.choice(["ada", "bob", "eve"])
        order = {"id": number, "customer": customer, "item": item, "cents": PRICES[item]}
        self.orders.add(order)
        self.unpacked.add(number)
        if order["cents"] >= LARGE_CENTS:
            self.webhook.expect(order, is_poison)
        self._check_out(order)
        return order

    def _check_out(self, order: dict[str, Any]) -> Any:
        body = json.dumps(order)
        headers = standard_headers(body, f"order-{order['id']}", self.inbox_secret, age=-self.clock.offset_seconds)
        return self.anonymous.call("POST", "/hooks/checkout", body, headers=headers).json

    def _pull(self, wait: str) -> Any:
        return self.worker.call("POST", "/v1/subscriptions/packing:pull", {"wait": wait}).json["messages"]

    def _pack(self) -> None:
        def pack_next() -> set[int]:
            for message in self._pull("1s"):
                order = message["record"]["value"]
                assert order["id"] in self.unpacked, "An acknowledged order was delivered again"
                assert order == self.orders.values[order["id"]]
                result = self.worker.call("POST", "/v1/subscriptions/packing:ack", {"ack": [message["ack_id"]]}).json
                if result["results"][0]["status"] == "ok":
                    self.unpacked.remove(order["id"])
            return self.unpacked

        until(pack_next, "the worker to receive every order", accept=lambda unpacked: not unpacked, interval=0)

    def _rows_of_page(self) -> dict[str, Any]:
        """Opens the live page as a browser does, and returns its snapshot."""
        self.dashboard.get("/v1/views/revenue/rows")
        url = self.dashboard.call("POST", "/v1/tickets", {"path": "/v1/views/revenue/rows"}).json["url"]
        rows = {}
        with contextlib.closing(EventReader(self.deployment, f"{url}&live=sse")) as page:
            assert page.status == 200
            while (event := page.next())[0] != "ready":
                if event[0] == "record":
                    rows[event[1]["key"]] = event[1]["value"]
        return rows


def totals(orders: Any) -> dict[str, Any]:
    counts = collections.Counter(order["item"] for order in orders)
    return {item: {"item": item, "orders": count, "cents": count * PRICES[item]} for item, count in counts.items()}

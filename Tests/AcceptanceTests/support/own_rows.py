"""A model of customers who read their own rows of a table and of two views, with tickets, `where` and `select`."""

import base64
import collections
import json
import random
import re
import urllib.parse
from collections.abc import Callable, Mapping
from typing import Any

from support.query_api import change, create, rows, wait_for
from support.server import EventReader, Server
from support.tokens import bearer

Row = dict[str, Any]

CUSTOMERS = ["cust-a", "cust-b", "cust-c'\"\\é", "cust-ab"]
OVERFLOW = -2**63
"""`abs` raises an error for this value."""
TRACEABLE = re.compile(r"key-\d+|note-\d+|cust-\w+")
"""Matches the parts of keys and values that reveal a row."""
TOTALS = "SELECT customer, item, sum(total) + {} AS total, min(risk) AS risk FROM orders GROUP BY customer, item"
SPEND = "SELECT customer, sum(total) AS total, min(risk) AS risk FROM orders GROUP BY customer"

PINNED: dict[str, Callable[[Row, str], bool]] = {
    "customer = :me": lambda row, me: row["customer"] == me,
    "customer IN (:both)": lambda row, me: row["customer"] == me,
    "customer || '' = :me -- :unused": lambda row, me: row["customer"] == me,
    "abs(risk) >= 0 AND customer || '' = :me": lambda row, me: row["customer"] == me and row["risk"] != OVERFLOW,
    "customer = :me AND total > 3": lambda row, me: row["customer"] == me and row["total"] > 3,
}
CONDITIONS: dict[str | None, Callable[[Row], bool]] = {
    None: lambda row: True,
    "total > :limit": lambda row: row["total"] > 5,
    "total IN (2, 4, 6, 8)": lambda row: row["total"] in (2, 4, 6, 8),
    "abs(risk) >= 0": lambda row: row["risk"] != OVERFLOW,
    "customer = 'cust-b'": lambda row: row["customer"] == "cust-b",
    "customer = 'cust-b' OR 1": lambda row: True,
}
PROJECTIONS: dict[str | None, Callable[[Row], Row]] = {
    None: lambda row: row,
    "total + :limit AS customer": lambda row: {"customer": row["total"] + 5},
    "_key AS k, customer": lambda row: {"k": row["_key"], "customer": row["customer"]},
}


class Authorized(Server):
    """Sends a token with each request to another server or cluster."""

    def __init__(self, target: Server, secret: str) -> None:
        self.target, self.secret, self.tls = target, secret, None

    @property
    def port(self) -> int:
        return self.target.port

    def request(self, method, path, body=None, headers=None, **options):
        return super().request(method, path, body, {**bearer(self.secret), **(headers or {})}, **options)

    def ticket(self, view: str, where: str, **params: object) -> str:
        """Returns the URL of a reusable ticket."""
        body = {"path": f"/v1/views/{view}", "where": where, "params": params, "session": True}
        response = self.request("POST", "/v1/tickets", body)
        assert response.status == 201, response
        return str(response.json["url"])


class Reader:
    """Keeps a copy of some rows, and checks that no response reveals a row that it was never allowed to see."""

    def __init__(self, admin: Authorized, rng: random.Random) -> None:
        self.server, self.view = admin.target, rng.choice(["orders", "totals", "spend"])
        self.customer = rng.choice(CUSTOMERS)
        self.pinned = rng.choice([None, *PINNED, *PINNED])
        self.condition = rng.choice([one for one in CONDITIONS if one or self.pinned])
        self.projection = rng.choice(list(PROJECTIONS))
        query = {name: text for name, text in [("where", self.condition), ("select", self.projection)] if text}
        if query:
            # The holder's parameters must not affect those of the ticket.
            query["params"] = json.dumps({"limit": 5, "me": "cust-b"})
        if self.pinned:
            self.url = admin.ticket(f"{self.view}/rows", self.pinned, me=self.customer, both=[self.customer, 7])
        else:
            self.url = f"/v1/views/{self.view}/rows?"
        self.url += "&" + urllib.parse.urlencode(query)
        self.headers = {} if self.pinned else bearer(admin.secret)
        self.known = set(TRACEABLE.findall(self.customer if self.pinned else " ".join(CUSTOMERS)))
        self.rows: dict[str, Row] = {}
        self.is_ready, self.snapshots = False, 0
        self.events = self.connect(None)

    def __repr__(self) -> str:
        return repr((self.view, self.customer, self.pinned, self.condition, self.projection))

    def connect(self, last_id: str | None) -> EventReader:
        events = EventReader(self.server, self.url, {**self.headers, **({"Last-Event-ID": last_id} if last_id else {})})
        assert events.status == 200, events.response.read()
        events.last_id = last_id
        return events

    def reconnect(self) -> None:
        self.events.close()
        self.events = self.connect(self.events.last_id)

    def permitted(self, table: Mapping[str, Row]) -> dict[str, Row]:
        return {key: row for key, row in table.items() if not self.pinned or PINNED[self.pinned](row, self.customer)}

    def expected(self, table: Mapping[str, Row]) -> dict[str, Row]:
        show = PROJECTIONS[self.projection]
        return {
            key: show({**row, "_key": key}) if self.projection else row
            for key, row in self.permitted(table).items() if CONDITIONS[self.condition](row)}

    def allow(self, table: Mapping[str, Row]) -> None:
        self.known |= set(TRACEABLE.findall(json.dumps(self.permitted(table))))

    def check_privacy(self, text: str) -> None:
        assert set(TRACEABLE.findall(text)) <= self.known, (self, text)

    def step(self) -> None:
        event = self.events.next()
        if event is None or event[0] == "problem":
            assert event is None or event[1]["retryable"], (self, event)
            return self.reconnect()
        name, data = event
        self.check_privacy(json.dumps(data))
        assert re.fullmatch(r"(snapshot|r1[0-9a-f]+)(\.[\w-]{16})?", self.events.last_id), self.events.last_id
        if name == "snapshot":
            self.rows, self.is_ready, self.snapshots = {}, False, self.snapshots + 1
        elif name == "ready":
            self.is_ready = True
        elif name == "record":
            assert set(data) == {"key", "value"} and data["value"] != self.rows.get(data["key"]), (self, data)
            if data["value"] is None:
                del self.rows[data["key"]]
            else:
                self.rows[data["key"]] = data["value"]
        elif name == "warning":
            # Only the reader's own expressions may cause a warning.
            assert self.condition or self.projection, (self, data)
        return None

    def follow_until(self, expected: Mapping[str, Row]) -> None:
        while not (self.is_ready and self.rows == expected):
            self.step()

    def check_pages(self, expected: Mapping[str, Row], page_size: int) -> None:
        items, token = [], ""
        while True:
            response = self.server.get(f"{self.url}&page_size={page_size}&page_token={token}", headers=self.headers)
            assert response.status == 200, (self, response)
            page, token = response.json["items"], response.json["next_page_token"]
            self.check_privacy(f"{response.body!r} {response.headers} {base64.urlsafe_b64decode(token + '==')!r}")
            assert page or not items, "only an empty result has an empty page"
            items += [(item["key"], item["value"]) for item in page]
            if not token:
                break
            assert len(page) == page_size
        assert items == sorted(expected.items(), key=lambda item: item[0].encode()), self


class Shop:
    """The table `orders`, its views `totals` and `spend`, and the rows that they should have."""

    def __init__(self, admin: Authorized, seed: int, reader_count: int) -> None:
        self.admin, self.rng = admin, random.Random(seed)
        self.orders: dict[str, Row] = {}
        self.recent_orders: list[tuple[str, Row]] = []
        """The versions since the last fresh read. A new reader's snapshot may lag, and show any of them."""
        self.notes = self.surcharge = 0
        admin.create("orders", {"table": True, "shards": 3})
        create(admin, "views", "totals", TOTALS.format(0))
        create(admin, "views", "spend", SPEND)
        self.readers = [Reader(admin, self.rng) for _ in range(reader_count)]

    def close(self) -> None:
        for reader in self.readers:
            reader.events.close()

    def table(self, name: str) -> dict[str, Row]:
        if name == "orders":
            return self.orders
        terms = ["customer", "item"] if name == "totals" else ["customer"]
        groups = collections.defaultdict(list)
        for order in self.orders.values():
            groups[tuple(order[term] for term in terms)].append(order)
        return {
            json.dumps(values, separators=(",", ":"), ensure_ascii=False) if name == "totals" else values[0]: {
                **dict(zip(terms, values, strict=True)),
                "total": sum(order["total"] for order in orders) + (self.surcharge if name == "totals" else 0),
                "risk": min(order["risk"] for order in orders)}
            for values, orders in groups.items()}

    def write(self) -> None:
        """Inserts, updates and deletes orders. Some of them move to another customer."""
        rng, pairs = self.rng, []
        for _ in range(rng.choice([1, 3, 40])):
            number, self.notes = rng.randrange(120), self.notes + 1
            key, order = f"key-{number}", None
            if rng.random() < 0.7:
                order = self.orders[key] = {
                    "customer": rng.choice(CUSTOMERS) if number % 8 == 0 else CUSTOMERS[number % 7 % 4],
                    "item": rng.choice([1, 2, 10, "1", "tea"]), "total": rng.randrange(10),
                    "risk": OVERFLOW if rng.random() < 0.05 else 0, "note": f"note-{self.notes}"}
            else:
                self.orders.pop(key, None)
            pairs.append((key, order))
            for reader in self.readers:
                if order and reader.view == "orders":
                    reader.allow({key: order})
        self.recent_orders += [(key, order) for key, order in pairs if order]
        change(self.admin, "orders", pairs)

    def rebuild(self) -> None:
        self.surcharge += 1
        response = self.admin.request("PATCH", "/v1/views/totals?rebuild=true", {"sql": TOTALS.format(self.surcharge)})
        assert response.status == 200, response
        wait_for(self.admin, "/v1/views/totals", lambda view: "replacement" not in view)

    def replace_reader(self) -> None:
        self.readers.pop(self.rng.randrange(len(self.readers))).events.close()
        self.readers.append(reader := Reader(self.admin, self.rng))
        for key, row in self.recent_orders if reader.view == "orders" else self.table(reader.view).items():
            reader.allow({key: row})

    def check(self) -> None:
        tables = {name: self.table(name) for name in ("orders", "totals", "spend")}
        for name, table in tables.items():
            assert rows(self.admin, name) == table
        self.recent_orders = list(self.orders.items())
        for reader in self.readers:
            reader.follow_until(reader.expected(tables[reader.view]))
        reader = self.rng.choice(self.readers)
        reader.check_pages(reader.expected(tables[reader.view]), self.rng.choice([2, 7, 1000]))

    def run(self, rounds: int, restart: Callable[[], object] | None = None) -> None:
        for number in range(rounds):
            for _ in range(self.rng.randint(1, 3)):
                self.write()
                if self.rng.random() < 0.5:
                    self.rng.choice(self.readers).reconnect()
                if self.rng.random() < 0.3:
                    self.replace_reader()
            if number % 10 == 3:
                self.rebuild()
            if number % 10 == 7 and restart:
                restart()
                self.write()
                for reader in self.readers:
                    reader.reconnect()
            self.check()

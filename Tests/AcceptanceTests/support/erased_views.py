"""Views over the tables `users` and `orders`, compared with SQLite before and after users are erased."""

from __future__ import annotations

import collections
import contextlib
import itertools
import json
import pathlib
import random
import re
import sqlite3
from collections.abc import Iterable
from typing import Any

from support.consumers import ack, pull, subscribe
from support.erased_stream import file_contents
from support.polling import until
from support.query_api import change, create, rows, wait_for
from support.server import Server

VIEWS = {
    "detail": "SELECT o.item, u.mail FROM orders o JOIN users u ON u.id = o.user",
    "outer_join": "SELECT o.id, u.mail FROM orders o LEFT JOIN users u ON u.id = o.user",
    "teas": "SELECT mail FROM detail WHERE item = 'tea'",
    "buyers": "SELECT u.mail FROM users u WHERE EXISTS (SELECT 1 FROM orders o WHERE o.user = u.id)",
    "words": "SELECT mail AS word FROM users UNION ALL SELECT item FROM orders",
    "cities": "SELECT city, count(*) AS n, max(mail) AS mail FROM users GROUP BY city",
    "spend": "SELECT mail, count(*) AS n FROM detail GROUP BY mail",
    "addresses": "SELECT DISTINCT city, mail FROM users",
    "newest": "SELECT id, mail FROM users ORDER BY mail DESC LIMIT 3",
    "best": "SELECT mail, n FROM spend ORDER BY n DESC, mail LIMIT 2",
    "refreshed": "SELECT city, min(mail) AS mail FROM users GROUP BY city",
    "rebuilt": "SELECT id, mail FROM users",
}
"""A view comes after the views that it reads."""
FIRST_STATEMENT_OF_REBUILT = "SELECT mail, count(*) AS n FROM users GROUP BY mail"
MAIL = re.compile(r"mail-\d+\.")
"""Every version of a user has a new address."""


class Mirror:
    """A subscriber that keeps the latest value of each key, and pulls only when the test lets it."""

    def __init__(self, server: Server, stream: str, start: str) -> None:
        self.name, self.stream = f"{stream}-from-{start}", stream
        self.rows: dict[str, Any] = {}
        subscribe(server, self.name, stream, start=start, ordering="key")

    def follow_until(self, server: Server, expected: dict[str, Any], erased: set[str]) -> None:
        def has_caught_up() -> bool:
            response = pull(server, self.name, max_messages=1000, wait="0s")
            check_records([message["record"] for message in response["messages"]], erased, self.name)
            apply(self.rows, [message["record"] for message in response["messages"]])
            if response["messages"]:
                ack(server, self.name, response["messages"])
            return self.rows == expected and response["backlog"]["records"] == "0"

        until(has_caught_up, lambda: (self.name, self.rows, expected))


def apply(table: dict[str, Any], records: Iterable[dict[str, Any]]) -> dict[str, Any]:
    for record in records:
        if record["value"] is None:
            table.pop(record["key"], None)
        else:
            table[record["key"]] = record["value"]
    return table


def check_records(records: list[dict[str, Any]], erased: set[str], source: str) -> None:
    """Ignores deletes, whose keys stay readable until every subscriber has them."""
    text = json.dumps([record for record in records if record["value"] is not None])
    assert not erased & set(MAIL.findall(text)), source


class Shop:
    """`erased` has the addresses that no read may return."""

    def __init__(self, server: Server, rng: random.Random, views: Iterable[str] = VIEWS) -> None:
        self.server, self.rng, self.views = server, rng, list(views)
        self.users: dict[str, Any] = {}
        self.orders: dict[str, Any] = {}
        self.addresses: dict[str, set[str]] = collections.defaultdict(set)
        self.erased: set[str] = set()
        self.mirrors: list[Mirror] = []
        self.numbers = itertools.count()
        for table in ("users", "orders"):
            server.create(table, {"table": True, "shards": rng.choice([1, 2])})
        for name in self.views:
            sql = FIRST_STATEMENT_OF_REBUILT if name == "rebuilt" else VIEWS[name]
            create(server, "views", name, sql, **({"refresh": "1h"} if name == "refreshed" else {}))

    def mirror(self, streams: Iterable[str], start: str = "earliest") -> None:
        self.mirrors += [Mirror(self.server, stream, start) for stream in streams]

    def write_users(self, keys: Iterable[str]) -> None:
        users = {
            key: {"id": key, "mail": f"mail-{next(self.numbers):04}.", "city": self.rng.choice(["Oslo", "Rome"])}
            for key in keys}
        for key, user in users.items():
            self.addresses[key].add(user["mail"])
        change(self.server, "users", users.items())
        self.users |= users

    def write_orders(self, buyers: Iterable[str]) -> None:
        """Replaces the first orders, so that an order can move to another user."""
        orders = {
            f"o{number}": {"id": f"o{number}", "user": user, "item": self.rng.choice(["tea", "tea", "cup"])}
            for number, user in enumerate(buyers)}
        for start in range(0, len(orders), 500):
            change(self.server, "orders", list(orders.items())[start:start + 500])
        self.orders |= orders

    def rebuild(self) -> None:
        assert self.server.request("PATCH", "/v1/views/rebuilt?rebuild=true", {"sql": VIEWS["rebuilt"]}).status == 200
        wait_for(self.server, "/v1/views/rebuilt", lambda view: not view.get("replacement"))

    def erase(self, key: str) -> str:
        """Erases a user with the default options, and returns the path of the erasure."""
        response = until(lambda: self.server.request("POST", "/v1/streams/users:erase", {"key": key}),
                         accept=lambda response: response.status != 503)
        assert response.status == 200, response
        del self.users[key]
        self.erased |= self.addresses.pop(key)
        return f"/v1/streams/users/erasures/{response.json['erasure']['id']}"

    def expected(self, view: str) -> collections.Counter[tuple[Any, ...]]:
        with contextlib.closing(sqlite3.connect(":memory:")) as database:
            database.executescript("CREATE TABLE users (id, mail, city); CREATE TABLE orders (id, user, item)")
            database.executemany("INSERT INTO users VALUES (:id, :mail, :city)", self.users.values())
            database.executemany("INSERT INTO orders VALUES (:id, :user, :item)", self.orders.values())
            for name, sql in VIEWS.items():
                database.execute(f"CREATE VIEW {name} AS {sql}")
            return collections.Counter(database.execute(f"SELECT * FROM {view}"))

    def check_reads(self) -> None:
        """Reads with `fresh=false`, because an erasure must have taken effect when its request returns."""
        for name in ["users", *self.views]:
            check_records(self.server.read_all(name), self.erased, name)
            response = self.server.get(f"/v1/views/{name}/rows?page_size=1000&fresh=false")
            assert response.status == 200, (name, response)
            check_records(response.json["items"], self.erased, name)

    def check_rows(self) -> None:
        """Each view has SQLite's rows, and the changes in its stream add up to them."""
        for name in self.views:
            found = rows(self.server, name)
            assert collections.Counter(tuple(row.values()) for row in found.values()) == self.expected(name), name
            assert apply({}, self.server.read_all(name)) == found, name

    def check_mirrors(self) -> None:
        for mirror in self.mirrors:
            mirror.follow_until(self.server, rows(self.server, mirror.stream), self.erased)

    def check_removed(self, erasure: str, directories: Iterable[pathlib.Path]) -> None:
        """Waits for `done`. From then on, neither a delete nor a file has an erased address."""

        def is_done() -> bool:
            # A view can append more changes for the erasure, which then waits for the subscribers again.
            self.check_mirrors()
            return bool(self.server.get(erasure).json["state"] != "removing")

        until(is_done, lambda: self.server.get(erasure).json, interval=0.3)
        assert self.server.get(erasure).json["state"] == "done", self.server.get(erasure).json
        for name in self.views:
            assert not self.erased & set(MAIL.findall(json.dumps(self.server.read_all(name)))), name
        for directory in directories:
            assert [
                name for name, data in file_contents(directory)
                if b"mail-" in data and any(mail.encode() in data for mail in self.erased)] == []

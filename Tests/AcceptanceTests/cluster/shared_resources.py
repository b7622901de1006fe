"""Resources that one release creates and another one changes, each with a model of what it must deliver.

Each class takes a client of an old node and a client of a new node. Its `check` writes and reads through each of
`clients`, and can be repeated after any change of the cluster.
"""

from __future__ import annotations

import collections
import itertools
import json
import pathlib
from typing import Any

from support.consumers import ack, pull, take
from support.inboxes import github_headers
from support.polling import until
from support.query_api import append, row_path, rows, wait_for
from support.server import Server

CONDITIONS = {None: 1, "n % 2 = 0": 2, "n % 3 = 0": 3}
"""The number whose multiples each `where` selects."""
BATCH_RECORDS = 6


def call(client: Server, method: str, path: str, body: Any = None) -> Any:
    response = client.request(method, path, body)
    assert response.status < 300, (method, path, response)
    return response.json


def create_and_change(creator: Server, changer: Server, path: str, fields: dict[str, Any], change: Any) -> None:
    call(creator, "PUT", path, fields)
    if change:
        call(changer, "PATCH", path, change)


class Numbers:
    """A stream of consecutive numbers."""

    def __init__(self, client: Server, stream: str) -> None:
        self.stream, self.count = stream, 0
        client.create(stream)

    def append_batch(self, client: Server) -> range:
        batch = range(self.count, self.count + BATCH_RECORDS)
        append(client, self.stream, [{"n": n} for n in batch])
        self.count = batch.stop
        return batch


class Subscriptions:
    """Subscriptions that keep, gain, change or lose a `where` or a `delay`."""

    HISTORIES = (
        ({"where": "n % 2 = 0"}, {}), ({}, {"where": "n % 2 = 0"}), ({"where": "n % 2 = 0"}, {"where": "n % 3 = 0"}),
        ({"where": "n % 2 = 0"}, {"where": None}), ({"delay": "1h"}, {}), ({}, {"delay": "1h"}),
        ({"delay": "1h"}, {"delay": "1ms", "where": "n % 3 = 0"}))

    def __init__(self, old: Server, new: Server) -> None:
        self.numbers = Numbers(old, "subscribed")
        self.settings: dict[str, dict[str, Any]] = {}
        for origin, creator, changer in ("new", new, old), ("old", old, new):
            for number, (fields, change) in enumerate(self.HISTORIES):
                name = f"{origin}-{number}"
                self.settings[name] = fields | change
                create_and_change(
                    creator, changer, f"/v1/subscriptions/{name}", {"stream": "subscribed", **fields}, change)

    def check(self, clients: list[Server]) -> None:
        for client, (name, settings) in itertools.product(clients, self.settings.items()):
            expected = {"stream": "subscribed", "where": None} | settings
            wait_for(client, f"/v1/subscriptions/{name}", lambda shown, expected=expected: all(
                shown.get(field) == value for field, value in expected.items()))
        for client in clients:
            batch = self.numbers.append_batch(client)
            for name, settings in self.settings.items():
                if settings.get("delay") == "1h":
                    assert pull(client, name)["messages"] == [], name
                else:
                    self.consume(client, name, [n for n in batch if n % CONDITIONS[settings.get("where")] == 0])

    def check_delayed_records(self, client: Server) -> None:
        """Removes the long delays, which releases every record so far."""
        for name, settings in self.settings.items():
            if settings.get("delay") == "1h":
                call(client, "PATCH", f"/v1/subscriptions/{name}", {"delay": "0s"})
                self.consume(client, name, list(range(self.numbers.count)))

    @staticmethod
    def consume(client: Server, name: str, expected: list[int]) -> None:
        messages = take(client, name, len(expected))
        assert [message["record"]["value"]["n"] for message in messages] == expected, name
        ack(client, name, messages)


class Sinks:
    """Sinks with `where` and `select` that write to files."""

    def __init__(self, old: Server, new: Server, folder: pathlib.Path) -> None:
        self.numbers = Numbers(old, "exported")
        self.conditions: dict[pathlib.Path, str] = {}
        for origin, creator, changer in ("new", new, old), ("old", old, new):
            for number, change in enumerate([{}, {"where": "n % 3 = 0"}]):
                file = folder / f"{origin}-{number}"
                fields = {
                    "type": "destination-odd", "config": {"behaviour": "prompt", "path": str(file)},
                    "stream": "exported", "where": "n % 2 = 0", "select": "n AS m"}
                self.conditions[file] = (fields | change)["where"]
                create_and_change(creator, changer, f"/v1/connectors/{file.name}", fields, change)

    def check(self, clients: list[Server]) -> None:
        for client, (file, where) in itertools.product(clients, self.conditions.items()):
            wait_for(client, f"/v1/connectors/{file.name}", lambda shown, where=where: (
                shown["stream"], shown["where"], shown["select"]) == ("exported", where, "n AS m"))
        for client in clients:
            self.numbers.append_batch(client)
        for file, where in self.conditions.items():
            expected = set(range(0, self.numbers.count, CONDITIONS[where]))
            # A sink that moves to another node may repeat records.
            found = until(
                lambda file=file: {json.loads(line)["m"] for line in file.read_text().split("\n")[:-1]},
                lambda file=file: clients[0].get(f"/v1/connectors/{file.name}").json,
                accept=expected.issubset, ignoring=(FileNotFoundError,))
            assert found == expected, file.name


class Inboxes:
    """An inbox of each release, whose secret changes through each node in turn."""

    def __init__(self, old: Server, new: Server) -> None:
        self.secrets = {"from-new": "first", "from-old": "first"}
        self.deliveries = itertools.count()
        for name, creator in zip(self.secrets, (new, old), strict=True):
            creator.create(name)
            call(creator, "PUT", f"/v1/inboxes/{name}", {"stream": name, "scheme": "github", "secret": "first"})

    def check(self, clients: list[Server]) -> None:
        for changer, name in itertools.product(clients, self.secrets):
            delivery = str(next(self.deliveries))
            former, secret = self.secrets[name], f"secret-{delivery}"
            call(changer, "POST", f"/v1/inboxes/{name}/secrets:rotate", {"secret": secret, "expire_after": "0s"})
            self.secrets[name] = secret
            for index, client in enumerate(clients):
                response = client.request("POST", f"/hooks/{name}", "{}", github_headers(secret, "{}", delivery))
                assert (response.status, response.json.get("duplicate")) == (200, index > 0), response
                response = client.request("POST", f"/hooks/{name}", "{}", github_headers(former, "{}", delivery))
                assert response.status == 401, response


class Views:
    """A view of each release."""

    def __init__(self, old: Server, new: Server) -> None:
        self.numbers = Numbers(old, "viewed")
        statement = "SELECT CAST(n % 3 AS text) AS remainder, sum(n) AS total FROM viewed GROUP BY 1"
        for name, creator in ("totals-new", new), ("totals-old", old):
            call(creator, "PUT", f"/v1/views/{name}", {"sql": statement})

    def check(self, clients: list[Server]) -> None:
        for client in clients:
            self.numbers.append_batch(client)
            totals: collections.Counter[str] = collections.Counter()
            for n in range(self.numbers.count):
                totals[str(n % 3)] += n
            for name in "totals-new", "totals-old":
                until(lambda name=name, client=client: client.get(f"/v1/views/{name}/rows?fresh=true").status != 503)
                found = rows(client, name, page_size=2)
                assert {row["remainder"]: row["total"] for row in found.values()} == totals, name
                for key, row in found.items():
                    assert call(client, "GET", row_path(name, key)) == row

"""Requests for every kind of resource, and a check that a generated client loses nothing of them or their responses."""

import contextlib
import datetime
import json
import re
from typing import Any, NamedTuple

import yaml

from support.connectors import ConnectorServer
from support.server import ROOT

TOKEN = "tour" * 8


class Operation(NamedTuple):
    tag: str
    path_names: list[str]
    body_type: str | None
    """The name that openapi-generator gives to the model of the JSON body, or None if the body can be any value."""


class Step(NamedTuple):
    operation: str
    path: tuple = ()
    body: Any = None
    query: dict = {}


class Outcome(NamedTuple):
    sent: str | bytes | None
    status: int
    received: str | bytes
    parsed: Any
    """The client's model of the response, converted to JSON values."""


def operations():
    text = (ROOT / "openapi.yaml").read_text(encoding="utf-8")
    for template, item in yaml.load(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader))["paths"].items():
        for operation in (value for value in item.values() if "operationId" in value):
            name = operation["operationId"]
            content = operation.get("requestBody", {}).get("content", {})
            schema = next(iter(content.values()), {}).get("schema", {})
            inline = f"{name[0].upper()}{name[1:]}Request" if "properties" in schema else None
            body_type = schema.get("$ref", "").rpartition("/")[2] or inline
            yield name, Operation(operation["tags"][0], re.findall(r"\{(\w+)\}", template), body_type)


def resource(kind, plural, name, settings, change):
    """Creates, changes, shows and lists a resource."""
    return [Step(f"ensure{kind}", (name,), settings), Step(f"change{kind}", (name,), change),
            Step(f"get{kind}", (name,)), Step(f"list{plural}")]


OPERATIONS = dict(operations())
LABELS = {"labels": {"team": "shop"}}
SOURCE = {"behaviour": "count", "count": 2}
STEPS = [
    *resource("Stream", "Streams", "orders", {"shards": 2, "retention": {"age": "7d"}}, LABELS),
    Step("ensureStream", ("copies",), {}),
    Step("ensureStream", ("stock",), {"table": True}),
    Step("appendToStream", ("orders",), {"item": "tea", "count": 2}, {"key_pointer": "/item"}),
    Step("readStream", ("orders",)), Step("browseStream", ("orders",)), Step("listShards", ("orders",)),
    Step("getTable", ("stock",)),
    Step("runSQL", (), {"sql": "SELECT item, :n FROM orders", "params": {"n": 1}}),
    Step("runSQL", (), {"sql": "SELECT ?", "params": ["two"]}),
    *resource("View", "Views", "sold", {"sql": "SELECT sum(count) AS sold FROM orders GROUP BY item"}, {"keep": "1h"}),
    Step("listRows", ("sold",), query={"fresh": True}), Step("getRow", ("sold", "tea")), Step("pauseView", ("sold",)),
    *resource("Query", "Queries", "hourly", {
        "sql": "SELECT count(*) AS n FROM orders", "into": "copies", "window": {"size": "1h"}},
        {"dead_letter": {"stream": "stock"}}),
    *resource("Subscription", "Subscriptions", "packing", {"stream": "orders", "start": "earliest", "backoff": ["1s"]},
              {"max_in_flight": 10}),
    Step("pull", ("packing",), {"max_messages": 1, "wait": "30s", "consumer": "ada"}),
    Step("listInFlight", ("packing",)), Step("listConsumers", ("packing",)), Step("listDeadLetters", ("packing",)),
    Step("seek", ("packing",), {"to": "tail"}),
    # The stream stays empty, so the server sends no request.
    *resource("Subscription", "Subscriptions", "hook", {
        "stream": "stock", "delivery": {"type": "webhook", "url": "http://127.0.0.1:1/", "headers": {"x-a": "b"}}},
        {"delivery": {"timeout": "5s"}}),
    Step("listAttempts", ("hook",)), Step("rotateSecret", ("hook",), {"expire_after": "1s"}),
    Step("listConnectorTypes"), Step("discoverStreams", ("source-odd",), {"config": SOURCE}),
    *resource("Connector", "Connectors", "numbers", {
        "type": "source-odd", "config": SOURCE, "schedule": "once",
        "streams": [{"name": "numbers", "stream": "copies"}]}, {"config": {"count": 3}}),
    *resource("Inbox", "Inboxes", "intake", {"stream": "orders", "scheme": "github"}, {"headers": ["user-agent"]}),
    *resource("Token", "Tokens", "reader", {"scopes": ["streams:read:*"], "limits": {"queries": 5}}, LABELS),
    Step("makeTicket", (), {"path": "/v1/sql", "sql": "SELECT :n", "params": {"n": 1}}), Step("whoami"),
    Step("createDurableStream", ("chat",), [{"n": 1}]), Step("appendToDurableStream", ("chat",), {"n": 2}),
    Step("readDurableStream", ("chat",)),
    Step("eraseKey", ("orders",), {"key": "cup"}), Step("listErasures", ("orders",)),
    Step("listStreamResources", ("orders",)), Step("listStreamRejections", ("orders",)),
    Step("trimShard", ("orders", 0), {"before": "0"}), Step("trimStream", ("orders",), {"before": "tail"}),
    Step("getCluster"), Step("listNodes"), Step("listProblems"), Step("getHistory"), Step("readyz"),
    *(Step(f"delete{kind}", (name,)) for kind, name in [
        ("Inbox", "intake"), ("Connector", "numbers"), ("Subscription", "packing"), ("Query", "hourly"),
        ("View", "sold"), ("Stream", "orders"), ("Token", "reader")]),
]


@contextlib.contextmanager
def tour_server():
    server = ConnectorServer(arguments=["--webhook-allow", "127.0.0.1/32"])
    (server.directory / "token").write_text(TOKEN)
    server.arguments += ["--admin-token-file", str(server.directory / "token")]
    with server:
        yield server


def losses(original, copy, path=""):
    """Returns the paths of the values that `copy` lacks. Clients may omit nulls, and reformat names and times."""
    if isinstance(original, dict) and isinstance(copy, dict):
        fields = {name.replace("_", "").lower(): value for name, value in copy.items()}
        return [loss for name, value in original.items()
                for loss in losses(value, fields.get(name.replace("_", "").lower()), f"{path}/{name}")]
    if isinstance(original, list) and isinstance(copy, list) and len(original) == len(copy):
        return [loss for index, pair in enumerate(zip(original, copy, strict=True))
                for loss in losses(*pair, f"{path}/{index}")]
    with contextlib.suppress(TypeError, ValueError):
        original, copy = datetime.datetime.fromisoformat(original), datetime.datetime.fromisoformat(copy)
    return [] if original == copy else [f"{path}: {original!r} became {copy!r}"]


def check(step, outcome):
    assert outcome.status in (200, 201, 202, 204), (step, outcome.received)
    if step.body is not None:
        sent = json.loads(outcome.sent)
        assert not (changed := losses(step.body, sent) + losses(sent, step.body)), (step, changed)
    if outcome.received:
        assert not (lost := losses(json.loads(outcome.received), outcome.parsed)), (step, lost)

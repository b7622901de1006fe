"""Authorization uses the resource that each route acts on, including the streams that it uses indirectly."""

import base64
import concurrent.futures
import random
import re
import time

import pytest

from support.api_description import operations
from support.connectors import ConnectorServer
from support.tokens import Tokens, call

NAMED_SCOPES = [
    "streams:read", "streams:append", "streams:manage", "streams:erase",
    "subscriptions:consume", "subscriptions:manage"]
NAMES = {"stream": "orders", "subscription": "billing", "shard": "0", "attempt": "none", "key": "none", "erasure": "1"}
NAMED_ROUTES = [
    (method, path) for (method, path), _, _ in operations()
    if method != "HEAD" and ("{stream}" in path or "{subscription}" in path)]
CONNECTOR_CHANGES = [
    (method, path) for (method, path), _, _ in operations() if "{connector}" in path and method not in ("GET", "PUT")]


@pytest.fixture(scope="module")
def tokens(tmp_path_factory):
    with ConnectorServer(tmp_path_factory.mktemp("server")) as server:
        yield Tokens(server.port, tmp_path_factory.mktemp("foreign"))
        assert server.alive, server.log_text()


@pytest.fixture(scope="module")
def neighbour(tokens):
    """A token with every scope for similar names, and for the right name of the wrong kind of resource."""
    names = {"streams": ["order", "orders.*", "orders2", "billing"], "subscriptions": ["bill", "billing.*", "orders"]}
    return tokens.make("neighbour", [
        f"{scope}:{name}" for scope in NAMED_SCOPES for name in names[scope.split(":")[0]]])


@pytest.mark.parametrize("method, path", NAMED_ROUTES)
def test_a_token_for_another_resource_is_forbidden(tokens, neighbour, method, path):
    status, _, problem = tokens.ask(method, path.format(**NAMES), secret=neighbour)
    assert (status, problem["code"]) == (403, "forbidden")
    assert {scope.rpartition(":")[2] for scope in problem["scopes"]} == {"orders" if "{stream}" in path else "billing"}


def test_rereading_through_a_subscription_requires_read_access_to_its_stream(tokens):
    manager = ["subscriptions:manage:billing", "subscriptions:consume:billing"]
    other = tokens.make("other-reader", [*manager, "streams:read:other", "streams:append:orders"])
    reader = tokens.make("reader", [*manager, "streams:read:orders"])
    for method, suffix, body in [
            ("POST", ":seek", {"to": "earliest"}), ("POST", ":replay", {"from": "earliest"}), ("PATCH", "", {}),
            ("POST", "/dead_letters:replay", None), ("POST", "/attempts/none:resend", None),
            ("GET", "/attempts/none/request", None), ("POST", ":seek?dry_run=true", {"to": "earliest"})]:
        status, _, problem = tokens.ask(method, f"/v1/subscriptions/billing{suffix}", body, other)
        assert (status, problem.get("scopes")) == (403, ["streams:read:orders"]), suffix
        assert tokens.ask(method, f"/v1/subscriptions/billing{suffix}", body, reader)[0] != 403
    for action in ("pull", "pause", "resume"):
        assert tokens.ask("POST", f"/v1/subscriptions/billing:{action}", {}, other)[0] == 200


@pytest.mark.parametrize("kind, fields, needed, insufficient", [
    ("source", {"streams": [{"name": "numbers", "stream": "orders"}]}, "streams:append", "streams:read"),
    ("destination", {"stream": "orders"}, "streams:read", "streams:append")])
def test_controlling_a_connector_requires_access_to_its_streams(tokens, kind, fields, needed, insufficient):
    other = tokens.make(f"other-{kind}", ["connectors:admin", f"{needed}:other", f"{insufficient}:orders"])
    owner = tokens.make(f"owner-{kind}", ["connectors:admin", f"{needed}:orders"])
    config = {"behaviour": "nothing", "path": "/dev/null"}
    document = {"type": f"{kind}-odd", "config": config, "schedule": "once", **fields}
    assert tokens.ask("PUT", f"/v1/connectors/{kind}", document, other)[0] == 403
    status, _, created = tokens.ask("PUT", f"/v1/connectors/{kind}", document, owner)
    assert status == 201, created
    for method, path in sorted(CONNECTOR_CHANGES, key=lambda route: route[0] == "DELETE"):
        body = {} if method == "PATCH" else None
        target = path.format(connector=kind).replace(":reset", ":reset?force=true")
        status, _, problem = tokens.ask(method, target, body, other)
        assert (status, problem.get("scopes")) == (403, [f"{needed}:orders"]), path
        assert tokens.ask(method, target, body, owner)[0] in (200, 204), path


def test_lists_contain_exactly_the_visible_resources_in_order(tokens):
    names = ["l", "l-a", "l.a", "l.a.1", "l.a.2", "l.ab", "l.b", "l.b.1", "l0", "m"]
    for name in names:
        assert tokens.ask("PUT", f"/v1/streams/{name}")[0] == 201
        assert tokens.ask("PUT", f"/v1/subscriptions/{name}", {"stream": "l"})[0] == 201
    draw = random.Random(1)
    for number in range(12):
        patterns = [name + draw.choice(("", "*")) for name in draw.sample([*names, "l.", "l.a.", "missing"], 4)]
        secret = tokens.make(f"lister-{number}", [
            f"{scope}:{pattern}" for pattern in patterns for scope in ("streams:read", "subscriptions:consume")])
        prefix = draw.choice(("", "", "l.", "l.a.", "l.b"))
        expected = [name for name in names if name.startswith(prefix) and any(
            name.startswith(pattern[:-1]) if pattern.endswith("*") else name == pattern for pattern in patterns)]
        for path in ("streams?", "subscriptions?", "subscriptions?stream=l&"):
            found, page = [], ""
            while page is not None:
                listed = tokens.ask("GET", f"/v1/{path}prefix={prefix}&page_size=2&page_token={page}", secret=secret)[2]
                found += [item["name"] for item in listed["items"]]
                page = listed["next_page_token"] or None
            assert found == expected, (path, patterns, prefix)


def test_listing_does_not_scan_streams_that_the_token_cannot_see(fresh, tmp_path):
    server = fresh("--loops", "1").start()
    tokens = Tokens(server.port, tmp_path)
    secret = tokens.make("tenant", [f"streams:read:{'tenant' * 10}{number}.*" for number in range(60)])

    def cpu_nanoseconds():
        # The clock ID that clock_getcpuclockid(3) returns for the server's process.
        return time.clock_gettime_ns(~server.process.pid << 3 | 2)

    def listing_cost():
        costs = []
        for _ in range(5):
            before = cpu_nanoseconds()
            for _ in range(10):
                assert tokens.ask("GET", "/v1/streams", secret=secret)[2]["items"] == []
            costs.append(cpu_nanoseconds() - before)
        return min(costs)

    baseline = listing_cost()
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        paths = [f"/v1/streams/{'tenant' * 10}-{number}" for number in range(600)]
        assert set(pool.map(lambda path: tokens.ask("PUT", path)[0], paths)) == {201}
    assert listing_cost() < 3 * baseline


def basic(credentials):
    return {"Authorization": "Basic " + base64.b64encode(credentials.encode()).decode()}


def test_a_token_is_accepted_as_the_basic_password(tokens):
    secret = tokens.make("basic", ["streams:append:orders"])
    for user in ("", "any", "root", "Zoë"):
        assert call(tokens.port, "POST", "/v1/streams/orders/records", 1, basic(f"{user}:{secret}"))[0] == 200
    assert call(tokens.port, "POST", "/v1/streams/orders/records", "x" * 100_000, basic(f":{secret}"))[0] == 200
    assert call(tokens.port, "GET", "/v1/tokens", None, basic(f"root:{secret}"))[0] == 403
    assert tokens.ask("DELETE", "/v1/tokens/basic")[0] == 204
    for headers in (basic(f"any:{secret}"), basic(tokens.root), basic(":"), {"Authorization": "Basic !"}, {}):
        status, response, _ = call(tokens.port, "GET", "/v1/streams", None, headers)
        assert status == 401 and "basic" not in response["www-authenticate"].lower()


def test_a_server_without_tokens_ignores_a_proxy_password(server):
    assert server.get("/v1/streams", headers=basic("ada:the proxy's password")).status == 200


def test_only_the_expected_routes_accept_a_foreign_origin_or_a_form(server):
    def exempt(headers, status, code):
        def is_rejected(method, path):
            response = server.request(method, re.sub(r"\{\w+\}", "0", path), headers=headers)
            return response.status == status if method == "HEAD" else code in response.body

        return {path for (method, path), _, _ in operations() if not is_rejected(method, path)}

    public = {"/console/assets/{folder}/{file}", "/millrace.js", "/hooks/{inbox}", "/hooks/{inbox}/v1/batch"}
    origin = {"Origin": "https://other.example"}
    assert exempt(origin, 403, b'"code":"foreign_origin"') == public
    form = {"Content-Type": "application/x-www-form-urlencoded"}
    assert exempt(form, 415, b'"code":"unsupported_media_type"') == public | {"/v1/sql"}

"""The list of current problems, subscription statistics, whoami, and what a narrow token sees of them."""

import json

import pytest

from support.cli import Cli
from support.connectors import ConnectorServer
from support.consumers import ack, pull, settle, subscribe, take
from support.monitoring import conforming, kinds, problems, wait_for_kinds
from support.polling import until
from support.receiver import Hook
from support.tokens import Tokens, bearer


def subscription_stats(server):
    listing = conforming(server.get("/v1/subscriptions?stats=true").json, "/v1/subscriptions")
    assert listing["missing_nodes"] == []
    return {item["name"]: item["stats"] for item in listing["items"]}


def wait_for_problems(server, expected):
    return wait_for_kinds(lambda: problems(server), expected)


def test_a_webhook_is_listed_while_it_fails_and_when_it_is_disabled(fresh, tmp_path):
    server = fresh("--webhook-allow", "127.0.0.0/8").start()
    cli = Cli(tmp_path, server)
    statuses = [500]
    hook = Hook(server, "hook", lambda post: statuses[-1], retry=["1s"] * 20, headers={"authorization": "hidden"})
    try:
        hook.append({"n": 1})
        failing = wait_for_problems(server, {("webhook_failing", "hook")})["webhook_failing"]
        assert "500" in failing["message"] and "attempts hook" in failing["next_step"]
        first = hook.attempts()["items"][-1]
        assert failing["since"] == first["started_at"]
        stats = subscription_stats(server)["hook"]
        assert stats["backlog"]["records"] == "1" and stats["webhook"]["last_error"]["http_status"] == 500
        assert "webhook_failing" in cli.run("problems", code=5).output
        assert json.loads(cli.run("problems", "--critical", "--json").output)["items"] == []

        path = "/v1/subscriptions/{subscription}/attempts/{attempt}/request"
        request = conforming(server.get(path.format(subscription="hook", attempt=first["id"])).json, path)
        [sent, *_] = hook.receiver.wait_posts(1)
        assert (request["url"], request["body"].encode(), request["body_cut"]) == (hook.receiver.url, sent.body, False)
        masked = {"authorization": "****", "webhook-signature": "****"}
        assert request["headers"] == {**{name: sent.headers[name] for name in request["headers"]}, **masked}
        test = hook.post(":test")
        request = server.get(path.format(subscription="hook", attempt=test["id"])).json
        assert request["headers"]["webhook-id"] == test["webhook_id"]

        statuses.append(204)
        wait_for_problems(server, set())
        statuses.append(410)
        hook.append({"n": 2})
        until(lambda: ("subscription_disabled", "hook") in kinds(problems(server)))
        cli.run("problems", "--critical", code=5)
    finally:
        hook.close()


def test_failed_missed_and_orphaned_records_are_listed_until_they_are_dismissed(fresh, tmp_path):
    server = fresh().start()
    for name in ("s", "dead", "short", "gone"):
        server.create(name)
    subscribe(server, "careful", "s", dead_letter={"stream": "dead"})
    subscribe(server, "careless", "s")
    subscribe(server, "late", "short")
    subscribe(server, "orphan", "gone")
    server.append("s", 1)
    server.append_lines("short", range(3))
    assert kinds(problems(server)) == set()
    for name in ("careful", "careless"):
        assert settle(server, name, term=[{"ack_id": take(server, name, 1)[0]["ack_id"]}]) == ["ok"]
    server.request("POST", "/v1/streams/short:trim?force=true", {"before": "tail"})
    server.request("DELETE", "/v1/streams/gone?force=true")
    lasting = {("records_dropped", "careless"), ("subscription_stream_deleted", "orphan")}
    wait_for_problems(server, {("dead_letters", "careful"), ("records_missed", "late"), *lasting})
    assert problems(server)["items"][0]["kind"] == "records_missed", "critical problems come first"

    # Idle subscriptions are loaded for the first request after a restart.
    assert server.stop() == 0
    stats = subscription_stats(server.start())
    assert (stats["careful"]["dead_letters"], stats["careless"]["dropped"], stats["late"]["missed"]) == ("1", "1", "3")
    assert stats["orphan"] is None
    wait_for_problems(server, {("dead_letters", "careful"), ("records_missed", "late"), *lasting})
    assert server.request("POST", "/v1/subscriptions/careful/dead_letters:replay").status == 202
    until(lambda: ("dead_letters", "careful") not in kinds(problems(server)))

    cli = Cli(tmp_path, server)
    for name in ("late", "careless"):
        assert cli.run("problems", "--dismiss", name).output == "Dismissed 1 problem.\n"
    cli.run("problems", "--dismiss", "orphan", code=1)
    assert server.request("PATCH", "/v1/subscriptions/late", {"ack_deadline": "1m"}).status == 200
    server.kill()
    orphan = ("subscription_stream_deleted", "orphan")
    wait_for_problems(server.start(), {orphan})
    server.append("short", 1)
    server.request("POST", "/v1/streams/short:trim?force=true", {"before": "tail"})
    wait_for_problems(server, {orphan, ("records_missed", "late")})
    for query, status in ("type=stream&name=s", 400), ("type=view&name=v&missed=1", 400), (
            "type=subscription&name=none&missed=1", 404):
        assert server.request("POST", f"/v1/problems:dismiss?{query}").status == status


@pytest.mark.long
def test_a_loss_beyond_the_listed_problems_can_be_dismissed(fresh, tmp_path):
    server = fresh().start()
    server.append("s", 1, query="?create=true")
    names = {f"reader{number}" for number in range(1001)}
    for name in names:
        subscribe(server, name, "s")
    server.request("POST", "/v1/streams/s:trim?force=true", {"before": "tail"})
    listing = until(lambda: problems(server), accept=lambda listing: listing["total"] == 1001, interval=1)
    [omitted] = names - {item["resource"]["name"] for item in listing["items"]}
    Cli(tmp_path, server).run("problems", "--dismiss", omitted)
    until(lambda: problems(server)["total"] == 1000, interval=1)


def test_losses_by_expiry_outlast_their_subscriptions_and_restarts(fresh):
    def listed():
        return [item for item in problems(server)["items"] if item["kind"] == "records_missed"]

    server = fresh().start()
    server.append("job", 1, query="?create=true")
    for number in range(103):
        subscribe(server, f"worker{number}", "job", delete_with_stream=True)
    assert server.request("PATCH", "/v1/streams/job", {"idle_ttl": "100ms"}).status == 200
    until(lambda: not server.get("/v1/subscriptions").json["items"])
    server.kill()
    server.start()
    *dismissed, kept = found = listed()
    assert len(found) == 101 and sum("omits 2 more" in item["message"] for item in found) == 1
    for item in dismissed:
        [request] = item["action"]["requests"]
        assert server.request(request["method"], request["path"]).status == 204
    server.kill()
    server.start()
    assert listed() == [kept]


def test_stuck_and_overloaded_subscriptions_are_told_from_healthy_ones(stepped):
    server, set_offset = stepped
    server.create("s")
    for name in ("unused", "paused", "slow", "fast"):
        subscribe(server, name, "s", ordering="none")
    server.request("POST", "/v1/subscriptions/paused:pause")
    for step in range(4):
        set_offset(40 * step)
        server.append_lines("s", range(10))
        ack(server, "fast", take(server, "fast", 10))
        ack(server, "slow", pull(server, "slow", max_messages=1, wait="20s")["messages"])
        stats = subscription_stats(server)
    assert {name: one["backlog"]["records"] for name, one in stats.items()} == {
        "unused": "40", "paused": "40", "slow": "36", "fast": "0"}
    assert stats["unused"]["backlog"]["oldest_age"]
    assert (stats["unused"]["consumers"], stats["slow"]["consumers"]) == (0, 1)
    token = server.request("PUT", "/v1/tokens/admin", {"scopes": ["admin"]}).json["secret"]
    viewer = server.request("PUT", "/v1/tokens/viewer", {"scopes": ["subscriptions:consume:*"]}, bearer(token)).json
    # This token does not see whether the server has noticed the steps of the clock.
    found = wait_for_kinds(
        lambda: server.get("/v1/problems", headers=bearer(viewer["secret"])).json,
        {("subscription_stuck", "unused"), ("lag_growing", "slow")})
    assert "No consumer" in found["subscription_stuck"]["message"]


@pytest.fixture(scope="module")
def connectors(tmp_path_factory):
    with ConnectorServer(tmp_path_factory.mktemp("server")) as server:
        yield server


def test_a_failed_connector_is_listed_without_its_secrets(connectors):
    secrets = {"token": "first-secret-value", "login": {"password": "second-secret-value"}}
    connectors.odd("broken", "blab", kind="config_error", **secrets)
    connectors.odd("flaky", "blab", **secrets)
    wait_for_problems(connectors, {("connector_failed", "broken"), ("connector_retrying", "flaky")})
    assert "secret-value" not in json.dumps(problems(connectors))
    for name in ("broken", "flaky"):
        connectors.disconnect(name)
    wait_for_problems(connectors, set())


def test_a_check_can_use_the_stored_secrets_of_a_connector(connectors, tmp_path):
    connectors.odd("edited", "nothing", token="stored-secret-value")
    connectors.wait_for("edited", "completed")
    service = tmp_path / "service"
    service.write_text("stored-secret-value")
    config = {"behaviour": "nothing", "token": "****", "service": str(service)}

    def check(kind="source-odd", **fields):
        return connectors.request("POST", f"/v1/connector_types/{kind}:check", {"config": config, **fields})

    assert check().json["status"] == "failed"
    assert check(connector="edited").json["status"] == "succeeded"
    assert check(connector="absent").status == 404
    assert check("destination-odd", connector="edited").status == 400
    assert check(connector="edited", config={"login": {"password": "****"}}).json["code"] == "secret_missing"


def test_a_narrow_token_sees_only_its_own_resources(stepped, tmp_path):
    server, set_offset = stepped
    anonymous = conforming(server.get("/v1/whoami").json, "/v1/whoami")
    assert (anonymous["authentication"], anonymous["name"], anonymous["server"]["mode"]) == (False, None, "standalone")
    assert "admin" in anonymous["scopes"] and anonymous["server"]["version"]
    tokens = Tokens(server.port, tmp_path)
    auditor = tokens.make("auditor", ["admin", "streams:read:_audit"])
    assert tokens.ask("PUT", "/v1/subscriptions/mail", {"stream": "orders"})[0] == 201
    assert tokens.ask("PUT", "/v1/subscriptions/siem", {"stream": "_audit"}, auditor)[0] == 201
    assert tokens.ask("POST", "/v1/streams/orders/records", {})[0] == 200
    set_offset(300)
    stuck = {name: ("subscription_stuck", name) for name in ("billing", "mail", "siem")}
    node = anonymous["server"]["node"]
    clock = ("clock_step", node)
    wait_for_kinds(lambda: tokens.ask("GET", "/v1/problems", secret=auditor)[2], {clock, *stuck.values()})

    for number, (scope, visible, history_status) in enumerate([
            ("subscriptions:consume:mail", {stuck["mail"]}, 403), ("streams:read:orders", set(), 403),
            ("metrics:read", {clock}, 200), ("cluster:admin", {clock}, 200),
            ("admin", {clock, stuck["billing"], stuck["mail"]}, 200)]):
        secret = tokens.make(f"t{number}", [scope], expires_at="2999-01-01T00:00:00Z")
        listing = tokens.ask("GET", "/v1/problems", secret=secret)[2]
        assert kinds(listing) == visible and listing["total"] == len(listing["items"]), scope
        assert tokens.ask("GET", "/v1/history", secret=secret)[0] == history_status
        caller = conforming(tokens.ask("GET", "/v1/whoami", secret=secret)[2], "/v1/whoami")
        assert (caller["authentication"], caller["name"], caller["scopes"]) == (True, f"t{number}", [scope])
        assert caller["expires_at"] == "2999-01-01T00:00:00.000Z"

    items = tokens.ask("GET", "/v1/subscriptions?stats=true")[2]["items"]
    assert [item["name"] for item in items if item["stats"] is None] == ["siem"]
    operator = tokens.make("operator", ["cluster:admin"])
    assert tokens.ask("GET", f"/v1/cluster/nodes/{node}/shards", secret=operator)[2]["items"] == []
    assert tokens.ask("GET", f"/v1/cluster/nodes/{node}/shards")[2]["items"] == [{"stream": "orders", "shards": [0]}]
    assert tokens.ask("GET", "/v1/cluster/nodes/absent/shards")[0] == 404


@pytest.mark.parametrize("remedy", [
    ("POST", ":trim", {"before": "tail"}), ("PATCH", "", {"limits": {"stored_bytes": "1MiB"}}),
    ("PATCH", "", {"limits": {"stored_bytes": None}}), ("DELETE", "", None)], ids=["trim", "raise", "remove", "delete"])
def test_a_stream_is_listed_while_its_quota_rejects_appends(fresh, remedy):
    server = fresh().start()
    path = "/v1/streams/small"
    assert server.request("PUT", path, {"limits": {"stored_bytes": "4KiB"}}).status == 201
    assert server.request("POST", f"{path}/records", {"a": "x" * 3000}).status == 200
    assert server.request("POST", f"{path}/records", {"a": "x" * 5000}).status == 429
    assert kinds(problems(server)) == set()
    assert server.request("POST", f"{path}/records", {"a": "x" * 3000}).status == 429
    assert "of the 4096 bytes" in wait_for_problems(server, {("stream_full", "small")})["stream_full"]["message"]
    method, suffix, body = remedy
    assert server.request(method, path + suffix, body).status < 300
    wait_for_problems(server, set())


def test_a_full_stream_is_hidden_from_other_tenants(fresh, tmp_path):
    server = fresh().start()
    server.create("small")
    server.append("small", 1)
    assert server.request("PATCH", "/v1/streams/small", {"limits": {"stored_bytes": "10"}}).status == 200
    assert server.request("POST", "/v1/streams/small/records", {}).status == 429
    tokens = Tokens(server.port, tmp_path / "foreign")
    for name, expected in (("small", {("stream_full", "small")}), ("other", set())):
        secret = tokens.make(name, [f"streams:append:{name}"])
        assert kinds(server.request("GET", "/v1/problems", headers=bearer(secret)).json) == expected

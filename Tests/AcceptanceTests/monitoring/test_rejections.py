"""Rejected appends and tokens at a limit: the history, the problems, their limits, and who may see them."""

import collections
import json
import random
import time

from support.cli import Cli
from support.monitoring import conforming
from support.polling import until
from support.server import drawn_seed
from support.signers import AUDIENCE, Signer, pem
from support.tokens import Tokens, bearer

JSON = {"Content-Type": "application/json"}
FORM = {"Content-Type": "multipart/form-data"}
NDJSON = {"Content-Type": "application/x-ndjson"}


def post(server, stream, body="{}", headers=JSON, secret=None, suffix="/records", **options):
    credential = bearer(secret) if secret else {}
    return server.request("POST", f"/v1/streams/{stream}{suffix}", body, {**headers, **credential}, **options)


def rejections(server, stream, secret=None):
    response = server.get(f"/v1/streams/{stream}/rejections", headers=secret and bearer(secret))
    if response.status == 404:
        return []
    return conforming(response.json, "/v1/streams/{stream}/rejections")["items"]


def listed(server, secret=None, kind="stream_rejecting"):
    items = conforming(server.get("/v1/problems", headers=secret and bearer(secret)).json, "/v1/problems")["items"]
    return {item["resource"]["name"]: item for item in items if item["kind"] == kind}


def is_problem(times, now, slack):
    """The documented rule. `slack` allows for the time between the server's clock reading and the test's."""
    if len(times) < 5:
        return False
    span = times[-1] - times[-5]
    return span <= 3600 + slack and now - times[-1] < max(300, span) + slack


def test_the_history_and_the_problems_match_a_model(stepped, tmp_path):
    server, set_offset = stepped
    chance = random.Random(drawn_seed())
    tokens = Tokens(server.port, tmp_path)
    secrets = {name: tokens.make(name, ["streams:append:*"]) for name in ("web", "syslog")}
    secrets["reader"] = tokens.make("reader", ["streams:read:*"])
    secrets["old"] = tokens.make("old", ["streams:append:*"], expires_at="2020-01-01T00:00:00Z")
    secrets["anonymous"] = None
    # The body, headers and path of each request, and its error code if the stream exists and if it does not.
    requests = {
        "valid": ("{}", JSON, "/records", None, "stream_not_found"),
        "retry": ("{}", {**JSON, "Idempotency-Key": "same"}, "/records", None, "stream_not_found"),
        "condition": ("{}", {**JSON, "If-Match": '"999"'}, "/shards/0/records", "tail_moved", "stream_not_found"),
        "invalid": ("{", JSON, "/shards/0/records", "bad_json", "stream_not_found"),
        "upload": ("1\n{\n", NDJSON, "/records?stream=true", "bad_json", "stream_not_found"),
        "form": ("a", FORM, "/records", "unsupported_media_type", "unsupported_media_type"),
        "large": (None, {**JSON, "Content-Length": str(1 << 40)}, "/records", "body_too_large", "body_too_large"),
        "wrong path": ("{}", JSON, "/v1/logs", "not_found", "not_found"),
    }
    denied = {"reader": "forbidden", "old": "unauthenticated", "anonymous": "unauthenticated"}
    generations = {"a": None, "b": None}
    model = {name: [] for name in generations}
    offset = 0
    for step in range(200):
        name, draw = chance.choice(list(generations)), chance.random()
        if draw < 0.06:
            offset += chance.choice([100, 100, 400, 1500])
            set_offset(offset)
        elif draw < 0.12:
            assert tokens.ask("DELETE" if generations[name] else "PUT", f"/v1/streams/{name}")[0] < 300
            generations[name] = None if generations[name] else step + 1
        else:
            sender = chance.choice(["web", "syslog", *secrets])
            body, headers, suffix, *codes = requests["valid" if sender in denied else chance.choice(list(requests))]
            code = denied.get(sender) or codes[generations[name] is None]
            response = post(server, name, body, {**headers, "User-Agent": f"{sender}/1"}, secrets[sender], suffix)
            assert response.json.get("code") == code, response
            if code not in (None, "tail_moved") and sender != "anonymous":
                model[name].append((generations[name], time.time() + offset, (code, sender, f"{sender}/1")))
        items = rejections(server, name, tokens.root)
        kept = [cause for generation, _, cause in model[name] if generation in (None, generations[name])]
        assert {(item["code"], item["token"], item["user_agent"]): item["count"] for item in items} == (
            collections.Counter(kept))
        if step % 3 == 0:
            times = [moment for generation, moment, _ in model[name] if generation == generations[name]]
            is_listed, now = name in listed(server, tokens.root), time.time() + offset
            assert is_problem(times, now, -20) <= is_listed <= is_problem(times, now, 20), step
    metrics = server.get("/metrics", headers=bearer(tokens.root)).body.decode()
    for code, count in collections.Counter(cause[0] for all_ in model.values() for *_, cause in all_).items():
        assert f'millrace_append_rejections_total{{code="{code}"}} {count}\n' in metrics


def test_early_rejections_and_durable_streams_are_recorded_and_printed_as_text(fresh, tmp_path):
    server = fresh().start()
    server.create("logs")
    cli = Cli(tmp_path, server)
    assert "No append was rejected" in cli.run("streams", "rejections", "logs").error
    agent = "shipper \u009b31m\u202e" + "é" * 200
    for _ in range(3):
        expecting = {**FORM, "Expect": "100-continue", "Content-Length": "9", "User-Agent": agent.encode()}
        assert post(server, "logs", None, expecting).status == 415
        assert server.request("POST", "/v1/stream/logs", "{", JSON).status == 400
    assert sorted((item["status"], item["count"]) for item in rejections(server, "logs")) == [(400, 3), (415, 3)]
    table = cli.run("streams", "rejections", "logs").output
    assert "unsupported_media_type" in table and "éé…" in table and not {"\u009b", "\u202e"} & set(table)
    assert len(json.loads(cli.run("streams", "rejections", "logs", "--json").output)["items"]) == 2
    assert "millrace streams rejections logs" in cli.run("problems", code=5).output


def test_a_quota_raises_this_problem_only_if_trimming_cannot_help(fresh):
    server = fresh().start()
    for stream, size in (("full", 3000), ("too-small", 5000)):
        server.create(stream, {"limits": {"stored_bytes": "4KiB"}})
        assert [server.append(stream, "x" * size).status for _ in range(6)][1:] == [429] * 5
    assert (set(listed(server)), set(listed(server, kind="stream_full"))) == ({"too-small"}, {"full"})


def test_a_token_sees_only_what_its_scopes_allow(fresh, tmp_path):
    server = fresh().start()
    tokens = Tokens(server.port, tmp_path)
    secrets = {right: tokens.make(right, [f"streams:{right}:orders"]) for right in ("read", "append", "manage")}
    other = tokens.make("other", ["streams:append:other"])
    for secret in [secrets["append"], *[tokens.root] * 4]:
        assert post(server, "orders", '{"a":1}', secret=secret, suffix="/records?key_pointer=/id").status == 400
    seen = {right: rejections(server, "orders", secret) for right, secret in secrets.items()}
    assert {(item["token"], item["address"]) for item in seen["append"]} == {("append", None)}
    assert {item["token"] for item in seen["manage"]} == {"root", "append"}
    for right, secret in secrets.items():
        problem = listed(server, secret)["orders"]
        assert "key_not_found" in problem["message"]
        assert ("/id" in json.dumps(problem), "/id" in json.dumps(seen[right])) == (right == "read",) * 2
        assert tokens.root not in json.dumps([problem, seen[right]])
    assert listed(server, other) == {}
    assert server.get("/v1/streams/orders/rejections", headers=bearer(other)).status == 403


def test_only_tokens_that_were_valid_for_the_stream_are_recorded(fresh, tmp_path):
    signer, forger = Signer("EdDSA"), Signer("EdDSA")
    (tmp_path / "keys.pem").write_text(pem(signer.key))
    server = fresh("--jwt-keys", str(tmp_path / "keys.pem"), "--jwt-audience", AUDIENCE,
                   "--jwt-scope-map", "admin=admin").start()
    tokens = Tokens(server.port, tmp_path / "foreign", signer.sign("admin", lasts=600))
    revoked = tokens.make("shipper", ["streams:append:orders"])
    assert post(server, "orders", secret=revoked).status == 200
    assert tokens.ask("DELETE", "/v1/tokens/shipper")[0] == 204
    expired = {"lasts": -600, "iat": None}
    for secret in (
            revoked, signer.sign("streams:append:orders", **expired), None, tokens.root[:-1],
            signer.sign("streams:append:other", sub="stranger", **expired),
            forger.sign("streams:append:orders", sub="forger", **expired)):
        assert post(server, "orders", secret=secret).status == 401
        assert post(server, "orders", "a", FORM, secret).status == 415
    assert sorted((item["token"], item["status"]) for item in rejections(server, "orders", tokens.root)) == [
        ("jwt:ada", 401), ("jwt:ada", 415), ("shipper", 401), ("shipper", 415)]


def test_random_names_and_user_agents_do_not_displace_other_senders(fresh):
    server = fresh().start()
    server.create("logs")
    connection = server.connection()
    assert post(server, "logs", "{").status == 400
    for _ in range(5):
        assert post(server, "lgos").status == 404
    for number in range(400):
        assert post(server, f"random-{number}", connection=connection).status == 404
        assert post(server, "logs", "a", {**FORM, "User-Agent": f"agent/{number}"}, connection=connection).status == 415
    connection.close()
    items = rejections(server, "logs")
    assert len(items) == 10 and "bad_json" in {item["code"] for item in items}
    assert rejections(server, "random-0") == [] and rejections(server, "random-399")
    assert set(listed(server)) == {"logs", "lgos"}
    assert "does not exist" in listed(server)["lgos"]["message"]


def test_a_token_is_listed_while_it_keeps_reaching_a_limit(stepped, tmp_path):
    server, set_offset = stepped
    tokens = Tokens(server.port, tmp_path)
    secret = tokens.make("small", ["streams:manage:own.*"], limits={"streams": 1})
    assert tokens.ask("PUT", "/v1/streams/own.first", secret=secret)[0] == 201
    other = tokens.make("other", ["streams:read:*", "metrics:read"])
    for end in (lambda: tokens.ask("PATCH", "/v1/tokens/small", {"labels": {"a": "b"}}), lambda: set_offset(900)):
        for _ in range(5):
            assert listed(server, tokens.root, "token_at_quota") == {}
            assert tokens.ask("PUT", "/v1/streams/own.second", secret=secret)[0] == 429
        for viewer in (tokens.root, secret):
            assert "cannot create a stream" in listed(server, viewer, "token_at_quota")["small"]["message"]
        assert listed(server, other, "token_at_quota") == {}
        end()
        until(lambda: listed(server, tokens.root, "token_at_quota") == {})

"""Who did what: every administrative call is a record of the stream `_audit`, for those who may read that."""

import collections
import concurrent.futures
import contextlib
import http.client
import json
import random
import socket
import subprocess
import threading

import jsonschema
import pytest

from support.api_description import STRICT, operations
from support.polling import until
from support.server import BINARY, EventReader, Server
from support.signers import Signer
from support.small_disks import TMPFS, ballast, fill, wait_for
from support.tokens import PLACES, Tokens, bearer, call

TRAIL = "/v1/streams/_audit"
NAMING = ["streams:read:_audit", "streams:manage:_audit", "metrics:read"]
ENTRY = {"$schema": "https://json-schema.org/draft/2020-12/schema", "$ref": "#/components/schemas/AuditEntry",
         "components": STRICT["components"]}


def administrative():
    """Every operation that is written down, as (operationId, METHOD, path, scopes): all that take a token and neither
    read, query, append nor consume, and the exports of the backup and the erasure list."""
    for (method, path), operation, _ in operations():
        needed = [scope for one in operation["security"] for scope in one["token"]]
        changes = method not in ("GET", "HEAD") and needed not in (
            ["streams:append"], ["streams:create", "streams:manage"], ["subscriptions:consume"], ["sql:run"])
        changes = changes or method != "GET" and path.startswith("/v1/inboxes")
        if operation["security"] and (changes or operation["operationId"] in ("takeBackup", "exportErasureList")):
            yield operation["operationId"], method, path.format(**PLACES), needed


class Trail:
    """What a token that may read it finds in the trail of the server at `port`."""

    def __init__(self, port, secret=None):
        self.port, self.headers = port, bearer(secret) if secret else {}

    def is_written(self):
        """On a machine that is so busy that a call did not wait for its entry, that comes later."""
        return b"\nmillrace_audit_waiting 0\n" in call(self.port, "GET", "/metrics", None, self.headers)[2]

    def all(self):
        until(self.is_written)
        found, query = [], ""
        while True:
            status, _, page = call(self.port, "GET", f"{TRAIL}/records{query}", None, self.headers)
            assert status == 200, page
            found += [record["value"] for record in page["records"]]
            if page["up_to_date"]:
                return found
            query = f"?cursor={page['cursor']}"

    def of(self, request_id):
        return [entry for entry in self.all() if entry["request_id"] == request_id]


@pytest.fixture(scope="module")
def guarded(tmp_path_factory):
    with Server() as running:
        running.tokens = Tokens(running.port, tmp_path_factory.mktemp("foreign"))
        running.auditor = running.tokens.make("auditor", NAMING)
        running.trail = Trail(running.port, running.auditor)
        yield running
        assert running.alive, running.log_text()


@pytest.fixture
def tokens(guarded):
    return guarded.tokens


@pytest.fixture
def trail(guarded):
    return guarded.trail


def test_every_administrative_call_leaves_one_entry(tokens, trail):
    asked = []
    for operation, method, path, needed in administrative():
        callers = [("root", tokens.root), (None, None)]
        if needed and needed != ["streams:read"]:
            secret = tokens.too_narrow(needed)
            callers.append((f"without-{list(tokens.without).index(' '.join(needed))}", secret))
        for name, secret in callers:
            request_id = f"call-{len(asked)}"
            headers = {"Request-Id": request_id, **(bearer(secret) if secret else {})}
            status, _, document = call(tokens.port, method, path, None, headers, apart=False)
            code = document["code"] if status >= 400 else None
            asked.append((request_id, name, operation, method, path, status, code))
    assert len(asked) > 60 and {401, 403, 404} <= {one[5] for one in asked} and any(one[5] < 300 for one in asked)
    entries = [entry for entry in trail.all() if entry["request_id"].startswith("call-")]
    fields = ("request_id", "token", "operation", "method", "path", "status", "code")
    assert [tuple(entry[field] for field in fields) for entry in entries] == asked
    assert {entry["address"] for entry in entries} == {"127.0.0.1"}
    for entry in entries:
        jsonschema.Draft202012Validator(ENTRY).validate(entry)


def test_records_and_deliveries_leave_none(tokens, trail):
    for path, body in [("streams/plain", {}), ("subscriptions/plain", {"stream": "plain"})]:
        assert tokens.ask("PUT", f"/v1/{path}", body)[0] == 201
    before = len(trail.all())
    assert tokens.ask("POST", "/v1/streams/plain/records", {"n": 1})[0] == 200
    messages = tokens.ask("POST", "/v1/subscriptions/plain:pull", {"wait": "30s"})[2]["messages"]
    settled = tokens.ask("POST", "/v1/subscriptions/plain:ack", {"ack": [messages[0]["ack_id"]]})
    assert settled[2]["results"][0]["status"] == "ok"
    for path in ("/v1/streams", "/v1/streams/plain", "/v1/tokens", "/metrics", "/v1/cluster"):
        assert tokens.ask("GET", path)[0] == 200
    assert len(trail.all()) == before


CALLS = [("PUT", "streams/{}", {"shards": 2}), ("PUT", "streams/{}", {"shards": 3}), ("DELETE", "streams/{}", None),
         ("PATCH", "streams/{}", {"labels": {"a": "b"}}), ("PATCH", "streams/{}", {"nonsense": 1}),
         ("POST", "streams/{}:trim", {"before": "tail"}), ("PUT", "subscriptions/{}", {"stream": "{}"}),
         ("DELETE", "subscriptions/{}", None), ("POST", "subscriptions/{}:pause", None),
         ("PUT", "subscriptions/{}-hook",
          {"stream": "{}", "delivery": {"type": "webhook", "url": "https://svc.example/hook"}}),
         ("POST", "subscriptions/{}-hook/secrets:rotate", None), ("PUT", "tokens/{}", {"scopes": ["metrics:read"]}),
         ("POST", "tokens/{}/secrets:rotate", None), ("DELETE", "tokens/{}", None),
         ("POST", "tickets", {"path": "/v1/streams/{}/records"}), ("PUT", "tokens/{}", {"scopes": ["nonsense"]})]


def secrets_in(document):
    """Whatever an answer shows once: secrets and tickets."""
    if not isinstance(document, dict):
        return []
    return [document[name] for name in ("secret", "ticket") if isinstance(document.get(name), str)]


@pytest.mark.parametrize("seed", range(3))
def test_calls_of_several_tokens_are_all_there_in_each_ones_order(tokens, trail, seed):
    scopes = {"boss": ["admin"], "maker": ["streams:manage:*", "streams:read:*", "subscriptions:manage:*"],
              "local": [f"streams:manage:seed-{seed}-1", "subscriptions:manage:*"], "guest": ["metrics:read"]}
    callers = {f"{name}-{seed}": tokens.make(f"{name}-{seed}", allowed) for name, allowed in scopes.items()}
    callers[None] = None
    shown = list(filter(None, callers.values()))

    def play(name):
        chance, done = random.Random(f"{seed} {name}"), []
        for number in range(40):
            method, path, body = chance.choice(CALLS)
            thing = f"seed-{seed}-{chance.randrange(3)}"
            path = "/v1/" + path.replace("{}", thing)
            body = body and json.loads(json.dumps(body).replace("{}", thing))
            request_id = f"seed-{seed}-{name}-{number}"
            headers = {"Request-Id": request_id, **(bearer(callers[name]) if name else {})}
            status, _, document = call(tokens.port, method, path, body, headers, apart=False)
            shown.extend(secrets_in(document))
            done.append((request_id, method, path, status, document["code"] if status >= 400 else None))
        return done

    with concurrent.futures.ThreadPoolExecutor(len(callers)) as pool:
        played = dict(zip(callers, pool.map(play, callers), strict=True))
    found = collections.defaultdict(list)
    for entry in trail.all():
        if entry["request_id"].startswith(f"seed-{seed}-"):
            fields = ("request_id", "method", "path", "status", "code")
            found[entry["token"]].append(tuple(entry[field] for field in fields))
    assert found == played
    assert {status for one in played.values() for *_, status, _ in one} >= {200, 201, 400, 401, 403, 404}
    text = json.dumps(trail.all())
    assert len(shown) > 10 and not [secret for secret in shown if secret in text]


def test_a_secret_that_was_taken_for_a_name_is_not_shown(tokens, trail):
    secret = tokens.make("mistaken", ["metrics:read"])
    headers = {"Request-Id": "mistaken", **bearer(tokens.root)}
    assert call(tokens.port, "DELETE", f"/v1/tokens/{secret}?force=true", None, headers)[0] == 404
    signed = Signer("HS256").sign("admin")
    assert call(tokens.port, "DELETE", f"/v1/tokens/{signed}", None, headers)[0] >= 400
    assert [entry["path"] for entry in trail.of("mistaken")] == ["/v1/tokens/****"] * 2


# Who may see it


def test_only_a_scope_that_names_it_opens_it(guarded, tokens):
    everything = ["admin", "streams:read:*", "streams:append:*", "streams:manage:*", "subscriptions:consume:*",
                  "subscriptions:manage:*", "connectors:admin"]
    wide, read = tokens.make("wide", everything), tokens.make("reads-it", ["streams:read:_audit"])
    assert tokens.ask("PUT", "/v1/subscriptions/of-audit", {"stream": "_audit"}, tokens.make(
        "exporter", ["streams:read:_audit", "subscriptions:manage:of-audit"]))[0] == 201
    asked = [("GET", TRAIL, None), ("GET", f"{TRAIL}/records", None), ("GET", f"{TRAIL}/records?live=sse", None),
             ("GET", f"{TRAIL}/shards/0/records", None), ("GET", "/v1/streams/%5Faudit/records", None),
             ("GET", f"{TRAIL}/shards", None), ("PATCH", TRAIL, {"retention": {"age": "1d"}}), ("DELETE", TRAIL, None),
             ("POST", f"{TRAIL}:trim", {"before": "tail"}), ("POST", "/v1/tickets", {"path": f"{TRAIL}/records"}),
             ("PUT", "/v1/subscriptions/mine", {"stream": "_audit"}), ("POST", "/v1/subscriptions/of-audit:pull", {}),
             ("GET", "/v1/subscriptions/of-audit/messages", None)]
    for method, path, body in asked:
        status, _, problem = tokens.ask(method, path, body, wide)
        assert (status, problem["code"]) == (403, "forbidden"), (method, path, problem)
        assert any(scope.endswith(":_audit") for scope in problem["scopes"])

    def names(secret):
        found, token = [], ""
        while True:
            page = tokens.ask("GET", f"/v1/streams?page_size=1&page_token={token}", secret=secret)[2]
            found += [stream["name"] for stream in page["items"]]
            if not (token := page["next_page_token"]):
                return found

    assert "_audit" not in names(wide) and "orders" in names(wide)
    assert names(read) == ["_audit"]
    both = tokens.make("both", ["admin", "streams:read:_audit", "subscriptions:consume:*"])
    assert set(names(both)) == {*names(wide), "_audit"}
    assert tokens.ask("POST", "/v1/subscriptions/of-audit:pull", {"wait": "30s"}, both)[2]["messages"]
    ticket = tokens.ask("POST", "/v1/tickets", {"path": f"{TRAIL}/records"}, both)[2]
    assert call(tokens.port, "GET", ticket["url"])[2]["records"]
    assert guarded.trail.all()[-1]["target"] == f"{TRAIL}/records"


def test_it_is_tailed_as_any_other(guarded, tokens):
    reader = EventReader(guarded, f"{TRAIL}/records?from=tail", bearer(guarded.auditor))
    assert reader.status == 200
    tokens.ask("PUT", "/v1/streams/seen")
    assert reader.take(1)[0]["value"]["path"] == "/v1/streams/seen"
    reader.close()


def test_nobody_else_writes_it(tokens):
    everything = tokens.make("all-of-it", ["admin", *NAMING])
    assert tokens.ask("PUT", "/v1/tokens/odd", {"scopes": ["streams:append:_audit"]})[2]["pointer"] == "/scopes/0"
    for method, path, body in [("POST", f"{TRAIL}/records", {"forged": 1}), ("PUT", TRAIL, {}),
                               ("POST", f"{TRAIL}/shards/0/records", {"forged": 1})]:
        status, _, problem = tokens.ask(method, path, body, everything)
        assert (status, problem["code"]) == (403, "forbidden") and "server" in problem["detail"], problem
    grave = {"stream": "orders", "dead_letter": {"stream": "_audit"}}
    assert tokens.ask("PUT", "/v1/subscriptions/forger", grave, everything)[2]["pointer"] == "/dead_letter/stream"
    for name in ("_other", "_audit2", "_"):
        assert tokens.ask("PUT", f"/v1/streams/{name}", {}, everything)[2]["code"] == "bad_name"
    assert tokens.ask("PUT", "/v1/subscriptions/_audit", {"stream": "orders"}, everything)[2]["code"] == "bad_name"


# When it is there


def test_there_is_none_without_a_token_and_the_first_one_is_its_first_entry(fresh):
    server = fresh().start()
    server.create("orders")
    assert [stream["name"] for stream in server.get("/v1/streams").json["items"]] == ["orders"]
    missing = server.get(TRAIL)
    assert missing.json["code"] == "stream_not_found" and "PUT" not in missing.json["detail"]
    root = server.request("PUT", "/v1/tokens/root", {"scopes": ["admin", *NAMING]}).json["secret"]
    trail = Trail(server.port, root)
    assert [(entry["operation"], entry["token"], entry["status"]) for entry in trail.all()] == [
        ("ensureToken", None, 201)]
    made = subprocess.run(
        [str(BINARY), "tokens", "create", "--data", str(server.directory / "data"), "--scope", "admin",
         "--id", "beside"], capture_output=True, text=True, timeout=120)
    assert made.returncode == 0, made
    until(lambda: len(trail.all()) == 2, seconds=60)
    entry = trail.all()[1]
    assert (entry["path"], entry["address"], entry["token"]) == ("/v1/tokens/beside", None, None)
    # The last token takes the trail's writing with it, and the trail may be read as all else.
    for name, option in ("beside", "force"), ("root", "disable_authentication"):
        deleted = server.request("DELETE", f"/v1/tokens/{name}?{option}=true", headers=bearer(root))
        assert deleted.status == 204
    assert server.create("more")["name"] == "more"
    paths = [(entry["method"], entry["path"], entry["token"]) for entry in Trail(server.port).all()[2:]]
    assert paths == [("DELETE", "/v1/tokens/beside", "root"), ("DELETE", "/v1/tokens/root", "root")]


def test_a_setting_writes_it_without_tokens(fresh):
    server = fresh("--audit").start()
    server.create("orders")
    assert [(entry["path"], entry["token"]) for entry in Trail(server.port).all()] == [("/v1/streams/orders", None)]
    assert server.append("_audit", {"forged": 1}).status == 403


def test_it_is_kept_until_told_otherwise(tokens, guarded, trail):
    def ask(method, path, body=None):
        return tokens.ask(method, path, body, guarded.auditor)

    assert ask("GET", TRAIL)[2]["retention"] == {"age": None, "bytes": None}
    assert ask("PATCH", TRAIL, {"retention": {"age": "365d"}})[2]["retention"]["age"] == "365d"
    assert ask("POST", f"{TRAIL}:trim?force=true", {"before": "tail"})[0] == 200
    assert [entry["operation"] for entry in trail.all()] == ["trimStream"]
    assert ask("DELETE", f"{TRAIL}?force=true")[0] == 204
    assert [(entry["operation"], entry["token"]) for entry in trail.all()] == [("deleteStream", "auditor")]
    assert ask("GET", TRAIL)[2]["retention"]["age"] is None


# What happens


def test_what_was_answered_is_there_after_a_kill(fresh):
    server = fresh().start()
    root = server.request("PUT", "/v1/tokens/root", {"scopes": ["admin", *NAMING]}).json["secret"]
    answered, entries, begun = [], [], 0
    for turn in range(3):
        lock, sockets = threading.Lock(), []

        def play(caller, turn=turn, lock=lock, sockets=sockets):
            with contextlib.suppress(OSError, http.client.HTTPException), \
                    contextlib.closing(server.connection()) as connection:
                for number in range(10_000):
                    request_id = f"{turn}-{caller}-{number}"
                    headers = {"Request-Id": request_id, **bearer(root)}
                    server.request("PUT", f"/v1/streams/s{number % 5}", {}, headers, connection=connection)
                    with lock:
                        answered.append(request_id)
                        sockets.append(request_id)

        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            playing = [pool.submit(play, caller) for caller in range(4)]
            until(lambda sockets=sockets: len(sockets) > 40, seconds=60)
            server.kill()
            for one in playing:
                one.result(60)
        log = server.log.read_text()[begun:]
        begun += len(log)
        server.start()
        entries = [entry["request_id"] for entry in Trail(server.port, root).all()]
        assert len(entries) == len(set(entries)) <= len(answered) + 1 + 4 * (turn + 1), "no more than was under way"
        # A disk that took longer than a second is told.
        missing = set(answered) - set(entries)
        assert all(request_id in log for request_id in missing), missing
        answered = [request_id for request_id in answered if request_id not in missing]


def test_whoever_hangs_up_is_written_down_too(tokens, trail):
    for number in range(8):
        with socket.create_connection(("127.0.0.1", tokens.port)) as peer:
            peer.sendall(
                f"PUT /v1/streams/hung-{number} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n"
                f"Request-Id: hung-{number}\r\nAuthorization: Bearer {tokens.root}\r\n\r\n".encode())
    for number in range(8):
        until(lambda number=number: trail.of(f"hung-{number}"), seconds=60)
        [entry] = trail.of(f"hung-{number}")
        assert (entry["token"], entry["address"]) == ("root", "127.0.0.1")


def test_whoever_is_refused_before_the_body_is_written_down_too(tokens, trail):
    headers = {"Request-Id": "large", "Expect": "100-continue", "Content-Length": "900000"}
    assert call(tokens.port, "PUT", "/v1/streams/large", None, headers, apart=False)[0] == 401
    [entry] = trail.of("large")
    assert (entry["status"], entry["code"], entry["address"]) == (401, "unauthenticated", "127.0.0.1")


def test_whoever_keeps_trying_does_not_fill_the_disk(fresh):
    server = fresh("--loops", "1").start()
    root = server.request("PUT", "/v1/tokens/root", {"scopes": ["admin", *NAMING]}).json["secret"]
    narrow = server.request(
        "PUT", "/v1/tokens/narrow", {"scopes": ["metrics:read"]}, headers=bearer(root)).json["secret"]
    with contextlib.closing(server.connection()) as connection:
        for _ in range(1200):
            assert server.request("DELETE", "/v1/streams/orders", connection=connection).status == 401
    # Of others it is told all the same.
    assert server.request("DELETE", "/v1/streams/orders", headers=bearer(narrow)).status == 403
    entries = Trail(server.port, root).all()
    refused = [entry for entry in entries if entry["status"] == 401]
    assert 1000 <= len(refused) < 1150
    assert len(refused) + sum(entry.get("refusals_omitted", 0) for entry in entries) == 1200
    assert entries[-1]["token"] == "narrow"


class Owned(Server):
    """A server that is asked by its owner."""

    secret = None

    def request(self, method, path, body=None, headers=None, **options):
        return super().request(method, path, body, {**(bearer(self.secret) if self.secret else {}), **(headers or {})},
                               **options)


@pytest.mark.parametrize("small_disk", [TMPFS], indirect=True)
def test_a_full_disk_holds_up_no_administrative_call(small_disk):
    server = Owned(small_disk / "server", ("--loops", "1"))
    server.directory.mkdir()
    server.log = small_disk.parent / "server.log"
    try:
        server.start()
        server.secret = server.request("PUT", "/v1/tokens/root", {"scopes": ["admin", *NAMING]}).json["secret"]
        server.create("s")
        assert fill(server, []).status == 507
        heavy = ballast(small_disk)
        trimmed = server.request(
            "POST", "/v1/streams/s:trim", {"before": "tail"}, {"Request-Id": "trim"}, timeout=30)
        assert trimmed.status == 200, trimmed
        heavy.unlink()
        deleted = server.request("DELETE", "/v1/streams/s", headers={"Request-Id": "delete"}, timeout=30)
        assert deleted.status == 204, deleted
        wait_for(server, 200)
        trail = Trail(server.port, server.secret)
        until(lambda: trail.of("delete"), seconds=60)
        ids = [entry["request_id"] for entry in trail.all()]
        assert ids.count("trim") == ids.count("delete") == 1 and len(set(ids)) == len(ids)
        assert b'millrace_audit_missing_total{reason="unwritten"} 0' in server.get("/metrics").body
    finally:
        server.close()

"""Who may do what: tokens, their scopes and their end."""

import base64
import concurrent.futures
import http.client
import json
import re
import subprocess
import time

import pytest

from support.api_description import operations
from support.server import BINARY, EventReader, Server
from support.tickets import Page
from support.tokens import LISTS, Tokens, bearer, call, closed


@pytest.fixture(scope="module")
def guarded(tmp_path_factory):
    """A server with tokens; `tokens` are its own."""
    with Server() as running:
        running.tokens = Tokens(running.port, tmp_path_factory.mktemp("foreign"))
        yield running
        assert running.alive, running.log_text()


@pytest.fixture
def tokens(guarded):
    return guarded.tokens


def test_every_operation_says_what_it_takes():
    for (method, path), operation, _ in operations():
        assert "security" in operation, f"{method} {path}"
        is_open = not path.startswith("/v1/") and path != "/metrics" and operation["operationId"] != "signIn"
        assert is_open == (operation["security"] == []), f"{method} {path}"


@pytest.mark.parametrize("method, path, needed", closed())
def test_nobody_gets_in_with_a_bad_token(tokens, method, path, needed):
    for what, headers in tokens.wrong.items():
        status, answer, problem = call(tokens.port, method, path, None, headers)
        assert (status, problem["code"]) == (401, "unauthenticated"), (what, problem)
        assert answer["www-authenticate"].startswith("Bearer") and tokens.root not in json.dumps(problem)
    status, _, problem = call(tokens.port, method, f"{path}?access_token={tokens.root}")
    assert (status, problem["code"]) == (401, "unauthenticated")
    assert "URL" in problem["detail"] and tokens.root not in json.dumps(problem)


@pytest.mark.parametrize("method, path, needed", closed())
def test_a_token_that_is_too_narrow_learns_what_it_lacks_and_nothing_else(tokens, method, path, needed):
    if not needed or path in ("/v1/tickets", "/v1/records", "/v1/problems:dismiss"):
        return  # Any token is enough, or the body or query names the resources.
    secret = tokens.too_narrow(needed)
    if path in LISTS:
        # It may see others.
        assert tokens.ask(method, path, secret=secret)[2]["items"] == []
        return
    status, _, problem = tokens.ask(method, path, secret=secret)
    assert (status, problem["code"]) == (403, "forbidden"), problem
    assert {scope.rpartition(":")[0] if scope.count(":") == 2 else scope for scope in problem["scopes"]} == set(needed)
    if path.startswith("/v1/inboxes/"):
        return  # The scope is for a stream that the path does not name.
    elsewhere = path.replace("orders", "nothing-here").replace("billing", "nothing-here")
    again = tokens.ask(method, elsewhere, secret=secret)[2]["detail"]
    assert again.replace("nothing-here", "x") == re.sub("orders|billing", "x", problem["detail"])


@pytest.mark.parametrize("kind, scope", [
    ("subscription", "subscriptions:manage"), ("query", "queries:manage"), ("view", "queries:manage"),
    ("connector", "connectors:admin")])
def test_dismissing_a_loss_requires_the_scope_that_manages_the_resource(tokens, kind, scope):
    path = f"/v1/problems:dismiss?type={kind}&name=billing"
    assert tokens.ask("POST", path, secret=tokens.too_narrow([scope]))[0] == 403
    secret = tokens.make(f"dismiss-{kind}", [scope if kind == "connector" else f"{scope}:billing"])
    assert tokens.ask("POST", path, secret=secret)[0] == 204


def test_the_right_scope_suffices(tokens):
    append = tokens.make("append", ["streams:append:ord*"])
    read = tokens.make("read", ["streams:read:orders"])
    assert tokens.ask("POST", "/v1/streams/orders/records", {"n": 1}, append)[0] == 200
    assert tokens.ask("GET", "/v1/streams/orders/records", secret=append)[0] == 403
    assert tokens.ask("GET", "/v1/streams/orders/records", secret=read)[2]["records"][0]["value"] == {"n": 1}
    assert tokens.ask("POST", "/v1/streams/orders/records", {"n": 1}, read)[0] == 403


def test_lists_leave_out_what_is_not_to_be_seen(tokens):
    for name in ("a.1", "a.2", "b.1", "c"):
        assert tokens.ask("PUT", f"/v1/streams/{name}")[0] == 201
    secret = tokens.make("some", ["streams:read:a.*", "streams:append:c"])
    found, page = [], ""
    while True:
        status, _, document = tokens.ask("GET", f"/v1/streams?page_size=1&page_token={page}", secret=secret)
        assert status == 200
        found += [stream["name"] for stream in document["items"]]
        page = document["next_page_token"]
        if not page:
            break
    assert found == ["a.1", "a.2", "c"]


def test_whoever_says_where_records_go_has_the_right_to_them(tokens):
    secret = tokens.make("mailer", ["subscriptions:manage:mail*", "streams:read:mails", "streams:append:mails.dead"])
    for name in ("mails", "mails.dead"):
        assert tokens.ask("PUT", f"/v1/streams/{name}")[0] == 201

    def make(name, **fields):
        return tokens.ask("PUT", f"/v1/subscriptions/{name}", fields, secret)

    status, _, problem = make("mail", stream="orders")
    assert (status, problem["scopes"]) == (403, ["streams:read:orders"])
    status, _, problem = make("mail", stream="mails", dead_letter={"stream": "orders"})
    assert (status, problem["scopes"]) == (403, ["streams:append:orders"])
    assert make("mail", stream="mails", dead_letter={"stream": "mails.dead"})[0] == 201
    # One that somebody else made reads what this token may not: it cannot be sent elsewhere.
    assert tokens.ask("PUT", "/v1/subscriptions/mail-all", {"stream": "orders"})[0] == 201
    hook = {"delivery": {"type": "webhook", "url": "https://svc.example/hook"}}
    assert tokens.ask("PATCH", "/v1/subscriptions/mail-all", hook, secret)[0] == 403
    # Nor does a stream in use tell by whom.
    manage = tokens.make("tidy", ["streams:manage:*"])
    problem = tokens.ask("DELETE", "/v1/streams/mails", secret=manage)[2]
    assert (problem["code"], problem["subscriptions"]) == ("stream_in_use", [])


def test_a_new_secret_holds_beside_the_old_one(tokens):
    old = tokens.make("turning", ["metrics:read"])
    status, _, document = tokens.ask("POST", "/v1/tokens/turning/secrets:rotate", {"expire_after": "1h"})
    assert status == 200 and len(document["secrets"]) == 2
    for secret in (old, document["secret"]):
        assert tokens.ask("GET", "/metrics", secret=secret)[0] == 200
    newest = tokens.ask("POST", "/v1/tokens/turning/secrets:rotate", {"expire_after": "0s"})[2]["secret"]
    statuses = [tokens.ask("GET", "/metrics", secret=one)[0] for one in (old, document["secret"], newest)]
    assert statuses == [401, 401, 200]


def test_a_token_is_shown_without_its_secret_and_changed_by_patches(tokens):
    secret = tokens.make("shown", ["metrics:read"], labels={"team": "a"})
    shown = tokens.ask("GET", "/v1/tokens/shown")[2]
    assert shown["scopes"] == ["metrics:read"] and "secret" not in shown
    text = json.dumps([shown, tokens.ask("GET", "/v1/tokens?prefix=sh")[2]])
    assert secret not in text and secret[3:20] not in text
    status, _, document = tokens.ask("PUT", "/v1/tokens/shown", {"scopes": ["metrics:read"]})
    assert status == 200 and "secret" not in document
    assert tokens.ask("PUT", "/v1/tokens/shown", {"scopes": ["admin"]})[2]["fields"] == ["scopes"]
    assert tokens.ask("PATCH", "/v1/tokens/shown", {"scopes": ["cluster:admin"]})[0] == 200
    assert tokens.ask("GET", "/metrics", secret=secret)[0] == 403
    assert tokens.ask("GET", "/v1/cluster", secret=secret)[0] == 200


@pytest.mark.parametrize("scope", ["", "read", "streams:read", "streams:read:", "streams:read:a*b", "admin:*", "*", 7])
def test_what_is_no_scope_is_refused(tokens, scope):
    status, _, problem = tokens.ask("PUT", "/v1/tokens/odd", {"scopes": [scope]})
    assert status == 400 and problem["pointer"].startswith("/scopes"), problem


def test_wrong_tokens_are_answered_ever_more_slowly_and_right_ones_are_not(fresh, tokens):
    server = fresh("--loops", "1").start()
    right = server.request("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).json["secret"]

    def time_of(secret):
        begun = time.monotonic()
        status = call(server.port, "GET", "/v1/streams", None, bearer(secret), apart=False)[0]
        assert status == (200 if secret == right else 401)
        return time.monotonic() - begun

    with concurrent.futures.ThreadPoolExecutor(16) as pool:
        # Eight are forgiven; the last one waits for 10 ms, doubled seven times.
        assert max(pool.map(time_of, [tokens.root] * 16)) >= 1.28
    assert min(time_of(right) for _ in range(20)) < 1.28


def test_secrets_are_nowhere_to_be_read(guarded, tokens):
    secret = tokens.make("quiet", ["admin"])
    tokens.ask("GET", "/v1/streams", secret=secret)
    written = b"".join(path.read_bytes() for path in (guarded.directory / "data").glob("catalog.db*"))
    assert b"quiet" in written
    for text in (guarded.log.read_bytes(), written, json.dumps(str(tokens.ask("GET", "/metrics")[2])).encode()):
        assert secret.encode() not in text and tokens.root.encode() not in text


# What is open when a token ends


def open_answer(port, path, secret, accept="text/event-stream"):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
    connection.request("GET", path, headers={"Accept": accept, **bearer(secret)})
    return connection, connection.getresponse()


@pytest.mark.parametrize("how", ["deleted", "narrowed", "expired"])
def test_an_open_stream_ends_with_its_token(tokens, how):
    secret = tokens.make(f"tail-{how}", ["streams:read:orders"])
    connection, answer = open_answer(tokens.port, "/v1/streams/orders/records?from=tail", secret)
    assert answer.status == 200
    if how == "deleted":
        assert tokens.ask("DELETE", f"/v1/tokens/tail-{how}")[0] == 204
    else:
        patch = {"scopes": ["metrics:read"]} if how == "narrowed" else {"expires_at": "2020-01-01T00:00:00Z"}
        assert tokens.ask("PATCH", f"/v1/tokens/tail-{how}", patch)[0] == 200
    begun = time.monotonic()
    text = answer.read().decode()
    assert time.monotonic() - begun < 30
    code = "forbidden" if how == "narrowed" else "unauthenticated"
    assert "event: problem" in text and f'"code":"{code}"' in text
    connection.close()
    # A browser that comes back is refused, and does not try again.
    assert tokens.ask("GET", "/v1/streams/orders/records?live=sse", secret=secret)[0] in (401, 403)


def test_whoever_waits_is_sent_away_too(tokens):
    secret = tokens.make("waiting", ["streams:read:orders", "subscriptions:consume:billing"])
    tokens.ask("POST", "/v1/streams/orders:trim?force=true", {"before": "tail"})
    asked = [("GET", "/v1/streams/orders/records?from=tail&wait=60s", None),
             ("POST", "/v1/subscriptions/billing:pull", {"wait": "60s"})]
    with concurrent.futures.ThreadPoolExecutor(2) as pool:
        answers = [pool.submit(tokens.ask, *one, secret) for one in asked]
        time.sleep(0.5)
        tokens.ask("DELETE", "/v1/tokens/waiting")
        assert [one.result(50)[0] for one in answers] == [401, 401]


def test_streams_of_those_with_other_tokens_go_on(tokens):
    secret = tokens.make("steady", ["streams:read:orders"])
    tokens.make("leaving", ["streams:read:orders"])
    connection, answer = open_answer(tokens.port, "/v1/streams/orders/records?from=tail", secret)
    assert tokens.ask("DELETE", "/v1/tokens/leaving")[0] == 204
    assert tokens.ask("PATCH", "/v1/tokens/steady", {"labels": {"seen": "yes"}})[0] == 200
    time.sleep(1)
    assert tokens.ask("POST", "/v1/streams/orders/records", {"still": "here"})[0] == 200
    while b'"still"' not in (line := answer.readline()):
        assert line and b"problem" not in line
    connection.close()


# Browsers


def make_ticket(tokens, secret=None, path="/v1/streams/orders/records", **fields):
    status, _, document = tokens.ask("POST", "/v1/tickets", {"path": path, **fields}, secret)
    assert status == 201, document
    return document["url"] + "&live=sse&from=tail"


def test_a_ticket_opens_one_stream_once_and_again_for_whoever_had_it(tokens):
    secret = tokens.make("site", ["streams:read:orders", "streams:append:orders"])
    url = make_ticket(tokens, secret)
    page = Page(tokens.port, url)
    assert page.status == 200
    assert Page(tokens.port, url).status == 401, "it is used"
    place = page.id.partition(".")[0]
    for wrong in (place, f"{place}.", f"{place}.aaaaaaaaaaaaaaaa"):
        assert Page(tokens.port, url, wrong).status == 401, wrong
    back = Page(tokens.port, url, page.id)
    assert back.status == 200
    # Records' ids are as good as the first one.
    assert tokens.ask("POST", "/v1/streams/orders/records", {"n": 1}, secret)[0] == 200
    for _ in range(20):
        line = back.answer.readline().decode()
        if line.startswith("id: ") and line[4:].strip() != back.id:
            break
    assert Page(tokens.port, url, line[4:].strip()).status == 200
    assert tokens.ask("DELETE", "/v1/tokens/site")[0] == 204
    assert '"code":"unauthenticated"' in page.rest() and '"code":"unauthenticated"' in back.rest()
    assert Page(tokens.port, url, page.id).status == 401


def test_a_ticket_is_for_one_path_and_a_short_time(tokens):
    secret = tokens.make("pages", ["streams:read:orders"])
    url = make_ticket(tokens, secret)
    assert tokens.ask("PUT", "/v1/streams/others")[0] == 201
    for other in (url.replace("orders", "others"), url.replace("/records", "/shards/0/records")):
        assert call(tokens.port, "GET", other)[0] == 401
    assert call(tokens.port, "POST", url.partition("&")[0], {"n": 1})[0] == 403
    assert call(tokens.port, "GET", url, None, bearer(secret))[0] == 401, "twice said who asks"
    late = make_ticket(tokens, secret, ttl="1s")
    time.sleep(1.1)
    assert Page(tokens.port, late).status == 401
    assert Page(tokens.port, url).status == 200, "nothing of this used it up"
    refused = tokens.ask("POST", "/v1/tickets", {"path": "/v1/streams/others/records"}, secret)
    assert (refused[0], refused[2]["scopes"]) == (403, ["streams:read:others"])
    for path in ("/v1/streams", "/v1/streams/orders", "/metrics", "/v1/streams/orders/records?from=tail", "orders"):
        assert tokens.ask("POST", "/v1/tickets", {"path": path})[2]["pointer"] == "/path"


def test_what_reads_like_a_ticket_is_refused_whatever_is_in_it(tokens):
    # Its node's name is not UTF-8, and gets longer as it is read.
    text = bytes(16) + b"\x01" + bytes(8 + 16) + b"\xff" * 256 + b"root"
    ticket = base64.urlsafe_b64encode(text).decode().rstrip("=")
    assert call(tokens.port, "GET", f"/v1/streams/orders/records?ticket={ticket}")[0] == 401


def test_a_cookie_counts_for_the_consoles_own_pages_only(tokens):
    status, headers, _ = tokens.ask("PUT", "/console/session")
    cookie = headers["set-cookie"]
    assert status == 204 and tokens.root not in cookie
    assert all(word in cookie for word in ("; HttpOnly", "; Secure", "; SameSite=Strict", "; Path=/"))
    sent = {"Cookie": "theme=dark; " + cookie.partition(";")[0]}
    for site, wanted in [("same-origin", 200), ("same-site", 401), ("cross-site", 401), ("none", 401), (None, 401)]:
        headers = {**sent, **({"Sec-Fetch-Site": site} if site else {})}
        assert call(tokens.port, "GET", "/v1/streams", None, headers)[0] == wanted, site
    incarnation = tokens.ask("GET", "/v1/streams/orders")[2]["incarnation"]
    tokens.ask("POST", "/v1/streams/orders/shards/0/records", {"n": 1})
    start = int(tokens.ask("GET", "/v1/streams/orders/shards")[2]["items"][0]["tail"]) - 1
    path = f"/v1/streams/orders/shards/0/records?from={start}&limit=1&incarnation={incarnation}"
    shown = call(tokens.port, "GET", path, None, {**sent, "Sec-Fetch-Site": "same-origin"})
    assert shown[0] == 200 and "public" not in shown[1]["cache-control"]
    assert "Max-Age=0" in call(tokens.port, "DELETE", "/console/session")[1]["set-cookie"]


# The first token


def test_without_a_token_nobody_is_asked_and_from_the_first_on_everybody(fresh):
    server = fresh().start()
    server.create("orders")
    reader = EventReader(server, "/v1/streams/orders/records?from=tail")
    refused = server.request("PUT", "/v1/tokens/first", {"scopes": ["streams:read:*"]})
    assert (refused.status, refused.json["pointer"]) == (400, "/scopes")
    root = server.request("PUT", "/v1/tokens/first", {"scopes": ["admin"]}).json["secret"]
    assert server.get("/v1/streams").status == 401
    assert [server.get(path).status for path in ("/livez", "/readyz", "/openapi.yaml")] == [200] * 3
    events = []
    while event := reader.next():
        events.append(event)
    assert events[-1][0] == "problem" and events[-1][1]["code"] == "unauthenticated"
    server.kill()
    server.start()
    assert server.get("/v1/streams").status == 401
    assert server.get("/v1/streams", headers=bearer(root)).json["items"][0]["name"] == "orders"
    # By any name: no page has a token.
    assert server.get("/v1/streams", headers={"Host": "streams.example", **bearer(root)}).status == 200
    assert server.request("DELETE", "/v1/tokens/first", headers=bearer(root)).json["code"] == "last_admin"
    narrowed = server.request("PATCH", "/v1/tokens/first", {"scopes": ["metrics:read"]}, headers=bearer(root))
    assert narrowed.json["code"] == "last_admin"
    assert server.request("DELETE", "/v1/tokens/first?disable_authentication=true", headers=bearer(root)).status == 204
    assert server.get("/v1/streams").status == 200


def create(server, *arguments, **options):
    return subprocess.run(
        [str(BINARY), "tokens", "create", "--data", str(server.directory / "data"), *arguments],
        capture_output=True, text=True, timeout=120, **options)


def test_the_first_token_is_made_beside_the_server(fresh):
    server = fresh()
    before = create(server, "--scope", "admin", "--id", "before")
    assert before.returncode == 0 and "next start" in before.stderr, before
    server.start()
    assert server.get("/v1/streams").status == 401
    assert server.get("/v1/streams", headers=bearer(before.stdout.strip())).status == 200
    while_running = create(server, "--scope", "streams:read:*", "--expire-after", "1h")
    assert while_running.returncode == 0 and "is now valid" in while_running.stderr, while_running
    assert server.get("/v1/streams", headers=bearer(while_running.stdout.strip())).status == 200
    again = create(server, "--scope", "admin", "--id", "before")
    assert again.returncode == 1 and "a token with this name already exists" in again.stderr and not again.stdout
    assert not list((server.directory / "data" / "new-tokens").iterdir())


@pytest.mark.parametrize("arguments", [[], ["--scope", "read"], ["--scope", "admin", "--expire-after", "soon"]])
def test_tokens_create_says_what_is_wrong(fresh, arguments):
    refused = create(fresh(), *arguments)
    assert refused.returncode == 64 and not refused.stdout


def test_a_container_brings_its_token_along(fresh, tmp_path):
    file = tmp_path / "token"
    file.write_text("# ours\n" + "s" * 32 + "\n")
    server = fresh("--admin-token-file", str(file), "--open-metrics").start()
    assert server.get("/v1/streams").status == 401 and server.get("/metrics").status == 200
    assert server.get("/v1/streams", headers=bearer("s" * 32)).status == 200
    assert server.get("/v1/tokens", headers=bearer("s" * 32)).json["items"] == []
    file.write_text("short")
    refused = subprocess.run(
        [str(BINARY), "serve", "--data", str(tmp_path / "data"), "--listen", "127.0.0.1:0", "--admin-token-file",
         str(file)], capture_output=True, text=True, timeout=120)
    assert refused.returncode == 78 and "--admin-token-file" in refused.stderr and "short" not in refused.stderr.split(
        "too short")[0]


def test_other_machines_are_let_in_only_with_a_token_or_insecure(fresh, tmp_path):
    refused = subprocess.run(
        [str(BINARY), "serve", "--data", str(tmp_path / "data"), "--listen", "0.0.0.0:0"],
        capture_output=True, text=True, timeout=120)
    assert refused.returncode == 78
    assert "millrace tokens create" in refused.stderr and "--insecure" in refused.stderr

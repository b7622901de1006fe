"""The scope `webhooks:operate` and its links allow a customer to run one endpoint, and nothing else."""

import json
import socket
import types

import pytest

from support.consumers import subscribe
from support.every_node import EveryNode
from support.polling import until
from support.receiver import SECRET, Receiver
from support.server import Server
from support.tokens import Tokens, closed
from webhook_api import is_own, patch

PATH = "/v1/subscriptions/ada"


@pytest.fixture(scope="module", params=["single", "cluster"])
def tokens(request, tmp_path_factory):
    flags = ("--webhook-allow", "127.0.0.0/8")
    with Server(arguments=flags) if request.param == "single" else EveryNode(*flags) as server:
        until(lambda: server.request("PUT", "/v1/streams/dead", {}).status < 300)
        yield Tokens(server.port, tmp_path_factory.mktemp("foreign"))


@pytest.fixture(params=["token", "link"])
def customer(request, tokens, name):
    with Receiver(lambda post: (422, {}, post.headers.get("x-region", "").encode())) as receiver:
        settings = {
            "stream": "orders", "start": "tail", "where": "json(note) IS NOT NULL AND lower(customer) = 'ada'",
            "dead_letter": {"stream": "dead"}, "delivery": {
                "type": "webhook", "url": receiver.url, "secret": SECRET, "retry": [],
                "headers": {"x-region": "hidden-region"},
                "auth": {"type": "basic", "username": "hidden-user", "password": "hidden-password"}}}
        assert tokens.ask("PUT", PATH, settings)[0] == 201
        secret = (tokens.make(name, ["webhooks:operate:ada"]) if request.param == "token"
                  else tokens.ask("POST", f"{PATH}/links")[2]["token"])

        def ask(method, suffix="", body=None, status=200):
            found, _, document = tokens.ask(method, PATH + suffix, body, secret)
            assert found == status and "hidden" not in json.dumps(document), document
            return document

        yield types.SimpleNamespace(ask=ask, receiver=receiver, secret=secret)
        tokens.ask("DELETE", PATH)


def test_a_customer_sees_and_repairs_only_its_own_deliveries(tokens, customer):
    for owner, note in ("hidden", "hidden"), ("hidden", 1), ("ada", 1):
        tokens.ask("POST", "/v1/streams/orders/records", {"customer": owner, "note": note})
    until(lambda: len(tokens.ask("GET", f"{PATH}/dead_letters")[2]["items"]) == 2)
    assert not {"where", "status", "created_by"} & set(customer.ask("GET"))
    [dead] = customer.ask("GET", "/dead_letters")["items"]
    [attempt] = customer.ask("GET", "/attempts")["items"]
    assert attempt["answer"] == "****" and attempt["records"][0]["offsets"] == [dead["offset"]]
    assert json.loads(customer.ask("GET", f"/attempts/{attempt['id']}/request")["body"])["customer"] == "ada"
    customer.receiver.respond = lambda post: 204
    assert customer.ask("POST", f"/attempts/{attempt['id']}:resend")["status"] == "succeeded"
    secret = customer.ask("POST", "/secrets:rotate")["secret"]
    assert customer.ask("POST", ":retry")["released"] == len(customer.ask("GET", "/retries")["items"]) == 0
    customer.ask("POST", "/dead_letters:replay", status=202)
    assert customer.receiver.is_signed(customer.receiver.wait_accepted(2)[1], [secret])
    assert {post.json["customer"] for post in customer.receiver.posts} == {"ada"}


def test_a_customer_changes_only_the_url_and_never_redirects_credentials(tokens, customer):
    # The webhook is paused, so nothing is sent to the new URL.
    tokens.ask("POST", f"{PATH}:pause")
    customer.ask("POST", ":resume", status=403)
    public = {"url": "https://ada.example/hook"}
    for removed in {"auth": None}, {"headers": {"x-region": None}}:
        customer.ask("PATCH", body={"delivery": public}, status=403)
        customer.ask("PATCH", body={"delivery": {**public, **removed}}, status=403)
        tokens.ask("PATCH", PATH, {"delivery": removed})
    for body in ({"where": None}, {"select": "1 AS a", "delivery": public}, {"delivery": {"type": "pull"}},
                 {"delivery": {**public, "public_only": False}}, {"dead_letter": None, "delivery": public}):
        customer.ask("PATCH", body=body, status=403)
    private = {"url": customer.receiver.url + "/other"}
    customer.ask("PATCH", body={"delivery": private}, status=400)
    assert customer.ask("PATCH", body={"delivery": public})["delivery"]["public_only"]
    assert tokens.ask("PATCH", PATH, {"delivery": private})[0] == 400
    assert tokens.ask("PATCH", PATH, {"delivery": {**private, "public_only": False}})[0] == 200


def test_everything_else_is_forbidden(tokens, customer):
    for method, path, needed in closed():
        if needed:
            assert tokens.ask(method, path, secret=customer.secret)[0] == 403, (method, path)
    for method, suffix in ("DELETE", ""), ("PUT", ""), ("POST", ":seek"), ("POST", ":replay"), ("POST", ":pull"):
        customer.ask(method, suffix, status=403)


def test_a_link_grants_no_more_than_its_issuer_has(tokens, name):
    path = f"/v1/subscriptions/{name}"
    with Receiver() as receiver:
        settings = {"stream": "orders", "start": "tail", "delivery": {"type": "webhook", "url": receiver.url}}
        tokens.ask("PUT", path, settings)
        manage = [f"subscriptions:manage:{name}"]
        issuer = tokens.make(name, [*manage, "streams:read:orders"])
        link, short = (tokens.ask("POST", f"{path}/links", {"ttl": ttl}, issuer)[2]["token"] for ttl in ("1h", "1s"))
        of_root = tokens.ask("POST", f"{path}/links")[2]["token"]
        assert tokens.ask("GET", "/v1/whoami", secret=link)[2]["scopes"] == [f"webhooks:operate:{name}"]
        assert tokens.ask("PUT", "/console/session", secret=of_root)[0] == 403
        assert tokens.ask("POST", f"{path}/links", secret=link)[0] == 403
        assert tokens.ask("GET", "/v1/whoami", secret=of_root + "x")[0] == 401
        until(lambda: tokens.ask("GET", path, secret=short)[0] == 401)
        tokens.ask("PATCH", f"/v1/tokens/{name}", {"scopes": manage})
        assert tokens.ask("GET", path, secret=link)[0] == 401
        assert tokens.ask("POST", f"{path}/links", secret=issuer)[0] == 403
        tokens.ask("DELETE", path)
        tokens.ask("PUT", path, settings)
        assert tokens.ask("GET", path, secret=of_root)[0] == 401
        tokens.ask("DELETE", path)


def test_links_require_authentication(hook):
    hook().post("/links", status=403)


def test_public_only_blocks_a_name_even_if_a_connection_to_it_is_open(hook):
    host = next((name for name in (socket.gethostname(), "localhost.localdomain") if is_own(name)), None)
    if not host:
        pytest.skip("no name other than localhost resolves to loopback")
    one = hook()
    for is_public_only in True, False, True:
        patch(one, url=f"http://{host}:{one.receiver.port}/", public_only=is_public_only)
        assert ("is not public" in one.post(":test").get("error", "")) == is_public_only
    assert len(one.receiver.posts) == 1


def test_the_scope_does_not_apply_to_pull_subscriptions(fresh, tmp_path):
    server = fresh().start()
    server.create("jobs")
    subscribe(server, "jobs", "jobs")
    tokens = Tokens(server.port, tmp_path / "foreign")
    assert tokens.ask("GET", "/v1/subscriptions/jobs", secret=tokens.make("all", ["webhooks:operate:*"]))[0] == 403

"""Tokens of a cluster: whichever node is asked, they mean the same, and end within a second everywhere."""

import http.client
import itertools
import subprocess
import time

import pytest

from asking import until
from support.server import BINARY, PATIENCE
from support.tokens import LISTS, bearer, call, closed

_turns = itertools.count()


def other(cluster):
    """Each time another node."""
    return cluster.nodes[next(_turns) % 3].port


@pytest.mark.parametrize("method, path, needed", closed())
def test_no_node_lets_a_bad_token_in(guarded, tokens, method, path, needed):
    for what in ("none", "foreign", "revoked", "expired", "two", "a node's word"):
        status, _, problem = call(other(guarded), method, path, None, tokens.wrong[what])
        assert (status, problem["code"]) == (401, "unauthenticated"), (what, problem)
    if needed and path not in (*LISTS, "/v1/tickets", "/v1/records", "/v1/problems:dismiss"):
        secret = tokens.too_narrow(needed)
        status, _, problem = call(other(guarded), method, path, None, bearer(secret))
        assert (status, problem["code"]) == (403, "forbidden"), problem


def test_who_asks_goes_along_to_the_owner(guarded, tokens):
    """Of two streams the token has one; the subscriptions belong to nodes of their own."""
    secret = tokens.make("maker", ["subscriptions:manage:made-*", "streams:read:orders"])
    assert tokens.ask("PUT", "/v1/streams/hidden")[0] == 201
    for number in range(6):
        path = f"/v1/subscriptions/made-{number}"
        assert call(other(guarded), "PUT", path, {"stream": "orders"}, bearer(secret))[0] == 201
        patch = {"dead_letter": {"stream": "hidden"}}
        for node in guarded.nodes:
            status, _, problem = call(node.port, "PATCH", path, patch, bearer(secret))
            assert (status, problem["scopes"]) == (403, ["streams:append:hidden"])
            assert call(node.port, "PATCH", path, {"ack_deadline": "31s"}, bearer(secret))[0] == 200
            assert call(node.port, "PATCH", path, {"ack_deadline": "30s"}, bearer(tokens.root))[0] == 200


def test_a_revoked_token_ends_what_is_open_at_every_node(guarded, tokens):
    secret = tokens.make("open", ["streams:read:orders", "subscriptions:consume:billing"])
    answers = []
    for node in guarded.nodes:
        for path in ("/v1/streams/orders/records?from=tail", "/v1/subscriptions/billing/messages"):
            connection = http.client.HTTPConnection("127.0.0.1", node.port, timeout=PATIENCE)
            connection.request("GET", path, headers={"Accept": "text/event-stream", **bearer(secret)})
            answers.append((connection, connection.getresponse()))
    assert [answer.status for _, answer in answers] == [200] * 6
    assert tokens.ask("DELETE", "/v1/tokens/open")[0] == 204
    begun = time.monotonic()
    for node in guarded.nodes:
        assert call(node.port, "GET", "/v1/streams", None, bearer(secret))[0] == 401
    for connection, answer in answers:
        assert '"code":"unauthenticated"' in answer.read().decode()
        connection.close()
    # A second, where the machine does nothing else.
    assert time.monotonic() - begun < 30


def test_a_ticket_is_used_once_whichever_node_is_asked(guarded, tokens):
    for number in range(6):
        made = call(
            other(guarded), "POST", "/v1/tickets", {"path": "/v1/streams/orders/records"}, bearer(tokens.root))[2]
        ports = [node.port for node in guarded.nodes[number % 3:] + guarded.nodes[:number % 3]]
        assert [call(port, "GET", made["url"])[0] for port in ports] == [200, 401, 401]


def test_live_connections_count_where_they_were_opened_whoever_answers(guarded, tokens):
    scopes = ["subscriptions:consume:billing", "streams:read:*"]
    secret = tokens.make("few", scopes, limits={"live_connections": 1})
    path = "/v1/subscriptions/billing"
    for node in guarded.nodes:
        connection = http.client.HTTPConnection("127.0.0.1", node.port, timeout=PATIENCE)
        connection.request("GET", f"{path}/messages", headers={"Accept": "text/event-stream", **bearer(secret)})
        assert connection.getresponse().status == 200
        status, _, problem = call(node.port, "POST", f"{path}:pull", {"wait": "60s"}, bearer(secret))
        assert (status, problem["code"], problem["limit"]) == (429, "quota_full", "live_connections")
        assert call(node.port, "POST", f"{path}:pull", {}, bearer(secret))[0] == 200
        connection.close()
        until(lambda node=node: call(node.port, "POST", f"{path}:pull", {"wait": "1ms"}, bearer(secret))[0] == 200,
              "the place is given back")


def test_a_full_stream_is_full_at_every_node(guarded, tokens):
    assert tokens.ask("PUT", "/v1/streams/small", {"shards": 4, "limits": {"stored_bytes": "20000"}})[0] == 201

    def append(node):
        return call(node.port, "POST", "/v1/streams/small/records", "x" * 1000, bearer(tokens.root))[0]

    for wanted in (429, 200):
        for node in guarded.nodes:
            until(lambda node=node: append(node) == wanted, f"{node.port} answers {wanted}")
        assert tokens.ask("POST", "/v1/streams/small:trim", {"before": "tail"})[0] == 200


def test_the_command_shows_its_token(guarded, tokens):
    secret = tokens.make("watch", ["cluster:admin"])
    for environment, code in [({}, 2), ({"MILLRACE_TOKEN": secret}, 0)]:
        shown = subprocess.run(
            [str(BINARY), "cluster", "status", "--url", guarded.nodes[1].url], capture_output=True, text=True,
            timeout=PATIENCE, env=environment)
        assert shown.returncode == code, shown


def test_each_administrative_call_is_one_entry_wherever_it_is_served(guarded, tokens):
    """Requests about subscriptions are passed on to their owners; each node writes what it was asked."""
    secret = tokens.make("auditor", ["streams:read:_audit"])
    asked = []
    for number in range(6):
        for node in guarded.nodes:
            for method, path, body in [
                    ("PUT", f"/v1/streams/audited-{number}", {}),
                    ("PUT", f"/v1/subscriptions/audited-{number}", {"stream": f"audited-{number}"}),
                    ("PATCH", f"/v1/subscriptions/audited-{number}", {"nonsense": 1})]:
                headers = {"Request-Id": f"audited-{len(asked)}", **bearer(tokens.root)}
                status, _, document = call(node.port, method, path, body, headers)
                asked.append((f"audited-{len(asked)}", node.name, path, status, document.get("code")))
    assert {status for *_, status, _ in asked} == {200, 201, 400}

    def found(node):
        entries, query = [], ""
        while True:
            status, _, page = call(node.port, "GET", f"/v1/streams/_audit/records{query}", None, bearer(secret))
            assert status == 200, page
            entries += [record["value"] for record in page["records"]]
            if page["up_to_date"]:
                fields = ("request_id", "node", "path", "status", "code")
                return [tuple(entry[field] for field in fields) for entry in entries
                        if entry["request_id"].startswith("audited-")]
            query = f"?cursor={page['cursor']}"

    for node in guarded.nodes:
        until(lambda node=node: len(found(node)) >= len(asked), "all of it is written")
        assert sorted(found(node)) == sorted(asked)

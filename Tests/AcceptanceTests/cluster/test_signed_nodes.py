"""Tokens that others sign, at the nodes of a cluster: each checks them by itself."""

import shutil

import pytest

from asking import until
from support.server import BINARY
from support.signers import AUDIENCE, Signer
from support.tickets import Page
from support.tokens import bearer, call

PATH = "/v1/streams/orders/records"


@pytest.fixture(scope="module")
def signed(tmp_path_factory):
    """A cluster, and who signs its tokens; it has a stream `orders`."""
    from cluster import Cluster, Fault, nats_server, scratch

    try:
        nats_server()
    except Fault as fault:
        pytest.fail(str(fault), pytrace=False)
    folder, signer = scratch(), Signer("HS256")
    secret = tmp_path_factory.mktemp("signer") / "secret"
    secret.write_text(signer.key)
    made = Cluster(folder, BINARY, settings=[
        "--jwt-secret", str(secret), "--jwt-audience", AUDIENCE, "--jwt-scope-map", "admin=admin"])
    try:
        made.start()
        admin = bearer(signer.sign("admin", lasts=3600))

        def is_whole(node):
            shown = call(node.port, "GET", "/v1/cluster", None, admin)[2]
            return len((shown["view"] or {"nodes": []})["nodes"]) == 3 and not any(shown["without_owner"].values())

        until(lambda: all(map(is_whole, made.nodes)), "everything is served")
        assert call(made.nodes[0].port, "PUT", "/v1/streams/orders", {}, admin)[0] == 201
        yield made, signer
    finally:
        made.kill()
        shutil.rmtree(folder, ignore_errors=True)


def test_a_signed_token_means_the_same_at_every_node(signed):
    cluster, signer = signed
    token = signer.sign("subscriptions:manage:made-* streams:read:orders", sub="Ada Lovelace, é")
    for node in cluster.nodes:
        assert call(node.port, "GET", "/v1/streams")[0] == 401
        assert call(node.port, "GET", PATH, None, bearer(Signer("HS256").sign("admin")))[0] == 401
        assert call(node.port, "GET", PATH, None, bearer(token))[0] == 200
    # Subscriptions belong to nodes of their own: what the token allows goes along.
    for number in range(6):
        path = f"/v1/subscriptions/made-{number}"
        assert call(cluster.nodes[number % 3].port, "PUT", path, {"stream": "orders"}, bearer(token))[0] == 201
        for node in cluster.nodes:
            patch = {"dead_letter": {"stream": "hidden"}}
            assert call(node.port, "PATCH", path, patch, bearer(token))[2]["scopes"] == ["streams:append:hidden"]


def test_a_ticket_for_a_signed_token_is_good_at_every_node_once(signed):
    cluster, signer = signed
    for number in range(3):
        made = call(cluster.nodes[number].port, "POST", "/v1/tickets", {"path": PATH}, bearer(signer.sign()))[2]
        url = made["url"] + "&live=sse&from=tail"
        page = Page(cluster.nodes[number - 1].port, url)
        assert page.status == 200
        # It is used; but its browser may come back anywhere.
        for node in cluster.nodes:
            assert Page(node.port, url).status == 401
            assert Page(node.port, url, page.id).status == 200

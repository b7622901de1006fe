"""Revoking a token pauses the webhooks and destinations that it configured, and a webhook keeps its secrets."""

import pytest

from support.cli import Cli
from support.connectors import ConnectorServer
from support.data_files import data, tool
from support.monitoring import conforming, kinds, problems
from support.polling import until
from support.receiver import SECRET, Receiver
from support.token_server import TokenServer
from support.tokens import bearer

SCOPES = ["streams:read:orders", "subscriptions:manage:*", "connectors:admin"]


class Store(TokenServer, ConnectorServer):
    """Sends requests with the token `root`, unless `by` names another token."""

    def __init__(self, directory, receiver, token=None):
        super().__init__(directory, ["destination-odd"], ["--webhook-allow", "127.0.0.1/32"], token=token)
        self.receiver, self.secrets = receiver, {}

    def call(self, method, path, body=None, by=None, status=200):
        response = self.request(method, f"/v1/{path}", body, bearer(self.secrets[by]) if by else None)
        assert response.status == status, response
        return response.json if response.body else None

    def add_token(self, name, scopes=SCOPES):
        self.secrets[name] = self.call("PUT", f"tokens/{name}", {"scopes": scopes}, status=201)["secret"]

    def add_webhook(self, name, by, **fields):
        delivery = {"type": "webhook", "url": f"{self.receiver.url}/{name}", "secret": SECRET, "timeout": "60s"}
        self.call("PUT", f"subscriptions/{name}", {"stream": "orders", "delivery": delivery | fields}, by, 201)

    def add_destination(self, name, by):
        config = {"behaviour": "prompt", "path": str(self.directory / name)}
        body = {"type": "destination-odd", "stream": "orders", "config": config}
        self.call("PUT", f"connectors/{name}", body, by, 201)

    def revoked_by(self, path):
        """Returns the name of the token whose revocation has paused the resource, or None if it runs."""
        document = self.call("GET", path)
        assert (document["state"] == "paused") == ("revoked_token" in document), document
        return document.get("revoked_token")

    def wait_for_problems(self, *names):
        def listed():
            return {name for kind, name in kinds(problems(self)) if kind == "token_revoked"}

        until(listed, accept=lambda found: found == set(names), interval=0.1)

    def deliveries(self, name):
        return [post.json["id"] for post in list(self.receiver.posts) if post.path.endswith(f"/{name}")]


@pytest.fixture
def store(tmp_path):
    with Receiver() as receiver, Store(tmp_path / "server", receiver) as server:
        server.create("orders")
        server.add_token("root", ["admin"])
        server.default_headers = bearer(server.secrets["root"])
        server.add_token("partner")
        yield server


def listed(response, member):
    assert response["count"] == len(response[member])
    return {(item["type"], item["name"]) for item in response[member]}


def test_revocation_pauses_what_the_token_created_or_redirected_until_it_is_resumed(store):
    store.add_webhook("created", "partner")
    store.add_destination("export", "partner")
    store.call("PUT", "subscriptions/pulled", {"stream": "orders"}, "partner", 201)
    changes = {"redirected": {"url": f"{store.receiver.url}/2/redirected"}, "tuned": {"timeout": "50s"}}
    for name, delivery in changes.items():
        store.add_webhook(name, "root")
        store.call("PATCH", f"subscriptions/{name}", {"delivery": delivery}, "partner")

    response = conforming(store.call("DELETE", "tokens/partner"), "/v1/tokens/{token}", "delete")
    assert listed(response, "paused") == {
        ("subscription", "created"), ("subscription", "redirected"), ("connector", "export")}
    store.wait_for("export", "paused")
    store.append("orders", {"id": 1})
    until(lambda: store.deliveries("tuned"))
    store.kill()
    store.start()
    store.wait_for_problems("created", "redirected", "export")
    assert {item["severity"] for item in problems(store)["items"] if item["kind"] == "token_revoked"} == {"critical"}
    paused = ["subscriptions/created", "subscriptions/redirected", "connectors/export"]
    assert [store.revoked_by(path) for path in paused] == ["partner"] * 3
    assert [store.revoked_by(f"subscriptions/{name}") for name in ("tuned", "pulled")] == [None, None]
    export = store.directory / "export"
    assert store.deliveries("created") == store.deliveries("redirected") == []
    assert not export.exists() or export.read_text() == ""

    store.add_token("successor")
    for path in ("subscriptions/created", "connectors/export"):
        store.call("POST", f"{path}:resume", by="successor")
        assert "revoked_token" not in store.call("GET", path)
    until(lambda: store.deliveries("created") and export.exists() and export.read_text())
    store.wait_for_problems("redirected")
    assert listed(store.call("DELETE", "tokens/successor"), "paused") == {
        ("subscription", "created"), ("connector", "export")}


def test_rotation_expiry_and_a_handover_pause_nothing(store, tmp_path):
    store.add_webhook("orders", "partner")
    store.call("POST", "tokens/partner/secrets:rotate", {"expire_after": "0s"})
    store.call("PATCH", "tokens/partner", {"expires_at": "2020-01-01T00:00:00Z"})
    for successor in ("missing", "partner"):
        assert store.request("DELETE", f"/v1/tokens/partner?hand_over_to={successor}").status in (400, 404, 422)
    assert store.revoked_by("subscriptions/orders") is None

    for name in ("second", "third", "unused"):
        store.add_token(name)
    store.call("DELETE", "tokens/unused", status=204)
    assert listed(store.call("DELETE", "tokens/partner?hand_over_to=second"), "handed_over") == {
        ("subscription", "orders")}
    cli = Cli(tmp_path, store, MILLRACE_TOKEN=store.secrets["root"])
    cli.run("tokens", "delete", "second", "--hand-over-to", "third")
    store.append("orders", {"id": 1})
    until(lambda: store.deliveries("orders"))
    done = cli.run("tokens", "delete", "third")
    assert "orders" in done.output + done.error
    assert store.revoked_by("subscriptions/orders") == "third"


@pytest.mark.parametrize("is_applied_later", [False, True], ids=["restore", "request"])
def test_an_exported_list_repeats_revocations_after_a_restore(store, tmp_path, is_applied_later):
    for name in ("retired", "successor"):
        store.add_token(name)
    store.add_webhook("leaked", "partner")
    store.add_webhook("kept", "retired")
    archive, exported = tmp_path / "backup.tar", tmp_path / "erasures.json"
    archive.write_bytes(store.get("/v1/backup").body)
    store.call("DELETE", "tokens/partner")
    store.call("DELETE", "tokens/retired?hand_over_to=successor")
    Cli(tmp_path, store, MILLRACE_TOKEN=store.secrets["root"]).run("erasures", "export", exported)
    store.kill()

    restored = Store(tmp_path / "restored", store.receiver, store.secrets["root"])
    options = [] if is_applied_later else ["--erasure-list", exported]
    done = tool("restore", archive, "--data", data(restored), *options)
    assert done.returncode == 0, done
    with restored:
        if is_applied_later:
            assert restored.get("/v1/streams", headers=bearer(store.secrets["partner"])).status == 200
            Cli(tmp_path, restored, MILLRACE_TOKEN=store.secrets["root"]).run("erasures", "apply", exported)
        assert [restored.get("/v1/streams", headers=bearer(store.secrets[name])).status
                for name in ("partner", "retired", "successor")] == [401, 401, 200]
        assert [restored.revoked_by(f"subscriptions/{name}") for name in ("leaked", "kept")] == ["partner", None]
        restored.append("orders", {"id": 1})
        until(lambda: restored.deliveries("kept"))
        assert restored.deliveries("leaked") == []
        assert listed(restored.call("DELETE", "tokens/successor"), "paused") == {("subscription", "kept")}


def test_a_token_that_may_only_consume_sees_neither_the_path_nor_the_headers_of_a_webhook(store):
    store.add_webhook("orders", "partner", url=f"{store.receiver.url}/hidden?hidden", headers={"x-region": "hidden"})
    store.add_token("consumer", ["subscriptions:consume:orders"])
    store.append("orders", {"id": 1})
    store.receiver.wait_accepted(1)
    delivery = store.call("GET", "subscriptions/orders", by="consumer")["delivery"]
    assert (delivery["url"], delivery["headers"]) == (
        f"http://127.0.0.1:{store.receiver.port}/****", {"x-region": "****"})
    for path in ("subscriptions", "subscriptions/orders", "subscriptions/orders/attempts", "problems"):
        assert b"hidden" not in store.get(f"/v1/{path}", headers=bearer(store.secrets["consumer"])).body, path
    assert store.call("GET", "subscriptions/orders", by="partner")["delivery"]["url"].endswith("/hidden?hidden")


def test_secret_headers_do_not_follow_a_changed_origin(store):
    store.add_webhook("orders", "root", headers={"x-api-key": "first", "x-token": "first", "x-region": "north"})

    def patch(**delivery):
        return store.request("PATCH", "/v1/subscriptions/orders", {"delivery": delivery}).status

    assert patch(url=f"{store.receiver.url}/another-path") == 200
    with Receiver() as other:
        for url in (other.url, store.receiver.url.replace("http:", "https:"),
                    store.receiver.url.replace("127.0.0.1", "localhost")):
            assert patch(url=url) == 400, url
        assert patch(url=other.url, headers={"x-api-key": "second"}) == 400
        assert patch(url=other.url, headers={"x-api-key": "second", "x-token": "****"}) == 400
        assert patch(url=other.url, headers={"x-api-key": "second", "x-token": None}) == 200
        store.append("orders", {"id": 1})
        [post] = other.wait_accepted(1)
    assert [post.headers.get(name) for name in ("x-api-key", "x-token", "x-region")] == ["second", None, "north"]

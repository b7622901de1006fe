"""Webhooks with Basic authentication, OAuth 2, client certificates, secret URLs and a proxy."""

import base64
import contextlib
import json
import random
import socket
import ssl
import subprocess
import urllib.parse

import pytest
from cryptography.hazmat.primitives import serialization

from support.polling import until
from support.receiver import Hook, Receiver
from support.server import BINARY, drawn_seed, free_port
from tls_receivers import CA, Identity, tls_receiver
from webhook_api import patch

PASSWORD = "hunter2 +&:é"
BASIC = {"type": "basic", "username": "ada", "password": PASSWORD}
LOOPBACK = ("--webhook-allow", "127.0.0.1/32")


def basic_credentials(post):
    return base64.b64decode(post.headers["authorization"].removeprefix("Basic ")).decode()


class Provider(Receiver):
    """A token endpoint that issues t1, t2 and so on."""

    def __init__(self, **fields):
        super().__init__(self.issue)
        self.fields = fields
        self.issued = 0
        self.failure = None

    def issue(self, _):
        if self.failure:
            return self.failure
        self.issued += 1
        return 200, {}, json.dumps({"access_token": f"t{self.issued}", "token_type": "Bearer", **self.fields}).encode()

    def auth(self, **more):
        return {"type": "oauth2", "token_url": self.url, "client_id": "my:id", "client_secret": PASSWORD, **more}


def test_credentials_survive_a_crash_and_are_never_shown(fresh):
    server = fresh(*LOOPBACK).start()
    with contextlib.closing(Hook(server, "s", auth=BASIC, secret_url=True)) as one:
        url = one.receiver.url + "/hunter2?sig=hunter2"
        shown = patch(one, url=url)["delivery"]
        assert shown["auth"] == {**BASIC, "password": "****"}
        assert shown["url"] == f"http://127.0.0.1:{one.receiver.port}/****"
        assert server.request("PUT", one.path, {**one.fields, "delivery": shown}).status == 200
        other = {**shown, "auth": {**BASIC, "password": "other"}}
        assert server.request("PUT", one.path, {**one.fields, "delivery": other}).status == 409
        patch(one, **shown)
        patch(one, 400, secret_url=False)
        patch(one, 400, secret_url=False, url=shown["url"])
        server.kill()
        server.start()
        one.append(1)
        [post] = one.receiver.wait_accepted(1)
        assert (post.path, basic_credentials(post)) == ("/hook/hunter2?sig=hunter2", f"ada:{PASSWORD}")
        one.receiver.respond = lambda post: (301, {"location": url}, url.encode())
        attempt = one.post(":test")
        request = server.get(f"{one.path}/attempts/{attempt['id']}/request")
        assert request.json["headers"]["authorization"] == "****"
        pages = [server.get(path).body for path in ("/v1/subscriptions", one.path, "/metrics", f"{one.path}/attempts")]
        assert b"hunter2" not in b"".join([*pages, request.body, server.log_text().encode()])
        one.receiver.respond = lambda post: (404, {}, b"no route " + post.path.encode())
        assert one.post(":test")["answer"] == "no route ****"
        assert "auth" not in patch(one, auth=None, secret_url=False, url=one.receiver.url)["delivery"]


def test_random_updates_never_send_a_password_to_a_host_that_it_was_not_given_for(hook):
    chance = random.Random(drawn_seed())
    one = hook()
    with Receiver() as other:
        target, password = one.receiver, None
        for step in range(40):
            wanted = chance.choice([one.receiver, other])
            change = chance.choice(["omit", "****", "remove", f"p{step}"])
            fields = {"omit": {}, "remove": {"auth": None}}.get(change, {"auth": {**BASIC, "password": change}})
            is_kept = change == "****" or (change == "omit" and password)
            is_rejected = is_kept and (wanted is not target or not password)
            patch(one, 400 if is_rejected else 200, url=f"{wanted.url}/{step}", **fields)
            if not is_rejected:
                target, password = wanted, {"omit": password, "****": password, "remove": None}.get(change, change)
            one.post(":test")
            post = target.posts.pop()
            assert (basic_credentials(post) if "authorization" in post.headers else None) == (
                password and f"ada:{password}")


def test_invalid_credentials_are_rejected(hook):
    one = hook()
    client = Identity("client", CA)
    oauth = {"type": "oauth2", "token_url": one.receiver.url, "client_id": "a", "client_secret": PASSWORD}
    encrypted = client.exported(serialization.BestAvailableEncryption(b"x"))
    for fields, text in [
        ({"auth": {"type": "digest"}}, "basic or oauth2"),
        ({"auth": {**BASIC, "username": "a:b"}}, "colon"),
        ({"auth": {**BASIC, "password": "hunter2\n"}}, "control characters"),
        ({"auth": {**BASIC, "scope": "a"}}, "does not apply"),
        ({"auth": BASIC, "headers": {"Authorization": "a"}}, "Remove one"),
        ({"auth": {**oauth, "client_id": None}}, "client_id"),
        ({"auth": {**oauth, "token_url": "http://[::1]:1/"}}, "not a public address"),
        ({"tls": {"ca": "ca.pem"}}, "not its path"),
        ({"tls": {"ca": CA.certificate + CA.certificate[:200]}}, "not a valid certificate"),
        ({"tls": {"certificate": client.certificate}}, "key"),
        ({"tls": {**client.tls, "certificate": client.certificate + client.key}}, "contains a private key"),
        ({"tls": {**client.tls, "key": CA.key}}, "does not match"),
        ({"tls": {**client.tls, "key": encrypted}}, "encrypted"),
        ({"tls": Identity("old", CA, days=-1).tls}, "expired"),
    ]:
        assert text in patch(one, 400, **fields)["detail"]
    patch(one, auth=oauth, tls=client.tls)
    moved = {"token_url": one.receiver.url + "2"}
    assert patch(one, 400, auth=moved)["pointer"] == "/delivery/auth/client_secret"
    assert patch(one, 400, auth={**moved, "client_secret": "b"})["pointer"] == "/delivery/tls/key"
    assert patch(one, 400, tls={"certificate": CA.certificate})["pointer"] == "/delivery/tls/key"


@pytest.mark.parametrize("style", ["basic", "body"])
def test_a_token_is_cached_and_refreshed_once_after_401(hook, style):
    valid = {"Bearer t1"}
    with Provider(expires_in=3600) as provider:
        one = hook(lambda post: 204 if post.headers["authorization"] in valid else 401, retry=[],
                   auth=provider.auth(client_auth=style, scope="a b", audience="https://api/"))
        one.append_keyed([(str(n), n) for n in range(10)])
        one.receiver.wait_accepted(10)
        [request] = provider.posts
        form = dict(urllib.parse.parse_qsl(request.body.decode()))
        if style == "basic":
            client = [urllib.parse.unquote_plus(part) for part in basic_credentials(request).split(":")]
        else:
            client = [form.pop("client_id"), form.pop("client_secret")]
            assert "authorization" not in request.headers
        assert client == ["my:id", PASSWORD]
        assert form == {"grant_type": "client_credentials", "scope": "a b", "audience": "https://api/"}

        valid = {"Bearer t2"}
        one.append_keyed([(str(n), n) for n in range(10)])
        one.receiver.wait_accepted(20)
        assert provider.issued == 2
        valid = set()
        before = len(one.receiver.posts)
        assert one.post(":test")["http_status"] == 401
        assert (provider.issued, len(one.receiver.posts)) == (3, before + 2)


def test_an_expired_token_is_not_used(hook):
    with Provider(expires_in="0", token_type="BearerToken") as provider:
        one = hook(auth=provider.auth())
        one.post(":test")
        one.post(":test")
        assert [post.headers["authorization"] for post in one.receiver.posts] == ["Bearer t1", "Bearer t2"]


def test_a_failing_token_endpoint_uses_no_attempts_and_cannot_disable_the_webhook(hook):
    with Provider() as provider:
        provider.failure = 410, {}, json.dumps({"error": "invalid_client", "error_description": PASSWORD}).encode()
        one = hook(auth=provider.auth(), retry=[])
        one.append(1)
        [attempt, *_] = until(lambda: one.attempts()["items"])
        assert "token endpoint returned 410 (invalid_client)" in attempt["error"] and "hunter2" not in str(attempt)
        provider.failure = None
        assert one.receiver.wait_accepted(1)[0].headers["millrace-delivery"] == "1"


def test_webhooks_do_not_share_certificates_or_private_cas(hook, tmp_path):
    with tls_receiver(tmp_path, Identity("localhost", CA)) as url:
        trust = {"ca": CA.certificate}
        hooks = {name: hook(url=url, tls={**trust, **Identity(name, CA).tls}) for name in ("ada", "bob")}
        hooks["anonymous"] = hook(url=url, tls=trust)
        untrusting = [hook(url=url), hook(url=url, tls={"ca": Identity("other").certificate})]
        for _ in range(3):
            for name, one in hooks.items():
                assert one.post(":test").get("answer") == name, one.attempts()
            for one in untrusting:
                assert "unknown CA" in one.post(":test")["error"]
        patch(hooks["ada"], tls=Identity("eve", CA).tls)
        assert hooks["ada"].post(":test")["answer"] == "eve"


def test_tls_errors_name_their_cause(hook, tmp_path):
    valid = Identity("localhost", CA)
    for identity, client, cause in [
        (Identity("localhost", CA, days=-1), {}, "has expired and must be renewed"),
        (Identity("other.example", CA), {}, "for another host name"),
        (valid, {}, "requires a client certificate"),
        (valid, Identity("stranger", Identity("other")).tls, "did not accept the client certificate"),
    ]:
        with tls_receiver(tmp_path, identity, ssl.CERT_REQUIRED if identity is valid else None) as url:
            assert cause in hook(url=url, tls={"ca": CA.certificate, **client}).post(":test")["error"]
    one = hook()
    patch(one, url=one.server.url.replace("http:", "https:"))
    assert "use TLS on this port" in one.post(":test")["error"]


def test_the_command_line_reads_secrets_from_files(hook, tmp_path):
    one = hook()
    (tmp_path / "password").write_text(PASSWORD + "\n")
    (tmp_path / "ca").write_text(CA.certificate)
    subprocess.run(
        [BINARY, "subscriptions", "change", one.name, "--url", one.server.url, "--basic-user", "ada", "--secret-url",
         "--basic-password-file", tmp_path / "password", "--webhook-ca", tmp_path / "ca"], check=True)
    one.post(":test")
    assert basic_credentials(one.receiver.posts[0]) == f"ada:{PASSWORD}"
    assert one.show()["delivery"]["tls"] == {"ca": CA.certificate.strip()}


@contextlib.contextmanager
def tinyproxy(directory, port):
    """Yields a function that returns the targets of the tunnels so far."""
    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    (directory / "proxy.conf").write_text(f"Port {port}\nListen 127.0.0.1\nBasicAuth ada hunter2\nLogLevel Connect\n")
    log = directory / "proxy.log"
    with log.open("w") as output, subprocess.Popen(
            ["tinyproxy", "-d", "-c", directory / "proxy.conf"], stdout=output) as process:
        try:
            until(is_listening)
            yield lambda: {line.split()[-2] for line in log.read_text().splitlines() if "): CONNECT " in line}
        finally:
            process.kill()


@pytest.mark.tools("tinyproxy")
def test_a_proxy_is_asked_only_for_checked_addresses(fresh, tmp_path):
    port = free_port()
    proxy = ("--webhook-proxy", f"http://ada:hunter2@127.0.0.1:{port}")
    server = fresh(*LOOPBACK, *proxy, environment={"no_proxy": "*"}).start()
    with contextlib.ExitStack() as stack:
        provider = stack.enter_context(Provider())
        one = stack.enter_context(contextlib.closing(Hook(server, "s", retry=[])))
        patch(one, url=f"http://localhost:{one.receiver.port}/hook")
        one.append(1)
        assert "the proxy" in until(lambda: one.attempts()["items"])[0]["error"]
        tunnels = stack.enter_context(tinyproxy(tmp_path, port))
        [post] = one.receiver.wait_accepted(1)
        assert post.headers["host"] == f"localhost:{one.receiver.port}" and "proxy-authorization" not in post.headers
        one.append_keyed([(str(n), n) for n in range(30)])
        one.receiver.wait_accepted(31)
        assert len({post.handler.client_address for post in one.receiver.posts}) <= 16, "tunnels are not reused"

        url = stack.enter_context(tls_receiver(tmp_path, Identity("localhost", CA)))
        for name in "ada", "bob":
            patch(one, url=url, auth=provider.auth(), tls={"ca": CA.certificate, **Identity(name, CA).tls})
            assert one.post(":test").get("answer") == name, one.attempts()
        ports = (one.receiver.port, provider.port, urllib.parse.urlsplit(url).port)
        assert tunnels() == {f"127.0.0.1:{port}" for port in ports}

        # After a restart without loopback in the allowed ranges, the stored URLs are blocked.
        server.kill()
        server.arguments = list(proxy)
        server.start()
        assert "OAuth token: 127.0.0.1 is not a public address" in one.post(":test")["error"]
        patch(one, auth=None)
        assert "is not a public address" in one.post(":test")["error"]
        assert "hunter2" not in server.log_text()

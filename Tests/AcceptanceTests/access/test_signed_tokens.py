"""Tokens that others sign (JWT): what lets in, what does not, and how it ends."""

import base64
import contextlib
import hashlib
import hmac
import json
import random
import signal
import subprocess
import time

import pytest

from support.certificates import authority, leaf
from support.polling import until
from support.server import BINARY, LONG, PATIENCE, EventReader, Server, drawn_seed
from support.signers import AUDIENCE, Provider, Signer, claims, encode, pem
from support.tokens import bearer, call

ALGORITHMS = ["EdDSA", "ES256", "RS256", "HS256"]
ISSUER = "https://id.example"
FOR_US = ["--jwt-audience", AUDIENCE, "--jwt-scope-map", "admin=admin"]

OPERATIONS = [
    ("GET", "/v1/streams", None), ("GET", "/v1/streams/orders/records", None),
    ("POST", "/v1/streams/orders/records", {"n": 1}), ("PUT", "/v1/tokens/mine", {"scopes": ["admin"]}),
    ("POST", "/v1/tickets", {"path": "/v1/streams/orders/records"}), ("PUT", "/console/session", None)]
"""Some of each kind: a list, a read, an append, what takes an admin, what takes any token."""


def files(folder, signers):
    """What a server is told of those who sign."""
    keys, secret = folder / "keys.pem", folder / "secret"
    keys.write_text("".join(pem(one.key) for one in signers if one.algorithm != "HS256"))
    secret.write_text("".join(one.key + "\n" for one in signers if one.algorithm == "HS256"))
    return ["--jwt-keys", str(keys), "--jwt-secret", str(secret)]


@pytest.fixture(scope="module")
def signers():
    return {algorithm: Signer(algorithm) for algorithm in ALGORITHMS}


@pytest.fixture(scope="module")
def signed(signers, tmp_path_factory):
    """A server that takes the tokens of `signers`, and no others; it has a stream `orders`."""
    arguments = files(tmp_path_factory.mktemp("keys"), signers.values()) + FOR_US
    with Server(arguments=arguments) as running:
        admin = bearer(signers["EdDSA"].sign("admin"))
        assert call(running.port, "PUT", "/v1/streams/orders", {}, admin)[0] == 201
        yield running
        assert running.alive, running.log_text()


def ask(server, token, method="GET", path="/v1/streams/orders/records", body=None):
    return call(server.port, method, path, body, bearer(token))


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_a_signed_token_allows_what_its_scopes_say(signed, signers, algorithm):
    read = signers[algorithm].sign("openid streams:read:orders profile")
    append = signers[algorithm].sign("streams:append:ord*")
    for _ in range(2):  # checked, then known
        assert ask(signed, append, "POST", body={"by": algorithm})[0] == 200
        assert {"by": algorithm} in [one["value"] for one in ask(signed, read)[2]["records"]]
        status, _, problem = ask(signed, read, "POST", body={"n": 1})
        assert (status, problem["scopes"]) == (403, ["streams:append:orders"])
        assert ask(signed, read, path="/v1/streams/others/records")[0] == 403


def test_nobody_gets_in_without_one(signed):
    assert call(signed.port, "GET", "/v1/streams")[0] == 401


# What is no good


def parts(header, payload, signature=b""):
    return ".".join(encode(one if isinstance(one, bytes) else json.dumps(one).encode())
                    for one in (header, payload, signature))


def by_secret(secret, header=None, payload=None):
    """HS256 with bytes that are none of the server's secrets, which a library would refuse to do."""
    text = parts({"alg": "HS256", "typ": "JWT", **(header or {})}, payload or claims("admin")).rpartition(".")[0]
    return f"{text}.{encode(hmac.digest(secret, text.encode(), hashlib.sha256))}"


def bad_tokens(signers):
    """By what is wrong with them: all would be an admin's."""
    rsa, hs, ed, es = (signers[one] for one in ("RS256", "HS256", "EdDSA", "ES256"))
    public = pem(rsa.key).encode()
    der = base64.b64decode(b"".join(public.splitlines()[1:-1]))
    good = rsa.sign("admin")
    head, body, signature = good.split(".")
    now = int(time.time())
    yield "no algorithm", parts({"alg": "none"}, claims("admin"))
    yield "no algorithm, in capitals", parts({"alg": "NONE", "typ": "JWT"}, claims("admin"))
    yield "no algorithm, but a signature", f"{encode(json.dumps({'alg': 'none'}).encode())}.{body}.{signature}"
    for name, key in {"PEM": public, "PEM without its end": public.strip(), "DER": der}.items():
        yield f"HS256 by the public key ({name})", by_secret(key)
    yield "HS256 by nothing", by_secret(b"")
    yield "HS256 by a file that its kid names", by_secret(b"", {"kid": "../../../../dev/null"})
    for signer in signers.values():
        yield f"a foreign key, {signer.algorithm}", Signer(signer.algorithm).sign("admin")
    stranger = Signer("RS256", kid="mine")
    yield "a key that it brings along", stranger.sign("admin", header={"jwk": {
        "kty": "RSA", "n": encode(stranger.key.public_key().public_numbers().n.to_bytes(256, "big")), "e": "AQAB"}})
    yield "another audience", rsa.sign("admin", aud="https://other.example")
    yield "other audiences", ed.sign("admin", aud=["https://other.example", AUDIENCE + "/"])
    yield "no audience", hs.sign("admin", aud=None)
    yield "an audience by its client", es.sign("admin", aud=None, client_id=AUDIENCE)
    yield "ended five minutes ago", es.sign("admin", exp=now - 300)
    yield "valid in five minutes", ed.sign("admin", nbf=now + 300)
    yield "a clock five minutes ahead", rsa.sign("admin", iat=now + 300, exp=now + 900)
    yield "no end", hs.sign("admin", exp=None)
    yield "an end in words", by_secret(hs.key.encode(), payload=claims("admin", exp="never"))
    yield "an end beyond all time", by_secret(hs.key.encode(), payload=claims("admin", exp=10 ** 300))
    yield "an extension that nobody knows", rsa.sign("admin", header={"crit": ["exp"]})
    yield "for a logout", ed.sign("admin", header={"typ": "logout+jwt"})
    yield "an ID token", rsa.sign("admin", typ="ID")
    yield "an ID token of Cognito's", rsa.sign("admin", token_use="id")
    yield "bound to a key", es.sign("admin", cnf={"jkt": "0ZcOCORZNYy-DWpqq30jZyJGHTN0d2HglBV3uiguA4I"})
    yield "another algorithm's name", f"{encode(json.dumps({'alg': 'ES256'}).encode())}.{body}.{signature}"
    yield "another one's signature", f"{head}.{body}.{rsa.sign('admin', sub='eve').split('.')[2]}"
    yield "no signature", f"{head}.{body}."
    yield "a signature of zeros", f"{head}.{body}.{encode(bytes(256))}"
    yield "ECDSA with zeros", "{}.{}.".format(*es.sign("admin").split(".")) + encode(bytes(64))
    yield "two parts", f"{head}.{body}"
    yield "four parts", f"{good}.{signature}"
    yield "padded", f"{good}=="
    yield "a name twice", by_secret(hs.key.encode(), payload=b'{"aud":"x",' + json.dumps(claims("admin")).encode()[1:])
    yield "claims that are a list", by_secret(hs.key.encode(), payload=[claims("admin")])
    yield "only dots", ".." + "." * 40


def test_a_bad_signed_token_lets_nobody_in(signed, signers):
    secrets = [signers["HS256"].key, AUDIENCE]
    for what, token in bad_tokens(signers):
        for method, path, body in OPERATIONS:
            status, answer, problem = ask(signed, token, method, path, body)
            assert (status, problem["code"]) == (401, "unauthenticated"), (what, method, path, problem)
            assert answer["www-authenticate"].startswith("Bearer"), what
            text = json.dumps([answer, problem])
            assert not any(secret in text for secret in [token, *secrets]), what


def test_who_has_a_true_token_learns_what_is_wrong_with_it(signed, signers):
    sign = signers["RS256"].sign
    for word, token in [("exp", sign(lasts=-300)), ("aud", sign(aud="x")), ("nbf", sign(nbf=time.time() + 300))]:
        assert word in ask(signed, token)[2]["detail"]
    # Who has none learns nothing, whatever is in it.
    # Who has none learns nothing, whatever is in it.
    strangers = [Signer("RS256").sign(aud=who, lasts=lasts) for who in ("x", AUDIENCE) for lasts in (60, -300)]
    assert len({ask(signed, token)[2]["detail"] for token in strangers}) == 1


def test_two_tokens_at_once_are_none(signed, signers):
    token = signers["HS256"].sign("admin")
    twice = [*bearer(token).items(), *bearer(signers["ES256"].sign("admin")).items()]
    assert call(signed.port, "GET", "/v1/streams", None, twice)[0] == 401
    assert call(signed.port, "GET", f"/v1/streams?access_token={token}")[0] == 401
    ticket = ask(signed, token, "POST", "/v1/tickets", {"path": "/v1/streams/orders/records"})[2]["url"]
    assert call(signed.port, "GET", ticket, None, bearer(token))[0] == 401


def test_clocks_may_differ_by_a_minute(signed, signers):
    now = time.time()
    for token in (signers["ES256"].sign(lasts=-30), signers["ES256"].sign(iat=now + 30, nbf=now + 30)):
        assert ask(signed, token)[0] == 200


def mutate(random, token, signers):
    """Something else than `token`, and not signed by any of `signers`."""
    head, body, signature = token.split(".")
    header = json.loads(base64.urlsafe_b64decode(head + "=="))
    payload = json.loads(base64.urlsafe_b64decode(body + "=="))
    kind = random.randrange(6)
    if kind == 0:  # a letter
        place = random.randrange(len(token))
        return token[:place] + random.choice("ABCxyz019-_.=+/ é\t") + token[place + 1:]
    if kind == 1:  # a piece left out or doubled
        start = random.randrange(len(token))
        end = random.randrange(start, len(token)) + 1
        return token[:start] + token[start:end] * random.choice((0, 2)) + token[end:]
    if kind == 2:
        payload[random.choice(["scope", "sub", "aud", "exp", "new"])] = random.choice(
            ["admin", AUDIENCE, None, 2 ** 40, [], {"a": 1}, True])
        return f"{head}.{encode(json.dumps(payload).encode())}.{signature}"
    if kind == 3:
        header[random.choice(["alg", "kid", "typ", "crit", "b64", "x5u"])] = random.choice(
            ["none", "HS256", "RS256", "ES256", "EdDSA", "", None, [], 0, "at+jwt"])
        return f"{encode(json.dumps(header).encode())}.{body}.{signature}"
    if kind == 4:  # another token's signature
        other = random.choice(list(signers.values())).sign("metrics:read", sub=str(random.random()))
        return f"{head}.{body}.{other.split('.')[2]}"
    data = bytearray(base64.urlsafe_b64decode(signature + "=="))
    for _ in range(random.randrange(1, 4)):
        data[random.randrange(len(data))] ^= 1 << random.randrange(8)
    return f"{head}.{body}.{encode(bytes(data))}"


def test_no_change_of_a_token_gets_in(signed, signers):
    seed = drawn_seed()
    draw = random.Random(seed)
    good = {algorithm: signer.sign("admin", lasts=3600) for algorithm, signer in signers.items()}
    for number in range(3000 if LONG else 300):
        token = good[draw.choice(ALGORITHMS)]
        changed = mutate(draw, token, signers)
        # Who asks by HTTP cannot send what is no text, and spaces at its ends are none of it.
        same = changed.strip(" \t") == token
        status, _, answer = call(
            signed.port, "GET", "/v1/tokens", None, {"Authorization": b"Bearer " + changed.encode()})
        assert status in ((200,) if same else (400, 401)), f"SEED={seed}, number {number}: {changed}: {answer}"
    assert signed.alive
    assert all(ask(signed, token, path="/v1/tokens")[0] == 200 for token in good.values())


def test_how_old_the_keys_are_can_be_watched(provided):
    server, _, signer = provided
    shown = ask(server, signer.sign("metrics:read", iss=ISSUER), path="/metrics")[2].decode()
    age = next(line for line in shown.splitlines() if line.startswith("millrace_jwt_keys_age_seconds"))
    assert 0 <= float(age.split()[1]) < PATIENCE


def test_secrets_and_tokens_are_in_no_log(signed, signers):
    tokens = [signers["HS256"].sign("admin"), signers["HS256"].sign("admin", lasts=-300), Signer("HS256").sign("admin")]
    metrics = [str(ask(signed, token, path="/metrics")[2]) for token in tokens]
    shown = signed.log.read_text() + "".join(metrics)
    shown += open(f"/proc/{signed.process.pid}/cmdline").read()
    assert not any(one in shown for one in [*tokens, signers["HS256"].key])


# Where scopes come from


def test_which_claim_becomes_which_scope_is_a_setting(fresh, tmp_path):
    signer = Signer("HS256")
    server = fresh(
        *files(tmp_path, [signer])[2:], *FOR_US[:2], "--jwt-scope-claims", "permissions,/realm_access/roles",
        "--jwt-scope-map", "ops=admin,clerk=streams:read:a,clerk=streams:append:a,metrics:read=").start()

    def status(path="/v1/streams/a/records", method="GET", body=None, **others):
        return ask(server, signer.sign(others.pop("scope", None), **others), method, path, body)[0]

    assert status("/v1/streams/a", "PUT", {}, realm_access={"roles": ["offline_access", "ops"]}) == 201
    assert status(permissions=["clerk"]) == status(method="POST", body=1, permissions=["clerk"]) == 200
    assert status(permissions=["streams:read:a"]) == 200
    assert status("/metrics", permissions=["metrics:read"]) == 403, "it means nothing any more"
    assert status(scope="admin") == status(permissions={"ops": 1}) == status(realm_access=["ops"]) == 403
    many = [f"streams:read:{number}" for number in range(65)]
    assert status(permissions=many) == 401 and status(permissions=[*many[1:], many[1]]) == 403


# As providers send them: the headers and claims of access tokens, from their own documentation.
PROVIDERS = {
    "Keycloak": ({"typ": "JWT"}, {
        "jti": "onrtro:1", "aud": ["account", AUDIENCE], "typ": "Bearer", "azp": "app", "sid": "s", "acr": "1",
        "realm_access": {"roles": ["offline_access"]}, "scope": "email streams:read:orders"}),
    "Auth0": ({}, {
        "sub": "auth0|123", "aud": [AUDIENCE, ISSUER + "/userinfo"], "azp": "app", "gty": "password",
        "scope": "openid streams:read:orders", "permissions": []}),
    "Auth0, RFC 9068": ({"typ": "at+jwt"}, {"client_id": "app", "jti": "x", "scope": "streams:read:orders"}),
    "Entra": ({"typ": "JWT", "x5t": "nOo3ZDrODXEK1jKWhXslHR_KXEg"}, {
        "appid": "app", "appidacr": "1", "oid": "o", "tid": "t", "ver": "1.0", "nbf": 1600000000, "scope": None,
        "scp": "streams:read:orders"}),
    "Cognito": ({"typ": None}, {
        "aud": None, "client_id": AUDIENCE, "token_use": "access", "version": 2, "username": "ada",
        "scope": "streams:read:orders"}),
}


@pytest.fixture(scope="module")
def provided(tmp_path_factory):
    """A server that fetches its keys, their provider, and who signs there."""
    signer = Signer("RS256", kid="first")
    with contextlib.closing(Provider(signer, Signer("ES256", kid="second"))) as provider:
        with Server(arguments=["--jwt-keys-url", provider.url, "--jwt-issuer", ISSUER, *FOR_US]) as running:
            admin = bearer(signer.sign("admin", iss=ISSUER))
            assert call(running.port, "PUT", "/v1/streams/orders", {}, admin)[0] == 201
            yield running, provider, signer


@pytest.mark.parametrize("name", PROVIDERS)
def test_tokens_as_providers_send_them(provided, name):
    server, _, signer = provided
    header, fields = PROVIDERS[name]
    token = signer.sign_claims(claims(**{"iss": ISSUER, **fields}), header)
    assert ask(server, token)[0] == 200
    for issuer in (None, ISSUER + "/", "https://other.example"):
        token = signer.sign_claims(claims(**{**fields, "iss": issuer}), header)
        assert "iss" in ask(server, token)[2]["detail"]


# Keys that change


def with_provider(fresh, provider):
    return fresh("--jwt-keys-url", provider.url, "--jwt-issuer", ISSUER, *FOR_US)


def test_a_new_key_of_the_provider_counts_at_once_and_an_old_one_no_more(fresh):
    old, new = Signer("RS256", kid="old"), Signer("EdDSA", kid="new")
    with contextlib.closing(Provider(old)) as provider:
        server = with_provider(fresh, provider).start()
        admin = old.sign("admin", iss=ISSUER, lasts=600)
        assert ask(server, admin, "PUT", "/v1/streams/orders", {})[0] == 201
        reader = EventReader(server, "/v1/streams/orders/records?from=tail", bearer(admin))
        provider.signers = [new]
        # It waits for the keys, and its body with it.
        token = new.sign("admin", iss=ISSUER)
        assert ask(server, token, "POST", body={"n": 1})[0] == 200
        assert ask(server, token)[2]["records"][0]["value"] == {"n": 1}
        assert ask(server, admin)[0] == 401
        assert last_event(reader) == ("problem", "unauthenticated")
        # Whoever makes names up does not have it ask each time.
        asked = provider.asked
        for number in range(20):
            status, headers, _ = ask(server, Signer("RS256", old.key, f"made-up-{number}").sign(iss=ISSUER))
            assert status == 401 and int(headers["retry-after"]) in range(1, 11)
        assert provider.asked <= asked + 1


@pytest.mark.parametrize("status, body", [
    (503, b""), (302, b""), (200, b"{}"), (200, b'{"keys":[]}'), (200, b"<html>"), (200, b" " * 300_000)],
    ids=["503", "redirect", "no set", "no keys", "no JSON", "too long"])
def test_a_provider_in_trouble_is_asked_again(fresh, status, body):
    signer = Signer("ES256", kid="one")
    with contextlib.closing(Provider(signer)) as provider:
        provider.answer = (status, {"Location": "/elsewhere"}, body)
        server = with_provider(fresh, provider).start()
        token = signer.sign("admin", iss=ISSUER, lasts=600)
        assert ask(server, token, path="/v1/streams")[0] == 401
        assert "could not fetch the JWT signing keys" in server.log_text()
        provider.answer = None
        until(lambda: ask(server, token, path="/v1/streams")[0] == 200, "it is tried again")
    # Without it those who are known go on.
    assert ask(server, Signer("ES256", signer.key, "two").sign("admin", iss=ISSUER), path="/v1/streams")[0] == 401
    assert ask(server, signer.sign("admin", iss=ISSUER), path="/v1/streams")[0] == 200


def test_who_needs_a_key_waits_for_a_slow_provider_and_nobody_else_does(fresh):
    one, two = Signer("ES256", kid="one"), Signer("ES256", kid="two")
    with contextlib.closing(Provider(one)) as provider:
        server = with_provider(fresh, provider).start()
        token = one.sign("admin", iss=ISSUER)
        until(lambda: ask(server, token, path="/v1/streams")[0] == 200, "the keys are fetched")
        provider.may_answer.clear()
        begun = time.monotonic()
        status, headers, _ = ask(server, two.sign("admin", iss=ISSUER), path="/v1/streams")
        assert status == 401 and headers["retry-after"] and time.monotonic() - begun >= 2.9
        assert ask(server, token, path="/v1/streams")[0] == 200


def test_a_provider_has_to_show_a_certificate_that_is_trusted(fresh, tmp_path):
    ours = authority(tmp_path, "ca")
    signer = Signer("EdDSA", kid="one")
    token = signer.sign("admin", iss=ISSUER, lasts=600)
    with contextlib.closing(Provider(signer, certificate=leaf(tmp_path, "provider", ours))) as provider:
        flags = ["--jwt-keys-url", provider.url, "--jwt-issuer", ISSUER, *FOR_US]
        server = fresh(*flags).start()
        assert ask(server, token, path="/v1/streams")[0] == 401 and provider.asked == 0
        assert "TLS" in server.log_text()
        # How OpenSSL is told of authorities beside the system's.
        server = fresh(*flags, environment={"SSL_CERT_FILE": str(ours[1])}).start()
        assert ask(server, token, path="/v1/streams")[0] == 200


def test_a_key_that_is_taken_out_of_its_file_lets_nobody_in(fresh, tmp_path):
    one, two = Signer("HS256"), Signer("HS256")
    server = fresh(*files(tmp_path, [one, two])[2:], *FOR_US).start()
    assert ask(server, one.sign("admin"), "PUT", "/v1/streams/orders", {})[0] == 201
    tokens = [signer.sign("streams:read:orders", lasts=600) for signer in (one, two)]
    readers = [EventReader(server, "/v1/streams/orders/records?from=tail", bearer(token)) for token in tokens]
    (tmp_path / "secret").write_text("short")
    server.process.send_signal(signal.SIGHUP)
    until(lambda: "--jwt-secret" in server.log_text(), "it says what is wrong")
    assert [ask(server, token)[0] for token in tokens] == [200, 200]
    (tmp_path / "secret").write_text(two.key)
    server.process.send_signal(signal.SIGHUP)
    until(lambda: ask(server, tokens[0])[0] == 401, "the file is read again")
    assert last_event(readers[0]) == ("problem", "unauthenticated")
    assert ask(server, two.sign("streams:append:orders"), "POST", body={"n": 2})[0] == 200
    assert readers[1].take(1)[0]["value"] == {"n": 2}


# What is open when it ends, and what is made with it


@pytest.fixture
def strict(fresh, tmp_path):
    """A server without leeway, so that a token ends when it says so; and who signs."""
    signer = Signer("HS256")
    server = fresh(*files(tmp_path, [signer])[2:], *FOR_US, "--jwt-leeway", "0s").start()
    assert ask(server, signer.sign("admin"), "PUT", "/v1/streams/orders", {})[0] == 201
    return server, signer


def last_event(reader):
    while event := reader.next():
        last = event
    return last[0], last[1]["code"]


def open_in_time(server, signer, open_with):
    """What `open_with` opened with a token that ends soon, and that token: on a slow machine a bit later."""
    for lasts in (3, 10, 40):
        token = signer.sign(lasts=lasts)
        reader = open_with(token)
        if reader and reader.status == 200:
            return reader, token
    raise AssertionError("none of them was in time")


def test_an_open_stream_ends_with_its_token(strict):
    server, signer = strict
    path = "/v1/streams/orders/records?from=tail"
    reader, token = open_in_time(server, signer, lambda token: EventReader(server, path, bearer(token)))
    assert last_event(reader) == ("problem", "unauthenticated")
    assert ask(server, token)[0] == 401


def test_a_page_gets_a_ticket_for_a_signed_token(strict):
    server, signer = strict
    path = "/v1/streams/orders/records"
    token = signer.sign("streams:read:orders streams:append:orders", sub="Ada L. é" + "x" * 200)
    status, _, ticket = ask(server, token, "POST", "/v1/tickets", {"path": path})
    assert status == 201 and signer.key not in json.dumps(ticket)
    assert ask(server, token, "POST", "/v1/tickets", {"path": path.replace("orders", "others")})[0] == 403
    url = ticket["url"] + "&live=sse&from=tail"
    assert call(server.port, "GET", url.replace("orders", "others"))[0] == 401
    assert call(server.port, "POST", ticket["url"], {"n": 1})[0] == 403
    page = EventReader(server, url)
    assert page.status == 200 and EventReader(server, url).status == 401, "it is used"
    assert ask(server, token, "POST", body={"n": 1})[0] == 200
    assert page.take(1)[0]["value"] == {"n": 1}
    assert EventReader(server, url, {"Last-Event-ID": page.last_id}).status == 200
    for wrong in ("0-1", "0-1.aaaaaaaaaaaaaaaa"):
        assert EventReader(server, url, {"Last-Event-ID": wrong}).status == 401


def test_a_ticket_ends_with_its_signed_token(strict):
    server, signer = strict
    urls = []

    def open_with(token):
        status, _, ticket = ask(server, token, "POST", "/v1/tickets", {"path": "/v1/streams/orders/records"})
        urls.append(ticket.get("url", "") + "&live=sse&from=tail")
        return EventReader(server, urls[-1]) if status == 201 else None

    page, _ = open_in_time(server, signer, open_with)
    assert last_event(page) == ("problem", "unauthenticated")
    assert EventReader(server, urls[-1], {"Last-Event-ID": page.last_id}).status == 401


def test_the_console_takes_a_signed_token(strict):
    server, signer = strict
    status, headers, _ = ask(server, signer.sign("streams:read:*"), "PUT", "/console/session")
    cookie = {"Cookie": headers["set-cookie"].partition(";")[0], "Sec-Fetch-Site": "same-origin"}
    assert status == 204
    assert call(server.port, "GET", "/v1/streams/orders/records", None, cookie)[0] == 200
    assert call(server.port, "POST", "/v1/streams/orders/records", {"n": 1}, cookie)[0] == 403
    wide = " ".join(f"streams:read:{'x' * 100}{number}" for number in range(40))
    assert ask(server, signer.sign(wide), "PUT", "/console/session")[0] == 403


def test_tokens_of_the_catalog_go_on_beside_signed_ones(strict):
    server, signer = strict
    status, _, made = ask(server, signer.sign("admin"), "PUT", "/v1/tokens/root", {"scopes": ["admin"]})
    assert status == 201 and ask(server, made["secret"])[0] == 200
    # A name says nothing of who has it.
    assert ask(server, signer.sign("metrics:read", sub="root"))[0] == 403
    assert ask(server, made["secret"], "DELETE", "/v1/tokens/root?force=true")[0] == 204
    assert call(server.port, "GET", "/v1/streams")[0] == 401, "there are still those who sign"


# At the start


def refusal(tmp_path, *arguments):
    command = [str(BINARY), "serve", "--data", str(tmp_path / "data"), "--listen", "127.0.0.1:0", *arguments]
    refused = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE)
    assert refused.returncode == 78, refused
    return refused.stderr


@pytest.mark.parametrize("flags, word", [
    (["--jwt-keys", "KEYS"], "jwt-audience"), (["--jwt-secret", "SECRET"], "jwt-audience"), (FOR_US[:2], "jwt-keys"),
    (["--jwt-keys-url", "https://id.example/keys", *FOR_US], "jwt-issuer"),
    (["--jwt-keys-url", "http://id.example/keys", "--jwt-issuer", ISSUER, *FOR_US], "http"),
    (["--jwt-keys-url", "http://127.0.0.1.example/", "--jwt-issuer", ISSUER, *FOR_US], "http"),
    (["--jwt-keys-url", "file:///etc/passwd", "--jwt-issuer", ISSUER, *FOR_US], "jwt-keys-url"),
    (["--jwt-keys", "KEYS", *FOR_US[:2], "--jwt-scope-map", "ops"], "ops=admin"),
    (["--jwt-keys", "KEYS", *FOR_US[:2], "--jwt-scope-map", "ops=root"], "ops=admin")])
def test_settings_that_would_let_in_too_many_are_refused(tmp_path, signers, flags, word):
    _, keys, _, secret = files(tmp_path, signers.values())
    assert word in refusal(tmp_path, *[{"KEYS": keys, "SECRET": secret}.get(flag, flag) for flag in flags])


def test_keys_that_are_too_weak_or_no_keys_are_refused(tmp_path, signers):
    from cryptography.hazmat.primitives.asymmetric import ec, rsa
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
    private = signers["RS256"].key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
    public = pem(signers["RS256"].key)
    file = tmp_path / "file"
    for setting, text, word in [
            ("keys", pem(rsa.generate_private_key(65537, 1024)), "1024 bits"), ("keys", private, "private key"),
            ("keys", pem(ec.generate_private_key(ec.SECP256K1())), "P-256"), ("keys", "", "no supported key"),
            ("keys", '{"keys":[{"kty":"oct","k":"c2VjcmV0"}]}', "no supported key"), ("keys", "{", "JSON"),
            ("secret", "x" * 31, "shorter"), ("secret", public, "public key"), ("secret", "", "no supported key"),
            ("secret", "".join(public.splitlines()[1:-1]), "public key")]:
        file.write_text(text)
        said = refusal(tmp_path, f"--jwt-{setting}", str(file), *FOR_US)
        assert word in said and f"--jwt-{setting}" in said, said
        assert not text or len(text) < 40 or text[40:80] not in said


def test_a_file_of_json_web_keys(fresh, tmp_path):
    signers = [Signer(algorithm, kid=f"key-{algorithm}") for algorithm in ALGORITHMS[:3]]
    with contextlib.closing(Provider(*signers)) as provider:
        (tmp_path / "keys.json").write_bytes(provider.document())
    server = fresh("--jwt-keys", str(tmp_path / "keys.json"), *FOR_US).start()
    for signer in signers:
        assert ask(server, signer.sign("admin"), path="/v1/streams")[0] == 200
        signer.kid = "another"
        assert ask(server, signer.sign("admin"), path="/v1/streams")[0] == 401


def test_signers_let_the_server_listen_to_other_machines(tmp_path):
    signer = Signer("HS256")
    server = Server(arguments=[*files(tmp_path, [signer])[2:], *FOR_US])
    server.command = lambda: [
        str(BINARY), "serve", "--data", str(server.directory / "data"), "--listen", f"0.0.0.0:{server.port}",
        *server.arguments]
    with server:
        assert call(server.port, "GET", "/v1/streams")[0] == 401
        assert ask(server, signer.sign("admin"), path="/v1/streams")[0] == 200

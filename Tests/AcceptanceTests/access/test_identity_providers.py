"""JWTs as identity providers issue them. Every provider is a mock on loopback."""

import base64
import contextlib
import http.server
import json
import signal
import subprocess
import threading
import uuid

import pytest

from support.polling import until
from support.server import BINARY, PATIENCE, Server
from support.signers import AUDIENCE, Signer, pem, public_jwk
from support.tokens import bearer, call

ALGORITHMS = ["ES256", "ES384", "ES512", "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "EdDSA"]
GROUPS = ["Platform Team", "Sales, EMEA", "CN=Ops Team,OU=Groups,DC=example"]


class Issuer:
    """Serves a discovery document and a key set. The issuer URL has a path and a trailing slash."""

    def __init__(self, *keys):
        self.keys, self.overrides, self.key_fetches = list(keys), {}, 0
        issuer = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                issuer.key_fetches += self.path == "/realm/keys"
                document = {
                    "/realm/keys": {"keys": issuer.keys},
                    "/realm/.well-known/openid-configuration": {
                        "issuer": issuer.url, "jwks_uri": issuer.url + "keys", **issuer.overrides}}.get(self.path)
                self.send_response(200 if document else 404)
                self.end_headers()
                self.wfile.write(json.dumps(document).encode())

            def log_message(self, *_):
                pass

        self._server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self._server.server_port}/realm/"
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def close(self):
        self._server.shutdown()
        self._server.server_close()


def jwk(signer, **fields):
    return public_jwk(signer.key, signer.algorithm, signer.kid, **fields)


def padded(key):
    """The same key in padded standard base64, with a leading zero byte in the RSA modulus."""
    def convert(name):
        data = base64.urlsafe_b64decode(key[name] + "==")
        return base64.b64encode(b"\0" + data if name == "n" else data).decode()
    return {**key, **{name: convert(name) for name in "nexy" if name in key}}


def admin_status(server, token):
    return call(server.port, "GET", "/v1/tokens", None, bearer(token))[0]


@pytest.fixture(scope="module")
def signers():
    rsa = Signer("RS256").key
    return {name: Signer(name, rsa if name[:2] in ("RS", "PS") else None, kid=name) for name in ALGORITHMS}


@pytest.fixture(scope="module")
def provider(signers, tmp_path_factory):
    """A server that discovers its keys, and the URL of their issuer."""
    keys = [jwk(one, alg=one.algorithm) for one in signers.values()]
    keys += [{**padded(jwk(one)), "kid": f"padded-{one.kid}"} for one in signers.values()]
    config = tmp_path_factory.mktemp("config") / "millrace.json"
    with contextlib.closing(Issuer(*keys)) as issuer:
        config.write_text(json.dumps({
            "jwt_issuer": issuer.url, "jwt_audience": AUDIENCE, "jwt_scope_claims": ["scope", "scp", "groups"],
            "jwt_scope_map": [f"{group}=admin" for group in GROUPS] + ["ops=admin,clerk=metrics:read", "admin=admin"]}))
        with Server(arguments=["--config", str(config)]) as server:
            until(lambda: admin_status(server, signers["ES256"].sign("admin", iss=issuer.url)) == 200)
            yield server, issuer.url


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_each_algorithm_is_verified(provider, signers, algorithm):
    (server, iss), signer = provider, signers[algorithm]
    token = signer.sign("admin", iss=iss)
    assert admin_status(server, token) == 200
    assert admin_status(server, signer.sign("admin", {"kid": f"padded-{algorithm}"}, iss=iss)) == 200
    other_signature = signer.sign("metrics:read", iss=iss).rpartition(".")[2]
    assert admin_status(server, f"{token.rpartition('.')[0]}.{other_signature}") == 401


def test_a_key_that_names_its_algorithm_verifies_no_other(provider, signers):
    server, iss = provider
    assert admin_status(server, signers["PS256"].sign("admin", {"kid": "RS256"}, iss=iss)) == 401


def test_groups_can_be_many_and_contain_spaces_and_commas(provider, signers):
    (server, iss), sign = provider, signers["RS256"].sign
    others = [str(uuid.uuid4()) for _ in range(500)]
    for group in [*GROUPS, "ops"]:
        assert admin_status(server, sign(None, iss=iss, groups=[*others, group])) == 200
        assert admin_status(server, sign(None, iss=iss, groups=group)) == 200
    assert admin_status(server, sign(None, iss=iss, groups=["Team", "EMEA", "DC=example", "Site admin"])) == 403


def test_a_jwt_is_accepted_as_the_basic_password(provider, signers):
    server, iss = provider
    credentials = base64.b64encode(b"any:" + signers["RS256"].sign("admin", iss=iss).encode()).decode()
    assert call(server.port, "GET", "/v1/tokens", None, {"Authorization": f"Basic {credentials}"})[0] == 200


ENTRA = {"tid": "t", "oid": "o", "ver": "2.0"}
KINDS = {
    "Keycloak access": (200, {"typ": "Bearer", "nonce": "n", "azp": "app"}),
    "Keycloak ID": (401, {"typ": "ID"}),
    "Keycloak refresh": (401, {"typ": "Refresh", "scope": "openid"}),
    "Keycloak offline": (401, {"typ": "Offline", "scope": "openid"}),
    "Entra user access": (200, {**ENTRA, "azp": "app", "scp": "read"}),
    "Entra application access": (200, {**ENTRA, "ver": "1.0", "appid": "app"}),
    "Entra B2C access": (200, {"nonce": "n", "scp": "read", "azp": "app"}),
    "Entra ID": (401, {**ENTRA, "nonce": "n"}),
    "Entra ID without nonce": (401, ENTRA),
    "Auth0 access": (200, {"azp": "app", "scope": "openid"}),
    "Auth0 ID": (401, {"nonce": "n", "sid": "s"}),
    "Okta access": (200, {"jti": "AT.x", "cid": "app", "scp": ["openid"]}),
    "Okta ID": (401, {"jti": "ID.x"}),
    "Cognito access": (200, {"token_use": "access", "aud": None, "client_id": AUDIENCE}),
    "Cognito ID": (401, {"token_use": "id"}),
    "ID with at_hash": (401, {"at_hash": "aGFzaA"}),
    "ID with c_hash": (401, {"c_hash": "aGFzaA"}),
    "library refresh": (401, {"token_type": "refresh"}),
    "RFC 9068 access with nonce": (200, {"header": {"typ": "at+jwt"}, "nonce": "n"}),
}


@pytest.mark.parametrize("kind", KINDS)
def test_only_access_tokens_are_accepted(provider, signers, kind):
    (server, iss), (status, fields) = provider, KINDS[kind]
    assert admin_status(server, signers["ES256"].sign(**{"scope": None, **fields}, iss=iss, groups=["ops"])) == status


def test_id_tokens_are_accepted_only_from_the_issuers_that_allow_them(fresh, signers, tmp_path):
    signer, keys = signers["ES256"], tmp_path / "keys.pem"
    keys.write_text(pem(signer.key))
    entry = {"audience": AUDIENCE, "keys": str(keys), "scope_map": ["admin=admin"]}
    entries = [{**entry, "issuer": "lenient", "accept_id_tokens": True}, {**entry, "issuer": "strict"}]
    server = fresh(
        "--jwt-issuer", "main", "--jwt-keys", str(keys), "--jwt-audience", AUDIENCE, "--jwt-accept-id-tokens",
        "--jwt-scope-map", "admin=admin", "--jwt-issuers", json.dumps(entries)).start()
    for iss, status in ("main", 200), ("lenient", 200), ("strict", 401):
        assert admin_status(server, signer.sign("admin", iss=iss, at_hash="aGFzaA", nonce="n")) == status
        assert admin_status(server, signer.sign("admin", iss=iss, typ="Refresh")) == 401


def test_each_issuer_has_its_own_keys_audience_and_scope_map(fresh, signers, tmp_path):
    staff, partner, backend = Signer("ES256", kid="1"), Signer("ES256", kid="1"), signers["PS256"]
    (tmp_path / "backend.pem").write_text(pem(backend.key))
    with contextlib.closing(Issuer(jwk(staff))) as first, contextlib.closing(Issuer(jwk(partner))) as second:
        entries = [
            {"issuer": second.url, "audience": ["partners"], "scope_map": ["Sales, EMEA=admin", "admin=admin"]},
            {"issuer": "backend", "audience": AUDIENCE, "keys": str(tmp_path / "backend.pem"),
             "scope_map": ["admin=admin"]}]
        server = fresh(
            "--jwt-issuer", first.url, "--jwt-audience", AUDIENCE, "--jwt-scope-map", "a=metrics:read Data Team=admin",
            "--jwt-issuers", json.dumps(entries)).start()
        staff_token = staff.sign(["Data Team"], iss=first.url, lasts=600)
        partner_token = partner.sign(["Sales, EMEA"], iss=second.url, aud="partners", lasts=600)
        backend_token = backend.sign("admin", iss="backend", lasts=600)
        until(lambda: {admin_status(server, token) for token in (staff_token, partner_token, backend_token)} == {200})

        # A new key under the old kid replaces the old key, and only that issuer's keys are fetched again.
        rotated, fetches = Signer("ES256", kid="1"), first.key_fetches
        second.keys = [jwk(rotated)]
        until(lambda: admin_status(server, rotated.sign("admin", iss=second.url, aud="partners")) == 200)
        assert admin_status(server, partner_token) == 401 and first.key_fetches == fetches

        assert admin_status(server, rotated.sign("admin", iss=first.url)) == 401
        assert admin_status(server, backend.sign("admin", iss=first.url)) == 401
        assert admin_status(server, staff.sign("admin", iss="unknown")) == 401
        assert admin_status(server, staff.sign("admin")) == 401
        assert admin_status(server, rotated.sign("admin", iss=second.url)) == 401
        assert admin_status(server, rotated.sign(["Data Team"], iss=second.url, aud="partners")) == 403
        metrics = call(server.port, "GET", "/metrics", None, bearer(staff_token))[2].decode()
        assert metrics.count("\nmillrace_jwt_keys_age_seconds ") == 1

        assert call(server.port, "PUT", "/v1/streams/orders", {}, bearer(backend_token))[0] == 201
        auditor = bearer(staff.sign("streams:read:_audit", iss=first.url))
        until(lambda: "jwt:backend#ada" in str(call(server.port, "GET", "/v1/streams/_audit/records", None, auditor)))

        (tmp_path / "backend.pem").write_text(pem(signers["ES384"].key))
        server.process.send_signal(signal.SIGHUP)
        until(lambda: admin_status(server, backend_token) == 401)
        assert admin_status(server, signers["ES384"].sign("admin", iss="backend")) == 200
        assert admin_status(server, staff_token) == 200


@pytest.mark.parametrize("override", [{"issuer": "another"}, {"jwks_uri": None}, {"jwks_uri": "keys"}])
def test_an_invalid_discovery_document_is_logged_and_retried(fresh, signers, override):
    signer = signers["ES256"]
    with contextlib.closing(Issuer(jwk(signer))) as issuer:
        issuer.overrides = override
        server = fresh("--jwt-issuer", issuer.url, "--jwt-audience", AUDIENCE, "--jwt-scope-map", "admin=admin").start()
        token = signer.sign("admin", iss=issuer.url, lasts=600)
        assert admin_status(server, token) == 401 and issuer.key_fetches == 0
        until(lambda: "discovery document" in server.log_text())
        issuer.overrides = {}
        until(lambda: admin_status(server, token) == 200)


ENTRY = {"issuer": "http://127.0.0.1:1", "audience": "streams"}


@pytest.mark.parametrize("entries", [
    {}, [{"audience": "streams"}], [{"issuer": ENTRY["issuer"]}], [{**ENTRY, "issuer": "not a URL"}], [ENTRY, ENTRY],
    [{**ENTRY, "scopes": []}], [{**ENTRY, "scope_map": ["ops=root"]}], [{**ENTRY, "keys": "missing.pem"}]])
def test_invalid_issuers_prevent_startup(tmp_path, entries):
    done = subprocess.run(
        [str(BINARY), "serve", "--data", str(tmp_path), "--listen", "127.0.0.1:0",
         "--jwt-issuers", json.dumps(entries)], capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 78 and "--jwt-issuers" in done.stderr, done

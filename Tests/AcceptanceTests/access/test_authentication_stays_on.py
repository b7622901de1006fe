"""A store keeps requiring authentication until a command turns that off, and an open server checks `Host`."""

import stat

import pytest

from support.backups import by_command
from support.cli import Cli
from support.data_files import data, tool
from support.offline import loopback_only
from support.responses import problem
from support.server import Server
from support.signers import AUDIENCE, Signer
from support.tokens import bearer

STREAMS = "/v1/streams"


class PublicServer(Server):
    """Listens on all addresses, as in the container image. Start it only inside `loopback_only`."""

    def command(self):
        return [word.replace("127.0.0.1:", "0.0.0.0:") for word in super().command()]


def restart(server, *arguments):
    server.kill()
    server.arguments = list(arguments)
    return server.start()


def create_token(server, name, headers=None):
    response = server.request("PUT", f"/v1/tokens/{name}", {"scopes": ["admin"]}, headers)
    assert response.status == 201, response
    return response.json["secret"]


def jwt_settings(directory, signer):
    (directory / "secret").write_text(signer.key)
    return ["--jwt-secret", str(directory / "secret"), "--jwt-audience", AUDIENCE]


def test_a_store_and_its_backup_stay_closed_without_the_jwt_settings(fresh, tmp_path):
    signer = Signer("HS256")
    token = signer.sign("ops", lasts=3600)
    settings = [*jwt_settings(tmp_path, signer), "--jwt-scope-map", "ops=admin"]
    server = fresh(*settings).start()
    backup = server.get("/v1/backup", headers=bearer(token))
    assert backup.status == 200, backup
    (tmp_path / "backup.tar").write_bytes(backup.body)

    for closed in (restart(server, "--insecure"), by_command(fresh, tmp_path / "backup.tar").start()):
        problem(closed.get(STREAMS), 401, "unauthenticated")
        assert closed.get(STREAMS, headers=bearer(token)).status == 401
        assert closed.request("PUT", "/v1/tokens/first", {"scopes": ["admin"]}).status == 401
        assert "millrace tokens create" in closed.log_text()
    assert restart(server, *settings).get(STREAMS, headers=bearer(token)).status == 200


def test_a_store_stays_closed_without_its_admin_token_file(fresh, tmp_path):
    secret = "s" * 40
    (tmp_path / "token").write_text(secret)
    server = fresh("--admin-token-file", str(tmp_path / "token")).start()
    create_token(server, "last", bearer(secret))
    rejected = server.request("DELETE", "/v1/tokens/last?disable_authentication=true", headers=bearer(secret))
    assert rejected.status in (400, 422), rejected
    assert server.request("DELETE", "/v1/tokens/last?force=true", headers=bearer(secret)).status == 204
    assert restart(server).get(STREAMS).status == 401


def test_only_an_explicit_request_for_the_last_token_turns_authentication_off(fresh, tmp_path):
    server = fresh().start()
    root = bearer(create_token(server, "root"))
    other = bearer(create_token(server, "other", root))
    assert server.request("DELETE", "/v1/tokens/other?disable_authentication=true", headers=root).status in (400, 422)
    assert server.request("DELETE", "/v1/tokens/other", headers=other).status == 204
    assert server.request("DELETE", "/v1/tokens/root?force=true", headers=root).status == 204
    assert server.get(STREAMS).status == 401
    assert restart(server).get(STREAMS).status == 401

    server.kill()
    created = tool("tokens", "create", "--data", data(server), "--scope", "admin", "--id", "rescue")
    assert created.returncode == 0, created
    cli = Cli(tmp_path, server.start(), MILLRACE_TOKEN=created.stdout.strip())
    cli.run("tokens", "delete", "rescue", "--disable-authentication")
    assert server.get(STREAMS).status == 200
    assert restart(server).get(STREAMS).status == 200


def test_a_jwt_gets_the_scope_admin_only_through_the_scope_map(fresh, tmp_path):
    signer = Signer("HS256")
    settings = jwt_settings(tmp_path, signer)
    headers = bearer(signer.sign("admin metrics:read", lasts=3600))
    server = fresh(*settings).start()
    assert [server.get(path, headers=headers).status for path in ("/v1/tokens", "/metrics")] == [403, 200]
    assert restart(server, *settings, "--jwt-scope-map", "admin=admin").get("/v1/tokens", headers=headers).status == 200


def test_the_first_token_is_created_once_on_a_public_address(tmp_path):
    with loopback_only(), PublicServer(tmp_path / "server", ["--create-first-token"]) as server:
        file = data(server) / "admin-token"
        secret = file.read_text().strip()
        assert stat.S_IMODE(file.stat().st_mode) == 0o600
        assert str(file) in server.log.read_text() and secret not in server.log.read_text()
        assert server.get(STREAMS).status == 401
        file.unlink()
        restart(server, "--create-first-token")
        tokens = server.get("/v1/tokens", headers=bearer(secret)).json["items"]
        assert (len(tokens), file.exists()) == (1, False)
        rejected = server.request("DELETE", "/v1/tokens/admin?disable_authentication=true", headers=bearer(secret))
        assert rejected.status in (400, 422), rejected


def test_no_first_token_is_created_on_loopback(fresh):
    server = fresh("--create-first-token").start()
    assert server.get(STREAMS).status == 200 and not (data(server) / "admin-token").exists()


@pytest.mark.parametrize("is_insecure", [False, True], ids=["loopback", "insecure"])
def test_a_server_without_authentication_accepts_only_allowed_hosts(fresh, is_insecure):
    """The names and addresses appear only in headers. Every request goes to the test's own server."""
    server = fresh("--allowed-hosts", "streams.test,*.example.test", *["--insecure"] * is_insecure).start()
    is_allowed = {
        "localhost:8420": True, "[::1]": True, "streams.test": True, "STREAMS.test:8420": True, "a.example.test": True,
        "192.0.2.7:8420": is_insecure, "other.test": False, "example.test": False, "badexample.test": False,
        "a.streams.test": False, "streams.test.other.test": False, "192.0.2.7.other.test": False}
    responses = {host: server.get(STREAMS, headers={"Host": host}) for host in is_allowed}
    assert {host: response.status == 200 for host, response in responses.items()} == is_allowed
    assert "allowed-hosts" in problem(responses["other.test"], 403, "foreign_host")["detail"]
    problem(server.get(STREAMS, headers={"Host": "streams.test", "Origin": "http://other.test"}), 403, "foreign_origin")
    root = bearer(create_token(server, "root"))
    assert server.get(STREAMS, headers={"Host": "other.test", **root}).status == 200

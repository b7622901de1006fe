"""Credentials from AWS roles: instance roles, container credentials and web identity, against mocks on loopback."""

from pathlib import Path

import pytest

from support.aws_roles import IDENTITY_PREFIX, SESSION_PREFIX, RoleService
from support.bucket_service import KEY_ID, SECRET, service
from support.buckets import Bucket, Call, Forward, Reply, s3_error
from support.cold_store import VALUES, Fresh, make_cold, problems, start_failure, values
from support.data_files import data, tool
from support.polling import until
from support.server import Server, free_port

SECRETS = (KEY_ID, SECRET, SESSION_PREFIX, IDENTITY_PREFIX)


def server_with(role: RoleService, fresh: Fresh, bucket: Bucket, **settings: object) -> Server:
    """Returns a server that uses the role. The bucket accepts only the session tokens that remain in `role.issued`."""

    def check_token(call: Call, forward: Forward) -> Reply:
        if call.headers.get("x-amz-security-token") not in role.issued:
            return s3_error(400, "ExpiredToken")
        # A real service does not know the token.
        reply = service().call(call.method, call.target, call.body)
        return Reply(reply.status, reply.body, {"etag": reply.headers.get("etag", "")})

    bucket.proxy.intercept = check_token
    settings = {"tier_credentials_file": None, "tier_instance_role": role.kind == "instance" or None, **settings}
    return fresh(*bucket.serve_flags(**settings), environment=role.environment)


def revoke(role: RoleService) -> None:
    role.issued[:] = ["revoked"] * len(role.issued)


def assert_no_secrets(text: str) -> None:
    assert not [secret for secret in SECRETS if secret in text], text


@pytest.mark.parametrize("kind", ["instance", "ecs", "eks", "web"])
def test_credentials_are_renewed_before_they_expire(fresh: Fresh, bucket: Bucket, tmp_path: Path, kind: str) -> None:
    with RoleService(kind, tmp_path) as role:
        role.lifetime_seconds = 2
        server = server_with(role, fresh, bucket, log_level="trace").start()
        role.rotate_identity()
        count = len(role.issued) + 1
        until(lambda: len(role.issued) > count, "the server renews although no token was rejected", interval=0.05)
        server.create("events")
        until(
            lambda: any(call.headers["x-amz-security-token"] in role.issued[count:] for call in bucket.proxy.requests),
            "the bucket receives a renewed token", interval=0.05)
        assert server.stop() == 0
        assert_no_secrets(server.log.read_text())


def test_a_rejected_token_is_replaced_once_without_failing_a_read(fresh: Fresh, bucket: Bucket, tmp_path: Path) -> None:
    with RoleService("eks", tmp_path) as role:
        server = server_with(role, fresh, bucket, tier_cache_size=0).start()
        make_cold(server)
        assert role.requests == 1
        revoke(role)
        assert values(server) == VALUES
        assert role.requests == 2


def test_a_failed_renewal_is_logged_and_keeps_the_credentials(fresh: Fresh, bucket: Bucket, tmp_path: Path) -> None:
    with RoleService("web", tmp_path) as role:
        role.lifetime_seconds = 2
        server = server_with(role, fresh, bucket, tier_cache_size=0).start()
        role.fault = Reply(503, IDENTITY_PREFIX.encode())
        until(lambda: "credentials were not renewed" in server.log.read_text(), "the failure is logged", interval=0.05)
        make_cold(server)
        assert values(server) == VALUES
        revoke(role)
        response = server.read("events")
        assert response.status == 503 and f"cannot get credentials from STS at {role.url}" in response.body.decode()
        assert server.log.read_text().count("credentials were not renewed") == 1
        role.fault = None
        until(lambda: server.read("events").status == 200, "cold reads work again", interval=0.05)
        assert_no_secrets(server.log.read_text() + problems(server) + response.body.decode())


def test_an_offline_command_uses_the_instance_role(
        fresh: Fresh, bucket: Bucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with RoleService("instance", tmp_path) as role:
        server = server_with(role, fresh, bucket).start()
        make_cold(server)
        assert server.stop() == 0
        for name, value in role.environment.items():
            monkeypatch.setenv(name, value)
        flags = ["--tier-url", bucket.url, "--tier-endpoint", bucket.endpoint, "--tier-instance-role"]
        done = tool("verify", data(server), *flags)
        assert done.returncode == 0 and len(role.issued) == 2, done


def test_no_role_is_contacted_unless_it_is_configured(fresh: Fresh, bucket: Bucket, tmp_path: Path) -> None:
    with RoleService("instance", tmp_path) as role:
        server = fresh(*bucket.serve_flags(tier_credentials_file=None), environment=role.environment)
        assert "On EC2, set --tier-instance-role" in start_failure(server)
        assert role.requests == 0
    with RoleService("web", tmp_path) as role:
        keys = {"AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET}
        fresh(*bucket.serve_flags(tier_credentials_file=None), environment=role.environment | keys).start()
        assert role.requests == 0


def test_the_first_start_names_the_cause_without_secrets(fresh: Fresh, bucket: Bucket, tmp_path: Path) -> None:
    denied = f"<Error><Code>AccessDenied</Code><Message>{IDENTITY_PREFIX}</Message></Error>".encode()
    cases: list[tuple[str, Reply | None, dict[str, str], str]] = [
        ("instance", Reply(404), {}, "(HTTP 404); check that the instance has a role"),
        ("instance", None, {"AWS_EC2_METADATA_DISABLED": "true"}, "forbids --tier-instance-role"),
        ("instance", None, {"AWS_EC2_METADATA_SERVICE_ENDPOINT": f"http://127.0.0.1:{free_port()}"}, "allow two hops"),
        ("instance", None, {"MILLRACE_TIER_CREDENTIALS_FILE": str(bucket.credentials_file)}, "conflicts with"),
        ("ecs", Reply(200, b'{"Code": "AssumeRoleUnauthorizedAccess"}'), {}, "reports AssumeRoleUnauthorizedAccess"),
        ("ecs", Reply(200, f'{{"SecretAccessKey": "{SECRET}"'.encode()), {}, "the response lacks AccessKeyId"),
        # libcurl resolves every name under .localhost to loopback.
        ("ecs", None, {"AWS_CONTAINER_CREDENTIALS_FULL_URI": "http://agent.localhost:{port}/"}, "must use https"),
        ("eks", None, {"AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": str(tmp_path / "absent")}, "FILE: No such file"),
        ("web", Reply(403, denied), {}, "(HTTP 403 AccessDenied); check AWS_ROLE_ARN"),
        ("web", None, {"AWS_ROLE_ARN": ""}, "also requires AWS_ROLE_ARN"),
    ]
    for kind, fault, variables, message in cases:
        with RoleService(kind, tmp_path) as role:
            role.fault = fault
            server = server_with(role, fresh, bucket)
            server.environment |= {name: value.format(port=role.server_port) for name, value in variables.items()}
            text = start_failure(server)
            assert message in text
            assert_no_secrets(text)
    assert not bucket.proxy.requests

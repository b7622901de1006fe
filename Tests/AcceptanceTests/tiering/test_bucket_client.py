"""The S3 client: signatures, credentials, retries, and the causes that the startup check names."""

import base64
import collections
import hashlib
import json
import random
import re
import ssl
import struct
import subprocess
from pathlib import Path
from urllib.parse import quote

import pytest

from support.bucket_service import BUCKET, KEY_ID, KIND, SECRET, expected_signature, service
from support.buckets import Bucket, Call, Forward, Reply, s3_error
from support.cold_store import VALUES, Fresh, make_cold, problems, start_failure, values
from support.polling import until
from support.server import PATIENCE, drawn_seed, free_port
from support.shims import compiled

NO_VARIABLES = {"AWS_ACCESS_KEY_ID": "", "AWS_SHARED_CREDENTIALS_FILE": ""}


def assert_signed(call: Call, region: str = "us-east-1") -> None:
    found = re.fullmatch(
        rf"AWS4-HMAC-SHA256 Credential={KEY_ID}/\d{{8}}/{region}/s3/aws4_request, SignedHeaders=(.*), Signature=(.*)",
        call.headers["authorization"])
    assert found
    signed = {name: call.headers[name] for name in found[1].split(";")}
    assert all(name in signed for name in call.headers if name.startswith(("x-amz-", "content-md5")))
    assert found[2] == expected_signature(call.method, call.target, signed, region)


def resign(call: Call, forward: Forward) -> Reply:
    """Forwards a request with valid credentials, and without its Range header."""
    reply = service().call(call.method, call.target, call.body)
    reply.headers = {name: value for name, value in reply.headers.items() if name in ("etag", "content-type")}
    return reply


def test_requests_are_signed_and_checksummed_over_reused_connections(fresh: Fresh) -> None:
    with Bucket("/a b+c=d&e<f>'é%41~*") as bucket:
        server = fresh(*bucket.serve_flags()).start()
        make_cold(server)
        assert values(server) == VALUES
        until(lambda: not bucket.names("/checks/"), "the check has deleted its object", interval=0.05)
        calls = list(bucket.proxy.requests)
        assert {call.method for call in calls} == {"GET", "PUT", "DELETE"}
        for call in calls:
            assert_signed(call)
            if call.method == "PUT" and "/shards/" in call.name:
                assert base64.b64decode(call.headers["content-md5"]) == hashlib.md5(bucket.get(call.name)).digest()
        assert len({call.client_port for call in calls}) < len(calls) / 2
        assert b'{"n"' in b"".join(bucket.decompressed("/shards/").values())


def test_aws_variables_and_virtual_addressing_work_and_workers_inherit_nothing(fresh: Fresh, bucket: Bucket) -> None:
    token, authority = "session/token+1==", f"localhost:{bucket.proxy.server_port}"

    def to_path_style(call: Call, forward: Forward) -> Reply:
        assert_signed(call, "eu-west-3")
        assert (call.headers["host"], call.headers["x-amz-security-token"]) == (f"{BUCKET}.{authority}", token)
        call.target = f"/{BUCKET}{call.target}"
        return resign(call, forward)

    bucket.proxy.intercept = to_path_style
    environment = {
        "AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET + "\n", "AWS_SESSION_TOKEN": token,
        "AWS_REGION": "eu-west-3", "AWS_ENDPOINT_URL_S3": f"http://{authority}"}
    flags = bucket.serve_flags(
        tier_endpoint=None, tier_region=None, tier_credentials_file=None, tier_addressing="virtual", log_level="trace")
    server = fresh(*flags, environment=environment).start()
    assert len(bucket.names("/marker")) == 1
    assert server.request("POST", "/v1/sql", {"sql": "SELECT 1"}).status == 200
    tasks = Path(f"/proc/{server.process.pid}/task")
    workers = [child for path in tasks.glob("*/children") for child in path.read_text().split()]
    assert workers
    printed = subprocess.run(
        [*server.command(), "--print-config"], env=environment, capture_output=True, text=True, timeout=PATIENCE).stdout
    assert json.loads(printed)["tier_url"] == bucket.url
    for text in [printed, server.log.read_text(), *(Path(f"/proc/{child}/environ").read_text() for child in workers)]:
        assert SECRET not in text and token not in text


def test_the_credentials_file_is_reloaded_in_either_format(fresh: Fresh, bucket: Bucket) -> None:
    server = fresh(*bucket.serve_flags(), environment={"AWS_PROFILE": "tier"})
    assert "has no profile [tier]" in start_failure(server)
    bucket.credentials_file.write_text(
        f"\ufeff[tier]\r\n# aws_session_token=x\r\naws_access_key_id={KEY_ID}\r\naws_secret_access_key = {SECRET} \r\n"
        "[default]\r\naws_access_key_id=other\r\n")
    server.start().kill()
    assert_signed(bucket.proxy.requests[0])
    bucket.proxy.intercept = lambda call, forward: (
        resign(call, forward) if call.headers.get("x-amz-security-token") == "new" else s3_error(400, "ExpiredToken"))
    server.start()
    bucket.credentials_file.write_text('{"SecretAccessKey": "' + SECRET)
    until(lambda: "could not be reloaded: the file is not valid JSON" in problems(server), "the file is reported",
          interval=0.05)
    assert SECRET not in problems(server) + server.log.read_text()
    bucket.credentials_file.write_text(
        json.dumps({"Version": 1, "AccessKeyId": KEY_ID, "SecretAccessKey": SECRET, "SessionToken": "new"}))
    until(lambda: "the bucket check has passed" in server.log.read_text(), "the new token is used", interval=0.05)


def test_invalid_settings_are_rejected_before_anything_is_created(fresh: Fresh, bucket: Bucket) -> None:
    cases: list[tuple[dict[str, object], str]] = [
        ({"tier_url": f"s3://{KEY_ID}:{SECRET}@bucket"}, "not a valid bucket URL"),
        ({"tier_url": "s3://bucket/a/../b"}, "not a valid bucket URL"),
        ({"tier_url": "s3://"}, "not a valid bucket URL"),
        ({"tier_url": None}, "also requires --tier-url"),
        ({"tier_endpoint": f"{bucket.endpoint}/{BUCKET}"}, "not a valid endpoint URL"),
        ({"tier_region": "eu west"}, "not a valid region"),
        ({"tier_addressing": "virtual"}, "does not work with an IP address"),
        ({"tier_credentials_file": None}, "AWS_ACCESS_KEY_ID is not set"),
        ({"tier_credentials_file": f"{bucket.credentials_file}.absent"}, "No such file"),
        ({"tier_ca_file": bucket.credentials_file}, "--tier-ca-file"),
        ({"tier_key_file": None}, "--tier-key-file"),
    ]
    for settings, message in cases:
        server = fresh(*bucket.serve_flags(**settings), environment=NO_VARIABLES)
        assert message in start_failure(server)
        assert not (server.directory / "data").exists()
    assert not bucket.proxy.requests


def test_the_first_start_fails_and_names_the_cause(fresh: Fresh, bucket: Bucket) -> None:
    denied, page = s3_error(403, "AccessDenied"), Reply(200, b"<html>Welcome</html>", {"content-type": "text/html"})
    empty = b"<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>"
    cases = [
        ("LIST", Reply(301, headers={"x-amz-bucket-region": "eu-north-1"}), "set --tier-region eu-north-1"),
        ("LIST", s3_error(400, "AuthorizationHeaderMalformed", "<Region>sa-east-1</Region>"), "region sa-east-1"),
        ("LIST", s3_error(403, "SecondLevelDomainForbidden"), "set --tier-addressing virtual"),
        ("LIST", s3_error(403, "InvalidAccessKeyId"), "unknown access key ID; check --tier-credentials-file"),
        ("LIST", s3_error(403, "SignatureDoesNotMatch"), "wrong secret key"),
        ("LIST", s3_error(403, "RequestTimeTooSkewed"), "synchronize the clocks"),
        ("LIST", s3_error(400, "Odd", f"<Message>{KEY_ID} &amp;\n&#x41;</Message>"), '"**** & A" (HTTP 400 Odd)'),
        ("LIST", Reply(404, b"Not found"), "not from S3; check --tier-endpoint"),
        ("LIST", Reply(200, empty), "does not list an object that was just written"),
        ("LIST", denied, "allow s3:ListBucket"),
        ("PUT", page, "does not confirm the upload"),
        ("PUT", denied, "allow s3:PutObject"),
        ("GET", Reply(200, b"x" * 100), "other bytes than were written"),
        ("GET", denied, "allow s3:GetObject"),
        ("DELETE", denied, "allow s3:DeleteObject"),
    ]
    server = fresh(*bucket.serve_flags())
    for operation, reply, message in cases:
        def fail(call: Call, forward: Forward, operation: str = operation, reply: Reply = reply) -> Reply:
            return reply if (call.method if call.name else "LIST") == operation else forward()

        assert not bucket.names() + bucket.names("/checks/")
        bucket.proxy.intercept = fail
        assert message in start_failure(server)
    bucket.proxy.heal()
    server.arguments = bucket.serve_flags(tier_endpoint=f"http://127.0.0.1:{free_port()}")
    assert "(could not connect to 127.0.0.1); check the network and --tier-endpoint" in start_failure(server)
    server.arguments = bucket.serve_flags(tier_url="s3://absent-bucket")
    assert "the bucket does not exist" in start_failure(server)
    server.arguments = bucket.serve_flags()
    server.start()


@pytest.mark.skipif(KIND == "moto", reason="runs only in `make tier-test`")
def test_the_rejections_of_a_real_service_are_explained(fresh: Fresh, bucket: Bucket, tmp_path: Path) -> None:
    def failure(environment: dict[str, str], **settings: object) -> str:
        valid = {"AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET}
        flags = bucket.serve_flags(tier_credentials_file=None, **settings)
        return start_failure(fresh(*flags, environment=valid | environment))

    assert "unknown access key ID" in failure({"AWS_ACCESS_KEY_ID": "unknown"})
    assert "wrong secret key" in failure({"AWS_SECRET_ACCESS_KEY": "incorrect"})
    assert "--tier-addressing path" in failure(
        {}, tier_addressing="virtual", tier_endpoint=f"http://localhost:{bucket.proxy.server_port}")
    (tmp_path / "offset").write_bytes(struct.pack("q", -3600))
    assert "synchronize the clocks" in failure(
        {"LD_PRELOAD": str(compiled("stepped_clock", tmp_path)), "STEPPED_CLOCK_FILE": str(tmp_path / "offset")})
    if KIND == "minio":
        assert "set --tier-region us-east-1" in failure({}, tier_region="eu-west-1")

    def corrupt_upload(call: Call, forward: Forward) -> Reply:
        call.body = call.body[::-1]
        return forward()

    bucket.proxy.intercept = corrupt_upload
    assert "BadDigest" in failure({})


def test_a_private_ca_must_be_configured(fresh: Fresh, tmp_path: Path) -> None:
    certificate, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    subprocess.run(
        ["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=bucket", "-addext",
         "subjectAltName=IP:127.0.0.1", "-keyout", key, "-out", certificate], check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    with Bucket(tls=context) as bucket:
        text = start_failure(fresh(*bucket.serve_flags()))
        assert "--tier-ca-file" in text and "webhook" not in text
        fresh(*bucket.serve_flags(tier_ca_file=certificate)).start()
        assert len(bucket.names("/marker")) == 1


def test_https_for_a_plain_endpoint_suggests_http(fresh: Fresh, bucket: Bucket) -> None:
    endpoint = f"https://127.0.0.1:{fresh().start().port}"
    assert "use http://" in start_failure(fresh(*bucket.serve_flags(tier_endpoint=endpoint)))


def test_random_transient_faults_and_paged_listings_are_invisible_to_readers(fresh: Fresh, bucket: Bucket) -> None:
    chance = random.Random(drawn_seed())
    attempts: collections.Counter[tuple[str, str, str]] = collections.Counter()

    def fail_once(call: Call, forward: Forward) -> Reply | None:
        request = (call.method, call.target, call.headers.get("range", ""))
        attempts[request] += 1
        if not call.name:
            assert_signed(call)
            query = sorted({**call.query, "max-keys": "1"}.items())
            call.target = f"/{BUCKET}?" + "&".join(f"{name}={quote(value, safe='')}" for name, value in query)
        if attempts[request] > 1:
            return forward() if call.name and chance.random() < 0.5 else resign(call, forward)
        faults = [
            None, s3_error(503, "SlowDown"), Reply(429), Reply(502), s3_error(200, "InternalError"),
            s3_error(400, "RequestTimeout"), Reply(200, b"<html>Maintenance</html>", {"content-type": "text/html"}),
            Reply(200, b"short", {"content-length": "100", "connection": "close"}),
            Reply(206, b"x", {"content-range": "bytes 999999-999999/1000000"})]
        if not call.name and chance.random() < 0.5:
            listing = resign(call, forward).body.rstrip()
            return Reply(200, listing[:chance.randrange(len(listing))])
        return chance.choice(faults)

    bucket.proxy.intercept = fail_once
    server = fresh(*bucket.serve_flags()).start()
    make_cold(server)
    assert server.stop() == 0
    assert values(server.start()) == VALUES
    assert any("continuation-token" in call.query for call in bucket.proxy.requests)


def test_stalled_uploads_block_neither_reads_nor_shutdown(fresh: Fresh, bucket: Bucket) -> None:
    server = fresh(*bucket.serve_flags()).start()
    make_cold(server)
    assert server.stop() == 0
    bucket.proxy.hang()
    hold = bucket.proxy.intercept
    bucket.proxy.intercept = lambda call, forward: hold(call, forward) if call.method == "PUT" else forward()
    bucket.proxy.requests.clear()
    server.start().create("busy", {"shards": 16, "tier": {"local": "0s"}})
    for shard in range(16):
        assert server.append("busy", {}, shard=shard).status == 200
    until(
        lambda: any(call.method == "PUT" and "/shards/" in call.name for call in bucket.proxy.requests), "uploads hang",
          interval=0.05)
    assert values(server) == VALUES
    # A server that waited for the uploads would reach its own timeout and exit with 1.
    assert server.stop() == 0


def test_a_cold_read_from_a_hanging_bucket_times_out(fresh: Fresh, bucket: Bucket) -> None:
    server = fresh(*bucket.serve_flags()).start()
    make_cold(server)
    assert server.stop() == 0
    bucket.proxy.hang()
    response = server.start().read("events")
    assert response.status == 503 and b"timed out" in response.body, response
    bucket.proxy.heal()
    until(lambda: server.read("events").status == 200, "cold reads work again", interval=0.05)
    assert values(server) == VALUES

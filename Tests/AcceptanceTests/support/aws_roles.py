"""A mock on loopback of the AWS services that issue a role's credentials: IMDSv2, the container agents and STS."""

import datetime
import http.server
import json
import threading
import urllib.parse
from pathlib import Path
from typing import Self

from support.bucket_service import KEY_ID, SECRET, Reply

ROLE_ARN = "arn:aws:iam::123456789012:role/history"
ROLES_PATH = "/latest/meta-data/iam/security-credentials/"
SESSION_PREFIX = "role-session/+="
IDENTITY_PREFIX = "identity.token+&="


class RoleService(http.server.ThreadingHTTPServer):
    """Issues the test bucket's key with a new session token each time. `kind` is instance, ecs, eks or web."""

    def __init__(self, kind: str, folder: Path) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.kind = kind
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.lifetime_seconds = 3600
        self.fault: Reply | None = None
        self.requests = 0
        self.issued: list[str] = []
        self.identity = IDENTITY_PREFIX
        """The token that the client must present."""
        self.token_file = folder / "identity-token"
        self.token_file.write_text(self.identity + "\n")

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    @property
    def environment(self) -> dict[str, str]:
        """The variables that AWS would set. All endpoints point to this mock, and static keys are unset."""
        endpoints = {
            "AWS_EC2_METADATA_SERVICE_ENDPOINT": self.url + "/", "AWS_EC2_METADATA_DISABLED": "",
            "AWS_ENDPOINT_URL_STS": self.url, "AWS_ACCESS_KEY_ID": "", "AWS_SHARED_CREDENTIALS_FILE": ""}
        container = {"AWS_CONTAINER_CREDENTIALS_FULL_URI": self.url + "/v1/credentials"}
        return endpoints | {
            "instance": {},
            "ecs": container | {"AWS_CONTAINER_AUTHORIZATION_TOKEN": self.identity},
            "eks": container | {"AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": str(self.token_file)},
            "web": {"AWS_WEB_IDENTITY_TOKEN_FILE": str(self.token_file), "AWS_ROLE_ARN": ROLE_ARN},
        }[self.kind]

    def rotate_identity(self) -> None:
        """Replaces the token file atomically, as Kubernetes does. A token in a variable cannot change."""
        if self.kind != "ecs":
            self.identity += "next"
            staged = self.token_file.with_suffix(".new")
            staged.write_text(self.identity)
            staged.rename(self.token_file)

    def respond(self, method: str, path: str, headers: dict[str, str], body: str) -> Reply:
        self.requests += 1
        if self.fault:
            return self.fault
        if self.kind == "web":
            expected = {
                "Action": "AssumeRoleWithWebIdentity", "Version": "2011-06-15", "RoleArn": ROLE_ARN,
                "RoleSessionName": "millrace", "WebIdentityToken": self.identity}
            is_form = method == "POST" and headers.get("content-type") == "application/x-www-form-urlencoded"
            if not is_form or dict(urllib.parse.parse_qsl(body)) != expected:
                return Reply(400)
            fields = "".join(f"<{name}>{value}</{name}>" for name, value in self._issue("SessionToken").items())
            return Reply(200, f"<Response><Credentials>{fields}</Credentials></Response>".encode())
        if self.kind == "instance":
            if (method, path) == ("PUT", "/latest/api/token") and "x-aws-ec2-metadata-token-ttl-seconds" in headers:
                return Reply(200, self.identity.encode())
            is_allowed = headers.get("x-aws-ec2-metadata-token") == self.identity
            if is_allowed and path == ROLES_PATH:
                return Reply(200, b"history@shop\n")
            is_allowed &= path == ROLES_PATH + "history@shop"
        else:
            is_allowed = path == "/v1/credentials" and headers.get("authorization") == self.identity
        if method != "GET" or not is_allowed:
            return Reply(401)
        code = {"Code": "Success"} if self.kind == "instance" else {}
        return Reply(200, json.dumps(code | self._issue("Token")).encode())

    def _issue(self, token_name: str) -> dict[str, str]:
        expiration = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=self.lifetime_seconds)
        self.issued.append(f"{SESSION_PREFIX}{len(self.issued)}")
        return {
            "AccessKeyId": KEY_ID, "SecretAccessKey": SECRET, token_name: self.issued[-1],
            "Expiration": expiration.strftime("%Y-%m-%dT%H:%M:%SZ")}


class _Handler(http.server.BaseHTTPRequestHandler):
    server: RoleService

    def respond(self) -> None:
        headers = {name.lower(): value for name, value in self.headers.items()}
        body = self.rfile.read(int(headers.get("content-length", 0))).decode()
        reply = self.server.respond(self.command, self.path, headers, body)
        self.send_response_only(reply.status)
        self.send_header("content-length", str(len(reply.body)))
        self.end_headers()
        self.wfile.write(reply.body)

    do_GET = do_POST = do_PUT = respond

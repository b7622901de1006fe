"""NATS' decentralized authentication as `nsc` sets it up: an operator, accounts and a user's .creds file, by openssl.

Each has an Ed25519 key, whose public half is its name, and a token that the one above it has signed. See
https://docs.nats.io/running-a-nats-service/configuration/securing_nats/auth_intro/jwt
"""

from __future__ import annotations

import base64
import binascii
import json
import pathlib
import time
from typing import Any

from support.certificates import openssl

SYNC_QUESTION = "$SYS.REQ.SERVER.PING.JSZ"
PREFIXES = {"operator": 14 << 3, "account": 0, "user": 20 << 3}
SEED = 18 << 3
LIMITS = {name: -1 for name in ("subs", "data", "payload", "imports", "exports", "conn", "leaf")}
JETSTREAM = {name: -1 for name in ("mem_storage", "disk_storage", "streams", "consumer")}


def encoded(content: bytes) -> str:
    """With a checksum, as NATS writes keys."""
    checksum = binascii.crc_hqx(content, 0).to_bytes(2, "little")
    return base64.b32encode(content + checksum).decode().rstrip("=")


class Identity:
    """An operator, account or user."""

    def __init__(self, folder: pathlib.Path, kind: str, name: str) -> None:
        self.kind, self.name, self.key = kind, name, folder / f"{name}.key"
        openssl("genpkey", "-algorithm", "ed25519", "-out", self.key)
        prefix = PREFIXES[kind]
        public = openssl("pkey", "-in", self.key, "-pubout", "-outform", "DER")[-32:]
        secret = openssl("pkey", "-in", self.key, "-outform", "DER")[-32:]
        self.public = encoded(bytes([prefix]) + public)
        self.seed = encoded(bytes([SEED | prefix >> 5, (prefix & 31) << 3]) + secret)

    def token(self, signer: Identity, seconds: int | None = None, **claims: Any) -> str:
        """What `signer` says of this one; for so many seconds from now, or for good."""
        now = int(time.time())
        body = {"jti": self.name, "iat": now, "iss": signer.public, "name": self.name, "sub": self.public,
                "nats": {**claims, "type": self.kind, "version": 2}}
        if seconds is not None:
            body["exp"] = now + seconds
        parts = [base64.urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=")
                 for part in ({"typ": "JWT", "alg": "ed25519-nkey"}, body)]
        signed = self.key.with_suffix(".signed")
        signed.write_text(".".join(parts))
        signature = openssl("pkeyutl", "-sign", "-rawin", "-inkey", signer.key, "-in", signed)
        return ".".join([*parts, base64.urlsafe_b64encode(signature).decode().rstrip("=")])


class Authority:
    """An operator with an account for Millrace, which may ask the servers whether they sync."""

    def __init__(self, folder: pathlib.Path) -> None:
        self.folder = folder
        self.operator = Identity(folder, "operator", "operator")
        self.system, self.account = (Identity(folder, "account", name) for name in ("SYS", "MILLRACE"))
        self.users: dict[str, Identity] = {}

    def configuration(self, *revoked: str) -> str:
        """Of each server; it lets these users in no more."""
        until = {self.users[name].public: int(time.time()) + 3600 for name in revoked}
        question = {"name": "sync", "subject": SYNC_QUESTION, "type": "service"}
        accounts = {
            self.system: {"exports": [{**question, "response_type": "Stream"}], "limits": LIMITS},
            self.account: {
                "imports": [{**question, "account": self.system.public}], "limits": LIMITS | JETSTREAM,
                "revocations": until}}
        tokens = "\n".join(
            f"  {one.public}: {one.token(self.operator, **claims)}" for one, claims in accounts.items())
        return f"""
operator: {self.operator.token(self.operator, system_account=self.system.public)}
system_account: {self.system.public}
resolver: MEMORY
resolver_preload {{
{tokens}
}}
"""

    def credentials(self, name: str, seconds: int | None = None) -> pathlib.Path:
        """A new user's file."""
        user = self.users[name] = Identity(self.folder, "user", name)
        file = self.folder / f"{name}.creds"
        token = user.token(self.account, seconds, pub={}, sub={}, subs=-1, data=-1, payload=-1)
        file.write_text(
            f"-----BEGIN NATS USER JWT-----\n{token}\n------END NATS USER JWT------\n\n"
            f"-----BEGIN USER NKEY SEED-----\n{user.seed}\n------END USER NKEY SEED------\n")
        return file

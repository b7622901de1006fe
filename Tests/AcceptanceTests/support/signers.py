"""Who signs tokens beside Millrace: keys, tokens as a library makes them, and an identity provider on loopback."""

import base64
import contextlib
import http.server
import json
import ssl
import threading
import time

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

AUDIENCE = "https://streams.example"


def make_key(algorithm):
    """A new private key, or a secret."""
    if algorithm == "HS256":
        return base64.b64encode(ed25519.Ed25519PrivateKey.generate().private_bytes_raw() * 2).decode()
    if algorithm.startswith("ES"):
        curve = {"ES256": ec.SECP256R1, "ES384": ec.SECP384R1, "ES512": ec.SECP521R1}[algorithm]
        return ec.generate_private_key(curve())
    if algorithm == "EdDSA":
        return ed25519.Ed25519PrivateKey.generate()
    return rsa.generate_private_key(65537, 2048)


def pem(key):
    """The public half, as in a file."""
    return key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()


def encode(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def public_jwk(key, algorithm, kid, **fields):
    kind = jwt.get_algorithm_by_name(algorithm)
    return {**json.loads(kind.to_jwk(key.public_key())), "kid": kid, "use": "sig", **fields}


def claims(scope="streams:read:orders", lasts=60, **others):
    """A minute of something; a claim that is None is left out."""
    now = int(time.time())
    all_claims = {"aud": AUDIENCE, "sub": "ada", "scope": scope, "iat": now, "exp": now + lasts, **others}
    return {name: value for name, value in all_claims.items() if value is not None}


class Signer:
    """A key, and what it signs."""

    def __init__(self, algorithm, key=None, kid=None):
        self.algorithm, self.key, self.kid = algorithm, key or make_key(algorithm), kid

    def sign(self, scope="streams:read:orders", header=None, **others):
        return self.sign_claims(claims(scope, **others), header)

    def sign_claims(self, what, header=None):
        header = {**({"kid": self.kid} if self.kid else {}), **(header or {})}
        return jwt.encode(what, self.key, self.algorithm, headers=header)


class Provider:
    """Shows keys at a URL of loopback, and counts who asks. `certificate`: its key and certificate, for https."""

    def __init__(self, *signers, certificate=None):
        self.signers, self.asked, self.answer = list(signers), 0, None
        self.may_answer = threading.Event()
        self.may_answer.set()
        provider = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                provider.asked += 1
                provider.may_answer.wait(60)
                status, headers, body = provider.answer or (200, {}, provider.document())
                self.send_response(status)
                for name, value in {"Content-Type": "application/json", **headers}.items():
                    self.send_header(name, value)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                with contextlib.suppress(OSError):
                    self.wfile.write(body)

            def log_message(self, *_):
                pass

        self._server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._server.daemon_threads = True
        self.url = f"http{'s' if certificate else ''}://localhost:{self._server.server_address[1]}/keys"
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate[1], certificate[0])
            self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def document(self):
        keys = [public_jwk(one.key, one.algorithm, one.kid) for one in self.signers]
        return json.dumps({"keys": keys}).encode()

    def close(self):
        self.may_answer.set()
        self._server.shutdown()
        self._server.server_close()

"""Webhook receivers that use TLS, and their certificates."""

import contextlib
import datetime
import ssl

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from support.receiver import Receiver


class Identity:
    """A certificate and its key. Without an issuer, it is a CA."""

    def __init__(self, name, issuer=None, days=1):
        self.private = ec.generate_private_key(ec.SECP256R1())
        self.name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
        now = datetime.datetime.now(datetime.UTC)
        certificate = x509.CertificateBuilder(
            (issuer or self).name, self.name, self.private.public_key(), x509.random_serial_number(),
            now - datetime.timedelta(9), now + datetime.timedelta(days),
        ).add_extension(x509.BasicConstraints(issuer is None, None), True).add_extension(
            x509.SubjectAlternativeName([x509.DNSName(name)]), False).sign((issuer or self).private, hashes.SHA256())
        self.certificate = certificate.public_bytes(serialization.Encoding.PEM).decode()
        self.key = self.exported(serialization.NoEncryption())
        self.tls = {"certificate": self.certificate, "key": self.key}

    def exported(self, encryption):
        return self.private.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption).decode()


CA = Identity("ca")


@contextlib.contextmanager
def tls_receiver(directory, identity, clients=None):
    """Yields the URL of an endpoint that responds with the name in the client's certificate."""
    def respond(post):
        peer = post.handler.connection.getpeercert()
        return 200, {}, peer["subject"][0][0][1].encode() if peer else b"anonymous"

    (directory / "server.pem").write_text(identity.certificate + identity.key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "server.pem")
    context.load_verify_locations(cadata=CA.certificate)
    context.verify_mode = clients or ssl.CERT_OPTIONAL
    with Receiver(respond) as receiver:
        accept = receiver._server.get_request

        def get_request():
            connection, address = accept()
            # The duplicate delays the close, so that a reset cannot overtake the TLS alert.
            sockets.enter_context(connection.dup())
            return context.wrap_socket(connection, server_side=True), address

        receiver._server.get_request = get_request
        with contextlib.ExitStack() as sockets:
            yield f"https://localhost:{receiver.port}/hook"

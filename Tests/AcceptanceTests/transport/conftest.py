"""Servers for the transport tests. Each file has its own, because a transport fault can leave a server unusable."""

import ssl
import subprocess
from collections.abc import Callable, Iterator

import pytest

from support.server import Server


@pytest.fixture(scope="session")
def new_server(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Server]:
    """Creates a `cleartext` or `tls` server that has not been started."""
    directory = tmp_path_factory.mktemp("transport-tls")
    certificate, key = str(directory / "cert.pem"), str(directory / "key.pem")
    subprocess.run(
        ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2",
         "-subj", "/CN=localhost", "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", key, "-out", certificate],
        check=True, capture_output=True)

    def create(security: str) -> Server:
        if security == "cleartext":
            return Server()
        return Server(
            arguments=["--tls-cert", certificate, "--tls-key", key], tls=ssl.create_default_context(cafile=certificate))

    return create


@pytest.fixture(scope="module", params=["cleartext", "tls"])
def target(request: pytest.FixtureRequest, new_server: Callable[[str], Server]) -> Iterator[Server]:
    """A running server, once without and once with TLS."""
    with new_server(request.param) as server:
        yield server
        assert server.alive, server.log_text()

"""Webhooks cope with early HTTP/2 responses, retired connections, slow tunnels and CA bundles."""

import contextlib
import socket
import socketserver
import ssl
import threading

import h2.config
import h2.connection
import h2.events
import pytest

from support.polling import until
from support.receiver import Hook
from tls_receivers import CA, Identity, tls_receiver


@contextlib.contextmanager
def http2_endpoint(directory, on_event):
    identity = Identity("localhost", CA)
    (directory / "server.pem").write_text(identity.certificate + identity.key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "server.pem")
    context.set_alpn_protocols(["h2"])

    def serve(plain, *_):
        with contextlib.suppress(OSError, h2.exceptions.ProtocolError), context.wrap_socket(plain, True) as secure:
            connection = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False))
            connection.initiate_connection()
            while data := secure.recv(65536):
                for event in connection.receive_data(data):
                    on_event(connection, event)
                secure.sendall(connection.data_to_send())

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), serve) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        yield f"https://localhost:{server.server_address[1]}/"
        server.shutdown()


@pytest.mark.parametrize("status, body, is_complete", [(204, b"", True), (200, b"ok", True), (200, b"o", False)])
def test_a_response_before_the_end_of_the_request_counts_if_it_is_complete(hook, tmp_path, status, body, is_complete):
    def on_event(connection, event):
        if isinstance(event, h2.events.RequestReceived):
            connection.send_headers(event.stream_id, [(":status", str(status))], end_stream=not body)
            if body:
                connection.send_data(event.stream_id, body, end_stream=is_complete)
            connection.reset_stream(event.stream_id, 0 if is_complete else 2)

    with http2_endpoint(tmp_path, on_event) as url:
        one = hook(url=url, tls={"ca": CA.certificate}, retry=["1h"])
        one.append("x" * 300_000)
        [attempt] = until(lambda: one.attempts()["items"])
        assert (attempt["status"] == "succeeded") == is_complete, attempt


def test_a_request_that_goaway_refuses_is_repeated_within_its_attempt(hook, tmp_path):
    def on_event(connection, event):
        if isinstance(event, h2.events.StreamEnded) and event.stream_id == 1:
            connection.send_headers(1, [(":status", "204")], end_stream=True)
        elif isinstance(event, h2.events.StreamEnded):
            connection.close_connection(last_stream_id=1)

    with http2_endpoint(tmp_path, on_event) as url:
        one = hook(url=url, tls={"ca": CA.certificate})
        assert [one.post(":test").get("error") for _ in range(4)] == [None] * 4


def test_a_tunnel_that_times_out_is_a_failure_of_the_endpoint(fresh):
    with socket.create_server(("127.0.0.1", 0)) as proxy:
        url = f"http://127.0.0.1:{proxy.getsockname()[1]}"
        server = fresh("--webhook-allow", "127.0.0.0/8", "--webhook-proxy", url)
        hook = Hook(server.start(), "slow", timeout="1s", retry=[], dead_letter=True)
        hook.append(1)
        assert "timed out" in hook.dead_letters(1)[0]["headers"]["millrace-reason"]
        hook.close()


def test_a_private_ca_does_not_replace_the_system_bundle(fresh, tmp_path):
    (tmp_path / "bundle.pem").write_text(CA.certificate)
    server = fresh("--webhook-allow", "127.0.0.0/8", environment={"SSL_CERT_FILE": str(tmp_path / "bundle.pem")})
    with tls_receiver(tmp_path, Identity("localhost", CA)) as url:
        hook = Hook(server.start(), "both", url=url, tls={"ca": Identity("other").certificate})
        assert hook.post(":test")["status"] == "succeeded"
        hook.close()

"""The proxy of the client scenarios loses no response unless a scenario asks for that."""

import contextlib
import pathlib
import runpy
import socket

PROXY = pathlib.Path(__file__).parents[2] / "clients/scenarios/proxy.py"


def test_a_response_arrives_after_the_client_has_closed_its_side() -> None:
    request, response = b"GET / HTTP/1.1\r\n\r\n", b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        contextlib.closing(runpy.run_path(str(PROXY))["Proxy"](listener.getsockname()[1], seed=1)) as proxy,
        socket.create_connection(("127.0.0.1", proxy.port)) as client,
    ):
        client.sendall(request)
        client.shutdown(socket.SHUT_WR)
        with listener.accept()[0] as server:
            assert server.recv(100, socket.MSG_WAITALL) == request
            server.sendall(response)
            assert client.recv(100, socket.MSG_WAITALL) == response

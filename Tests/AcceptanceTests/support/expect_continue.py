"""Sends HTTP/1.1 requests that wait for `100 Continue`."""

import socket


def exchange(server, head, body=b"", timeout=60):
    """Sends the head, and the body only after a 100 response. Returns the first and the second response."""
    with socket.create_connection(("127.0.0.1", server.port), timeout=timeout) as peer:
        peer.sendall(head)
        first = receive(peer)
        if not first.startswith(b"HTTP/1.1 100"):
            return first, b""
        assert first.endswith(b"\r\n\r\n") and first.count(b"\r\n\r\n") == 1
        peer.sendall(body)
        return first, receive(peer)


def receive(peer):
    """Reads one response, using its Content-Length."""
    data = b""
    while b"\r\n\r\n" not in data:
        piece = peer.recv(65536)
        assert piece, data
        data += piece
    head, _, body = data.partition(b"\r\n\r\n")
    length = 0
    for line in head.split(b"\r\n")[1:]:
        name, _, value = line.partition(b":")
        if name.lower() == b"content-length":
            length = int(value)
    while len(body) < length:
        piece = peer.recv(65536)
        assert piece, data
        body += piece
    return head + b"\r\n\r\n" + body

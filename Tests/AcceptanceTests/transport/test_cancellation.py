"""A request that its client cancels is applied with its whole body, or not at all."""

from support.peer import DATA, END_HEADERS, END_STREAM, HEADERS, RST_STREAM, HTTP2Peer, frame, request_fields
from support.polling import until

CANCEL = (8).to_bytes(4, "big")


def test_a_reset_in_the_same_packet_does_not_empty_the_body(fresh):
    server, path = fresh().start(), "/v1/streams/cancelled"
    fields = request_fields(path, "PUT", more=[("content-type", "application/json")])
    with HTTP2Peer(server.port) as peer:
        peer.send(
            frame(HEADERS, END_HEADERS, 1, fields) + frame(DATA, END_STREAM, 1, b'{"shards":3}')
            + frame(RST_STREAM, 0, 1, CANCEL))
        until(lambda: server.get(path).status == 200)
    assert server.get(path).json["shards"] == 3

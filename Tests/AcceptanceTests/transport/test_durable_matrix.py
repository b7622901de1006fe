"""The Durable Streams protocol over every transport, with and without TLS."""

import io
import random

import pytest

from support.durable import BINARY, NEXT, decode_events, parse_events

from .messages import Request
from .scenarios import direct
from .transports import TRANSPORTS, connect


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_bytes_round_trip(target, transport):
    rng = random.Random(transport)
    path, typed = f"/v1/stream/matrix/{transport}", {"content-type": BINARY}
    parts = [rng.randbytes(size) for size in (1, 16_384, 70_001, 3)]
    content = b"".join(parts)
    with connect(transport, direct(target)) as client:

        def send(method, query="", headers=typed, body=b"", **options):
            return client.exchange([Request(method, path + query, headers, body, **options)])[0]

        first = send("PUT", body=parts[0]).expect(201).headers[NEXT]
        send("POST", body=parts[1]).expect(204)
        send("POST", body=parts[2], declares_length=False).expect(204)
        tail = send("POST", headers={**typed, "stream-closed": "true"}, body=parts[3]).expect(204).headers[NEXT]
        assert send("HEAD").expect(200).headers[NEXT] == tail
        everything, rest, end = client.exchange([
            Request("GET", path + query)
            for query in ("", f"?offset={first}&live=long-poll", f"?offset={tail}&live=long-poll")])
        assert (everything.body, rest.body, end.status) == (content, content[1:], 204)
        send("GET", headers={"if-none-match": everything.headers["etag"]}).expect(304)
        events = send("GET", "?offset=-1&live=sse").expect(200)
        assert decode_events(parse_events(io.BytesIO(events.body)), BINARY) == content
        send("DELETE").expect(204)

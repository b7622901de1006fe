"""Clients that send the same head again and again, which the server reads once: each request is still judged by how
things stand when it comes, and gets its own body stored."""

import contextlib
import json
import random
import socket

import h2.connection
import h2.events
import pytest

from support.server import LONG, PATIENCE, drawn_seed
from support.tokens import bearer

STREAMS = ("first", "second")


def over_http1(server):
    connection = server.connection()

    def post(path, headers, body):
        answer = server.request("POST", path, body, headers, connection=connection)
        return answer.status, answer.headers["request-id"], answer.json

    return post, connection


def over_http2(server):
    peer, session = socket.create_connection(("127.0.0.1", server.port), PATIENCE), h2.connection.H2Connection()
    peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    session.initiate_connection()

    def post(path, headers, body):
        stream, head, text = session.get_next_available_stream_id(), {}, b""
        fields = {":method": "POST", ":scheme": "http", ":path": path, ":authority": headers["Host"]}
        session.send_headers(stream, [*fields.items(), ("content-length", str(len(body))), *headers.items()])
        session.send_data(stream, body, end_stream=True)
        while True:
            peer.sendall(session.data_to_send())
            data = peer.recv(1 << 16)
            assert data, "the server closed the connection"
            events = session.receive_data(data)
            for event in events:
                if isinstance(event, h2.events.ResponseReceived):
                    head = dict(event.headers)
                elif isinstance(event, h2.events.DataReceived):
                    text += event.data
                    session.acknowledge_received_data(event.flow_controlled_length, stream)
            if any(isinstance(event, h2.events.StreamEnded) for event in events):
                return int(head[b":status"]), head[b"request-id"].decode(), json.loads(text)

    return post, peer


class Model:
    """Streams and one token that come and go, and what an append is answered meanwhile."""

    def __init__(self, server):
        self.server, self.values, self.root, self.is_good = server, {}, {}, False

    def ask(self, method, path, body=None):
        answer = self.server.request(method, path, body, self.root)
        assert answer.status < 300, answer
        return answer

    def check(self, stream):
        page = self.ask("GET", f"/v1/streams/{stream}/records?limit=10000&max_bytes=16777216").json
        assert [record["value"] for record in page["records"]] == self.values[stream]

    def make_or_delete(self, stream):
        if stream in self.values:
            self.check(stream)
            self.ask("DELETE", f"/v1/streams/{stream}")
            del self.values[stream]
        else:
            self.ask("PUT", f"/v1/streams/{stream}", {})
            self.values[stream] = []

    def grant(self, name, scope):
        return self.ask("PUT", f"/v1/tokens/{name}", {"scopes": [scope]}).json["secret"]

    def status(self, stream, headers, is_json):
        if "Origin" in headers or (headers["Host"] != "localhost" and not self.root):
            return 403
        if self.root and not ("Authorization" in headers and self.is_good):
            return 401
        if self.root and stream != "first":
            return 403
        return 404 if stream not in self.values else 200 if is_json else 400


@pytest.mark.parametrize("connect", [over_http1, over_http2])
def test_each_is_judged_anew(fresh, connect):
    draw, server = random.Random(drawn_seed()), fresh("--loops", "1").start()
    model, (post, connection), names = Model(server), connect(server), set()
    for stream in STREAMS:
        model.make_or_delete(stream)

    def append(stream, headers, number):
        value = {"n": number, "fill": "x" * draw.randrange(draw.choice([10, 1000, 6000]))}
        is_json = draw.random() < 0.9
        headers = {"Host": "localhost", "Content-Type": "application/json"} | headers
        status, name, answer = post(
            f"/v1/streams/{stream}/records", headers, json.dumps(value).encode()[:None if is_json else -1])
        assert status == model.status(stream, headers, is_json), (headers, answer)
        assert name == headers["Request-Id"] if "Request-Id" in headers else name not in names
        names.add(name)
        if status == 200:
            assert answer["ranges"][0]["start"] == str(len(model.values[stream]))
            model.values[stream].append(value)

    def play(habits):
        for number in range(3000 if LONG else 300):
            if draw.random() < 0.03:
                model.make_or_delete(draw.choice(STREAMS))
            append(draw.choice(STREAMS), draw.choice(habits), number)

    with contextlib.closing(connection):
        habits = [{}, {}, {"Request-Id": "mine"}, {"Host": "elsewhere.example"}, {"Origin": "http://page.example"}]
        play(habits)
        model.root = bearer(model.grant("root", "admin"))
        for habit in habits:
            append("first", habit, 0)
        writer, model.is_good = bearer(model.grant("writer", "streams:append:first")), True
        play([habit | writer for habit in habits])
        model.ask("DELETE", "/v1/tokens/writer")
        model.is_good = False
        append("first", writer, 0)
    for stream in model.values:
        model.check(stream)

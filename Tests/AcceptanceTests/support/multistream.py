"""Helpers for multi-stream reads, and a model against which random histories are checked."""

import contextlib
import json
import random

from support.server import EventReader


def follow(server, query, last_id=None, headers=None):
    resume = {"Last-Event-ID": last_id} if last_id else {}
    return contextlib.closing(EventReader(server, f"/v1/records?{query}", {**resume, **(headers or {})}))


def take(reader, count):
    """Returns the next events other than `open`, as (kind, stream) or, for a record, (stream, value)."""
    found = []
    while len(found) < count:
        kind, data = reader.next()
        if kind != "open":
            found.append((data["stream"], data["value"]) if kind == "record" else (kind, data.get("stream")))
    return found


def close(server, name):
    assert server.request("POST", f"/v1/streams/{name}:close").status == 200


def delete(server, name):
    assert server.request("DELETE", f"/v1/streams/{name}").status == 204


class View:
    """The streams as a client knows them from events. Fails on a repeated, missing or misplaced event."""

    def __init__(self):
        self.streams = {}

    def apply(self, kind, data):
        name = data.get("stream")
        if kind == "stream":
            assert name not in self.streams
            self.streams[name] = {"incarnation": data["incarnation"], "shards": {}, "closed": False}
        elif kind == "record":
            values = self.streams[name]["shards"].setdefault(data["shard"], [])
            assert int(data["offset"]) == len(values) and not self.streams[name]["closed"]
            values.append(data["value"])
        elif kind == "closed":
            assert not self.streams[name]["closed"]
            self.streams[name]["closed"] = True
        elif kind == "removed":
            self.streams = {key: one for key, one in self.streams.items() if one["incarnation"] != data["incarnation"]}
        else:
            assert kind == "open", (kind, data)


def change(draw, server, model, name):
    """Applies one random operation to both the server and the model."""
    stream = model.get(name)
    if stream is None:
        incarnation = server.create(name, {"shards": 2})["incarnation"]
        model[name] = {"incarnation": incarnation, "shards": {}, "closed": False}
    elif stream["closed"] or draw.random() < 0.1:
        delete(server, name)
        del model[name]
    elif draw.random() < 0.15:
        close(server, name)
        stream["closed"] = True
    else:
        shard, values = draw.randrange(2), [draw.random() for _ in range(draw.randint(1, 4))]
        assert server.append_lines(name, values, shard=shard).status == 200
        stream["shards"].setdefault(shard, []).extend(values)


def check_random_history(seed, servers, prefix, is_list, rounds):
    """Changes streams with and without a connected reader, which disconnects after arbitrary events."""
    draw, model, view, cursor = random.Random(seed), {}, View(), None
    names = [f"{prefix}{number}" for number in range(4)]
    # The stream that is never created keeps the read of a list from ending.
    query = f"streams={','.join(names)},{prefix}missing" if is_list else f"prefix={prefix}"

    def change_some():
        for _ in range(draw.randrange(5)):
            change(draw, draw.choice(servers), model, draw.choice(names))

    for number in range(rounds):
        change_some()
        if cursor and draw.random() < 0.3:
            page = draw.choice(servers).get(f"/v1/records?{query}&cursor={cursor}&limit={draw.randint(1, 5)}")
            assert page.status == 200, (seed, page)
            for event in page.json["events"]:
                view.apply(event["event"], event)
            cursor = page.json["cursor"]
        with follow(draw.choice(servers), query, cursor) as reader:
            view.apply(*reader.next())
            change_some()
            remaining = draw.randrange(6) if number % 3 and number < rounds - 1 else -1
            while remaining != 0 and view.streams != model:
                view.apply(*reader.next())
                remaining -= 1
            cursor = reader.last_id
    assert view.streams == model, seed


def lines(response):
    return [json.loads(line) for line in response.body.splitlines() if line]

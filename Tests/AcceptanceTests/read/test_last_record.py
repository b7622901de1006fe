"""The last record of a key."""

import random

from support.keyed_records import append, last
from support.responses import problem
from support.server import drawn_seed


def test_random_appends_match_the_model(server, name):
    draw, model = random.Random(drawn_seed()), {}
    server.create(name, {"shards": 3})
    keys = ["a/b", "a b+c", "user:1", "100%", "ключ", *(f"k{number}" for number in range(20))]
    # Each batch uses fewer keys, so that the last records lie at many distances from the tail.
    while keys:
        records = [(draw.choice(keys), draw.random()) for _ in range(draw.randint(1, 300))] + [(keys.pop(0), 0)]
        append(server, name, records)
        model.update(records)
    assert {key: last(server, name, key).json["value"] for key in model} == model
    problem(last(server, name, "k"), 404, "record_not_found")


def test_trimmed_records_chosen_shards_and_missing_streams(server, name):
    problem(last(server, name, "a"), 404, "stream_not_found")
    server.create(name, {"shards": 2})
    for shard in (0, 1):
        append(server, name, [("a", shard), ("b", shard)], shard)
    assert [last(server, name, "a", f"?shard={shard}").json["value"] for shard in (0, 1)] == [0, 1]
    assert server.request("POST", f"/v1/streams/{name}/shards/1:trim", {"before": "1"}).status == 200
    problem(last(server, name, "a", "?shard=1"), 404, "record_not_found")
    assert last(server, name, "b", "?shard=1").json == server.read(name, 1).json["records"][0]
    problem(last(server, name, "a", "?shard=2"), 400, "bad_parameter")
    problem(server.get(f"/v1/streams/{name}/keys/%ff"), 400, "bad_parameter")

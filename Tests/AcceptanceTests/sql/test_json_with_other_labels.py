"""SQL, views, queries and filters see the fields of a JSON object, whatever its content type is."""

import json
import random

from support.consumers import subscribe, take
from support.query_api import append, create, rows, wait_for_records
from support.server import drawn_seed

LABELS = [
    {"Content-Type": "application/json"},
    {"Content-Type": "text/plain;charset=UTF-8"},
    {"Content-Type": "application/octet-stream"},
    # The CloudEvents SDK for Python sends no content type.
    {"ce-specversion": "1.0", "ce-id": "1", "ce-source": "/shop", "ce-type": "sale"},
]
STATEMENTS = [
    "SELECT * FROM {0}",
    "SELECT shop, sum(cents), max(cart->>'$.items[0]') FROM {0} GROUP BY shop",
    "SELECT cart, n FROM (SELECT * FROM {0}) WHERE cents > 50",
    "SELECT a.n, b.n, b.cart FROM {0} a JOIN {0} b ON a.cents = b.n ORDER BY 1, 2",
    "SELECT a.n, b.* FROM {0} a JOIN {0} b ON a.cents = b.n ORDER BY 1",
]
# Each has its statement, and the other fields of its definition.
VIEWS = [
    ("SELECT shop, sum(cents) AS cents FROM {0} GROUP BY shop", lambda stream: {}),
    ("SELECT shop, sum(cents) AS cents FROM {0} GROUP BY shop", lambda stream: {"tables": [stream]}),
    ("SELECT a.n AS first, b.* FROM {0} a JOIN {0} b ON a.shop = b.shop", lambda stream: {"tables": [stream]}),
]


def sql(server, statement):
    response = server.request("POST", "/v1/sql", {"sql": statement})
    assert response.status == 200, response
    return response.json


def test_results_do_not_depend_on_the_labels_of_the_records(fresh):
    server, draw = fresh().start(), random.Random(drawn_seed())
    streams, events, bodies = ("plain", "mixed"), [], []

    def send(count):
        for _ in range(count):
            n = len(events)
            event = {"n": n, "at": 1_700_000_000_000 + n * 1000, "shop": draw.choice("abé"),
                     "cents": draw.randrange(60), "cart": {"items": [draw.randrange(9)]}}
            events.append(event)
            text = json.dumps(event, indent=draw.choice([None, None, 1]), ensure_ascii=False)
            bodies.append(draw.choice(["", " ", "\n"]) + text + draw.choice(["", "\r\n"]))
            key = {"Record-Key": f"k{draw.randrange(8)}"}
            assert server.append("plain", event, key).status == 200
            # The first record is text, because a view's names are bound by the records that exist.
            label = draw.choice(LABELS) if n else LABELS[1]
            assert server.request("POST", "/v1/streams/mixed/records", bodies[-1].encode(), label | key).status == 200

    for stream in streams:
        server.create(stream)
    send(1)
    for stream in streams:
        for index, (statement, fields) in enumerate(VIEWS):
            create(server, "views", f"{stream}{index}", statement.format(stream), **fields(stream))
        create(server, "queries", stream, f"SELECT * FROM {stream} WHERE n >= 0", into=f"{stream}.windows",
               window={"size": "1s"}, time="at", lateness="0s", idle=None)
    subscribe(server, "shop", "mixed", where="shop = 'a'", select="n, cart", start="earliest", ordering="none")
    for _ in range(2):
        send(30)
        for index in range(len(VIEWS)):
            assert rows(server, f"mixed{index}") == rows(server, f"plain{index}") != {}
        server.kill()
        server.start()

    for statement in STATEMENTS:
        plain, mixed = (sql(server, statement.format(stream)) for stream in streams)
        assert (mixed["rows"], mixed["warnings"]) == (plain["rows"], plain["warnings"]), statement
    assert [record["value"] for record in wait_for_records(server, "mixed.windows", 50)][:50] == events[:50]
    matches = [{"n": event["n"], "cart": event["cart"]} for event in events if event["shop"] == "a"]
    lines = server.read("mixed", where="shop = 'a'", select="n, cart", format="ndjson").body.splitlines()
    assert [json.loads(line)["value"] for line in lines] == matches
    assert [message["record"]["value"] for message in take(server, "shop", len(matches))] == matches
    for record, body in zip(server.read_all("mixed"), bodies, strict=True):
        assert record.get("value_text", body) == body


def test_a_statement_warns_about_records_that_have_no_fields(server, stream):
    def warnings(statement):
        return sql(server, statement.format(f'"{stream}"'))["warnings"]

    append(server, stream, [{"cents": 1}, None])
    assert warnings("SELECT sum(cents) FROM {}") == []
    assert server.append(stream, '{"cents":2}\n{"cents":3}', {"Content-Type": "text/plain"}, raw=True).status == 200
    [opaque] = warnings("SELECT sum(cents) FROM {}")
    assert f"Some records of {stream} are not JSON objects" in opaque
    assert server.append(stream, [{"cents": 4}]).status == 200
    assert "split=true" in warnings("SELECT sum(cents) FROM {}")[0]
    assert warnings("SELECT count(*), count(_value) FROM {}") == []
    assert [text[:22] for text in server.read(stream, where="cents > 0").json["warnings"]] == [
        "Some records are JSON ", "Some records are not J"]

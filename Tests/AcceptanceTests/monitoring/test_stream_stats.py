"""Stream lists with statistics, search and sorting, and the throughput history."""

import json
import random

import pytest

from support.cli import Cli
from support.consumers import ack, subscribe, take
from support.monitoring import conforming, total
from support.polling import until
from support.server import EventReader
from support.tokens import Tokens


def listed(server, query):
    answer = server.get(f"/v1/streams?{query}")
    assert answer.status == 200, answer
    return conforming(answer.json, "/v1/streams")


def stats(server, name):
    return conforming(server.get(f"/v1/streams/{name}?stats=true").json, "/v1/streams/{stream}")["stats"]


def test_search_sort_and_scopes_agree_with_a_model(fresh, tmp_path):
    server = fresh().start()
    draw = random.Random(23)
    names = sorted({"".join(draw.choices("abAB", k=1) + draw.choices("abAB.1", k=3)) for _ in range(40)})
    model = {}
    for name in names:
        server.create(name, {"shards": draw.choice((1, 3))})
        for _ in range(draw.randrange(3)):
            assert server.append_lines(name, ["x" * draw.randrange(50)] * draw.randrange(1, 4)).status == 200
        if draw.random() < 0.1:
            assert server.request("POST", f"/v1/streams/{name}:trim", {"before": "tail"}).status == 200
        records = server.read_all(name)
        model[name] = {"records": len(records), "last_record_at": max((r["timestamp"] for r in records), default="")}
    # The statistics of idle shards must survive a restart.
    assert server.stop() == 0
    server.start()
    for name in names:
        model[name]["bytes"] = sum(int(s["bytes"]) for s in server.get(f"/v1/streams/{name}/shards").json["items"])
    tokens = Tokens(server.port, tmp_path)
    for number in range(40):
        patterns = draw.choice((["a*", "B*"], ["A*", "Aa*", *draw.sample(names, 3)], draw.sample(names, 5)))
        secret = tokens.make(f"t{number}", [f"streams:append:{pattern}" for pattern in set(patterns)])
        column, order = draw.choice(("name", "records", "bytes", "last_record_at")), draw.choice(("asc", "desc"))
        prefix, text = draw.choice(("", "", "a", "zz")), draw.choice(("", "", "b", "AB", "1", ".a"))
        expected = [name for name in names if name.startswith(prefix) and text.lower() in name.lower() and any(
            name.startswith(pattern[:-1]) if pattern.endswith("*") else name == pattern for pattern in patterns)]
        expected.sort(key=lambda name, column=column: model[name].get(column, name), reverse=order == "desc")
        query = f"stats=true&sort={column}&order={order}&prefix={prefix}&search={text}&page_size={draw.choice((2, 7))}"
        found, token = [], ""
        while token is not None:
            page = tokens.ask("GET", f"/v1/streams?{query}&page_token={token}", secret=secret)[2]
            assert (page["total"], page["missing_nodes"]) == (len(expected), []), query
            found += page["items"]
            token = page["next_page_token"] or None
        assert [item["name"] for item in found] == expected, (query, patterns)
        for item in found:
            shown = item["stats"]
            assert shown["complete"] and model[item["name"]] == {
                "records": int(shown["records"]), "bytes": int(shown["bytes"]),
                "last_record_at": shown["last_record_at"] or ""}

    assert tokens.ask("GET", "/v1/streams?search=audit")[2]["total"] == 0
    auditor = tokens.make("auditor", ["streams:read:*", "streams:read:_audit"])
    everything = tokens.ask("GET", "/v1/streams?search=", secret=auditor)[2]
    assert [item["name"] for item in everything["items"]] == sorted([*names, "orders", "_audit"])


def test_default_responses_have_no_new_fields(server, stream):
    page = listed(server, f"prefix={stream}&stats=false")
    assert list(page) == ["items", "next_page_token"] and "stats" not in page["items"][0]
    assert "stats" not in server.get(f"/v1/streams/{stream}").json
    assert "stats" not in listed(server, f"search={stream}")["items"][0]


@pytest.mark.parametrize("path", [
    "streams?sort=size", "streams?order=up", "streams?stats=1", "streams?search=" + "a" * 256,
    "streams?sort=rate&page_token=cDE6YQ", "streams?sort=name&page_token=cDE6cmF0ZTox", "history?window=9s",
    "history?window=61m", "subscriptions?stats=yes"], ids=lambda path: path[:40])
def test_invalid_parameters_are_rejected(server, path):
    answer = server.get(f"/v1/{path}")
    assert (answer.status, answer.json["code"]) in [(400, "bad_parameter"), (400, "bad_page_token")]


def test_rates_and_history_count_every_append_read_and_deletion(fresh, tmp_path):
    server = fresh().start()
    for name in ("busy", "calm", "gone", "idle"):
        server.create(name, {"shards": 2})
    live = EventReader(server, "/v1/streams/busy/records?from=tail")
    assert live.next()[0] == "open"
    for name, count in ("busy", 300), ("busy", 200), ("calm", 20), ("gone", 30):
        assert server.append_lines(name, range(count)).status == 200
    assert [item["name"] for item in listed(server, "sort=rate")["items"]] == ["busy", "gone", "calm", "idle"]
    assert 0 < stats(server, "busy")["records_per_second"] <= 50
    live.take(500)
    live.close()
    assert len(server.read_all("calm")) == 20
    assert server.get("/v1/streams/gone/records", headers={"Accept": "application/x-ndjson"}).body.count(b"\n") == 30
    subscribe(server, "reader", "calm")
    ack(server, "reader", take(server, "reader", 20))
    assert server.request("DELETE", "/v1/streams/gone").status == 204

    stored = sum(int(item["stats"]["bytes"]) for item in listed(server, "stats=true")["items"])

    def sampled():
        history = server.get("/v1/history").json
        is_current = history["points"] and int(history["points"][-1]["stored_bytes"]) == stored
        return is_current and total(history, "read_records_per_second") == 570 and history

    history = conforming(until(sampled), "/v1/history")
    assert total(history, "appended_records_per_second") == 550
    assert total(history, "appended_bytes_per_second") > int(history["points"][-1]["stored_bytes"]) > 0
    assert total(history, "read_bytes_per_second") > 570
    assert all(point["complete"] and int(point["free_bytes"]) > 0 for point in history["points"])
    assert round(10 * sum(stats(server, "busy")["history"])) == 500
    assert set(stats(server, "idle")["history"]) == {0}

    cli = Cli(tmp_path, server)
    table = cli.run("streams", "ls", "--sort", "records", "--limit", 2).output
    title, *rows = (line.split() for line in table.splitlines())
    assert "RECORDS/S" in title and [(row[0], row[6]) for row in rows] == [("busy", "500"), ("calm", "20")]
    found = json.loads(cli.run("streams", "ls", "--search", "L", "--reverse", "--json").output)
    assert [item["name"] for item in found["items"]] == ["idle", "calm"] and found["total"] == 2
    cli.run("streams", "ls", "--limit", 0, code=64)

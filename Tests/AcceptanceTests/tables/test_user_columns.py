"""Appends must fit the columns that a user declares, and SQL and filters use their types."""

import collections
import json
import random

import pytest

from support.cli import Cli
from support.connectors import ConnectorServer
from support.consumers import subscribe, take
from support.every_node import EveryNode
from support.polling import until
from support.query_api import append, create, rows
from support.server import drawn_seed

UUID = "0b7e2a1c-5f3d-4e8a-9c6b-1d2e3f4a5b6c"
# For each type, JSON texts that fit it and JSON texts that do not.
VALUES = {
    "text": (['""', '"null"', '"é \\"q\\""', '"\\u00e9"', '"7"'], ["7", "true", '["a"]', "{}"]),
    "boolean": (["true", "false"], ["0", '"true"', "[]"]),
    "integer": (["0", "-7", "2147483647", "-2147483648"], ["2147483648", "-2147483649", "1.5", "1e3", '"1,000"']),
    "bigint": (["1", "9223372036854775807", "-9223372036854775808"],
               ["9223372036854775808", "-9223372036854775809", "18446744073709551617", "1.0", '"1"', "false"]),
    "numeric": (["0", "-1.25", "1e3", "12345678901234567890.123"], ['"1.5"', "true", "[1]"]),
    "numeric(5,2)": (["999.99", "-0.01", "1.500", "0", "1e2", "125E-2"], ["1000", "0.001", "1e3", "1e-3", '"1"']),
    "double precision": (["1", "-2.5e-7"], ['"1"', "{}"]),
    "date": (['"2024-02-29"', '"1999-12-31"'], ['"2023-02-29"', '"2024-13-01"', '"2024-02-29T00:00:00Z"', '""', "1"]),
    "timestamp": (['"2026-01-31T12:00:00"', '"2026-01-31T23:59:59.123456"'],
                  ['"2026-01-31T12:00:00Z"', '"2026-01-31"', '"2026-01-31T25:00:00"', "0"]),
    "timestamptz": (['"2026-01-31T12:00:00Z"', '"2026-01-31T12:00:00.5-03:30"'],
                    ['"2026-01-31T12:00:00"', '"2026-04-31T12:00:00Z"', '"now"', "1769860800"]),
    "uuid": ([f'"{UUID}"'], [f'"{UUID.upper()}"', f'"{UUID[:-1]}g"', f'"{UUID.replace("-", "")}"', "1"]),
    "enum": (['"low"', '"high"', '"l\\u006fw"'], ['"Low"', '""', "0"]),
    "json": (["1", '"a"', '{"a":[null]}', "[]", "false"], []),
}
KEY_TYPES = ["text", "boolean", "integer", "bigint", "date", "uuid", "enum"]
NAMES = ["a", "ab", "A", "é", "a/b", "with space", 'q"', "units"]
NDJSON = {"Content-Type": "application/x-ndjson"}
EVENT = {"specversion": "1.0", "id": "1", "source": "test", "type": "test"}
ORDERS = {
    "id": {"type": "bigint", "key": True}, "units": {"type": "integer", "required": True}, "note": {"type": "text"},
    "price": {"type": "numeric(10,2)"}, "priority": {"type": "enum", "values": ["low", "medium", "high"]}}

Record = collections.namedtuple("Record", "text key fault")
"""`fault` is None if the record fits, and otherwise has the error's `field` and `expected`."""


def random_columns(rng):
    columns, key_count = {}, rng.choice([0, 0, 1, 2])
    for number, name in enumerate(rng.sample(NAMES, rng.randint(2, len(NAMES)))):
        is_key = number < key_count
        columns[name] = {"type": rng.choice(KEY_TYPES if is_key else list(VALUES))}
        if columns[name]["type"] == "enum":
            columns[name]["values"] = ["low", "high"]
        if is_key or rng.random() < 0.4:
            columns[name]["key" if is_key else "required"] = True
    return dict(rng.sample(list(columns.items()), len(columns)))


def random_record(rng, columns, fits):
    """A record that does not fit has exactly one fault."""
    required = [name for name, column in columns.items() if column.get("key") or column.get("required")]
    fields = {name: rng.choice(VALUES[column["type"]][0]) for name, column in columns.items()}
    keys = [json.loads(fields[name]) for name, column in columns.items() if column.get("key")]
    key = None
    if keys:
        key = keys if len(keys) > 1 else keys[0]
        key = key if isinstance(key, str) else json.dumps(key, separators=(",", ":"), ensure_ascii=False)

    def clear(name):
        fields[name] = "null"
        if rng.random() < 0.5:
            del fields[name]

    for name in columns:
        if name not in required and rng.random() < 0.3:
            clear(name)
    if rng.random() < 0.1:
        fields["_ab_cdc_lsn"] = "17"
    fault = None
    if not fits:
        name = rng.choice(list(columns))
        fault, wrong = (name, columns[name]["type"]), VALUES[columns[name]["type"]][1]
        if rng.random() < 0.1:
            return Record(rng.choice(["7", '"text"', "true"]), None, (None, None))
        if name in required and rng.random() < 0.3:
            clear(name)
        elif wrong and rng.random() < 0.8:
            fields[name] = rng.choice(wrong)
        else:
            fields[name + "x"], fault = rng.choice(["1", "null"]), (name + "x", None)
    members = list(fields.items())
    if rng.random() < 0.5:
        rng.shuffle(members)
    space = rng.choice(["", " "])
    texts = [f"{json.dumps(name, ensure_ascii=rng.random() < 0.5)}:{space}{value}{space}" for name, value in members]
    return Record("{" + ",".join(texts) + "}", key, fault)


def array(texts):
    return "[" + ",".join(texts) + "]"


Format = collections.namedtuple("Format", "query content_type body place has_dead_letters")
"""`place` is the fact that locates a record of a batch. A format without it takes a single record."""
FORMATS = {
    "json": Format("", "application/json", "".join, None, True),
    "ndjson": Format("", "application/x-ndjson", lambda texts: "\n".join(texts) + "\n", "line", True),
    "upload": Format("stream=true", "application/x-ndjson", "\n".join, "line", False),
    "split": Format("split=true", "application/json", array, "record", True),
    "wrapped": Format("split=/all", "application/json", lambda texts: f'{{"all":{array(texts)}}}', "record", True),
    "envelope": Format("", "application/vnd.millrace.records+json",
                       lambda texts: '{"records":' + array(f'{{"value":{text}}}' for text in texts) + "}",
                       "record", False),
    "binary event": Format("", "application/json", "".join, None, False),
    "durable": Format("", "application/json", array, "record", False),
    "inbox": Format("", "application/json", "".join, None, False),
}


class Model:
    """A stream with random columns, and the records that it and its dead-letter stream must have."""

    def __init__(self, server, rng, name):
        self.server, self.rng, self.name = server, rng, name
        self.columns, self.stored, self.dead = random_columns(rng), [], []
        # The Durable Streams protocol needs one shard and a fixed content type.
        self.is_durable = rng.random() < 0.3
        settings = {"content_type": "application/json"} if self.is_durable else {"shards": rng.choice([1, 3])}
        server.create(name, {"columns": self.columns, **settings})
        server.create(f"{name}.dead")
        self.inbox = put(server, f"inboxes/{name}", {"stream": name, "scheme": "url"}).json["path"]

    def append(self, kind):
        rng, form = self.rng, FORMATS[kind]
        share = rng.choice([1, 0.6])
        records = [random_record(rng, self.columns, rng.random() < share)
                   for _ in range(rng.randint(1, 6) if form.place else 1)]
        keeps_dead = form.has_dead_letters and rng.random() < 0.4
        query = "&".join(filter(None, [form.query, keeps_dead and f"dead_letter={self.name}.dead"]))
        path = {"durable": f"/v1/stream/{self.name}", "inbox": self.inbox}.get(
            kind, f"/v1/streams/{self.name}/records?{query}")
        body = form.body([record.text for record in records])
        headers = {f"ce-{name}": value for name, value in EVENT.items()} if kind == "binary event" else {}
        response = self.server.request("POST", path, body, {"Content-Type": form.content_type, **headers})
        context = (kind, path, self.columns, body, response)
        misfits = [(index + (form.place == "line"), record) for index, record in enumerate(records) if record.fault]
        if keeps_dead or not misfits:
            assert response.status in (200, 204), context
            self.stored += [record for record in records if not record.fault]
            self.dead += [(json.loads(record.text), form.place and str(place)) for place, record in misfits]
            assert not keeps_dead or response.json["dead_lettered"] == len(misfits), context
            return
        place, record = misfits[0]
        assert (response.status, response.json["code"]) == (400, "column_mismatch"), context
        assert (response.json.get("field"), response.json.get("expected")) == record.fault, context
        assert not form.place or response.json.get(form.place) == place, context
        if kind == "upload":
            self.stored += records[:place - 1]

    def verify(self):
        assert list(self.server.get(f"/v1/streams/{self.name}").json["columns"].items()) == list(self.columns.items())
        found = self.server.read_all(self.name)
        assert (collections.Counter((one.get("key"), json.dumps(one["value"])) for one in found)
                == collections.Counter((one.key, json.dumps(json.loads(one.text))) for one in self.stored))
        shards = {(one["key"], one["shard"]) for one in found if one.get("key")}
        assert len(shards) == len(dict(shards))
        dead = self.server.read_all(f"{self.name}.dead")
        assert all(one["headers"]["millrace-reason"] == "column_mismatch" for one in dead)
        assert [(one["value"], one["headers"].get("millrace-line", one["headers"].get("millrace-index")))
                for one in dead] == self.dead


def put(server, path, body):
    response = server.request("PUT", f"/v1/{path}", body)
    assert response.status == 201, response
    return response


def patch(server, stream, columns):
    return server.request("PATCH", f"/v1/streams/{stream}", {"columns": columns})


def error(response):
    assert response.status >= 400, response
    return response.status, response.json["code"]


def sql(server, statement):
    response = server.request("POST", "/v1/sql", {"sql": statement})
    assert (response.status, response.json.get("warnings")) == (200, []), response
    return response.json["rows"]


@pytest.fixture
def orders(server, name):
    name = name.replace("-", "_")
    server.create(name, {"columns": ORDERS})
    return name


def test_random_appends_match_the_model_before_and_after_a_restart(fresh):
    rng, server = random.Random(drawn_seed()), fresh().start()
    models = [Model(server, rng, f"s{number}") for number in range(12)]
    for turn in range(2):
        if turn:
            server.kill()
            server.start()
        for model in models:
            kinds = ["json", "split", "durable", "durable"] if model.is_durable else sorted({*FORMATS} - {"durable"})
            for kind in kinds * 3:
                model.append(kind)
            model.verify()


def test_a_table_takes_its_keys_from_the_columns_and_null_deletes_a_row(server, name):
    server.create(name, {"table": True, "columns": ORDERS})
    append(server, name, [{"id": 1, "units": 1}, {"id": 2, "units": 2}, {"id": 1, "units": 3}])
    assert server.append(name, None, {"Record-Key": "2"}).status == 200
    assert server.append(name, {"id": 3, "units": 4}, {"Record-Key": "3"}).status == 200
    for response in [server.append(name, None), server.append(name, {"id": 1, "units": 9}, {"Record-Key": "2"}),
                     server.append(name, "text", {"Content-Type": "text/plain", "Record-Key": "1"}, raw=True)]:
        assert error(response) == (400, "column_mismatch")
    assert rows(server, name) == {"1": {"id": 1, "units": 3}, "3": {"id": 3, "units": 4}}


def test_the_columns_describe_the_whole_of_a_structured_cloudevent(server, name):
    server.create(name, {"columns": {**dict.fromkeys(EVENT, "text"), "id": {"type": "text", "key": True},
                                     "data": "integer"}})
    fit, misfit = {**EVENT, "data": 1}, {**EVENT, "data": "1"}
    single, batch = ({"Content-Type": f"application/cloudevents{kind}+json"} for kind in ("", "-batch"))
    assert server.append(name, misfit, single).json["field"] == "data"
    problem = server.append(name, [fit, misfit], batch).json
    assert (problem["code"], problem["field"], problem.get("record")) == ("column_mismatch", "data", 1)
    assert (server.append(name, fit, single).status, server.append(name, [fit], batch).status) == (200, 200)
    assert [(record["key"], record["value"]) for record in server.read_all(name)] == [("1", fit)] * 2


def test_blank_lines_count_in_line_numbers(server, orders):
    for query in "", "?stream=true":
        response = server.append(orders, '\n{"id":1,"units":1}\r\n\n{"id":2,"unit":1}\n', NDJSON, raw=True, query=query)
        assert (response.json["line"], response.json["field"]) == (4, "unit")
        assert 'Did you mean "units"?' in response.json["detail"]


def test_a_patch_merges_columns(server, orders):
    changed = patch(server, orders, {"note": None, "units": {"required": None}, "at": "date"}).json["columns"]
    expected = {**ORDERS, "units": {"type": "integer"}, "at": {"type": "date"}}
    assert changed == {name: column for name, column in expected.items() if name != "note"}
    assert server.request("PATCH", f"/v1/streams/{orders}", {"labels": {"a": "b"}}).json["columns"] == changed
    assert server.append(orders, {"id": 1, "at": "2026-01-31"}).status == 200
    assert error(server.append(orders, {"id": 1, "note": ""})) == (400, "column_mismatch")
    for invalid in [{"x": "varchar"}, {"x": "enum"}, {"x": "numeric(39,2)"}, {"_key": "text"}, {"units": {"key": True}},
                    {"x": {"type": "text", "values": ["a"]}}, {"x": {"type": "numeric", "key": True}}]:
        assert error(patch(server, orders, invalid)) == (400, "bad_value"), invalid
    assert "columns" not in patch(server, orders, None).json
    assert server.append(orders, "anything").status == 200


@pytest.mark.parametrize("collection", ["views", "queries", "subscriptions", "connectors"])
def test_a_column_in_use_cannot_be_removed_or_retyped(tmp_path, collection):
    settings = {
        "views": {"sql": "SELECT sum(units) AS total FROM orders"},
        "queries": {"sql": "SELECT units FROM orders", "into": "results"},
        "subscriptions": {"stream": "orders", "where": "units > 1"},
        "connectors": {"type": "destination-odd", "config": {}, "stream": "orders", "select": "units"}}
    with ConnectorServer(tmp_path / "server") as server:
        server.create("orders", {"columns": ORDERS})
        put(server, f"{collection}/reader", settings[collection])
        for columns in {"units": None}, {"units": "text"}, None:
            response = patch(server, "orders", columns)
            assert (*error(response), response.json["field"]) == (409, "column_in_use", "units")
            assert "reader" in response.json["detail"]
        assert patch(server, "orders", {"note": None, "price": "text", "added": "date"}).status == 200
        assert server.request("DELETE", f"/v1/{collection}/reader").status == 204
        assert patch(server, "orders", {"units": None}).status == 200


def test_writers_that_cannot_check_columns_are_rejected(tmp_path):
    writers = {
        "queries/q": lambda target: {"sql": "SELECT id FROM plain", "into": target},
        "subscriptions/s": lambda target: {"stream": "plain", "max_deliveries": 1, "dead_letter": {"stream": target}},
        "connectors/c": lambda target: {"type": "source-odd", "config": {}, "schedule": "once",
                                        "streams": [{"name": "numbers", "stream": target}]}}
    with ConnectorServer(tmp_path / "server") as server:
        server.create("plain")
        server.create("orders", {"columns": ORDERS})
        assert error(server.append("plain", 1, query="?dead_letter=orders")) == (400, "bad_parameter")
        for number, (path, settings) in enumerate(writers.items()):
            response = server.request("PUT", f"/v1/{path}", settings("orders"))
            assert 400 <= response.status < 500 and "columns" in response.json["detail"], response
            server.create(f"target{number}")
            put(server, path, settings(f"target{number}"))
            assert error(patch(server, f"target{number}", ORDERS)) == (400, "bad_value")


def test_a_misspelled_column_is_rejected(server, orders):
    create(server, "views", f"{orders}_view", f"SELECT id, max(units) AS units FROM {orders} GROUP BY id")
    for method, path, body in [
        ("POST", "sql", {"sql": f"SELECT unts FROM {orders}"}),
        ("POST", "sql", {"sql": f"SELECT id FROM {orders} o WHERE o.unts > 1"}),
        ("POST", "sql", {"sql": f"SELECT unts FROM {orders}_view"}),
        ("POST", "sql", {"sql": f"SELECT 1 FROM {orders} a JOIN {orders} b USING (unts)"}),
        ("POST", "sql", {"sql": f"SELECT count(*) FROM {orders}", "window": {"gap": "1h", "by": "unts"}}),
        ("GET", f"streams/{orders}/records?where=unts%3E1", None),
        ("GET", f"streams/{orders}/records?select=unts", None),
        ("GET", f"views/{orders}_view/rows?where=unts%3E1", None),
        ("PUT", f"subscriptions/{orders}", {"stream": orders, "where": "unts > 1"}),
        ("PUT", f"views/{orders}_sum", {"sql": f"SELECT sum(unts) AS n FROM {orders}"}),
        ("PUT", f"views/{orders}_sum", {"sql": f"SELECT sum(unts) AS n FROM {orders}_view"}),
        ("PUT", f"queries/{orders}_each", {"sql": f"SELECT unts FROM {orders}", "into": f"{orders}_each"}),
    ]:
        response = server.request(method, f"/v1/{path}", body)
        assert error(response) == (422, "invalid_sql") and "unts" in response.json["detail"], (path, body, response)


def test_a_misspelled_column_is_rejected_in_a_ticket(fresh):
    server = fresh().start()
    server.create("orders", {"columns": ORDERS})
    headers = {"Authorization": "Bearer " + put(server, "tokens/admin", {"scopes": ["admin"]}).json["secret"]}
    valid, misspelled = (
        server.request("POST", "/v1/tickets", {"path": "/v1/streams/orders/records", "where": where}, headers)
        for where in ("units = 1", "unts = 1"))
    assert "url" in valid.json, valid
    assert error(misspelled) == (422, "invalid_sql") and "unts" in misspelled.json["detail"]


def test_a_view_has_its_types_before_the_first_record(server, orders):
    view = f"{orders}_view"
    statement = f"SELECT priority, max(price) AS top, sum(units) AS n FROM {orders} GROUP BY priority"
    create(server, "views", view, statement)
    assert (rows(server, view), server.get(f"/v1/views/{view}").json["warnings"]) == ({}, [])
    types = {column["name"]: column["type"] for column in server.get(f"/v1/streams/{view}/table").json["columns"]}
    assert (list(types), types["priority"]) == (["priority", "top", "n"], "enum")
    assert types["top"].startswith("numeric")
    append(server, orders, [{"id": n, "units": 2, "price": n + 0.1, "priority": "low"} for n in range(2)])
    assert list(rows(server, view).values()) == [{"priority": "low", "top": 1.1, "n": 4}]


def test_statements_and_filters_order_enums_and_divide_by_type(server, orders):
    append(server, orders, [{"id": n, "units": units, "price": units, "priority": priority}
                            for n, (units, priority) in enumerate([(7, "high"), (6, "low"), (8, "medium")])])
    assert sql(server, f"SELECT id FROM {orders} ORDER BY priority") == [[1], [2], [0]]
    assert sql(server, f"SELECT units / 2, price / 2 FROM {orders} WHERE id = 0") == [[3, 3.5]]
    for number, (where, ids) in enumerate([("priority >= 'medium'", [0, 2]), ("price / 2 = 3.5", [0]),
                                           ("units / 2 = 3", [0, 1])]):
        assert sql(server, f"SELECT id FROM {orders} WHERE {where} ORDER BY id") == [[n] for n in ids]
        assert [record["value"]["id"] for record in server.read(orders, where=where).json["records"]] == ids, where
        subscribe(server, f"{orders}_{number}", orders, start="earliest", where=where)
        assert sorted(one["record"]["value"]["id"] for one in take(server, f"{orders}_{number}", len(ids))) == ids


def test_equal_times_join_and_group_in_any_spelling(server, name):
    server.create(name, {"columns": {"at": "timestamptz"}})
    spellings = ["2026-02-01T04:30:00Z", "2026-01-31T23:30:00-05:00", "2026-02-01T04:30:00.000Z"]
    append(server, name, [{"at": at} for at in spellings])
    for number, (statement, expected) in enumerate([
        (f"SELECT at, count(*) AS n FROM {name} GROUP BY at", [[spellings[2], 3]]),
        (f"SELECT DISTINCT * FROM {name}", [[spellings[2]]]),
        (f"SELECT count(*) AS n FROM (SELECT * FROM {name}) a JOIN {name} b ON a.at = b.at", [[9]]),
    ]):
        assert sql(server, statement) == expected, statement
        create(server, "views", f"{name}_{number}", statement)
        assert [list(row.values()) for row in rows(server, f"{name}_{number}").values()] == expected, statement


def test_keys_that_no_row_can_have_are_rejected(server, name):
    server.create(name, {"table": True, "columns": {"region": {"type": "text", "key": True},
                                                    "id": {"type": "integer", "key": True}}})
    append(server, name, [{"region": "eu", "id": 7}])

    def delete(key):
        return server.append(name, "null", {"Content-Type": "application/json", "Record-Key": key}, raw=True)

    assert [delete(key).status for key in ('["eu", 7]', '[7,"eu"]', "7", '["eu",null]')] == [400] * 4
    assert patch(server, name, {"id": "text"}).status == 400
    assert (delete('["eu",7]').status, rows(server, name)) == (200, {})


def test_a_csv_file_gets_the_declared_types(server, name, tmp_path):
    server.create(name, {"columns": {"zip": "text", "price": "numeric"}})
    (tmp_path / "good.csv").write_text("zip,price\n12345,1.5\n")
    Cli(tmp_path, server).run("append", name, "good.csv")
    assert [record["value"] for record in server.read_all(name)] == [{"zip": "12345", "price": 1.5}]


def test_a_ratio_counts_the_records_that_arrive_while_its_divisor_is_zero(server, stream):
    create(server, "views", f"{stream}.ratio", f'SELECT count(*) / count(v) AS ratio FROM "{stream}"')
    for value, expected in [(None, {}), (None, {}), (9, {"[]": {"ratio": 3}})]:
        append(server, stream, [{"v": value}])
        assert rows(server, f"{stream}.ratio") == expected


def test_the_proposed_columns_accept_the_stored_records(server, stream, tmp_path):
    cli = Cli(tmp_path, server)
    values = [{"id": 1, "price": 2, "at": "2026-01-31T12:00:00Z", "day": "2026-01-31", "ref": UUID, "mixed": 1},
              {"id": 2, "price": 2.5, "at": "2026-01-31T12:00:00+01:00", "day": None, "paid": True, "mixed": "1,000"}]
    append(server, stream, values)
    proposal = cli.run("streams", "columns", stream)
    required = {"id": "bigint", "price": "numeric", "at": "timestamptz", "mixed": "json"}
    assert json.loads(proposal.output) == {
        "day": "date", "ref": "uuid", "paid": "boolean",
        **{name: {"type": kind, "required": True} for name, kind in required.items()}}
    assert "mixed" in proposal.error
    (tmp_path / "columns.json").write_text(proposal.output)
    cli.run("streams", "change", stream, "--columns", "@columns.json")
    cli.run("streams", "create", f"{stream}.copy", "--columns", proposal.output)
    for name in stream, f"{stream}.copy":
        append(server, name, values)
        assert error(server.append(name, {**values[0], "id": "1"})) == (400, "column_mismatch")
    cli.run("streams", "change", stream, "--columns", "none")
    assert server.append(stream, {"id": "1"}).status == 200


def test_every_node_of_a_cluster_checks_the_columns():
    with EveryNode() as server:
        first, *others = nodes = server.cluster.nodes
        assert first.call("PUT", "/v1/streams/orders", {"shards": 3, "columns": ORDERS})[0] == 201

        def statuses(value):
            return [node.call("POST", "/v1/streams/orders/records", value)[0] for node in nodes]

        assert statuses({"id": 1, "units": "1,000"}) == [400] * 3
        assert statuses({"id": 1, "units": 1}) == [200] * 3
        # Another node learns of a change some milliseconds later.
        assert others[0].call("PATCH", "/v1/streams/orders", {"columns": {"added": "text"}})[0] == 200
        until(lambda: statuses({"id": 1, "units": 1, "added": ""}) == [200] * 3)
        assert len({(record["key"], record["shard"]) for record in server.read_all("orders")}) == 1
        assert first.call("PUT", "/v1/views/total", {"sql": "SELECT sum(units) AS n FROM orders"})[0] == 201
        assert others[1].call("PATCH", "/v1/streams/orders", {"columns": {"units": None}})[0] == 409

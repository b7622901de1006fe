"""Other tools load results from URLs: GET /v1/sql, `format` on reads, tickets for statements and cross-site rules."""

import csv
import http.client
import io
import json
import re
import urllib.parse
import urllib.request

import fsspec
import pytest

from support import query_api
from support.cli import Cli
from support.server import ROOT
from support.signers import AUDIENCE, Signer
from support.tokens import bearer

ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"
FAILS_MIDWAY = ("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 20000) "
                "SELECT abs(-9223372036854775807 - (i = 20000)) AS n, printf('%40d', i) AS t FROM n")
BROWSER = "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0 Safari/537.36"
COUNT = 12_000


def path(base="/v1/sql", **parameters):
    return f"{base}?{urllib.parse.urlencode(parameters)}"


def table(response):
    assert response.status == 200, response
    return list(csv.reader(io.StringIO(response.body.decode(), newline="")))


def duck(sql):
    """DuckDB's own HTTP client is an extension that has to be downloaded, so this reads through fsspec."""
    import duckdb

    with duckdb.connect(config={"autoinstall_known_extensions": False, "autoload_known_extensions": False}) as database:
        database.register_filesystem(WholeDownloads())
        return database.execute(sql).fetchall()


class WholeDownloads(fsspec.AbstractFileSystem):
    """Sends the requests of httpfs for a URL of unknown length: HEAD, and then one GET. fsspec's own HTTP file system
    does not work in DuckDB, because it reports no modification time."""

    protocol = "http"
    cachable = False

    def __init__(self):
        super().__init__()
        self.bodies = {}

    def body(self, url):
        if url not in self.bodies:
            with urllib.request.urlopen(urllib.request.Request(url, method="HEAD")) as probe:
                assert "Content-Length" not in probe.headers
            with urllib.request.urlopen(url) as response:
                self.bodies[url] = response.read()
        return self.bodies[url]

    def glob(self, url, **_):
        return [url]

    def info(self, url, **_):
        return {"name": url, "type": "file", "size": len(self.body(url))}

    def open(self, url, *_, **__):
        return io.BytesIO(self.body(url))

    def modified(self, url):
        import pandas

        return pandas.Timestamp(0, tz="UTC")


@pytest.fixture
def orders(server, name):
    """A stream of three shards that exceeds a page and a JSON result. Only the last record has the field `note`."""
    server.create(name, {"shards": 3})
    values = [{"id": n, "user": f"u{n % 10}", "text": f'a,"b"\n{"é" * 20}'} for n in range(COUNT)]
    values[-1]["note"] = "last"
    for start in range(0, COUNT, 4000):
        query_api.append(server, name, values[start:start + 4000], key="user")
    return name


def test_pandas_and_duckdb_load_a_whole_result(server, orders):
    import pandas

    statement = {"sql": f'SELECT id, text FROM "{orders}" WHERE id >= :least', "params": '{"least":5}'}
    as_csv, as_lines = (server.url + path(**statement, format=format_) for format_ in ("csv", "ndjson"))
    for frame in (pandas.read_csv(as_csv), pandas.read_json(as_lines, lines=True)):
        assert sorted(frame["id"]) == list(range(5, COUNT))
        assert set(frame["text"]) == {f'a,"b"\n{"é" * 20}'}
    for source in (f"read_csv('{as_csv}')", f"read_json('{as_lines}')"):
        assert duck(f"SELECT count(*), sum(id) FROM {source}") == [(COUNT - 5, sum(range(5, COUNT)))]


def test_the_pandas_recipe_of_the_guide_keeps_text_unchanged(server, stream):
    value = {"id": 1, "phone": "+15550100", "zip": "007"}
    query_api.append(server, stream, [value])
    recipe = re.search(r"```python\n(.*?)```", (ROOT / "docs/guides/sql.md").read_text(encoding="utf-8"), re.S)[1]
    names = {}
    exec(recipe.replace("http://localhost:8420", server.url).replace("purchases", stream), names)
    assert names["frame"].to_dict("records") == [value]


def test_pandas_and_duckdb_load_a_whole_stream(server, orders):
    import pandas

    url = f"{server.url}/v1/streams/{orders}/records?format="
    frame = pandas.read_csv(url + "csv")
    assert list(frame.columns) == ["id", "user", "text", "note"] and sorted(frame["id"]) == list(range(COUNT))
    assert sorted(value["id"] for value in pandas.read_json(url + "ndjson", lines=True)["value"]) == list(range(COUNT))
    assert duck(f"SELECT count(*), count(note) FROM read_csv('{url}csv')") == [(COUNT, 1)]
    assert duck(f"SELECT sum(value.id) FROM read_json('{url}ndjson')") == [(sum(range(COUNT)),)]


def test_a_csv_read_honours_the_parameters_of_a_read(server, orders):
    def read(**parameters):
        return server.get(path(f"/v1/streams/{orders}/records", format="csv", **parameters))

    assert table(read(key="u3", where="id < 30", select="_key, id")) == [
        ["_key", "id"], ["u3", "3"], ["u3", "13"], ["u3", "23"]]
    assert len(table(read(**{"from": "-2"}))) == 1 + 3 * 2
    for filter_, expected in (({}, range(COUNT)), ({"where": "id % 2"}, range(1, COUNT, 2))):
        first = read(limit=2500, **filter_)
        rest = read(cursor=first.headers["millrace-cursor"], **filter_)
        assert len(table(first)) == 2501
        assert sorted(int(row[0]) for row in table(first)[1:] + table(rest)[1:]) == list(expected)
    assert "nope" in read(where="nope IS NULL").headers["millrace-warnings"]
    assert read(where="abs(-9223372036854775807 - (id = 7))").headers["millrace-skipped-count"] == "1"
    for wrong in ({"live": "sse"}, {"wait": "1s"}, {"max_bytes": 10}, {"escape_formulas": "no"}):
        assert read(**wrong).json["code"] == "bad_parameter"


def test_a_csv_read_that_needs_two_scans_has_every_record_once(server, stream):
    import pandas

    for start in range(0, 400, 20):
        query_api.append(server, stream, [{"n": n, "text": "x" * 100_000} for n in range(start, start + 20)])
    frame = pandas.read_csv(f"{server.url}/v1/streams/{stream}/shards/0/records?format=csv&from=10&until=390")
    assert list(frame["n"]) == list(range(10, 390))


def test_the_rows_of_a_view_load_in_one_response(server, orders):
    import pandas

    query_api.create(server, "views", f"{orders}.ids", f'SELECT id, count(*) AS n FROM "{orders}" GROUP BY id')
    url = f"{server.url}/v1/views/{orders}.ids/rows?fresh=true&format="
    for frame in (pandas.read_csv(url + "csv"), pandas.read_json(url + "ndjson", lines=True)):
        assert list(frame.columns) == ["id", "n"] and sorted(frame["id"]) == list(range(COUNT))
    assert server.get(f"/v1/views/{orders}/rows?format=csv").json["code"] == "view_not_found"
    assert server.request("DELETE", f"/v1/views/{orders}.ids").status == 204


def test_an_export_of_a_view_keeps_its_keys_apart_from_a_column_of_the_same_name(server, stream, tmp_path):
    query_api.append(server, stream, [{"item": "=1+1", "count": 2}, {"item": "tea, green", "count": 7}])
    view = f"{stream}.sold"
    sql = f'SELECT sum(count) AS sold, count(*) AS _key FROM "{stream}" GROUP BY item'
    query_api.create(server, "views", view, sql)
    rows = f"/v1/views/{view}/rows?fresh=true"
    assert table(server.get(f"{rows}&format=csv&include_key=false")) == [["sold", "_key"], ["2", "1"], ["7", "1"]]
    keyed = server.get(f"{rows}&format=csv")
    assert table(keyed) == [["_key", "sold", "_key:1"], ["'=1+1", "2", "1"], ["tea, green", "7", "1"]]
    assert table(server.get(f"{rows}&format=csv&include_key=true&escape_formulas=false"))[1][0] == "=1+1"
    lines = server.get(f"{rows}&format=ndjson&include_key=true").body.decode()
    assert lines == '{"_key":"=1+1","sold":2,"_key:1":1}\n{"_key":"tea, green","sold":7,"_key:1":1}\n'
    cli = Cli(tmp_path, server)
    printed = cli.run("views", "rows", view, "--csv", "--include-key").output
    assert list(csv.reader(printed.splitlines())) == table(keyed)
    assert cli.run("views", "rows", view, "--json", "--include-key").output == lines
    assert server.get(f"{rows}&include_key=false").json["parameter"] == "include_key"
    assert server.request("DELETE", f"/v1/views/{view}").status == 204


def test_head_has_no_length_and_a_range_is_ignored(server, stream):
    server.append(stream, {"n": 1})
    for target in (path(sql=ENDLESS, format="csv"), f"/v1/streams/{stream}/records?format=ndjson&limit=1"):
        response = server.request("HEAD", target)
        assert response.status == 200 and "content-length" not in response.headers
    assert server.request("HEAD", path(sql="SELECT * FROM missing")).status == 422
    assert table(server.get(path(sql="SELECT 1 AS n", format="csv"), headers={"Range": "bytes=0-1"})) == [["n"], ["1"]]


def test_a_failure_in_the_middle_of_a_result_is_an_error_in_pandas(server):
    import pandas

    with pytest.raises(http.client.IncompleteRead):
        pandas.read_csv(server.url + path(sql=FAILS_MIDWAY, format="csv"))


@pytest.mark.parametrize(("parameters", "code"), [
    ({}, "invalid_sql"), ({"sql": "DELETE FROM x"}, "invalid_sql"),
    ({"sql": "SELECT 1", "params": "1"}, "bad_parameter"),
    ({"sql": "SELECT 1", "params": "{"}, "bad_parameter"), ({"sql": "SELECT 1", "params": ""}, "bad_parameter"),
    ({"sql": "SELECT 1", "format": "xml"}, "bad_parameter"), ({"q": "SELECT 1"}, "unknown_field"),
])
def test_a_bad_url_is_rejected(server, parameters, code):
    assert server.get(path(**parameters)).json["code"] == code


def test_csv_escapes_formulas_unless_the_client_turns_that_off(server, stream, tmp_path):
    server.append(stream, {"@phone": "+15550100"})
    sql = f'SELECT * FROM "{stream}"'
    view = f"{stream}.phones"
    query_api.create(server, "views", view, f'SELECT "@phone" FROM "{stream}" GROUP BY "@phone"')
    cli = Cli(tmp_path, server)
    for query, flags, mark in (("", [], "'"), ("&escape_formulas=false", ["--no-escape-formulas"], "")):
        expected = [f"{mark}@phone", f"{mark}+15550100"]
        for response in (
            server.get(path(sql=sql, format="csv") + query), server.request("POST", f"/v1/sql?format=csv{query}", sql),
            server.get(f"/v1/streams/{stream}/records?format=csv{query}"),
            server.get(f"/v1/views/{view}/rows?fresh=true&format=csv{query}"),
        ):
            assert response.body.decode().split() == expected
        assert cli.run("sql", "--csv", sql, *flags).output.split() == expected
        assert cli.run("views", "rows", view, "--csv", *flags).output.split() == expected
        assert cli.run("read", stream, "--columns", "value.@phone", *flags).output.split()[1] == expected[1]
    assert server.request("DELETE", f"/v1/views/{view}").status == 204


@pytest.mark.parametrize(("headers", "status"), [
    ({"Sec-Fetch-Site": "cross-site"}, 403), ({"Sec-Fetch-Site": "same-site"}, 403),
    ({"Sec-Fetch-Site": "none", "Sec-Purpose": "prefetch"}, 403), ({"Origin": "https://other.example"}, 403),
    ({"Origin": "null"}, 403), ({"Referer": "http://other.example/"}, 403), ({"User-Agent": BROWSER}, 403),
    ({"Accept": "image/*,*/*;q=0.8"}, 403),
    ({"Sec-Fetch-Site": "none", "User-Agent": BROWSER}, 200), ({"Sec-Fetch-Site": "same-origin"}, 200),
    ({"User-Agent": "Mozilla/4.0 (compatible; ms-office; MSOffice 16)"}, 200),
], ids=str)
def test_a_request_that_another_site_may_have_caused_is_rejected(server, stream, headers, status):
    for target in (path(sql="SELECT 1"), f"/v1/streams/{stream}/records?format=csv"):
        assert server.get(target, headers=headers).status == status
        assert server.get(target + "&ticket=made-up", headers=headers).status == status


def test_an_allowed_origin_can_run_a_statement(fresh):
    server = fresh("--cors-origins", "https://app.example").start()
    headers = {"Origin": "https://app.example", "Sec-Fetch-Site": "cross-site"}
    assert server.get(path(sql="SELECT 1"), headers=headers).json["rows"] == [[1]]


class Secured:
    """A server with tokens and the streams `orders` and `secrets`."""

    def __init__(self, server):
        self.server = server
        for stream in ("orders", "secrets"):
            server.create(stream)
            query_api.append(server, stream, [{"user": "ada", "n": 1}, {"user": "bob", "n": 2}])
        self.root = bearer(server.request("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).json["secret"])
        self.analyst = self.token("analyst", "sql:run", "streams:read:orders")

    def token(self, name, *scopes):
        return bearer(self.server.request("PUT", f"/v1/tokens/{name}", {"scopes": scopes}, self.root).json["secret"])

    def ticket(self, token=None, **fields):
        return self.server.request("POST", "/v1/tickets", {"path": "/v1/sql", **fields}, token or self.analyst)


@pytest.fixture
def secured(fresh):
    return Secured(fresh().start())


PINNED = {"sql": "SELECT n FROM orders WHERE user = :user", "params": {"user": "ada"}}


def test_a_ticket_runs_only_its_statement_and_only_once(secured):
    server, made = secured.server, secured.ticket(**PINNED).json
    url, ticket = made["url"], made["ticket"]
    for other in (
        url.replace("ada", "bob"), url.replace("SELECT%20n", "SELECT%20user"), url + "&sql=SELECT+1",
        path(sql=PINNED["sql"], ticket=ticket), path(ticket=ticket), path("/v1/streams/orders/records", ticket=ticket),
    ):
        assert server.get(other).status == 401, other
    assert server.request("POST", url, "SELECT 1").status == 401
    assert server.request("HEAD", url).status == 200
    assert table(server.get(url + "&format=csv", headers={"Sec-Fetch-Site": "cross-site"})) == [["n"], ["1"]]
    assert server.get(url).status == 401
    for_stream = secured.ticket(path="/v1/streams/orders/records").json["ticket"]
    assert server.get(path(sql="SELECT 1", ticket=for_stream)).status == 401


def test_a_reusable_ticket_works_until_its_token_loses_a_scope(secured):
    import pandas

    server = secured.server
    url = secured.ticket(path=path(sql="SELECT sum(n) AS n FROM orders", format="csv"), reusable=True).json["url"]
    assert list(pandas.read_csv(server.url + url)["n"]) == [3]
    assert duck(f"FROM read_csv('{server.url}{url}')") == [(3,)]
    for scopes in (["sql:run"], ["streams:read:orders"]):
        assert server.request("PATCH", "/v1/tokens/analyst", {"scopes": scopes}, secured.root).status == 200
        assert server.get(url).status == 403


def test_issuing_a_ticket_checks_the_statement_and_the_scopes_without_running_it(secured):
    assert secured.ticket(sql=ENDLESS).status == 201
    assert secured.ticket(secured.token("reader", "streams:read:*"), **PINNED).status == 403
    assert secured.ticket(sql="SELECT (SELECT n FROM secrets) FROM orders").status == 403
    for fields, code in (
        ({}, "missing_field"), ({"sql": "SELEC 1"}, "invalid_sql"), ({"sql": PINNED["sql"]}, "invalid_sql"),
        ({**PINNED, "params": 1}, "wrong_type"), ({**PINNED, "where": "n = 1"}, "bad_value"),
        ({"sql": "SELECT 1" + " " * 3000}, "bad_value"),
        ({**PINNED, "path": "/v1/streams/orders/records"}, "bad_value"),
    ):
        assert secured.ticket(**fields).json["code"] == code, fields
    exact = secured.ticket(sql="SELECT ?", params=[2**63 - 1]).json["url"]
    assert secured.server.get(exact).json["rows"] == [[2**63 - 1]]


def test_a_ticket_for_a_statement_needs_authentication_to_be_on(fresh):
    assert fresh().start().request("POST", "/v1/tickets", {"path": "/v1/sql", "sql": "SELECT 1"}).status == 400


def test_a_jwt_can_issue_a_ticket_for_a_statement(fresh, tmp_path):
    signer = Signer("HS256")
    (tmp_path / "secret").write_text(signer.key + "\n")
    server = fresh("--jwt-secret", str(tmp_path / "secret"), "--jwt-audience", AUDIENCE,
                   "--jwt-scope-map", "admin=admin").start()
    token = bearer(signer.sign("admin"))
    assert server.request("PUT", "/v1/streams/orders", {}, token).status == 201
    made = server.request("POST", "/v1/tickets", {"path": "/v1/sql", "sql": "SELECT count(*) FROM orders"}, token)
    assert server.get(made.json["url"]).json["rows"] == [[0]]


def test_a_csv_read_needs_no_sql_scope_and_obeys_the_condition_of_a_ticket(secured):
    server, reader = secured.server, secured.token("reader", "streams:read:orders")
    assert len(table(server.get("/v1/streams/orders/records?format=csv", headers=reader))) == 3
    assert server.get("/v1/streams/secrets/records?format=csv", headers=reader).status == 403
    url = secured.ticket(reader, path="/v1/streams/orders/records", where="user = 'bob'").json["url"] + "&format=csv"
    assert server.request("HEAD", url).status == 200
    assert table(server.get(url)) == [["user", "n"], ["bob", "2"]]
    assert server.get(url).status == 401


def test_statements_and_parameters_reach_no_log(secured):
    server, auditor = secured.server, secured.token("auditor", "streams:read:_audit")
    for sql in ("SELECT :p AS hidden", "SELECT hidden FROM secrets", "hidden"):
        target = path(sql=sql, params=json.dumps({"p": "hidden"}))
        server.get(target, headers=secured.analyst)
        secured.ticket(path=target)
    audit = server.get("/v1/streams/_audit/records?format=csv", headers=auditor).body.decode()
    assert "makeTicket" in audit and "hidden" not in audit + server.log_text()

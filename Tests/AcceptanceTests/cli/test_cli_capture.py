"""`millrace capture` against real PostgreSQL and MariaDB servers, and tables in the other commands."""

import json
import urllib.parse

import pytest

from support.cli import Cli
from support.connectors import ConnectorServer
from support.copies import Database, describe, problems_of, wait_for_no_problems, wait_for_problem
from support.polling import until
from support.query_api import create

pytestmark = pytest.mark.single


@pytest.fixture
def millrace(tmp_path):
    with ConnectorServer(tmp_path / "server", kinds=("source-postgres", "source-mysql")) as running:
        yield running


def url_of(scheme, config, with_password=True):
    password = ":" + urllib.parse.quote(config["password"], safe="") if with_password else ""
    return f"{scheme}://{config['username']}{password}@{config['host']}:{config['port']}/{config['database']}"


def names(server, collection):
    return [item["name"] for item in server.get(f"/v1/{collection}").json["items"]]


def slots(postgres, database):
    with postgres.connect(database) as connection:
        found = connection.execute("SELECT slot_name FROM pg_replication_slots WHERE database = %s", [database])
        return [name for name, in found]


def rows(cli, *arguments):
    return [json.loads(line) for line in cli.run("views", "rows", *arguments).output.splitlines()]


def test_postgres_is_captured_followed_and_extended(millrace, postgres, tmp_path):
    cli, database = Cli(tmp_path, millrace), postgres.create_database()
    config = postgres.config(database)
    url = url_of("postgresql", config, with_password=False) + "?sslmode=disable"
    with postgres.connect(database) as connection:
        connection.execute("""
            CREATE TABLE orders (id int PRIMARY KEY, total numeric);
            INSERT INTO orders SELECT n, n / 10 + 0.1 FROM generate_series(1, 1500) n;
            CREATE TABLE "_line items" (id int PRIMARY KEY);
            CREATE TABLE keyless (id int);
            CREATE SCHEMA old; CREATE TABLE old.orders (id int PRIMARY KEY); INSERT INTO old.orders VALUES (7)""")
        first = cli.run("capture", url, "orders", variables={"PGPASSWORD": config["password"]})
        assert first.output.splitlines()[1].split() == ["public.orders", "orders", "1,500"]
        assert "millrace views rows orders --follow" in first.output
        assert "Connected to PostgreSQL" in first.error and 'schemas are not read: "old"' in first.error
        total = millrace.request("POST", "/v1/sql", {"sql": "SELECT sum(total) - 112049.9, max(total * 3) FROM orders"})
        assert (total.json["rows"], total.json["warnings"]) == ([[0.1, 450.3]], [])
        connection.execute("DELETE FROM orders WHERE id > 1")
    until(lambda: [row["id"] for row in rows(cli, "orders")], accept=lambda ids: ids == [1])
    summary = cli.terminal("streams", "show", "orders")
    text = summary.read()
    assert summary.process.wait() == 0 and "Columns" in text and "id integer" in text and "Rows" in text, text

    # Later runs use the stored password.
    second = cli.run("capture", url, "--schema", "public", "--schema", "old", "--json")
    result = json.loads(second.output)
    assert {table["stream"]: (table["added"], table["rows"]) for table in result["tables"]} == {
        "orders": (False, "1"), "t_line_items": (True, "0"), "old_orders": (True, "1")}
    assert [table["name"] for table in result["skipped"]] == ["keyless"] and result["complete"]
    assert "public.keyless is not captured" in second.error
    assert names(millrace, "connectors") == [database]
    with postgres.connect(database) as connection:
        connection.execute('DROP TABLE "_line items"')
    assert "--prune" in cli.run("capture", url, code=1).error
    assert "public._line items" in cli.run("capture", url, "--prune").error
    assert [route["stream"] for route in millrace.connector(database)["streams"]] == ["orders", "old_orders"]
    cli.run("connectors", "pause", database)
    assert "is paused" in cli.run("capture", url, "old.orders", code=1).error
    assert slots(postgres, database) == [f"millrace_{database}"]
    cli.run("connectors", "delete", database, "--yes")
    assert slots(postgres, database) == []


def test_a_libpq_url_is_accepted_and_its_secrets_are_masked(millrace, postgres, tmp_path):
    cli, database = Cli(tmp_path, millrace), postgres.create_database()
    with postgres.connect(database) as connection:
        connection.execute("CREATE TABLE t (id int PRIMARY KEY)")
        [(sockets, port)] = connection.execute("SELECT current_setting('unix_socket_directories'), inet_server_port()")
    missing, directory = (urllib.parse.quote(path, safe="") for path in (f"{sockets}/missing", sockets))
    url = (f"postgresql://{missing},{directory}:{port}?dbname={database}&user=postgres&connect_timeout=30"
           "&sslpassword=hunter2&options=-c%20jit=off&application_name=a@b")
    variables = {"PGPASSWORD": postgres.config(database)["password"]}
    assert "'passfile' is not allowed" in cli.run("capture", url + "&passfile=x", variables=variables, code=1).error
    assert "through a Unix socket" in cli.run("capture", url, variables=variables).error
    assert millrace.connector(database)["config"]["parameters"] == {
        "port": f"5432,{port}", "connect_timeout": "30", "sslpassword": "****", "options": "-c jit=off",
        "application_name": "a@b"}
    assert json.loads(cli.run("capture", url, "--json").output)["tables"][0]["added"] is False


def test_a_table_that_cannot_be_added_is_named_and_stops_no_other(millrace, postgres, tmp_path):
    cli, database = Cli(tmp_path, millrace), postgres.create_database()
    url = url_of("postgres", {**postgres.config(database), "username": database, "password": "secret"})
    with postgres.connect(database) as connection:
        connection.execute(f"""
            CREATE ROLE {database} LOGIN REPLICATION PASSWORD 'secret'; CREATE TABLE orders (id int PRIMARY KEY);
            GRANT SELECT ON orders TO {database}; CREATE PUBLICATION millrace FOR TABLE orders""")
        cli.run("capture", url)
        connection.execute(f"""
            CREATE TABLE credits (id int PRIMARY KEY); INSERT INTO credits VALUES (5); CREATE TABLE hidden (id int);
            CREATE TABLE links (id int NOT NULL UNIQUE); GRANT SELECT ON credits, links TO {database}""")
        statement = 'ALTER PUBLICATION "millrace" ADD TABLE "public"."credits"'
        assert statement in cli.run("capture", url, "credits", code=1).error
        result = json.loads(cli.run("capture", url, "--all", "--json").output)
        reasons = {table["name"]: table["reason"] for table in result["skipped"]}
        assert statement in reasons["credits"] and "USING INDEX" in reasons["links"]
        assert '"hidden"' in result["warnings"][0]

        millrace.create("credits", {"table": True})
        routes = [*millrace.connector(database)["streams"], {"name": "credits", "stream": "credits"}]
        assert millrace.request("PATCH", f"/v1/connectors/{database}", {"streams": routes}).status == 200
        until(lambda: "ALTER PUBLICATION" in json.dumps(millrace.get("/v1/problems").json))
        connection.execute("INSERT INTO orders VALUES (1)")
        until(lambda: rows(cli, "orders"))
        connection.execute(statement)
        until(lambda: rows(cli, "credits", "--no-fresh"))
        until(lambda: "ALTER PUBLICATION" not in json.dumps(millrace.get("/v1/problems").json))


def test_mariadb_is_captured_only_if_every_check_passes(millrace, mysql, tmp_path):
    cli, database = Cli(tmp_path, millrace), mysql.create_database()
    config = mysql.config(database)
    url = url_of("mariadb", config) + "?ssl-mode=DISABLED"
    mysql.execute(database, "CREATE TABLE `a b` (id int PRIMARY KEY)", "CREATE TABLE a_b (id int PRIMARY KEY)",
                  "CREATE TABLE keyless (id int)", "INSERT INTO a_b VALUES (1), (2)")
    millrace.create("plain")
    millrace.create("used", {"table": True})
    cli.run("append", "used", "--key", ".id", given='{"id":9}\n')

    mysql.execute(None, "SET GLOBAL binlog_row_image = MINIMAL")
    assert "binlog_row_image" in cli.run("capture", url, code=1).error
    mysql.execute(None, "SET GLOBAL binlog_row_image = FULL")
    for tables, text in [
        ([], 'would both use the stream "a_b"'), (["a_b", "keyless"], "no primary key"),
        (["a b", "a_b=plain"], "is not a table"), (["a b", "a_b=used"], "--replace"),
    ]:
        failed = cli.run("capture", url, *tables, code=1)
        assert text in failed.error and "s3cret" not in failed.error
    assert (names(millrace, "streams"), names(millrace, "connectors")) == (["plain", "used"], [])

    (tmp_path / "password").write_text(config["password"] + "\n", encoding="utf-8")
    url = url_of("mysql", config, with_password=False)
    started = cli.run("capture", url, "a_b=used", "--replace", "--password-file", "password", "--no-wait", "--json")
    assert json.loads(started.output)["complete"] is False
    assert "--all" in cli.run("capture", url, "--no-wait").error and names(millrace, "streams") == ["plain", "used"]
    result = json.loads(cli.run("capture", url, "--all", "--prefix", "shop.", "--json").output)
    assert sorted(table["stream"] for table in result["tables"]) == ["shop.a_b", "used"]
    until(lambda: [row["id"] for row in rows(cli, "used")], accept=lambda ids: ids == [1, 2])
    assert "--name" in cli.run("capture", url + "_other", "--name", database, code=1).error


def test_a_failure_of_the_source_is_shown_and_the_next_run_continues(millrace, postgres, tmp_path):
    cli, database = Cli(tmp_path, millrace), postgres.create_database()
    url = url_of("postgres", {**postgres.config(database), "username": database, "password": "p@ss:/?#%"})
    with postgres.connect(database) as connection:
        connection.execute(f"""
            CREATE ROLE {database} LOGIN REPLICATION PASSWORD 'p@ss:/?#%';
            CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1); GRANT SELECT ON t TO {database}""")
        assert "CREATE PUBLICATION" in cli.run("capture", url, code=1).error
        connection.execute("CREATE PUBLICATION millrace FOR TABLE t")
    assert "copied public.t, 1 row" in cli.run("capture", url).error


def test_mistakes_are_explained_without_the_password(server, tmp_path):
    cli = Cli(tmp_path, server)
    for url in ["oracle://u:hunter2@127.0.0.1/d", "postgres://u:hunter2/x@127.0.0.1/d", "postgres://u:hunter2/d",
                "postgres://u:hunter2%@127.0.0.1/d", "mysql://u:hunter2@127.0.0.1", "mysql://u@127.0.0.1/d?hunter2",
                "postgres://u:x@127.0.0.1?hunter2@127.0.0.1/d?ssl=true"]:
        failed = cli.run("capture", url, code=64)
        assert "the database URL" in failed.error and "hunter2" not in failed.error
    # This server has no connector types, so it connects to nothing.
    assert "millrace connectors install source-mysql" in cli.run("capture", "mysql://u@127.0.0.1/d", code=3).error


def test_the_stream_and_view_commands_work_on_a_table(server, tmp_path, name):
    cli = Cli(tmp_path, server)
    assert json.loads(cli.run("streams", "create", f"{name}.new", "--table", "--json").output)["table"] is True
    cli.run("append", name, "--create", "--key", ".id", given='{"id":"trimmed"}\n')
    cli.run("streams", "trim", name, "--before", "tail")
    cli.run("streams", "change", name, "--table")
    values = {"a": {"x": 1, "y": 2}, "b": {"z": 3, "x": 4}, "c": 5}
    for key, value in values.items():
        server.request("POST", f"/v1/streams/{name}/records", json.dumps(value, indent=1).encode(),
                       headers={"Record-Key": key, "Content-Type": "application/json"})
    assert rows(cli, name, "--fresh", "--no-include-key") == list(values.values())
    listed = cli.run("views", "rows", name, "--csv")
    assert listed.output.splitlines() == ["_key,x,y,z,_value", "a,1,2,,", "b,4,,3,", "c,,,,5"]
    assert listed.error.count("had been trimmed") == 1
    assert "had been trimmed" in cli.run("views", "get", name, "trimmed", code=3).error
    shown = json.loads(cli.run("streams", "show", name, "--json").output)
    assert (shown["table"], shown["rows"], shown["state"], len(shown["warnings"])) == (True, "3", "running", 1)
    title, *lines = cli.run("streams", "list", "--prefix", name).output.splitlines()
    assert title.endswith("TABLE") and lines[0].endswith("yes")
    follower = cli.terminal("views", "rows", name, "--follow")
    try:
        text = follower.read(until='"key":"c"')
        assert "had been trimmed" in text and "running again" not in text
    finally:
        follower.process.kill()
        follower.process.wait()


@pytest.mark.parametrize("kind", ["postgres", "mysql"])
def test_an_added_table_with_an_oversized_row_is_named_and_stops_no_other(millrace, kind, request, tmp_path):
    cli, database = Cli(tmp_path, millrace), Database.create(kind, request.getfixturevalue(kind))
    url, source = url_of(kind, database.config), database.config["database"]
    database.execute("CREATE TABLE orders (id int PRIMARY KEY)")
    cli.run("capture", url)
    create(millrace, "views", "total", "SELECT count(*) AS n FROM orders")
    # JSON needs six bytes for each of these characters.
    text_type, character = ("text", "chr(1)") if kind == "postgres" else ("longtext", "char(1)")
    database.execute(f"CREATE TABLE files (id int PRIMARY KEY, body {text_type})",
                     "INSERT INTO files VALUES " + ", ".join(f"({key}, 'small')" for key in range(7000)),
                     f"INSERT INTO files VALUES (7000, repeat({character}, 6000000))")
    error = cli.run("capture", url, "files", code=1).error
    database.execute("INSERT INTO orders VALUES (1)")
    until(lambda: rows(cli, "orders"), lambda: describe(millrace, source))
    assert rows(cli, "total", "--fresh") == [{"n": 1}]
    assert '{"id":7000}' in error and "The other tables continue" in error
    assert [problem["kind"] for problem in problems_of(millrace, source)] == ["copy_differs"]
    assert millrace.get("/v1/streams/files/table").json["loading"] is True

    database.execute("DELETE FROM files WHERE id < 6999", "UPDATE files SET body = 'link' WHERE id = 7000")
    cli.run("capture", url, "files")
    assert sorted((row["id"], row["body"]) for row in rows(cli, "files")) == [(6999, "small"), (7000, "link")]
    wait_for_no_problems(millrace, source)


def test_dropping_a_refused_table_stops_no_other(millrace, postgres, tmp_path):
    cli, database = Cli(tmp_path, millrace), Database.create("postgres", postgres)
    url, source = url_of("postgres", database.config), database.config["database"]
    database.execute("CREATE TABLE orders (id int PRIMARY KEY)")
    cli.run("capture", url, "--config", '{"row_bytes_max":2000}')
    database.execute("CREATE TABLE files (id int PRIMARY KEY, body text)",
                     "INSERT INTO files VALUES (1, repeat('x', 2000))")
    cli.run("capture", url, "files", code=1)
    millrace.kill()
    database.execute("DROP TABLE files", "INSERT INTO orders VALUES (1)")
    millrace.start()
    until(lambda: millrace.get("/v1/views/orders/rows").json.get("items"), lambda: describe(millrace, source))
    assert "files" in str(wait_for_problem(millrace, source, "copy_differs"))

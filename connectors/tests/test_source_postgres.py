"""source-postgres: what it says of a database, the values of every type, cursors, and what it says when it cannot."""
import json

import host
import postgres
import pytest
from psycopg import sql

# Each type with values that a careless reader spoils, and the JSON that must come for them.
VALUES = [
    ("bigint", "-9223372036854775808", "-9223372036854775808"),
    ("smallint", "7", "7"),
    ("numeric", "123456789012345678901234567890.123456789012345678900",
     "123456789012345678901234567890.123456789012345678900"),
    ("numeric", "NaN", '"NaN"'),
    ("numeric(5,2)", "1", "1.00"),
    ("double precision", "5e-324", "5e-324"),
    ("double precision", "0.1", "0.1"),
    ("double precision", "-Infinity", '"-Infinity"'),
    ("real", "1e10", "1e+10"),
    ("boolean", "t", "true"),
    ("text", 'a "quoted"\\ \n\t\x01\x02 line, ü 🐘', '"a \\"quoted\\"\\\\ \\n\\t\\u0001\\u0002 line, ü 🐘"'),
    ("text", "", '""'),
    ("char(4)", "ab", '"ab  "'),
    ("date", "2024-02-29", '"2024-02-29"'),
    ("date", "infinity", '"infinity"'),
    ("time", "23:59:59.999999", '"23:59:59.999999"'),
    ("time with time zone", "12:00+02", '"12:00:00+02"'),
    ("timestamp", "2024-02-29 12:00:00.5", '"2024-02-29T12:00:00.5"'),
    ("timestamptz", "2024-02-29 12:00:00.123456+02", '"2024-02-29T10:00:00.123456+00:00"'),
    ("timestamptz", "0044-03-15 12:00:00+00 BC", '"0044-03-15T12:00:00+00:00 BC"'),
    ("timestamptz", "infinity", '"infinity"'),
    ("interval", "1 year 2 days 03:04:05.6", '"P1Y2DT3H4M5.6S"'),
    ("bytea", "\\x00ff5c", '"\\\\x00ff5c"'),
    ("json", '{"b": 1.10,\r\n "a": 1e400, "b": 2}', '{"b": 1.10,   "a": 1e400, "b": 2}'),
    ("jsonb", '{"a": 12345678901234567890.10, "b": "\\u00fc\\n"}', '{"a": 12345678901234567890.10, "b": "ü\\n"}'),
    ("uuid", "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11", '"a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"'),
    ("mood", "so so", '"so so"'),
    ("positive", "12", "12"),
    ("pair", '(1,"a b")', '"(1,\\"a b\\")"'),
    ("inet", "10.0.0.1/8", '"10.0.0.1/8"'),
    ("int4range", "[1,5)", '"[1,5)"'),
    ("point", "(1,2)", '"(1,2)"'),
    ("integer[]", "{{1,NULL},{3,4}}", "[[1,null],[3,4]]"),
    ("integer[]", "[0:1]={1,2}", "[1,2]"),
    ("integer[]", "{}", "[]"),
    ("text[]", '{"a,b","NULL",NULL,"q\\"{}\\\\",""}', '["a,b","NULL",null,"q\\"{}\\\\",""]'),
    ("mood[]", '{"so so",good}', '["so so","good"]'),
    ("timestamptz[]", '{"2024-01-01 00:00:00+00"}', '["2024-01-01T00:00:00+00:00"]'),
    ("jsonb[]", '{"{\\"a\\": [1.0]}"}', '[{"a": [1.0]}]'),
    ("numeric[]", "{1.50,NaN}", '[1.50,"NaN"]'),
    ("pair[]", '{"(1,b)"}', '"{\\"(1,b)\\"}"'),
    ("box[]", "{(2,2),(1,1);(4,4),(3,3)}", '"{(2,2),(1,1);(4,4),(3,3)}"'),
    ("integer", None, "null"),
    ("text[]", None, "null"),
]


def catalog(config, mode="incremental", **more):
    result = host.run("source-postgres", "discover", config=config)
    assert result.code == 0, result.errors
    return {"streams": [{"stream": stream, "sync_mode": mode, "destination_sync_mode": "append", **more}
                        for stream in result.all("CATALOG")[0]["streams"]]}


def data_of(line):
    """The text of a record's data, byte for byte."""
    return line[line.index(b'"data":') + 7:-2].decode()


def test_values_lose_nothing_in_a_snapshot_and_in_changes(server, database):
    config = {**server.config(database), "replication": {"method": "cdc", "slot": database}}
    with server.connect(database) as source:
        source.execute("CREATE TYPE mood AS ENUM ('so so', 'good')")
        source.execute("CREATE DOMAIN positive AS int CHECK (value > 0)")
        source.execute("CREATE TYPE pair AS (a int, b text)")
        columns = ", ".join(f"c{place} {type}" for place, (type, _, _) in enumerate(VALUES))
        source.execute(f"CREATE TABLE item (id int PRIMARY KEY, {columns})")
        insert = f"INSERT INTO item VALUES (%s{', %s' * len(VALUES)})"
        source.execute(insert, [1] + [text for _, text, _ in VALUES])
        files = {"config": config, "catalog": catalog(config)}
        first = host.run("source-postgres", "read", **files)
        source.execute(insert, [2] + [text for _, text, _ in VALUES])
        second = host.run("source-postgres", "read", state=[first.all("STATE")[-1]], **files)
        postgres.drop_slot(source, database)
    for id, result in ((1, first), (2, second)):
        [line] = [line for line in result.stdout.splitlines() if line.startswith(b'{"type":"RECORD"')]
        expected = "".join(f',"c{place}":{json}' for place, (_, _, json) in enumerate(VALUES))
        assert data_of(line).split(',"_ab_cdc_lsn"')[0] == f'{{"id":{id}{expected}'


def test_discover_describes_tables(server, database):
    config = {**server.config(database), "replication": {"method": "cdc"}}
    with server.connect(database) as source:
        source.execute("CREATE TABLE item (b int, a text, at timestamptz, tags text[], PRIMARY KEY (a, b))")
        source.execute("CREATE TABLE log (line text)")
        source.execute("CREATE VIEW hidden AS SELECT 1")
    item, log = [configured["stream"] for configured in catalog(config)["streams"]]
    assert item["source_defined_primary_key"] == [["a"], ["b"]]
    assert item["source_defined_cursor"] is True
    assert item["json_schema"]["properties"]["at"] == {
        "type": ["null", "string"], "format": "date-time", "airbyte_type": "timestamp_with_timezone",
        "millrace": {"type": "timestamp with time zone"}}
    assert item["json_schema"]["properties"]["tags"]["items"] == {"type": ["null", "string"]}
    assert log["supported_sync_modes"] == ["full_refresh"]  # it has no replica identity
    config["replication"] = {"method": "cursor"}
    assert [configured["stream"]["supported_sync_modes"] for configured in catalog(config)["streams"]] == [
        ["full_refresh", "incremental"]] * 2


def test_a_cursor_column_finds_new_rows(server, database):
    config = {**server.config(database), "replication": {"method": "cursor"}}
    with server.connect(database) as source:
        source.execute("CREATE TABLE item (id int, at timestamptz)")
        source.execute("INSERT INTO item SELECT i, '2024-01-01'::timestamptz + i * interval '1 s'"
                       " FROM generate_series(1, 12000) i")
        source.execute("INSERT INTO item VALUES (0, NULL)")
        files = {"config": config, "catalog": catalog(config, cursor_field=["at"])}
        first = host.run("source-postgres", "read", **files)
        source.execute("INSERT INTO item VALUES (12001, '2024-01-01 03:20:00'), (12002, '2025-01-01')")
        second = host.run("source-postgres", "read", state=[first.all("STATE")[-1]], **files)
        third = host.run("source-postgres", "read", state=[second.all("STATE")[-1]], **files)
    assert [record["data"]["id"] for record in first.all("RECORD")] == list(range(12001))
    assert len(first.all("STATE")) == 2
    assert ["does not detect deletes" in str(run.all("LOG")) for run in (first, second)] == [True, False]
    assert sorted(record["data"]["id"] for record in second.all("RECORD")) == [12000, 12001, 12002]
    assert [record["data"]["id"] for record in third.all("RECORD")] == [12002]


def test_a_full_refresh_reads_all(server, database):
    config = {**server.config(database), "replication": {"method": "cdc"}}
    with server.connect(database) as source:
        source.execute("CREATE TABLE item AS SELECT generate_series(1, 3) id")
    result = host.run("source-postgres", "read", config=config, catalog=catalog(config, "full_refresh"))
    assert [record["data"] for record in result.all("RECORD")] == [{"id": 1}, {"id": 2}, {"id": 3}]


@pytest.fixture
def limited(server, database):
    """The configuration of a user who may do nothing but log in, and the administrator's connection."""
    with server.connect(database) as source:
        source.execute("CREATE TABLE item (id int PRIMARY KEY)")
        password = sql.Literal(postgres.PASSWORD).as_string(None)
        source.execute(f"CREATE ROLE limited_{database} LOGIN PASSWORD {password}")
        yield {**server.config(database), "username": f"limited_{database}",
               "replication": {"method": "cdc", "slot": database}}, source


def failure(config, **changes):
    result = host.run("source-postgres", "check", config={**config, **changes})
    assert result.code == 0
    [status] = result.all("CONNECTION_STATUS")
    assert status["status"] == "FAILED"
    assert postgres.PASSWORD.encode() not in result.stdout + result.stderr
    assert b"wrong-secret" not in result.stdout + result.stderr
    return status["message"]


def test_a_failed_check_says_what_to_do(server, limited):
    config, source = limited
    user = config["username"]
    assert "Check 'username' and 'password'" in failure(config, password="wrong-secret")
    with postgres.deaf_port() as port:
        assert "Check 'host', 'port'" in failure(config, port=port)
    assert "Check 'database'" in failure(config, database="nowhere")
    assert "'schemas'" in failure(config, schemas=["nowhere"])
    assert f'ALTER ROLE "{user}" REPLICATION' in failure(config)
    source.execute(f"ALTER ROLE {user} REPLICATION")
    [status] = host.run("source-postgres", "check", config=config).all("CONNECTION_STATUS")
    assert status["status"] == "SUCCEEDED" and 'lacks the SELECT privilege on the whole table: "public"."item"' in (
        status["message"])


def test_a_read_without_rights_names_the_sql_to_run(limited):
    config, source = limited
    user = config["username"]
    chosen = catalog({**config, "username": "postgres"})

    def error():
        result = host.run("source-postgres", "read", config=config, catalog=chosen)
        assert result.code == 1
        assert result.errors[0]["failure_type"] == "config_error"
        return result.errors[0]["message"]

    source.execute(f"ALTER ROLE {user} REPLICATION")
    assert "GRANT SELECT" in error()
    source.execute(f"GRANT SELECT ON item TO {user}")
    message = error()
    assert 'CREATE PUBLICATION "millrace" FOR TABLE "public"."item"' in message
    source.execute(message.split("run: ")[1])
    assert host.run("source-postgres", "read", config=config, catalog=chosen).code == 0
    postgres.drop_slot(source, config["replication"]["slot"])


def test_a_server_without_logical_decoding_and_a_lost_slot_are_explained():
    server = postgres.Server()
    server.start()
    try:
        config = {**server.config("postgres"), "replication": {"method": "cdc"}}
        with server.connect("postgres") as source:
            source.execute("SELECT pg_create_logical_replication_slot('millrace', 'pgoutput')")
            source.execute("ALTER SYSTEM SET max_slot_wal_keep_size = '1MB'")
            source.execute("SELECT pg_reload_conf()")
            for _ in range(3):
                source.execute("CREATE TABLE IF NOT EXISTS item ()")
                source.execute("SELECT txid_current(), pg_switch_wal()")
            source.execute("CHECKPOINT")
            assert "has lost changes" in failure(config)
            source.execute("SELECT pg_drop_replication_slot('millrace')")
            source.execute("ALTER SYSTEM SET wal_level = replica")
        server.restart()
        assert "ALTER SYSTEM SET wal_level = logical" in failure(config)
    finally:
        server.remove()


def test_the_specification_is_complete():
    [spec] = host.run("source-postgres", "spec").all("SPEC")
    properties = spec["connectionSpecification"]["properties"]
    assert properties["password"]["airbyte_secret"] is True
    assert properties["parameters"]["properties"]["sslpassword"]["airbyte_secret"] is True
    assert json.dumps(spec).count("airbyte_secret") == 6

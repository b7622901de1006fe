"""The PostgreSQL connectors work with the poolers, platforms and limits of hosted databases."""
import json
import os
import shutil
import subprocess

import host
import postgres
import pytest
from postgres_replica import ITEM, Replica, table

from support.polling import until

SESSION = ("SELECT (SELECT array_agg(name) FROM pg_settings WHERE setting <> reset_val),"
           " (SELECT count(*) FROM pg_class WHERE relpersistence = 't'), (SELECT count(*) FROM pg_prepared_statements)")


@pytest.fixture
def source(server, database):
    with server.connect(database) as connection:
        connection.execute(f"{ITEM}; INSERT INTO item VALUES (1, 1)")
        yield connection
        for slot, in connection.execute("SELECT slot_name FROM pg_replication_slots WHERE database = %s", [database]):
            postgres.drop_slot(connection, slot)


@pytest.fixture(params=["", "options"], ids=["rejects options", "ignores options"])
def pooler_port(request, server, database):
    """PgBouncer in transaction mode, with one session for all clients."""
    program = shutil.which("pgbouncer", path=f"{os.environ['PATH']}:/usr/sbin")
    if not program:
        pytest.skip("requires PgBouncer")
    port, holder = postgres.held_port()
    settings = server.directory / f"{database}.ini"
    password = postgres.PASSWORD.replace("'", "''")
    settings.write_text(
        f"[databases]\n{database} = host=127.0.0.1 port={server.port} user=postgres password='{password}'\n"
        f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n"
        f"pool_mode = transaction\ndefault_pool_size = 1\nignore_startup_parameters = {request.param}\n")
    user = {"user": "postgres"} if os.getuid() == 0 else {}
    with holder, subprocess.Popen([program, "-q", settings], **user) as process:
        try:
            ready = [postgres.binaries() / "pg_isready", "-qh127.0.0.1", f"-p{port}", "-Upostgres", f"-d{database}"]
            until(lambda: subprocess.run(ready).returncode == 0, "PgBouncer listens")
            yield port
        finally:
            process.kill()


def test_a_pooled_session_is_left_as_it_was(server, database, source, pooler_port):
    def session():
        return subprocess.check_output([postgres.binaries() / "psql", "-XAth127.0.0.1", f"-p{pooler_port}",
                                        "-Upostgres", f"-d{database}", "-c", SESSION])

    before, config = session(), {**server.config(database), "port": pooler_port}
    [status] = host.run("source-postgres", "check", config=config).all("CONNECTION_STATUS")
    assert status["status"] == "FAILED" and "pooler" in status["message"]
    replica = Replica(server, database, port=pooler_port, replication={"method": "cursor"})
    replica.files()["catalog"]["streams"][0]["cursor_field"] = ["n"]
    read = host.run("source-postgres", "read", **replica.files())
    assert read.code == 0, read.errors
    catalog = {"streams": [{**replica.catalog["streams"][0], "primary_key": [["id"]]}]}
    catalog["streams"][0]["stream"]["namespace"] = "copy"
    written = host.run("destination-postgres", "write", read.stdout.replace(b'"public"', b'"copy"'),
                       config=config, catalog=catalog)
    assert written.code == 0, written.errors
    assert source.execute("SELECT id, n FROM copy.item").fetchall() == [(1, 1)]
    assert session() == before


def test_a_server_that_cannot_check_client_connections_is_captured(server, database, source):
    """PostgreSQL on Windows rejects every `client_connection_check_interval` other than 0."""
    source.execute(f"""
        CREATE FUNCTION public.set_config(name text, wanted text, is_local boolean) RETURNS text LANGUAGE plpgsql AS $$
        BEGIN
            IF name = 'client_connection_check_interval' THEN RAISE invalid_parameter_value; END IF;
            RETURN pg_catalog.set_config(name, wanted, is_local);
        END $$;
        ALTER DATABASE {database} SET search_path = public, pg_catalog""")
    replica = Replica(server, database)
    replica.sync()
    assert replica.table("item") == table(source, "item")


def check(config):
    [status] = host.run("source-postgres", "check", config=config).all("CONNECTION_STATUS")
    return status["status"], status["message"]


def test_libpq_gets_the_parameters_several_hosts_and_a_socket_directory(server, database, source):
    with postgres.deaf_port() as port:
        parameters = {"port": f"{port},{server.port}", "options": "-c search_path=", "channel_binding": "prefer",
                      "connect_timeout": 30, "application_name": "shop", "replication": "database"}
        replica = Replica(server, database, host=f"127.0.0.1,{server.directory}", parameters=parameters)
        replica.sync()
        assert replica.table("item") == table(source, "item")
        assert f'at {server.directory}:{server.port} as "postgres" through a Unix socket' in check(replica.config)[1]
    config = server.config(database)
    assert "channel binding" in check({**config, "parameters": {"channel_binding": "require"}})[1]
    del config["database"]
    assert check(config)[0] == "SUCCEEDED"


@pytest.mark.parametrize("name, value, text", [
    ("passfile", "file", "not allowed"), ("service", "shop", "not allowed"), ("sslkeylogfile", "file", "not allowed"),
    ("autocommit", "0", "not a connection parameter"), ("dbname", "other", "Set 'database'"),
    ("channel_binding", "hunter2", '"***"'), ("connect_timeout", "soon", "invalid"), ("keepalives", [], "a string")])
def test_a_wrong_connection_parameter_is_named(server, database, name, value, text):
    config = {**server.config(database), "parameters": {name: value, "sslpassword": "hunter2"}}
    [error] = host.run("source-postgres", "discover", config=config).errors
    assert error["failure_type"] == "config_error" and name in error["message"] and text in error["message"]


def test_check_describes_the_server_and_names_every_table_that_is_not_offered(server, database, source):
    source.execute("CREATE TABLE empty (); CREATE SCHEMA old; CREATE TABLE old.item ()")
    findings, warning = check(server.config(database))[1].splitlines()
    assert findings.startswith(f"Connected to PostgreSQL {source.info.server_version // 10000}.")
    assert all(part in findings for part in ("without TLS", "failover slot", "without a limit", 'not read: "old"'))
    assert warning.endswith('"public"."empty"')


def test_a_new_slot_fails_over(server, database, source):
    if source.info.server_version < 170000:
        pytest.skip("requires PostgreSQL 17")
    Replica(server, database).sync()
    assert source.execute("SELECT failover FROM pg_replication_slots WHERE slot_name = %s", [database]).fetchone()[0]


def test_a_following_run_without_confirmations_ends_long_before_the_server_would_invalidate_its_slot():
    server = postgres.Server()
    with open(server.directory / "data/postgresql.conf", "a") as file:
        file.write("max_slot_wal_keep_size = '64MB'\n")
    server.start()
    try:
        replica = Replica(server, "postgres", follow=True)
        assert "max_slot_wal_keep_size (64MB)" in check(replica.config)[1]
        with server.connect("postgres") as source:
            source.execute(ITEM)
            with host.start("source-postgres", "read", **replica.files()) as process:
                try:
                    next(line for line in process.stdout if json.loads(line)["type"] == "STATE")
                    for number in range(3):  # each switch skips the rest of a 16 MB segment
                        source.execute(f"INSERT INTO item VALUES ({number}); SELECT pg_switch_wal()")
                    process.communicate(timeout=60)
                    assert process.returncode == 0
                finally:
                    process.kill()
    finally:
        server.remove()

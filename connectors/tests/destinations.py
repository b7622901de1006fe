"""What tests of destinations say on their standard input, and where they look afterwards."""
import json
import sqlite3
import time

import host

from support.polling import until

KINDS = ["postgres", "sqlite", "mysql"]


def record(data, stream="orders", id=None, namespace=None, emitted_at=1_700_000_000_123, key=None):
    body = {"stream": stream, "data": data, "emitted_at": emitted_at}
    optional = {"id": id, "namespace": namespace, "key": key}
    body.update({name: value for name, value in optional.items() if value is not None})
    return {"type": "RECORD", "record": body}


def state(number):
    return {"type": "STATE", "state": {"type": "GLOBAL", "global": {"shared_state": {"offset": str(number)}}}}


def complete(stream="orders", namespace=None):
    descriptor = {"name": stream, "namespace": namespace}
    return {"type": "TRACE", "trace": {"type": "STREAM_STATUS", "emitted_at": 1.0, "stream_status": {
        "stream_descriptor": descriptor, "status": "COMPLETE"}}}


def stream(mode="append", name="orders", key=("id",), generation=1, generation_min=0, properties=None, namespace=None,
           **millrace):
    """A configured stream as Millrace writes it; without a generation as old hosts do."""
    configured = {"stream": {"name": name, "namespace": namespace, "json_schema": {"properties": properties or {}}},
                  "sync_mode": "incremental", "destination_sync_mode": mode, "primary_key": [[name] for name in key]}
    if generation is not None:
        configured.update(generation_id=generation, minimum_generation_id=generation_min, sync_id=7)
    if millrace:
        configured["millrace"] = millrace
    return configured


def lines(messages):
    return b"".join(message if isinstance(message, bytes) else json.dumps(message).encode() + b"\n"
                    for message in messages)


class Target:
    """A destination, its configuration, and its database for queries that all databases understand."""

    def __init__(self, connector, config, connection):
        self.connector = connector
        self.config = config
        self.connection = connection

    def write(self, *messages, streams=None, code=0):
        result = host.run(self.connector, "write", stdin=lines(messages), config=self.config,
                          catalog={"streams": streams or [stream()]})
        assert result.code == code, (result.stdout, result.stderr)
        return result

    def config_error(self, *messages, streams=None):
        """The message of a run that must fail without confirming its records."""
        result = self.write(*messages, state(0), streams=streams, code=1)
        [error] = result.errors
        assert error["failure_type"] == "config_error" and not result.all("STATE"), result.stdout
        return error["message"]

    def start(self, streams=None):
        return host.start(self.connector, "write", config=self.config, catalog={"streams": streams or [stream()]})

    def rows(self, query):
        return [tuple(row) for row in self.connection.execute(query).fetchall()]

    def wait_for(self, query, expected, seconds=60):
        """Asks until the answer is `expected`; returns how many seconds that took."""
        def rows():
            try:
                return self.rows(query)
            except Exception as error:  # the table is not there yet
                return error

        began = time.monotonic()
        until(rows, query, accept=lambda found: found == expected, seconds=seconds, interval=0.01, error=AssertionError)
        return time.monotonic() - began


def sqlite_target(path):
    config = {"path": str(path)}
    return Target("destination-sqlite", config, sqlite3.connect(path, isolation_level=None, timeout=10))


def postgres_target(server, database):
    return Target("destination-postgres", server.config(database), server.connect(database))


class MySQLConnection:
    """Gives PyMySQL the `execute` method and the identifier quotes of the other databases."""

    def __init__(self, connection):
        self.connection = connection
        self.close = connection.close
        self.execute("SET sql_mode = 'ANSI_QUOTES,STRICT_ALL_TABLES'")

    def execute(self, statement):
        cursor = self.connection.cursor()
        cursor.execute(statement)
        return cursor


def open_target(kind, request):
    """A target with an empty database, which is closed at the end of the test."""
    fixture = request.getfixturevalue
    if kind == "sqlite":
        target = sqlite_target(fixture("tmp_path") / "test.db")
    elif kind == "postgres":
        target = postgres_target(fixture("server"), fixture("database"))
        target.connection.prepare_threshold = None  # a prepared query fails after a column changes its type
    else:
        server, database = fixture("mysql"), fixture("mysql_database")
        config = {**server.config(database), "ssl_mode": "disable"}  # loading CA certificates slows every run
        target = Target("destination-mysql", config, MySQLConnection(server.connect(database)))
    request.addfinalizer(target.connection.close)
    return target


def confirm(process, *messages):
    """Sends messages to a running destination, and waits until it has stored them."""
    process.stdin.write(lines([*messages, state("confirm")]))
    process.stdin.flush()
    while (message := json.loads(process.stdout.readline())) != state("confirm"):
        assert message["type"] != "TRACE", message

"""A host for source-mysql that keeps its records and state, and rebuilds the tables from them."""
import json
import os

import host
import pytest

long = pytest.mark.skipif(os.environ.get("MILLRACE_LONG") != "1", reason="runs only in `make test-long`")


class Number(str):
    """A JSON number with a fraction or an exponent, as the text that the connector sent."""


class Replica:
    def __init__(self, server, database, *tables, **config):
        self.server, self.database = server, database
        self.tables = list(tables or ["item"])
        self.config = {**server.config(database), **config}
        self.state = None
        self.records = []

    def execute(self, *statements):
        return self.server.execute(self.database, *statements)

    def files(self, mode="incremental"):
        streams = [{"stream": {"name": name, "namespace": self.database}, "sync_mode": mode} for name in self.tables]
        return {"config": self.config, "catalog": {"streams": streams}, "state": self.state}

    def store(self, lines, until=lambda state: False):
        """Stores records together with their state, up to the first stream state that satisfies `until`."""
        pending = []
        for line in lines:
            message = json.loads(line, parse_float=Number)
            if message["type"] == "RECORD":
                pending.append(message["record"])
            elif message["type"] == "STATE":
                self.state, self.records, pending = [message["state"]], self.records + pending, []
                if until(message["state"]["global"]["stream_states"][0]["stream_state"]):
                    return

    def sync(self, **options):
        """Runs the connector successfully, and returns the data of the new records."""
        count = len(self.records)
        result = host.run("source-mysql", "read", **self.files())
        assert result.code == 0, result.errors
        self.store(result.stdout.splitlines(), **options)
        return [record["data"] for record in self.records[count:]]

    def failure(self):
        """Runs the connector, and returns the message of its configuration error."""
        result = host.run("source-mysql", "read", **self.files())
        assert [error["failure_type"] for error in result.errors] == ["config_error"], result.errors
        self.store(result.stdout.splitlines())
        return result.errors[0]["message"]

    def check(self, **config):
        return host.run("source-mysql", "check", config={**self.config, **config}).all("CONNECTION_STATUS")[0]

    def rows(self, table="item"):
        """The current rows of a table whose key is `id`, as sorted tuples."""
        latest = {}
        for data in (record["data"] for record in self.records if record["stream"] == table):
            assert data["_ab_cdc_lsn"] >= latest.get(data["id"], data)["_ab_cdc_lsn"]
            latest[data["id"]] = data
        return sorted(tuple(columns(data).values()) for data in latest.values() if not data["_ab_cdc_deleted_at"])

    def assert_equal(self, table="item"):
        assert self.rows(table) == sorted(self.execute(f"SELECT * FROM {table}"))


def columns(data):
    return {name: value for name, value in data.items() if not name.startswith("_ab_cdc_")}

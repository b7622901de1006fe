"""The Airbyte source for PostgreSQL: snapshots and change data capture, or reading by a cursor column."""
from __future__ import annotations

import pathlib
import sys

from .. import protocol
from ..protocol import ConfigError, Connector, Output
from . import replication
from .capture import capture
from .connection import connect, explained
from .cursor import read_all, read_since
from .tables import load_tables, require


class SourcePostgres(Connector):
    folder = pathlib.Path(__file__).parent

    def check(self, config: dict, output: Output) -> None:
        config = complete(config)
        with explained(config), connect(config) as connection:
            for schema in config["schemas"]:
                if not replication.value(connection, "SELECT has_schema_privilege(oid, 'USAGE') FROM pg_namespace"
                                                     " WHERE nspname = %s", [schema]):
                    raise ConfigError(f"the schema '{schema}' does not exist or is not accessible. Check 'schemas', or"
                                      " run GRANT USAGE ON SCHEMA for the user")
            if config["replication"]["method"] == "cdc":
                replication.check_server(connection, config["replication"]["slot"])
                replication.Slot(connection, config["replication"]["slot"])

    def discover(self, config: dict, output: Output) -> list:
        config = complete(config)
        with explained(config), connect(config) as connection:
            is_cdc = config["replication"]["method"] == "cdc"
            return [table.stream(is_cdc) for table in load_tables(connection, config).values()]

    def read(self, config: dict, catalog: dict, state: list, output: Output) -> None:
        config = complete(config)
        with explained(config):
            with connect(config) as connection:
                tables = load_tables(connection, config)
                streams = [(configured, require(tables, configured["stream"].get("namespace"),
                                                configured["stream"]["name"]))
                           for configured in catalog["streams"]]
                for configured, table in streams:
                    output.stream_status(table.name, table.schema, "STARTED")
                    if configured["sync_mode"] == "full_refresh":
                        read_all(connection, table, output)
                    elif config["replication"]["method"] == "cursor":
                        read_since(connection, table, configured, state, output)
            captured = [table for configured, table in streams if configured["sync_mode"] == "incremental"]
            if captured and config["replication"]["method"] == "cdc":
                capture(config, captured, state, output)
            for _, table in streams:
                output.stream_status(table.name, table.schema, "COMPLETE")


def complete(config: dict) -> dict:
    """The configuration with the defaults of its `replication`, whose members depend on the method."""
    replication_config = config["replication"]
    if replication_config.get("method") not in ("cdc", "cursor"):
        raise ConfigError("'replication.method' in the configuration must be 'cdc' or 'cursor'")
    if replication_config["method"] == "cdc":
        replication_config = {"slot": "millrace", "publication": "millrace", **replication_config}
    elif config["follow"]:
        raise ConfigError("'follow' requires the replication method 'cdc'")
    return {**config, "replication": replication_config}


def main() -> None:
    sys.exit(protocol.main(SourcePostgres()))

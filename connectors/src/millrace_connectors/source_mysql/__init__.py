"""The Airbyte source for MySQL and MariaDB: a consistent snapshot, followed by the changes in the binary log."""
from __future__ import annotations

import pathlib
import sys
from typing import Any

from .. import protocol
from ..cdc import RowSender, config_for_run
from ..marks import Marks
from ..mysql import Config, explained
from ..protocol import ConfigError, Connector, Output
from . import cascades, server, snapshot
from .capture import Capture
from .tables import readable_tables, require_table
from .wire import connect


class SourceMySQL(Connector):
    folder = pathlib.Path(__file__).parent

    def check(self, config: Config, output: Output) -> str:
        """Fails for settings and privileges. Only warns about tables, because they may never be selected."""
        with explained(config), connect(config) as connection:
            tables, warnings = readable_tables(connection)
            server.verify(connection, config, tables, warnings if not tables else [])
            for table in tables:
                warnings += table.problems + cascades.warnings(connection, table)
            return " ".join(warnings)

    def discover(self, config: Config, output: Output) -> list[dict[str, Any]]:
        with explained(config), connect(config) as connection:
            tables, warnings = readable_tables(connection)
            if warnings and not tables:
                raise ConfigError(" ".join(warnings))
            output.warn_once(" ".join(warnings))
            return [table.stream() for table in tables]

    def read(self, config: Config, catalog: dict[str, Any], state: list[Any], output: Output) -> None:
        with explained(config), connect(config) as connection:
            streams = [(require_table(connection, one["stream"].get("namespace") or config["database"],
                                      one["stream"]["name"]), one["sync_mode"]) for one in catalog["streams"]]
            for table, mode in streams:
                output.stream_status(table.name, table.schema, "STARTED")
                if mode == "full_refresh":
                    snapshot.read_all(connection, table, RowSender(config, output))
            if captured := [table for table, mode in streams if mode != "full_refresh"]:
                marks = Marks(zip(catalog["streams"], (table for table, _ in streams)), output)
                Capture(connection, config_for_run(config, catalog), captured, state, output, marks).run()
            for table, _ in streams:
                output.stream_status(table.name, table.schema, "COMPLETE")


def main() -> None:
    sys.exit(protocol.main(SourceMySQL()))

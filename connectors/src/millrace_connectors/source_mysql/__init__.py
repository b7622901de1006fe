"""The Airbyte source for MySQL and MariaDB: a consistent snapshot, followed by the changes in the binary log."""
from __future__ import annotations

import pathlib
import sys
from typing import Any

from .. import protocol
from ..admissions import is_new
from ..cdc import RowSender, config_for_run, saved_stream_states
from ..marks import Marks, Name
from ..mysql import Config, Connection, explained, quote
from ..protocol import ConfigError, Connector, Output
from . import cascades, server, snapshot
from .capture import Capture
from .tables import readable_tables, require_capturable, require_table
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
        config = config_for_run(config, catalog)
        with explained(config):
            with connect(config) as connection:
                refusals = refuse_new_streams(connection, config, catalog, state)
                streams = [(one, require_table(connection, *name_of(one, config)))
                           for one in catalog["streams"] if name_of(one, config) not in refusals]
                for configured, table in streams:
                    output.stream_status(table.name, table.schema, "STARTED")
                    if configured["sync_mode"] == "full_refresh":
                        snapshot.read_all(connection, table, RowSender(config, output))
                if captured := [table for configured, table in streams if configured["sync_mode"] != "full_refresh"]:
                    server.verify(connection, config, captured, [text for table in captured for text in table.problems])
            if captured:
                Capture(config, captured, state, output, Marks(streams, output), refusals).run()
            for _, table in streams:
                output.stream_status(table.name, table.schema, "COMPLETE")


def name_of(configured: dict[str, Any], config: Config) -> Name:
    return configured["stream"].get("namespace") or config["database"], configured["stream"]["name"]


def refuse_new_streams(connection: Connection, config: Config, catalog: dict[str, Any], state: list[Any]
                       ) -> dict[Name, str]:
    """The new streams that cannot be captured. Empty if no stream would remain, so that the run fails."""
    saved, refusals = saved_stream_states(state), {}
    captured = [configured for configured in catalog["streams"] if configured["sync_mode"] != "full_refresh"]
    for configured in captured:
        name = name_of(configured, config)
        # After a refresh, the host deletes every row that the run has not sent.
        if (name not in saved or is_new(saved[name])) and not (configured.get("millrace") or {}).get("refresh"):
            try:
                require_capturable(connection, *name)
            except ConfigError as error:
                refusals[name] = f"The table {quote(*name)} is not captured. {error}"
    return refusals if len(refusals) < len(captured) else {}


def main() -> None:
    sys.exit(protocol.main(SourceMySQL()))

"""The Airbyte destination for PostgreSQL: a table for each stream, each record in it exactly once."""
from __future__ import annotations

import pathlib
import sys

import psycopg

from .. import protocol
from ..destination import Destination
from ..protocol import Output
from ..values import quoted
from .store import PostgresStore, apply_settings, connect, ensure_schema, explain


class DestinationPostgres(Destination):
    folder = pathlib.Path(__file__).parent

    def check(self, config: dict, output: Output) -> None:
        """Makes a table in the schema and takes it back."""
        try:
            with connect(config) as connection:
                apply_settings(connection)
                ensure_schema(connection, config["schema"])
                connection.execute(f"CREATE TABLE {quoted(config['schema'], '_airbyte_check')} ()")
                connection.rollback()
        except psycopg.Error as error:
            raise explain(error) from error

    def open(self, config: dict, streams: list, output: Output) -> PostgresStore:
        return PostgresStore(config, streams, output)


def main() -> None:
    sys.exit(protocol.main(DestinationPostgres()))

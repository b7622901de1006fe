"""The Airbyte destination for MySQL and MariaDB, which writes each stream to a table."""
from __future__ import annotations

import pathlib
import sys
from typing import Any

import pymysql

from .. import mysql, protocol
from ..destination import Destination, Stream
from ..protocol import ConfigError, Output
from .store import MySQLStore, connect, lock
from .table import NO_SUCH_TABLE

ACCESS_DENIED = (1142, 1143)
PRIVILEGE_PROBES = {
    "CREATE": "CREATE TABLE IF NOT EXISTS _airbyte_check (id int PRIMARY KEY) ENGINE = InnoDB",
    "SELECT": "SELECT id FROM _airbyte_check",
    "INSERT": "INSERT IGNORE INTO _airbyte_check VALUES (1)",
    "UPDATE": "UPDATE _airbyte_check SET id = 1",
    "DELETE": "DELETE FROM _airbyte_check",
    "ALTER": "ALTER TABLE _airbyte_check COMMENT ''",
    "DROP": "DROP TABLE IF EXISTS _airbyte_check",
}


class DestinationMySQL(Destination):
    folder = pathlib.Path(__file__).parent

    def check(self, config: dict[str, Any], output: Output) -> str | None:
        """Tries each privilege on a scratch table, which also covers privileges that come from roles."""
        with mysql.explained(config), connect(config) as connection:
            lock(connection, (config["database"], "_airbyte_check"))
            missing = ", ".join(name for name, probe in PRIVILEGE_PROBES.items() if not is_permitted(connection, probe))
            [(user, flush)] = mysql.query(connection, "SELECT CURRENT_USER(), @@innodb_flush_log_at_trx_commit")
        if missing:
            account = "@".join(map(mysql.quote, user.rsplit("@", 1)))
            raise ConfigError(f"The user lacks privileges. Ask an administrator to run: GRANT {missing}"
                              f" ON {mysql.quote(config['database'])}.* TO {account}")
        if flush in (0, 2):
            return (f"innodb_flush_log_at_trx_commit is {flush}, so a crash of the database's machine can lose"
                    " confirmed records. Set it to 1.")
        return None

    def open(self, config: dict[str, Any], streams: list[Stream], output: Output) -> MySQLStore:
        return MySQLStore(config, streams, output)


def is_permitted(connection: mysql.Connection, statement: str) -> bool:
    try:
        mysql.query(connection, statement)
    except pymysql.Error as error:
        if mysql.error_code(error) in ACCESS_DENIED:
            return False
        if mysql.error_code(error) != NO_SUCH_TABLE:  # the table is missing if CREATE was denied
            raise
    return True


def main() -> None:
    sys.exit(protocol.main(DestinationMySQL()))

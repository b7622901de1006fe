"""Connects to MySQL or MariaDB, and translates the driver's errors into connector errors with advice.

Both MySQL connectors use the settings `host`, `port`, `database`, `username`, `password`, `ssl_mode` and
`ssl_root_certificate`. The TLS modes have the same names as in the PostgreSQL connectors.
"""
from __future__ import annotations

import contextlib
import re
import ssl
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import pymysql

from .protocol import ConfigError, ConnectorError, TransientError

if TYPE_CHECKING:
    Connection = pymysql.Connection[Any]
else:
    Connection = pymysql.Connection
Config = Mapping[str, Any]

MYSQL_VERSION_MIN = (8, 0)
MARIADB_VERSION_MIN = (10, 5)  # the first version with binlog_row_metadata
CONNECT_SECONDS = 20
IDLE_SECONDS = 2_000_000  # below the largest timeout that servers on Windows accept
PACKET_BYTES_MAX = 1 << 30  # the protocol's limit
CANNOT_CONNECT = 2003
TLS_ADVICE = "Check 'ssl_mode' and 'ssl_root_certificate', and the server's TLS settings."
CONFIG_ADVICE = {
    **dict.fromkeys([1045, 1130, 1698], "Check 'username' and 'password', and the hosts that the account permits."),
    **dict.fromkeys([1820, 1862, 3118, 4151], "Unlock the account or renew its password with ALTER USER."),
    **dict.fromkeys([1044, 1049, 1102], "Check 'database', and the user's privileges on it."),
    **dict.fromkeys([1142, 1143, 1227], "The connector's README lists the required privileges."),
    **dict.fromkeys([2026, 3159], TLS_ADVICE),
    2059: "Use an account with the authentication plugin caching_sha2_password or mysql_native_password.",
}
TRANSIENT_CODES = {
    1021, 1114,  # full disk
    1040, 1203, 1226,  # too many connections
    1053, 1317, 1927,  # shutdown or KILL
    1158, 1159, 1160, 1161, 2006, 2013, 2014, 2055, 4031,  # lost connection
    1205, 1213,  # lock timeout or deadlock
    1290, 1792, 1836,  # read-only server, for example during a failover
    1412,  # concurrent DDL
}


def connect(config: Config, *, sql_mode: str = "STRICT_ALL_TABLES,NO_AUTO_VALUE_ON_ZERO", **options: Any) -> Connection:
    """Opens a connection that uses autocommit, utf8mb4 and UTC, whatever the server's defaults are.

    `options` are passed to PyMySQL. Raises ConfigError if the server is too old.
    """
    connection: Connection = pymysql.connect(
        host=config["host"], port=config["port"], database=config["database"], user=config["username"],
        password=config.get("password", "").encode(),  # PyMySQL would encode a string as Latin-1
        charset="utf8mb4", autocommit=True, connect_timeout=CONNECT_SECONDS, max_allowed_packet=PACKET_BYTES_MAX,
        sql_mode=sql_mode, **tls_options(config), **options)
    name, minimum = ("MariaDB", MARIADB_VERSION_MIN) if is_mariadb(connection) else ("MySQL", MYSQL_VERSION_MIN)
    if version(connection) < minimum:
        connection.close()
        raise ConfigError(f"The server has version {connection.get_server_info()}, but {name}"
                          f" {minimum[0]}.{minimum[1]} or later is required")
    time_limit = "max_statement_time" if is_mariadb(connection) else "max_execution_time"
    query(connection, f"SET time_zone = '+00:00', wait_timeout = {IDLE_SECONDS}, {time_limit} = 0,"
                      f" sql_select_limit = {2 ** 64 - 1}, sql_big_selects = 1, sql_safe_updates = 0")
    return connection


def tls_options(config: Config) -> dict[str, Any]:
    mode = config.get("ssl_mode", "prefer")
    if mode in ("disable", "prefer"):
        return {"ssl_disabled": mode == "disable"}
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = mode == "verify-full"
    if path := config.get("ssl_root_certificate"):
        try:
            context.load_verify_locations(path)
        except OSError as error:
            raise ConfigError(f"Cannot load the CA certificates in {path}: {error}. {TLS_ADVICE}") from error
    elif mode == "require":
        context.verify_mode = ssl.CERT_NONE
    elif mode == "verify-ca":  # any holder of a public certificate would pass
        raise ConfigError("The 'ssl_mode' verify-ca requires 'ssl_root_certificate'. Set it, or use verify-full.")
    else:
        context.load_default_certs()
    return {"ssl": context}


def is_mariadb(connection: Connection) -> bool:
    return "mariadb" in connection.get_server_info().lower()


def version(connection: Connection) -> tuple[int, ...]:
    """The server's version, such as (8, 4, 2). MariaDB 10 announces its version with the prefix 5.5.5."""
    return tuple(map(int, re.findall(r"\d+", connection.get_server_info().removeprefix("5.5.5-"))[:3]))


def query(connection: Connection, statement: str, parameters: Sequence[Any] | None = None) -> list[tuple[Any, ...]]:
    """Runs one statement and returns all its rows. `%` is special only if there are `parameters`."""
    with connection.cursor() as cursor:
        cursor.execute(statement, parameters)
        return list(cursor.fetchall())


def quote(*names: str) -> str:
    """Quotes an identifier, or the parts of a qualified name."""
    return ".".join("`" + name.replace("`", "``") + "`" for name in names)


def error_code(error: pymysql.Error) -> int:
    """MySQL's error number, or 0 for an error that the driver raised without one."""
    return error.args[0] if error.args and isinstance(error.args[0], int) else 0


@contextlib.contextmanager
def explained(config: Config) -> Iterator[None]:
    """Raises the driver's errors as connector errors."""
    try:
        yield
    except pymysql.Error as error:
        raise explain(error, config) from error


def explain(error: pymysql.Error, config: Config) -> ConnectorError:
    code, text = error_code(error), str(error.args[-1] if error.args else error).rstrip(".")
    address = f"{config['host']}:{config['port']}"
    cause = getattr(error, "original_exception", None)
    if isinstance(cause, ssl.SSLCertVerificationError):
        return ConfigError(f"The certificate of {address} was rejected: {cause.verify_message}. {TLS_ADVICE}")
    if code == CANNOT_CONNECT:
        return TransientError(f"Cannot connect to {address}: {cause or text}. Check 'host', 'port' and 'ssl_mode',"
                              " and check that the server is running.")
    if code in CONFIG_ADVICE:
        return ConfigError(f"{text}. {CONFIG_ADVICE[code]}")
    if isinstance(error, pymysql.InterfaceError):
        return TransientError(f"The connection to {address} was closed")
    return (TransientError if code in TRANSIENT_CODES else ConnectorError)(f"{text} (MySQL error {code})")

"""Turns the configuration into a libpq connection string. libpq itself validates the values."""
from __future__ import annotations

import os
import ssl
from typing import Any

from psycopg import ConnectionInfo, pq
from psycopg.conninfo import make_conninfo

from ..protocol import ConfigError

SETTINGS = {"host": "host", "port": "port", "dbname": "database", "user": "username", "password": "password",
            "sslmode": "ssl_mode", "sslrootcert": "ssl_root_certificate"}
"""The libpq parameters that have a setting of their own."""
DEFAULTS = {"connect_timeout": "20", "application_name": "source-postgres", "keepalives_idle": "30"}
SERVICE_REFUSAL = "it reads settings from a file on the server's machine. Specify the service's parameters instead"
REFUSED = {
    "passfile": "it sends passwords from a file on the server's machine. Set 'password' instead",
    "service": SERVICE_REFUSAL,
    "servicefile": SERVICE_REFUSAL,
    "sslkeylogfile": "it writes to a file on the server's machine. Remove it",
    "gssdelegation": "it forwards the Kerberos credentials of the server's user. Remove it",
}
"""API clients control the configuration. They may name certificates and keys, whose secrets libpq never sends."""


def connection_string(config: dict[str, Any]) -> str:
    """Raises ConfigError for a member of `parameters` that libpq does not know or that is refused."""
    given = {name: value for name, value in config.get("parameters", {}).items() if value is not None}
    known = {option.keyword.decode() for option in pq.Conninfo.get_defaults()}
    for name, value in given.items():
        if name in REFUSED and str(value) not in ("", "0"):
            raise ConfigError(f"The connection parameter '{name}' is not allowed, because {REFUSED[name]}")
        if name not in known:
            raise ConfigError(f"'{name}' is not a connection parameter of libpq {pq.version() // 10000}. Remove it")
        if name in SETTINGS and name not in ("port", "password"):
            raise ConfigError(f"Set '{SETTINGS[name]}' instead of the connection parameter '{name}'")
        if isinstance(value, bool) or not isinstance(value, (str, int)):
            raise ConfigError(f"The connection parameter '{name}' must be a string or an integer")
    parameters = {**DEFAULTS, **{name: config.get(setting) for name, setting in SETTINGS.items()},
                  **{name: value for name, value in given.items() if name not in REFUSED}, "replication": None}
    if has_several_hosts(config) and config["replication"]["method"] == "cdc":
        parameters.setdefault("target_session_attrs", "primary")
    if parameters["sslrootcert"] == "system":
        if parameters["sslmode"] == "prefer":
            parameters["sslmode"] = "verify-full"  # libpq's default with the system's certificates
        # The OpenSSL in psycopg's binary package does not know where this system keeps its certificates.
        if path := ssl.get_default_verify_paths().cafile:
            os.environ.setdefault("SSL_CERT_FILE", path)
        if pq.version() < 160000:  # this libpq would take "system" for the name of a file
            if parameters["sslmode"] != "verify-full" or not path:
                raise ConfigError("'sslrootcert=system' requires 'sslmode=verify-full' and the system's certificates")
            parameters["sslrootcert"] = path
    return make_conninfo("", **parameters)


def has_several_hosts(config: dict[str, Any]) -> bool:
    return "," in f"{config.get('host')}{config.get('parameters', {}).get('hostaddr')}"


def address(config: dict[str, Any]) -> str:
    """The configured hosts and ports, for messages."""
    parameters = config.get("parameters", {})
    host = config.get("host") or parameters.get("hostaddr") or "the default socket"
    return f"{host}:{parameters.get('port') or config['port']}"


def pinned(config: dict[str, Any], info: ConnectionInfo) -> dict[str, Any]:
    """Restricts a list of hosts to the one that `info` describes, so that a run's connections reach one server."""
    if not has_several_hosts(config):
        return config
    parameters = {**config.get("parameters", {}), "port": info.port, "hostaddr": info.hostaddr or None}
    return {**config, "host": info.host, "parameters": parameters}

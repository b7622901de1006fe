"""Describes the properties of a server that affect a capture, for the result of `check`."""
from __future__ import annotations

from typing import Any

from .catalog import Connection, quote
from .problems import PROBLEMS_MAX
from .replication import FAILOVER_VERSION_MIN, value

LIMITS = """
SELECT name, current_setting(name) FROM pg_settings
WHERE name = 'max_slot_wal_keep_size' AND setting <> '-1' OR name = 'idle_replication_slot_timeout' AND setting <> '0'
ORDER BY name DESC"""
OTHER_SCHEMAS = """
SELECT DISTINCT nspname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind IN ('r', 'p') AND NOT relispartition AND relpersistence <> 't' AND c.oid >= 16384
  AND nspname <> ALL(%s) AND nspname <> 'information_schema' ORDER BY nspname LIMIT %s"""


def describe_server(connection: Connection, config: dict[str, Any]) -> str:
    """One line that starts with "Connected to", by which clients tell it from the warnings."""
    info = connection.info
    version = (info.parameter_status("server_version") or "").partition(" ")[0]
    if connection.pgconn.ssl_in_use:
        mode = info.get_parameters().get("sslmode")
        transport = "with TLS" if mode == "verify-full" else "with TLS, but without verifying the host name"
    else:
        transport = "through a Unix socket" if info.host.startswith(("/", "@")) else "without TLS"
    sentences = [f"Connected to PostgreSQL {version} at {info.host}:{info.port} as {quote(info.user)} {transport}"]
    if config["replication"]["method"] == "cdc":
        sentences += describe_slot(connection, config["replication"]["slot"])
    if others := [quote(name) for name, in connection.execute(OTHER_SCHEMAS, [config["schemas"], PROBLEMS_MAX])]:
        sentences.append(f"The tables of these schemas are not read: {', '.join(others)}")
    return ". ".join(sentences) + "."


def describe_slot(connection: Connection, slot: str) -> list[str]:
    options = value(connection, "SELECT to_jsonb(s) FROM pg_replication_slots s WHERE slot_name = %s", [slot])
    if connection.info.server_version < FAILOVER_VERSION_MIN:
        kind = "is not a failover slot, which requires PostgreSQL 17"
    elif options is None or options["failover"]:
        kind = "is a failover slot"
    else:
        kind = "was not created as a failover slot"
    limits = [f"{name} ({setting})" for name, setting in connection.execute(LIMITS)]
    return [f"The replication slot {slot} {kind}",
            f"PostgreSQL invalidates the slot if it exceeds {' or '.join(limits)}" if limits
            else "PostgreSQL retains its log without a limit while the source is stopped (max_slot_wal_keep_size)"]

"""The Airbyte source for PostgreSQL: snapshots and change data capture, or reading by a cursor column."""
from __future__ import annotations

import math
import pathlib
import sys

from .. import protocol
from ..admissions import is_new
from ..cdc import RowSender, config_for_run, saved_stream_states
from ..marks import Marks
from ..protocol import CheckResult, ConfigError, Connector, Output
from . import admission, history, problems, replication
from .capture import capture
from .catalog import Catalog
from .confirmations import Confirmations
from .connection import connect, explained
from .cursor import read_all, read_since
from .progress import Progress
from .release import release_slot
from .survey import describe_server
from .tables import load_tables, require

FOLLOW_MINUTES_DEFAULT = 60


class SourcePostgres(Connector):
    folder = pathlib.Path(__file__).parent

    def check(self, config: dict, output: Output) -> CheckResult:
        """Fails for tables that the publication lists by name, until the slot exists.

        Other tables may never be selected, and a table that is added later must not stop the source, so it warns.
        """
        config = complete(config)
        with explained(config), connect(config) as connection:
            for schema in config["schemas"]:
                if not replication.value(connection, "SELECT has_schema_privilege(oid, 'USAGE') FROM pg_namespace"
                                                     " WHERE nspname = %s", [schema]):
                    raise ConfigError(f"the schema '{schema}' does not exist or is not accessible. Check 'schemas', or"
                                      " run GRANT USAGE ON SCHEMA for the user")
            settings = config["replication"]
            findings = describe_server(connection, config)
            if settings["method"] != "cdc":
                return CheckResult(findings, [problems.describe(
                    problem for table in load_tables(connection, config).values()
                    for problem in problems.row_security_problems(connection, table))])
            replication.check_server(connection, settings["slot"])
            has_slot = replication.Slot(connection, settings["slot"]).exists
            history.identify(connection, config)
            with connection.transaction():
                connection.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
                tables = load_tables(connection, config).values()
                catalog = Catalog(connection, settings["publication"], [table.oid for table in tables])
                refused = problems.refused_tables(connection, config, tables)
            errors, warnings = [], []
            for table in tables:
                is_required = table.oid in catalog.publication.entries and not has_slot
                (errors if is_required else warnings).extend(problems.table_problems(connection, catalog, table))
            errors += problems.publication_problems(catalog)
            warnings += problems.publication_warnings(catalog)
            if errors:
                output.warn_once(problems.describe(problem for problem in warnings if problem not in errors))
                problems.reject(errors)
            return CheckResult(findings, [
                problems.describe_unreadable(connection, config["schemas"]),
                problems.describe_unsupported(connection, config["schemas"], tables),
                *list(refused.values())[:problems.PROBLEMS_MAX], problems.describe(warnings)])

    def discover(self, config: dict, output: Output) -> list:
        config = complete(config)
        with explained(config), connect(config) as connection:
            is_cdc = config["replication"]["method"] == "cdc"
            tables = load_tables(connection, config)
            unreadable = problems.describe_unreadable(connection, config["schemas"])
            if unreadable and not tables:
                raise ConfigError(unreadable)
            output.warn_once(unreadable)
            if not is_cdc:
                return [table.stream(False, False) for table in tables.values()]
            refused = problems.refused_tables(connection, config, tables.values())
            for reason in refused.values():
                output.warn_once(reason)
            catalog = Catalog(connection, config["replication"]["publication"], [one.oid for one in tables.values()])
            obstacles = admission.obstacles(connection, config, catalog, tables.values())
            streams = []
            for table in tables.values():
                streams.append(table.stream(True, table.oid in refused))
                if obstacle := admission.key_obstacle(catalog, table) or obstacles.get(table.oid):
                    streams[-1]["millrace"] = {"obstacle": obstacle}
            return streams

    def read(self, config: dict, catalog: dict, state: list, output: Output) -> None:
        config = config_for_run(complete(config), catalog)
        with explained(config):
            with connect(config) as connection:
                refusals = refuse_new_streams(connection, config, catalog, state)
                tables = load_tables(connection, config)
                streams = [(configured, require(tables, *name_of(configured)))
                           for configured in catalog["streams"] if name_of(configured) not in refusals]
                check_queried_streams(connection, config, streams, state, output)
            for configured, table in streams:
                output.stream_status(table.name, table.schema, "STARTED")
                if configured["sync_mode"] == "full_refresh":
                    with connect(config) as connection:
                        read_all(connection, table, RowSender(config, output))
                elif config["replication"]["method"] == "cursor":
                    with connect(config) as connection:
                        read_since(connection, table, configured, state, RowSender(config, output), output)
            captured = [table for configured, table in streams if configured["sync_mode"] == "incremental"]
            if captured and config["replication"]["method"] == "cdc":
                confirmations = Confirmations(catalog, sys.stdin.fileno())
                # Only a new run advances the slot without confirmations, or repeats a full refresh.
                must_end = not confirmations.is_enabled or len(captured) < len(streams)
                config.setdefault("follow_minutes_max", FOLLOW_MINUTES_DEFAULT if must_end else math.inf)
                capture(config, captured, state, output, Marks(streams, output), confirmations, refusals)
            for _, table in streams:
                output.stream_status(table.name, table.schema, "COMPLETE")

    def release(self, config: dict, state: list, output: Output) -> None:
        if config["replication"].get("method") == "cdc":
            release_slot(complete(config), state)


def name_of(configured: dict) -> admission.StreamName:
    return configured["stream"].get("namespace"), configured["stream"]["name"]


def refuse_new_streams(connection, config: dict, catalog: dict, state: list) -> dict[admission.StreamName, str]:
    """The new streams that cannot be captured. Empty if no stream would remain, so that the run fails."""
    if config["replication"]["method"] != "cdc":
        return {}
    started = {name for (schema, table), saved in saved_stream_states(state).items() if not is_new(saved)
               for name in ((schema, table), (None, table))}
    captured = [configured for configured in catalog["streams"] if configured["sync_mode"] == "incremental"]
    # After a refresh, the host deletes every row that the run has not sent.
    refusals = admission.refusals(connection, config, [
        name_of(configured) for configured in captured
        if name_of(configured) not in started and not (configured.get("millrace") or {}).get("refresh")])
    return refusals if len(refusals) < len(captured) else {}


def check_queried_streams(connection, config: dict, streams: list, state: list, output: Output) -> None:
    """Checks the streams that are read by queries instead of change data capture."""
    is_cdc = config["replication"]["method"] == "cdc"
    tables = [table for configured, table in streams if not is_cdc or configured["sync_mode"] == "full_refresh"]
    for table in tables:
        problems.reject(problems.row_security_problems(connection, table, allows_filter=True))
        output.warn_once(problems.describe(problems.row_security_problems(connection, table)))
    if tables:
        for warning in problems.inheritance_warnings(connection, [table for _, table in streams]):
            output.warn_once(warning)
    if is_cdc and tables:
        # A host may fall back to full refresh when a captured table loses its replica identity.
        catalog = Catalog(connection, config["replication"]["publication"], [table.oid for table in tables])
        progress = Progress(state, config, output, Marks([], output))
        for table in tables:
            definition = catalog.definitions.get(table.oid)
            was_captured = progress[table] or table.oid in catalog.publication.entries  # the host may clear its state
            if was_captured and not table.has_identity and definition and catalog.published_as(definition):
                problems.reject(problems.table_problems(connection, catalog, table))
        if refused := problems.refused_tables(connection, config, [table for table in tables if progress[table]]):
            raise ConfigError(". ".join(refused.values()))
        output.warn_once(problems.describe(problems.publication_warnings(catalog)))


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

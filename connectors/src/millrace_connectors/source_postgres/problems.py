"""Finds conditions that make the application's writes fail or make a stream incomplete, with the SQL that fixes them.

`write_problems` mirrors `CheckCmdReplicaIdentity` in PostgreSQL's execReplication.c.
"""
from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Any, NamedTuple

from ..protocol import ConfigError
from .catalog import OPERATIONS, Catalog, Connection, Definition, Publication, quote
from .tables import Table

PROBLEMS_MAX = 50
"""The number of problems that one message lists."""

POLICIES = """
SELECT row_security_active(%(table)s::oid), coalesce(bool_or(polpermissive), false),
    coalesce(bool_or(polpermissive AND pg_get_expr(polqual, polrelid) = 'true') AND bool_and(polpermissive), false)
FROM pg_policy WHERE polrelid = %(table)s::oid AND polcmd IN ('r', '*')
  AND EXISTS (SELECT FROM unnest(polroles) role WHERE CASE role WHEN 0 THEN true ELSE pg_has_role(role, 'USAGE') END)"""

UNREADABLE = """
SELECT nspname, relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE nspname = ANY(%s) AND relkind IN ('r', 'p') AND NOT relispartition AND NOT has_table_privilege(c.oid, 'SELECT')
ORDER BY nspname, relname"""

UNSUPPORTED = """
SELECT nspname, relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE nspname = ANY(%s) AND NOT relispartition AND c.oid <> ALL(%s::oid[]) AND relpersistence <> 't'
  AND (relkind = 'f' OR relkind IN ('r', 'p') AND has_table_privilege(c.oid, 'SELECT'))
ORDER BY nspname, relname"""


class Problem(NamedTuple):
    text: str
    fix: str


def describe(problems: Iterable[Problem]) -> str:
    """One message that ends with the SQL for all problems. Empty if there are none."""
    unique = list(dict.fromkeys(problems))
    if not unique:
        return ""
    texts = [problem.text for problem in unique[:PROBLEMS_MAX]]
    if len(unique) > PROBLEMS_MAX:
        texts.append(f"{len(unique) - PROBLEMS_MAX} more problems will be listed after these are fixed")
    fixes = dict.fromkeys(problem.fix for problem in unique[:PROBLEMS_MAX])
    return f"{'. '.join(texts)}. To fix this, run: {'; '.join(fixes)}"


def reject(problems: Iterable[Problem]) -> None:
    """Raises ConfigError unless `problems` is empty."""
    if message := describe(problems):
        raise ConfigError(message)


def row_security_problems(connection: Connection, table: Table, allows_filter: bool = False) -> Iterator[Problem]:
    """With `allows_filter`, reports only row-level security that hides every row."""
    for is_active, shows_some, shows_all in connection.execute(POLICIES, {"table": table.oid}):
        if is_active and not shows_all and not (allows_filter and shows_some):
            user = quote(connection.info.user)
            yield Problem(f"Row-level security {'may hide' if shows_some else 'hides all'} rows of {table.title} from"
                          f" the user {user}", f"ALTER ROLE {user} BYPASSRLS")


def describe_unreadable(connection: Connection, schemas: list[str]) -> str:
    """Names the tables that the user cannot read, if any. The SQL is a template, since some are hidden on purpose."""
    titles = [quote(*names) for names in connection.execute(UNREADABLE, [schemas])]
    if not titles:
        return ""
    user = quote(connection.info.user)
    return (f"These tables are not available as streams, because the user {user} lacks the SELECT privilege on the"
            f" whole table: {listed(titles)}. To read one, run: GRANT SELECT ON <table> TO {user}")


def describe_unsupported(connection: Connection, schemas: list[str], offered: Iterable[Table]) -> str:
    """Names the tables that are neither `offered` nor unreadable, if any."""
    titles = [quote(*names) for names in connection.execute(UNSUPPORTED, [schemas, [table.oid for table in offered]])]
    if not titles:
        return ""
    return ("These tables are not available as streams, because they are foreign tables or have no columns to read:"
            f" {listed(titles)}")


def listed(titles: list[str]) -> str:
    more = f" and {len(titles) - PROBLEMS_MAX} more" if len(titles) > PROBLEMS_MAX else ""
    return ", ".join(titles[:PROBLEMS_MAX]) + more


def inheritance_warnings(connection: Connection, tables: list[Table]) -> list[str]:
    """Names each of `tables` from which a table inherits that is not among them."""
    parents = {oid for oid, in connection.execute(
        "SELECT inhparent FROM pg_inherits WHERE inhparent = ANY(%(oids)s::oid[]) AND inhrelid <> ALL(%(oids)s::oid[])",
        {"oids": [table.oid for table in tables if not table.is_partitioned]})}
    return [f"The stream {table.title} does not include the rows of tables that inherit from it. Select those tables as"
            " separate streams" for table in tables if table.oid in parents]


def omissions(catalog: Catalog, table: Table) -> str:
    """Names the columns and rows that a query of `table` returns but its stream lacks. Empty if there are none."""
    definition, publication = catalog.definitions[table.oid], catalog.publication
    entry = publication.entries.get(table.oid)
    generated = [one for one in definition.attributes
                 if one.generated and not one.is_dropped and one.name not in table.columns]
    parts = []
    if generated and not (entry and entry.columns):
        parts.append(f"the generated columns {', '.join(quote(one.name) for one in generated)}")
        if publication.server_version >= 180000 and all(one.generated == "s" for one in generated):
            parts[0] += f" (see the option publish_generated_columns of the publication {publication.title})"
    if definition.inheritors:
        parts.append("the rows of the tables that inherit from it")
    return " and ".join(parts)


def refused_tables(connection: Connection, config: dict[str, Any], tables: Collection[Table]) -> dict[int, str]:
    """The reason for each table that is not offered for change data capture because its stream would be incomplete.

    A table that is already published to an existing slot is not refused, so that a running source continues.
    """
    settings = config["replication"]
    if config["allow_partial_tables"]:
        return {}
    catalog = Catalog(connection, settings["publication"], [table.oid for table in tables])
    has_slot = connection.execute("SELECT FROM pg_replication_slots WHERE slot_name = %s", [settings["slot"]]).rowcount
    return {table.oid: f"{table.title} is not available for change data capture, because its stream would lack"
                       f" {omitted}. To capture the rest of the table, set 'allow_partial_tables' to true"
            for table in tables if table.oid in catalog.definitions and (omitted := omissions(catalog, table))
            and not (has_slot and catalog.published_as(catalog.definitions[table.oid]))}


def stream_warnings(catalog: Catalog, table: Table) -> Iterator[str]:
    """The columns that a reader of the stream would expect in its deletes, but that the WAL omits."""
    definition = catalog.definitions[table.oid]
    if table.key and not set(definition.primary_key) <= set(table.key):
        key = ", ".join(map(quote, table.key))
        yield (f"Deletes from {table.title} contain only its replica identity ({key}), not its primary key. Use ({key})"
               f" as the destination's primary key, or run: ALTER TABLE {table.title} REPLICA IDENTITY DEFAULT")


def write_problems(catalog: Catalog, table: Definition, root: Definition) -> Iterator[Problem]:
    """The reasons for PostgreSQL to reject UPDATE and DELETE on `table` when it is published as `root`."""
    if table.kind != "r" or not table.is_logged:
        return
    publication = catalog.publication
    if catalog.published_as(table) and not {"update", "delete"} <= set(publication.omitted):
        rejected = f"The publication {publication.title} blocks UPDATE and DELETE on {table.title}, because"
    else:
        rejected = f"Publishing the changes of {table.title} would block UPDATE and DELETE on it, because"
    if not table.identity_columns and not table.primary_key and table.unique_index and not table.parent:
        index, *columns = table.unique_index
        table = table._replace(identity="i", identity_index=columns)
        yield Problem(f"{rejected} its unique index is not its replica identity",
                      f"ALTER TABLE {table.title} REPLICA IDENTITY USING INDEX {quote(index)}")
    elif not table.identity_columns:
        cause = "it has no replica identity" if table.primary_key else "it has no primary key or replica identity"
        table = table._replace(identity="d" if table.primary_key else "f")
        yield Problem(f"{rejected} {cause}",
                      f"ALTER TABLE {table.title} REPLICA IDENTITY {'DEFAULT' if table.primary_key else 'FULL'}")
    identity, is_full = set(table.identity_columns), table.identity == "f"
    use_key = f"ALTER TABLE {table.title} REPLICA IDENTITY DEFAULT"
    entry = publication.entries.get(root.oid)
    if entry:
        add_again = (f"ALTER PUBLICATION {publication.title} DROP TABLE {root.publication_title};"
                     f" ALTER PUBLICATION {publication.title} ADD TABLE {root.publication_title}")
        where = f" WHERE ({entry.row_filter})" if entry.row_filter else ""
        filtered = {one.name for one in root.attributes if one.number in entry.filter_column_numbers}
        if entry.columns and is_full:
            if table.primary_key and filtered <= set(table.primary_key) <= set(entry.columns):
                yield Problem(f"{rejected} REPLICA IDENTITY FULL does not allow a column list", use_key)
            else:
                yield Problem(f"{rejected} REPLICA IDENTITY FULL does not allow a column list (the fix publishes all"
                              " columns)", add_again + where)
        elif entry.columns and (missing := sorted(identity - set(entry.columns))):
            yield Problem(f"{rejected} the column list omits the key column {quote(missing[0])}",
                          f"{add_again} ({', '.join(map(quote, entry.columns + missing))}){where}")
        if outside := sorted(filtered - identity):
            cause = f"{rejected} the row filter uses {quote(outside[0])}, which is not in the replica identity"
            if entry.columns:
                yield Problem(f"{cause} (the fix publishes all rows)",
                              f"{add_again} ({', '.join(map(quote, sorted(identity.union(entry.columns))))})")
            else:
                yield from full_identity_problems(catalog, table, root, cause)
                return
    if publication.server_version < 180000:
        return
    generated = [one for one in table.attributes if one.generated and one.name in identity]
    for column in generated:
        if publication.publishes_column(root.oid, column.name, column.generated):
            continue
        cause = f"{rejected} its replica identity includes the unpublished generated column {quote(column.name)}"
        if (is_full and table.primary_key and not (entry and entry.row_filter)
                and not any(one.name in table.primary_key for one in generated)):
            yield Problem(cause, use_key)
        elif column.generated == "v" and table.primary_key:
            yield Problem(f"{cause} (a row filter may then use only key columns)", use_key)
        elif column.generated == "v":
            yield Problem(f"{cause} (the fix adds a key column)",
                          f"ALTER TABLE {table.title} ADD row_id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY;"
                          f" {use_key}")
        else:
            yield Problem(cause, f"ALTER PUBLICATION {publication.title} SET (publish_generated_columns = stored)")


def full_identity_problems(catalog: Catalog, table: Definition, root: Definition, text: str) -> Iterator[Problem]:
    """A problem that REPLICA IDENTITY FULL fixes, followed by the write problems that this fix would cause."""
    yield Problem(text, f"ALTER TABLE {table.title} REPLICA IDENTITY FULL")
    yield from write_problems(catalog, table._replace(identity="f"), root)


def unchanged_value_problems(catalog: Catalog, table: Table, columns: list[str]) -> Iterator[Problem]:
    """Asks for REPLICA IDENTITY FULL, except where PostgreSQL would then reject the application's writes."""
    root = catalog.definitions[table.oid]
    for part in catalog.tree(root):
        if part.kind == "r" and part.identity != "f" and not any(
                write_problems(catalog, part._replace(identity="f"), root)):
            yield Problem(f"An update of {part.title} cannot be sent, because the write-ahead log omits unchanged large"
                          f" (TOAST) values of {', '.join(map(quote, columns))}",
                          f"ALTER TABLE {part.title} REPLICA IDENTITY FULL")


def table_problems(connection: Connection, catalog: Catalog, table: Table) -> Iterator[Problem]:
    """The reasons not to capture `table`, whether or not it is in the publication yet."""
    root = catalog.definitions[table.oid]
    yield from row_security_problems(connection, table)
    for part in catalog.tree(root):
        blocking = list(write_problems(catalog, part, root))
        yield from blocking
        if part.kind == "f":
            yield Problem(f"The partition {part.title} is a foreign table, so its changes are not in the write-ahead"
                          " log", f"ALTER TABLE {catalog.definitions[part.parent or 0].title} DETACH PARTITION"
                                  f" {part.title}")
        elif part.kind == "r" and not part.is_logged:
            yield Problem(f"{part.title} is unlogged, so its changes are not in the write-ahead log",
                          f"ALTER TABLE {part.title} SET LOGGED")
        elif blocking:
            continue
        elif part is root and not table.has_identity:
            yield from full_identity_problems(
                catalog, part, root, f"{part.title} has no primary key or replica identity that change data capture can"
                                     " use, so it supports only full refresh")
        elif part.kind == "r" and not set(table.key or table.columns) <= set(part.identity_columns):
            text = (f"The replica identity of the partition {part.title} does not identify a row of {table.title}, so"
                    " updates and deletes would be incomplete")
            if table.key and set(table.key) <= set(part.primary_key):
                yield Problem(text, f"ALTER TABLE {part.title} REPLICA IDENTITY DEFAULT")
            else:
                yield from full_identity_problems(catalog, part, root, text)


def blocked_writes(catalog: Catalog) -> Iterator[Problem]:
    """The write problems of every table in the publication, including tables that are not streams."""
    for table in catalog.definitions.values():
        if root := catalog.published_as(table):
            yield from write_problems(catalog, table, root)


def publication_problems(catalog: Catalog) -> Iterator[Problem]:
    """Reports omitted operations. Write problems come first, because the fix would otherwise activate them."""
    publication = catalog.publication
    if set(publication.omitted) - {"truncate"}:
        yield from blocked_writes(catalog)
        yield Problem(f"The publication {publication.title} omits these operations: {', '.join(publication.omitted)}."
                      " Streams that have already been read from it need a refresh after the fix",
                      publish_everything(publication))


def publication_warnings(catalog: Catalog) -> Iterator[Problem]:
    """Problems that do not make the selected streams lose rows unnoticed."""
    publication = catalog.publication
    if not {"update", "delete"} <= set(publication.omitted):
        yield from blocked_writes(catalog)
    if publication.omitted == ["truncate"]:
        yield Problem(f"The publication {publication.title} omits TRUNCATE", publish_everything(publication))


def publish_everything(publication: Publication) -> str:
    return f"ALTER PUBLICATION {publication.title} SET (publish = '{', '.join(OPERATIONS)}')"

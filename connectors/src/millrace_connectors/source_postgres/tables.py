"""Finds the tables of a database, with what makes a row of each unique, and describes them as Airbyte streams."""
from __future__ import annotations

import re
from typing import NamedTuple

from psycopg import sql

from ..cdc import CHANGE_PROPERTIES
from ..marks import column_schema
from ..protocol import ConfigError
from .catalog import Publication
from .values import Type, Types

# The key is the primary key, or the index that the table's replica identity names: deletes carry its columns.
# Indexes of deferrable constraints are no keys: two rows may share one for a while.
TABLES = """
SELECT c.oid, n.nspname, c.relname, c.relkind = 'p', c.relreplident,
    (SELECT array_agg(a.attname::text ORDER BY k.place)
     FROM pg_index i CROSS JOIN unnest(i.indkey::int2[]) WITH ORDINALITY k (attnum, place)
     JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = k.attnum
     WHERE i.indrelid = c.oid AND i.indimmediate AND i.indisvalid AND k.place <= i.indnkeyatts
       AND CASE c.relreplident WHEN 'i' THEN i.indisreplident ELSE i.indisprimary END),
    array_agg(a.attname::text ORDER BY a.attnum), array_agg(a.atttypid::bigint ORDER BY a.attnum),
    array_agg(a.attgenerated::text ORDER BY a.attnum), n.oid,
    EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisunique AND NOT indimmediate),
    json_agg(json_build_array(
        format_type(a.atttypid, a.atttypmod), format_type(b.oid, greatest(a.atttypmod, t.typtypmod)),
        b.typname = 'citext' OR NOT coalesce(l.collisdeterministic, true),
        (SELECT array_agg(enumlabel ORDER BY enumsortorder) FROM pg_enum WHERE enumtypid = b.oid)) ORDER BY a.attnum)
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
JOIN pg_type t ON t.oid = a.atttypid JOIN pg_type b ON b.oid = coalesce(nullif(t.typbasetype, 0), t.oid)
LEFT JOIN pg_collation l ON l.oid = a.attcollation
WHERE n.nspname = ANY(%s) AND c.relkind IN ('r', 'p') AND NOT c.relispartition AND c.relpersistence <> 't'
  AND has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT')
GROUP BY c.oid, n.oid ORDER BY n.nspname, c.relname
"""


class Table(NamedTuple):
    oid: int
    schema: str
    name: str
    is_partitioned: bool
    """How the log names a row that changes: d(efault), f(ull), i(ndex) or n(othing)."""
    identity: str
    """The columns that tell a row from all others; none if there is no such key."""
    key: list
    columns: dict[str, Type]
    properties: dict[str, dict]
    """The JSON Schema of each column."""
    row_filter: str | None = None
    """The publication's condition for the rows to read, as SQL."""
    has_deferrable_key: bool = False

    @property
    def identifier(self) -> sql.Identifier:
        return sql.Identifier(self.schema, self.name)

    @property
    def title(self) -> str:
        """The name as SQL has it."""
        return self.identifier.as_string(None)

    @property
    def has_identity(self) -> bool:
        """Whether PostgreSQL can log updates and deletes of the table; it refuses them in a publication if not."""
        return self.identity == "f" or (self.identity != "n" and bool(self.key))

    def stream(self, is_cdc: bool, is_refused: bool) -> dict:
        """The AirbyteStream."""
        properties = dict(self.properties)
        stream = {"name": self.name, "namespace": self.schema, "supported_sync_modes": ["full_refresh"],
                  "source_defined_primary_key": [[column] for column in self.key]}
        if is_cdc and self.has_identity and not is_refused:
            properties.update(CHANGE_PROPERTIES)
            stream.update(source_defined_cursor=True, default_cursor_field=["_ab_cdc_lsn"])
        if (self.has_identity and not is_refused) or not is_cdc:
            stream["supported_sync_modes"].append("incremental")
        return {**stream, "json_schema": {"type": "object", "properties": properties}}


def load_tables(connection, config: dict) -> dict[tuple, Table]:
    """The tables that the user may read, by schema and name.

    With change data capture, the tables are restricted to the columns and rows that the publication sends.
    """
    types = Types(connection)
    settings = config["replication"]
    publication = Publication(connection, settings["publication"]) if settings["method"] == "cdc" else None
    tables = {}
    for row in connection.execute(TABLES, [config["schemas"]]):
        oid, schema, name, is_partitioned, identity, key, names, type_oids, generated, schema_oid = row[:-2]
        is_deferrable, declarations = row[-2:]
        columns = {column: types[type] for column, type, kind in zip(names, type_oids, generated)
                   if not publication or publication.publishes_column(oid, column, kind)}
        if columns:
            key = key if key and set(key) <= set(columns) else []
            properties = {column: declared_schema(columns[column], column in key, *declaration)
                          for column, declaration in zip(names, declarations) if column in columns}
            tables[schema, name] = Table(oid, schema, name, is_partitioned, identity, key, columns, properties,
                                         publication and publication.row_filter(oid, schema_oid), is_deferrable)
    return tables


def declared_schema(column: Type, is_key: bool, declared: str, base: str, ignores_case: bool,
                    labels: list[str] | None) -> dict:
    """The JSON Schema of a column, with what SQL needs to compare and group its values as PostgreSQL does."""
    schema = column_schema(column.schema, declared, scale_of(base), ignores_case, has_any_scale=base == "numeric")
    details = {"base_type": base if base != declared else None, "labels": labels, "key": is_key}
    schema["millrace"].update({name: value for name, value in details.items() if value})
    return schema


def scale_of(type_name: str) -> int | None:
    """The number of decimal places of a `numeric` type, or None if it is not fixed."""
    match = re.fullmatch(r"numeric\(\d+,(-?\d+)\)", type_name)
    return max(0, int(match[1])) if match else None


def require(tables: dict, schema: str | None, name: str) -> Table:
    """The table of a configured stream.

    - Raises: ConfigError if it is not there, or not for this user.
    """
    if schema is None:
        found = [table for table in tables.values() if table.name == name]
        if len(found) == 1:
            return found[0]
    elif (schema, name) in tables:
        return tables[schema, name]
    title = sql.Identifier(*filter(None, [schema, name])).as_string(None)
    raise ConfigError(f"the table {title} does not exist or is not readable. Run GRANT SELECT ON {title} for the user,"
                      " check that 'schemas' includes its schema, or remove the stream from the catalog")

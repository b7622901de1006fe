"""A stream's table in any SQL database: its columns follow the data, and a new generation replaces the old at once."""
from __future__ import annotations

import hashlib
import json
import secrets
import time
from dataclasses import dataclass

from .destination import Stream
from .destination_changes import ChangeKeys
from .destination_checksum import TableChecksum
from .destination_keys import DELETED_AT, Changes, KeyEncoding, is_delete, is_null_record, newest_time_ms
from .destination_records import Column, Columns, Records
from .destination_rows import RowKeys
from .destination_state import ROW_PREFIX, Gap, StateTable
from .protocol import ConfigError, RecordRejected, gap_time_ms
from .values import UNSTORABLE, identifier, json_text, milliseconds_of, moments, quoted

COLUMNS_MAX = 1500  # PostgreSQL ends at 1600, SQLite at 2000
BOOKKEEPING = ("_airbyte_raw_id", "_airbyte_extracted_at", "_airbyte_meta", "_airbyte_generation_id")
KEY_INDEX = "_airbyte_key_"
# A second or restored server reuses record IDs, but a redelivered record also has the same timestamp.
RECORD_IDENTITY = BOOKKEEPING[:2]
SHOWN_KEY_LENGTH_MAX = 200
AMBIGUOUS_SECONDS_MAX = 10  # a view can add a row before it removes the one with the same primary key
BACKLOG_MS = 60_000  # while a run reads older records, its shards can be far apart
# The findings about the primary key, with their causes. They do not depend on `verify_table`.
KEY_GAPS = {
    "ambiguous": ("lacks rows of its input, because 'primary_key' is not unique in it", "lasting"),
    "outdated": ("can have outdated rows, because 'primary_key' differs from the key of the change stream", "surplus"),
    "erased": ("can have rows of an erased key, because 'primary_key' differs from the record key. Delete those rows"
               " yourself", "lasting"),
    "versions": ("keeps several versions of a row, because 'primary_key' adds a field that changes to the key of the"
                 " change stream. To keep only the current rows, remove that field from 'primary_key'", "lasting")}


class RecordError(ConfigError):
    """The database rejects at least one record of a batch, and may accept the others."""


@dataclass
class Progress:
    """What a run knows about a table independently of the database. It survives a rollback."""

    verifies: bool  # the setting `verify_table`
    confirmed_ms: int  # the greatest timestamp of a committed record
    has_started: bool = False  # whether this run has committed a transaction
    reported_gap_ms: int = 0  # the time of the last gap that this run has reported
    reported_replacement_ms: int = 0


class Table:
    """The table of one stream within a transaction of the caller's.

    Rows go to the stream's table, or, while that still shows another generation, to a second one with the same
    columns, whose rows take the place of the old ones in `complete`. Both are found again by the next run.
    A subclass knows one database's dialect.

    Invariant: no DDL runs between a change of rows and the saving of `state`, because DDL commits in MySQL.
    """

    bookkeeping_types: tuple
    hash_format: str  # changes if the same rows may get other hashes
    nearest = staticmethod(lambda value: value)  # what the database holds in place of a value
    fold = staticmethod(lambda name: name)  # names that are equal after it are the same for the database
    null: str | None = None  # the encoded form of NULL
    invalid_in_names = UNSTORABLE
    internal_columns: tuple = BOOKKEEPING
    state_definition = "(name text PRIMARY KEY, value text NOT NULL)"

    def __init__(self, stream: Stream, progress: Progress, schema: tuple, name: str):
        self.stream = stream
        self.verifies = progress.verifies
        self.relaxes_types = False  # whether a type that the user chose may change for a value that does not fit
        self.rejected: list = []  # (record, message) for the host's dead-letter stream
        self.unambiguous_at = time.monotonic()
        self.members: dict = {}  # column names by the data's member names
        suffix = hashlib.sha256(name.encode()).hexdigest()[:16]
        self.target = (*schema, name)
        self.next = (*schema, "_airbyte_next_" + suffix)
        self.create(self.target)
        self.columns = self.columns_of(self.target)  # types by name, without the bookkeeping
        self.companion = (*schema, "_airbyte_state_" + suffix)
        self.execute(f"CREATE TABLE IF NOT EXISTS {quoted(*self.companion)} {self.state_definition}")
        self.state_table = StateTable(quoted(*self.companion), self.query)
        self.state = self.state_table.state
        self.checksum = TableChecksum(self)
        self.change_keys = ChangeKeys(stream, self.state_table)
        self.compares_times = True  # whether a stored row can be newer than a record of the current batch
        self.replaces = False
        if self.state_table.is_new and self.columns:
            self.adopt(progress)
        earlier_gap_ms = self.state.gap_at_ms
        self.resume(progress)
        self.open_replacement()
        for column in self.dropped_columns():
            del self.state.columns[column]
            self.state.rewrites_duplicates = bool(self.columns)
        if self.verifies and (self.current[-1] not in self.state.rows or self.state.gap_at_ms != earlier_gap_ms):
            self.state.rows[self.current[-1]] = self.count_rows()
            self.state.checksum = None
        # Key columns wait for a record that has them, so that a mistyped key leaves the table unchanged.
        self.is_key_ready = False
        for member, member_schema in stream.properties.items():
            type = self.type_of_schema(member_schema if isinstance(member_schema, dict) else {})
            if type is not None:
                self.column(member, type)
        for member, member_schema in (stream.columns or {}).items():
            # A new key column would hide that the existing rows lack the key.
            if member not in stream.key or not self.has_rows(self.current):
                self.column(member, self.type_of_column(member_schema))
        if self.has_key_columns():
            self.ensure_key(self.current)
        self.checksum.ensure()
        self.state_table.save()

    def adopt(self, progress: Progress) -> None:
        """Creates the state of a table that an earlier release wrote."""
        self.state.columns = self.likely_written_columns()
        [(newest,)] = self.query(f"SELECT max(_airbyte_extracted_at) FROM {quoted(*self.target)}")
        self.state.newest_without_origin_ms = milliseconds_of(newest) if newest else 0
        self.state.newest_ms = max(self.state.newest_without_origin_ms, progress.confirmed_ms)

    def resume(self, progress: Progress) -> None:
        """Saves a gap if the table has lost data that the host will not deliver again."""
        stream, state = self.stream, self.state
        starts_over = stream.starts_over and not progress.has_started
        is_new_generation = stream.generation_min > 0 and state.generation != stream.generation
        if starts_over and not stream.generation_min:
            self.restart_with_rows()
        elif starts_over or is_new_generation and not progress.confirmed_ms:
            self.state_table.restart()
        elif state.newest_ms < progress.confirmed_ms:
            self.save_gap("lacks records that were already confirmed, so it is new or was restored from a backup")
        elif is_new_generation and progress.has_started and state.generation is not None:
            raise ConfigError(f"The table {quoted(*self.target)} was replaced by another connector. Give each connector"
                              f" its own table. {self.reload_advice()}")
        elif is_new_generation:
            self.state_table.restart()
        elif dropped := self.dropped_columns():
            self.save_gap(f"has lost the column {quoted(dropped[0])}" if self.columns else "was dropped or renamed")
        elif not stream.generation_min and self.next[-1] in state.rows:
            self.save_gap("still has its earlier rows, because a replacement was not completed")
        if starts_over and stream.generation_min:
            state.writers = dict.fromkeys(state.writers, gap_time_ms())
        if stream.origin and (starts_over or stream.origin not in state.writers):
            state.writers[stream.origin] = 0
        if starts_over and (stream.generation_min or state.row_source != stream.row_source):
            self.state_table.forget(ROW_PREFIX)
            state.row_source, state.ambiguous_rows = stream.row_source, 0
            if stream.row_source and not stream.generation_min and self.has_rows(self.target):
                self.save_gap("had rows before this connector started, which the view may no longer have", "surplus")
        if starts_over:
            self.change_keys.start_over(replaces=stream.generation_min > 0)
        if stream.origin and stream.restore and not progress.has_started:
            state.restores[stream.origin] = stream.restore
        state.newest_ms = max(state.newest_ms, progress.confirmed_ms)
        if not self.verifies:
            state.rows.clear()
            state.gaps = {kind: gap for kind, gap in state.gaps.items() if kind in KEY_GAPS}
        if stream.generation_min > 0:
            state.generation = stream.generation
        if starts_over and 0 < stream.generation_min == stream.generation:
            # After a reset, the host may reuse the generation of the rows that it replaces.
            self.execute(f"DROP TABLE IF EXISTS {quoted(*self.next)}")
            self.execute(f"UPDATE {quoted(*self.target)} SET _airbyte_generation_id = 0"
                         f" WHERE _airbyte_generation_id = {stream.generation}")

    def restart_with_rows(self) -> None:
        """Starts over without a replacement, which repairs everything except rows that the input does not have."""
        stream, state, surplus = self.stream, self.state, None
        if self.has_rows(self.target):
            if self.target[-1] in state.rows:
                self.verify_rows()
                self.verify_values()
            if stream.key and state.restores.get(stream.origin or "", stream.restore) != stream.restore:
                self.save_gap("can have rows that the server lost when it was restored", "surplus")
            surplus = state.gaps.get("surplus")
        self.state_table.restart()
        if surplus:
            state.gaps["surplus"] = surplus

    def dropped_columns(self) -> list[str]:
        return [name for name in self.state.columns if name not in self.columns]

    def open_replacement(self) -> None:
        stream = self.stream
        # Usually older ones; newer ones after a host has begun to count afresh.
        self.others = f"WHERE _airbyte_generation_id NOT BETWEEN {stream.generation_min} AND {stream.generation}"
        self.replaces = stream.generation_min > 0 and (
            self.next[-1] in self.state.rows or self.any(f"SELECT 1 FROM {quoted(*self.target)} {self.others} LIMIT 1"))
        if not self.replaces:
            self.execute(f"DROP TABLE IF EXISTS {quoted(*self.next)}")
            self.state.rows.pop(self.next[-1], None)
            return
        self.create(self.next)
        self.execute(f"DELETE FROM {quoted(*self.next)} {self.others}")
        present = self.columns_of(self.next)
        for column in self.dropped_columns():
            if column in present:
                self.execute(f"ALTER TABLE {quoted(*self.target)} ADD COLUMN {quoted(column)} {present[column]}")
                self.columns[column] = present[column]
        for column, type in self.columns.items():
            if column not in present:
                self.execute(f"ALTER TABLE {quoted(*self.next)} ADD COLUMN {quoted(column)} {type}")
            elif present[column] != type:
                self.convert(self.next, column, present[column], type)

    def is_current(self) -> bool:
        """Returns False if another client has changed the table's columns or its state."""
        return (self.exists(self.target) and self.columns_of(self.target) == self.columns
                and self.exists(self.companion) and self.state_table.is_current())

    def count_rows(self) -> int:
        return self.query(f"SELECT count(*) FROM {quoted(*self.current)}")[0][0]

    def verify_rows(self) -> None:
        """Saves a gap and accepts the present rows if another client has deleted or inserted some."""
        if self.verifies and (found := self.count_rows()) != (expected := self.state.rows[self.current[-1]]):
            self.state.rows[self.current[-1]] = found
            self.checksum.finds_change()
            self.save_edit(f"has {found} rows instead of {expected}, so another client truncated or changed it",
                           "surplus" if found > expected else "edited" if found else None)
        self.verify_key(AMBIGUOUS_SECONDS_MAX)

    def verify_values(self) -> None:
        """Saves a gap and accepts the present rows if another client has changed any."""
        if not self.verifies:
            return
        if self.checksum.finds_change():
            earlier_gap_ms = self.state.gap_at_ms
            self.verify_rows()
            if self.state.gap_at_ms == earlier_gap_ms:
                # A reload repairs changed values, but a changed key needs a replacement.
                for cause in ("edited", "surplus"):
                    self.save_edit("has rows that another client updated or replaced", cause)
        self.state_table.save()

    def verify_key(self, patience_seconds: float) -> None:
        changes = self.change_keys.state
        if not (self.state.ambiguous_rows or changes.differs and changes.ambiguous_rows):
            self.unambiguous_at = time.monotonic()
        elif time.monotonic() - self.unambiguous_at >= patience_seconds:
            self.save_key_gap("ambiguous")

    def save_edit(self, finding: str, cause: str | None) -> None:
        """Asks for no replacement if other servers may append to the table, because it would delete their rows."""
        state = self.state
        state.rewrites_duplicates |= cause is not None
        if cause == "surplus" and len(state.origins) > 1:
            self.save_gap(finding, "lasting", kind=cause)
        elif cause == "edited" and (len(state.origins) > 1 or state.newest_without_origin_ms):
            self.save_gap(finding)
        else:
            self.save_gap(finding, cause)

    def save_key_gap(self, kind: str) -> None:
        """Saves only the first occurrence, so that a dismissal lasts."""
        if kind not in self.state.gaps:
            self.save_gap(*KEY_GAPS[kind], kind)

    def save_gap(self, finding: str, cause: str | None = None, kind: str | None = None) -> None:
        """Saves at once, because later DDL commits in MySQL and may remove the evidence."""
        if self.verifies or kind in KEY_GAPS:
            self.state.gap_at_ms = gap_time_ms(self.state.gap_at_ms)
            message = f"The table {quoted(*self.target)} {finding}."
            self.state.gaps[kind or cause or "table"] = Gap(message, self.state.gap_at_ms, cause)
            self.state_table.save()

    def reload_advice(self) -> str:
        if self.stream.has_extensions:
            return "Call :reset to load the records again, or :reset?replace=true to also remove all other rows."
        return (f"To load the records again, drop {quoted(*self.target)} and {self.state_table.name}, and reset the"
                " connector.")

    def wrong_key(self, finding: str) -> ConfigError:
        return ConfigError(f"The rows of {quoted(*self.target)} {finding}. Correct 'mode' or 'primary_key', or reload"
                           f" the table. {self.reload_advice()}")

    def skip_or_reject(self, records: Records, reason: str) -> None:
        """Handles a single record that the database rejected. A delete is skipped if no row can have its key."""
        [record] = records
        data = record["data"]
        if data.get(DELETED_AT) is None or all(
                self.can_parse(self.name_of(member), data.get(member)) for member in self.stream.key):
            self.reject(record, reason)
        self.state.newest_ms = max(self.state.newest_ms, newest_time_ms(records))

    def reject(self, record: dict, reason: str) -> None:
        """Sets the record aside for the host's dead-letter stream. Raises ConfigError if the host has none."""
        key = {member: record["data"][member] for member in self.stream.key if member in record["data"]}
        named = f" with the key {json_text(key)[:SHOWN_KEY_LENGTH_MAX]}" if key else ""
        message = f"Record {record['id']}{named} cannot be stored in {quoted(*self.target)}: {reason}."
        if not self.stream.has_dead_letters:
            raise RecordRejected(f"{message} Correct the cause or filter out the record, and restart the connector.")
        self.rejected.append((record, message))

    @property
    def current(self) -> tuple:
        """The table that takes the rows."""
        return self.next if self.replaces else self.target

    def name_of(self, member: str) -> str:
        return self.members.get(member) or identifier(member, self.columns, self.fold, self.invalid_in_names)

    @property
    def written_columns(self) -> list:
        """The columns that every write sets. The user's other columns keep their values and defaults."""
        return [*self.internal_columns, *self.state.columns]

    def column(self, member: str, type: str) -> str | None:
        """The name of the column for a member of the data, made if it is new; None if the table is full."""
        name = self.members.get(member)
        if name is None:
            name = self.name_of(member)
            if name not in self.columns:
                if len(self.columns) >= COLUMNS_MAX:
                    return None
                self.alter(f"ADD COLUMN {quoted(name)} {type}")
                self.columns[name] = self.state.columns[name] = type
                self.checksum.add_empty_column(name)
            elif name not in self.state.columns:
                self.verify_values()  # the checksum starts again with this column
                self.state.columns[name] = None
            self.members[member] = name
        return name

    def type_of_column(self, schema: dict) -> str:
        """The type for a declared column. An unknown type is text until the first values arrive."""
        type = self.type_of_schema(schema)
        return self.type_of_schema({"type": "object" if "type" in schema else "string"}) if type is None else type

    @property
    def tables(self) -> tuple:
        """All tables that must have the same columns."""
        return (self.target, self.next) if self.replaces else (self.target,)

    def alter(self, change: str) -> None:
        for table in self.tables:
            self.execute(f"ALTER TABLE {quoted(*table)} {change}")

    def insert(self, records: Records) -> None:
        """Stores RECORD messages; one that is there already, by the stream's key or by its `id`, is not added again."""
        newest_ms = newest_time_ms(records)
        self.state.newest_ms = max(self.state.newest_ms, newest_ms)
        if not self.stream.is_ordered and newest_ms < time.time() * 1000 - BACKLOG_MS:
            self.unambiguous_at = time.monotonic()
        if self.stream.key:
            added = self.insert_by_key(records)
        else:
            ids = self.state.unique_ids(records, self.stream.origin)
            self.fit_columns(records.data)
            added = self.append({**self.encode_records(records, records.data.by_member), "_airbyte_raw_id": ids})
        if self.verifies:
            self.state.rows[self.current[-1]] += added
        self.state_table.save()

    def insert_by_key(self, records: Records) -> int:
        """Returns the change in the number of rows."""
        stream, key = self.stream, set(self.stream.key)
        if stream.row_source and stream.row_source == self.state.row_source:
            row_keys = RowKeys(stream.key, self.state_table, ROW_PREFIX, is_ordered=stream.is_ordered,
                               saves_records=not stream.is_ordered)
            translated = Records(row_keys.translate(list(records)))
            added = self.apply(self.with_keys(translated), compares_times=stream.is_ordered)
            row_keys.save()
            self.state.ambiguous_rows += row_keys.added_ambiguous_rows
            return added
        encoding, changes = KeyEncoding(stream.key, self.state.key_encodings), self.change_keys.state
        encoding.observe(records)
        if stream.keeps_versions:
            if not records.data.all_have(key):
                records = Records(record for record in records
                                  if record["data"].keys() >= key or not ("change" in record and is_delete(record)))
            return self.apply(self.with_keys(records, encoding))
        self.change_keys.observe(records, encoding.matches)
        if not changes.has_entries:
            if changes.differs:
                self.save_key_gap("outdated")
                # The gap covers the deletes whose row is unknown.
                records = Records(record for record in records if record["data"].keys() >= key or not is_delete(record))
            return self.apply(self.with_keys(records, encoding))
        row_keys = self.change_keys.row_keys()
        translated = row_keys.translate(list(records))
        if row_keys.has_kept_version:
            self.save_key_gap("versions")
        if changes.differs:
            added = self.apply(self.with_keys(Records(translated)), compares_times=False)
        else:
            added = self.apply(self.with_keys(records, encoding))
        row_keys.save()
        changes.ambiguous_rows += row_keys.added_ambiguous_rows
        return added

    def with_keys(self, records: Records, encoding: KeyEncoding | None = None) -> Records:
        """Turns null records into deletes, and rejects the records that do not identify a row."""
        key, found = set(self.stream.key), []
        has_mixed_types = encoding is not None and encoding.has_mixed_types
        if not has_mixed_types and records.data.all_have(key):
            return records
        for record in records:
            data = record["data"]
            if data.keys() >= key:
                if has_mixed_types and "key" in record:
                    # The source has changed the type of its key, so the row may be stored under the earlier type.
                    found += [{**record, "data": {**other, DELETED_AT: True}}
                              for other in encoding.decode(record["key"])]
                found.append(record)
            elif not is_null_record(record):
                self.reject(record, f"the field '{min(key - data.keys())}' of 'primary_key' is missing. The record's"
                                    f" fields are {json_text(list(data))[:SHOWN_KEY_LENGTH_MAX]}")
            elif encoding and "key" in record and (keys := encoding.decode(record["key"])):
                found += [{**record, "data": {**fields, DELETED_AT: True}} for fields in keys]
            elif "erasure" in record:
                self.save_key_gap("erased")
            else:
                self.reject(record, f"it deletes the record key '{data['key'][:SHOWN_KEY_LENGTH_MAX]}', but the"
                                    " stream's record keys are not known to match 'primary_key'. Use the record key"
                                    " as 'primary_key', or export a view that lists the stream in 'tables'")
        return Records(found)

    def apply(self, records: Records, compares_times: bool = True) -> int:
        """Inserts, updates and deletes rows by their key. Returns the change in the number of rows."""
        if not records:
            return 0
        key, self.compares_times = self.stream.key, compares_times
        changes = Changes(records, key)
        # Deletes create no columns in an empty table, because their keys may have other types than those of the rows.
        if not self.is_key_ready and (not all(changes.deletes) or self.has_rows(self.current)):
            self.ensure_key(self.current)
        self.fit_columns(changes.written_data())
        newest = changes.latest()
        if compares_times:
            newest = self.state_table.without_deleted(newest)
            if not self.stream.is_ordered:
                self.state_table.add_tombstones(newest)
        if not self.is_key_ready:
            return 0
        if any(newest.deletes):
            # A delete never changes a column's type, because a key that does not fit cannot be in the table.
            columns = [(self.members[member], newest.records.data[member]) for member in key]
            newest = newest.select([row for row, deletes in enumerate(newest.deletes) if not deletes or all(
                self.may_hold(name, values[row]) for name, values in columns)])
        return self.merge(self.encode_records(newest.records, newest.fields()), newest) if newest else 0

    def fit_columns(self, data: Columns) -> None:
        """Adds or widens columns for the data."""
        # The source of change records may have declared its columns only after this run started.
        adds_null_fields = self.stream.columns is not None or self.stream.has_extensions and data.any_has(DELETED_AT)
        for member, values in data.by_member.items():
            if values.kinds:
                self.column_for(member, values, values.kinds)
            elif (name := self.name_of(member)) in self.columns:
                self.column(member, self.columns[name])
            elif adds_null_fields and not (self.stream.key and member == DELETED_AT):
                self.column(member, self.type_of_column({}))
        self.checksum.ensure()

    def encode_records(self, records: Records, fields: dict[str, Column]) -> dict:
        """Returns a list of encoded values for each column that the records write."""
        columns = dict.fromkeys(BOOKKEEPING)
        columns.update(dict.fromkeys(self.state.columns, [self.null] * len(records)))
        changes: list = []  # (row, member, value) for each value that its column does not hold exactly
        for member, values in fields.items():
            name = self.members.get(member)
            if name is None:
                changes += [(row, member, value) for row, value in enumerate(values) if value is not None]
            elif values.kinds:
                columns[name], changed = self.encode(values, self.columns[name], values.kinds)
                changes += [(row, member, values[row]) for row in changed]
        bookkeeping = (records.ids, moments(records.emitted_at), self.metadata(records, changes),
                       [str(self.stream.generation)] * len(records))
        columns.update(zip(BOOKKEEPING, bookkeeping))
        return columns

    def metadata(self, records: Records, changes: list) -> list:
        """`_airbyte_meta` of each row: null unless the source or this destination has changed something in it."""
        found: dict = {}
        if records.envelope.any_has("meta"):
            for row, meta in enumerate(records.envelope["meta"]):
                if meta and meta.get("changes"):
                    found[row] = [json_text(self.nearest(change)) for change in meta["changes"]]
        for row, member, value in changes:
            change = {"field": self.nearest(member), "change": "TRUNCATED",
                      "reason": "DESTINATION_FIELD_SIZE_LIMITATION", "original": json_text(value)}
            found.setdefault(row, []).append(json.dumps(change))
        sync = json.dumps(self.stream.sync)
        metadata = [None] * len(records)
        for row, texts in found.items():
            metadata[row] = f'{{"sync_id":{sync},"changes":[{",".join(texts)}]}}'
        return metadata

    def complete(self) -> None:
        """The stream has had its last record: its rows are the table's from now on.

        Rows are copied and the table stays, and with it its views, its grants and its readers.
        """
        if self.stream.ends_at_tail:
            self.verify_key(patience_seconds=0)
        if not self.replaces:
            return
        self.verify_rows()
        old, new = quoted(*self.target), quoted(*self.next)
        names = ", ".join(map(quoted, self.written_columns))
        has_user_columns = self.columns.keys() != self.state.columns.keys()
        if has_user_columns and self.is_key_ready and self.has_key(self.target):
            self.move_matching_rows()
        self.execute(f"DELETE FROM {old} {self.others}")
        if self.is_key_ready:
            self.ensure_key(self.target)
        self.execute(f"INSERT INTO {old} ({names}) SELECT {names} FROM {new}")
        self.replaces = False
        self.state.rows = {self.target[-1]: self.count_rows()} if self.verifies else {}
        self.checksum.ensure()
        self.state_table.save()
        self.execute(f"DROP TABLE {new}")

    def key_columns(self) -> list:
        """The columns that no two rows share: the stream's key, or the record's identity."""
        return [self.members[member] for member in self.stream.key] or list(RECORD_IDENTITY)

    def has_key_columns(self) -> bool:
        return all(self.name_of(member) in self.columns for member in self.stream.key)

    def ensure_key(self, table: tuple) -> None:
        """Creates the key's columns and index. Raises ConfigError if the key does not identify the existing rows."""
        if not self.has_key_columns() and self.has_rows(table):
            raise self.wrong_key(f"lack a field of the primary key ({', '.join(self.stream.key)})")
        for member in self.stream.key:
            self.column(member, self.type_of_schema({"type": "string"}))
        if not self.has_key(table):
            self.replace_key(table)
        self.is_key_ready = True

    def key_index_prefix(self, table: tuple) -> str:
        key = ", ".join(map(quoted, self.key_columns()))
        return KEY_INDEX + hashlib.sha256(f"{table} {key}".encode()).hexdigest()[:16]

    def has_key(self, table: tuple) -> bool:
        return any(name.startswith(self.key_index_prefix(table)) for name in self.indexes_of(table))

    def replace_key(self, table: tuple) -> None:
        """Makes the unique index on the key, and drops one that an earlier configuration left."""
        key = ", ".join(map(quoted, self.key_columns()))
        if self.stream.key and self.any(f"SELECT 1 FROM {quoted(*table)} GROUP BY {key} HAVING count(*) > 1 LIMIT 1"):
            raise self.wrong_key(f"have duplicate values for the primary key ({key})")
        earlier = [name for name in self.indexes_of(table) if name.startswith(KEY_INDEX)]
        # The suffix avoids a conflict with the index of a table that the user has renamed.
        self.create_key(f"{self.key_index_prefix(table)}_{secrets.token_hex(4)}", table, key)
        for name in earlier:
            self.execute(f"DROP INDEX {quoted(*table[:-1], name)}")

    def has_rows(self, table: tuple) -> bool:
        return self.any(f"SELECT 1 FROM {quoted(*table)} LIMIT 1")

    def any(self, query: str) -> bool:
        """Whether a query has rows."""
        return bool(self.query(query))

    def create(self, table: tuple) -> None:
        columns = ", ".join(f"{name} {type}" for name, type in zip(BOOKKEEPING, self.bookkeeping_types))
        self.execute(f"CREATE TABLE IF NOT EXISTS {quoted(*table)} ({columns})")

    def refuse_foreign(self, table: tuple, names) -> None:
        """- Raises: ConfigError if a table of that name exists that no destination made."""
        missing = set(self.internal_columns) - set(names)
        if missing:
            raise ConfigError(f"the table {quoted(*table)} already exists but has no column {min(missing)}; "
                              "rename the table or the stream")

    # The dialect

    def execute(self, statement: str) -> int:
        """Returns the number of affected rows."""
        raise NotImplementedError

    def query(self, statement: str) -> list:
        """Runs any statement, and returns its rows."""
        raise NotImplementedError

    def exists(self, table: tuple) -> bool:
        raise NotImplementedError

    def hash_all_rows(self) -> int:
        """Sums the hashes of `checksum.columns` over all rows. `append` and `merge` must add their differences."""
        raise NotImplementedError

    def likely_written_columns(self) -> dict:
        """Infers `TableState.columns` from the table's definition."""
        raise NotImplementedError

    def convert(self, table: tuple, name: str, old_type: str, new_type: str) -> None:
        """Changes the type of a column, and keeps its values."""
        raise NotImplementedError

    def may_hold(self, name: str, value) -> bool:
        """Returns False if the column's type rules out that a row has this value."""
        raise NotImplementedError

    def can_parse(self, name: str, value: object) -> bool:
        """Like `may_hold`, but asks the database. Only needed if a delete converts its key to the column's type."""
        return True

    def columns_of(self, table: tuple) -> dict:
        raise NotImplementedError

    def indexes_of(self, table: tuple) -> list:
        raise NotImplementedError

    def create_key(self, name: str, table: tuple, key: str) -> None:
        raise NotImplementedError

    def type_of_schema(self, schema: dict) -> str | None:
        """The type for a member by its JSON schema; None to wait for the first value."""
        raise NotImplementedError

    def column_for(self, member: str, values: Column, kinds: set) -> str | None:
        """As `column`, for these values; `kinds` are the Python types among them, without None."""
        raise NotImplementedError

    def encode(self, values: Column, type: str, kinds: set) -> tuple:
        """The values as a column of `type` takes them, and the rows whose value it does not hold exactly."""
        raise NotImplementedError

    def append(self, columns: dict) -> int:
        """Adds the encoded rows whose record is not stored yet, and returns their number."""
        raise NotImplementedError

    def merge(self, columns: dict, changes: Changes) -> int:
        """Applies each Change with its encoded row, unless the stored row is newer. Returns the rows gained."""
        raise NotImplementedError

    def move_matching_rows(self) -> None:
        """Updates the rows of `target` that have the key of a row in `next`, and deletes those from `next`."""
        raise NotImplementedError


def type_for_schema(schema: dict, types: dict) -> str | None:
    """Looks up a JSON schema's type in `types`. Returns None unless the schema determines one column type."""
    names = schema.get("type", [])
    found = {types.get(name) for name in ([names] if isinstance(names, str) else names) if name != "null"}
    return found.pop() if len(found) == 1 else None


def refuse_shared(places: dict) -> None:
    """
    - Parameter places: the names of each Stream's table.
    - Raises: ConfigError if two streams would have the same table.
    """
    owners: dict = {}
    for stream, place in places.items():
        other = owners.setdefault(place, stream)
        if other is not stream:
            raise ConfigError(f"the streams '{other.name}' and '{stream.name}' both map to the table {quoted(*place)}; "
                              "rename one of the streams")

"""An in-memory replica that source-postgres fills, and helpers that read the source's diagnostics."""

import contextlib
import json
import os

import host

LONG = os.environ.get("MILLRACE_LONG") == "1"
SMALL = "CREATE TABLE item (id int PRIMARY KEY, name text, price numeric)"
ITEM = "CREATE TABLE item (id int PRIMARY KEY, n int)"


class Replica:
    """A destination that keeps the last record of each key, and the last state.

    With `fills`, it applies snapshot marks and fills in unchanged values, as Millrace does for a table.
    """

    def __init__(self, server, database, fills=False, **config):
        self.fills, self._fill = fills, None
        self.completed = self.filled = 0
        """The number of complete snapshots, and of filled records since the last one."""
        self.snapshots = {}
        """The keys that have a record in each unfinished snapshot."""
        self.server = server
        self.database = database
        self.config = {**server.config(database), "replication": {"method": "cdc", "slot": database}, **config}
        self.state = None
        self.rows = {}
        self.records = []
        self.catalog = {}

    def choose_all(self):
        """Puts all tables that can be read incrementally into the catalog, as they are now."""
        found = host.run("source-postgres", "discover", config=self.config).all("CATALOG")[0]["streams"]
        self.catalog = {"streams": [
            {"stream": stream, "sync_mode": "incremental", "destination_sync_mode": "append_dedup",
             "millrace": {"snapshots": self.fills, "fills_unchanged": self.fills}}
            for stream in found if "incremental" in stream["supported_sync_modes"]]}
        self.keys = {(stream["stream"]["namespace"], stream["stream"]["name"]):
                     [path[0] for path in stream["stream"]["source_defined_primary_key"]]
                     for stream in self.catalog["streams"]}

    def files(self):
        if not self.catalog:
            self.choose_all()
        return {"config": self.config, "catalog": self.catalog, "state": self.state}

    def sync(self):
        """Runs the source to completion, and returns the result."""
        result = host.run("source-postgres", "read", **self.files())
        assert result.code == 0, result.errors
        for message in result.messages:
            self.take(message)
        return result

    @contextlib.contextmanager
    def confirming(self):
        """Starts a run for a host that confirms states."""
        for stream in self.files()["catalog"]["streams"]:
            stream["millrace"]["confirms"] = True
        with host.start("source-postgres", "read", **self.files()) as process:
            try:
                yield ConfirmingRun(self, process)
            finally:
                process.kill()

    def take(self, message):
        trace = message.get("trace", {})
        if message["type"] == "STATE":
            assert not self._fill
            self.state = [message["state"]]
        elif trace.get("type") == "UNCHANGED":
            assert self.fills and not self._fill
            table, key = stream_of(trace["unchanged"]), trace["unchanged"]["key"]
            _, previous = self.rows[table][json.dumps([key[column] for column in self.keys[table]])]
            self._fill = {column: previous[column] for column in trace["unchanged"]["columns"]}
        elif trace.get("type") == "SNAPSHOT" and self.fills:
            table = stream_of(trace["snapshot"])
            if trace["snapshot"]["status"] == "STARTED":
                self.snapshots[table] = set()
            else:
                self.rows[table] = {key: self.rows[table][key] for key in self.snapshots.pop(table)}
                self.completed, self.filled = self.completed + 1, 0
        elif message["type"] == "RECORD":
            record = message["record"]
            if self._fill and not record["data"]["_ab_cdc_deleted_at"]:
                assert self._fill.keys().isdisjoint(record["data"])
                record["data"].update(self._fill)
                self._fill, self.filled = None, self.filled + 1
            self.records.append(record["data"])
            table = record["namespace"], record["stream"]
            row = dict(record["data"])
            lsn, _, deleted_at = [row.pop(f"_ab_cdc_{name}") for name in ("lsn", "updated_at", "deleted_at")]
            rows = self.rows.setdefault(table, {})
            key = json.dumps([row[column] for column in self.keys[table]] or sorted(row.items()))
            self.snapshots.get(table, set()).add(key)
            if self.fills or lsn >= rows.get(key, (0,))[0]:
                rows[key] = lsn, None if deleted_at else row

    def table(self, name, schema="public"):
        """Returns the current rows, sorted."""
        return ordered(row for _, row in self.rows.get((schema, name), {}).values() if row is not None)


class ConfirmingRun:
    """A running source whose states the test confirms."""

    def __init__(self, replica, process):
        self.replica, self.process = replica, process
        self.positions = []
        """The WAL position of each state so far."""

    def read_until(self, condition):
        """Passes messages to the replica until `condition` holds at a state."""
        for line in self.process.stdout:
            message = json.loads(line)
            assert "error" not in message.get("trace", {}), message
            self.replica.take(message)
            if message["type"] == "STATE":
                self.positions.append(message["state"]["global"]["shared_state"]["lsn"])
                if condition():
                    return True
        return False

    def confirm(self, count=None):
        line = json.dumps({"type": "CONFIRMED", "states": count or len(self.positions)})
        with contextlib.suppress(BrokenPipeError):
            os.write(self.process.stdin.fileno(), f"{line}\n".encode())


def stream_of(trace):
    return trace["stream_descriptor"]["namespace"], trace["stream_descriptor"]["name"]


def ordered(rows):
    return sorted(rows, key=lambda row: json.dumps(row, sort_keys=True))


def table(connection, name):
    return ordered(row for row, in connection.execute(f"SELECT row_to_json(t.*) FROM {name} t"))


def config_error(replica):
    result = host.run("source-postgres", "read", **replica.files())
    assert result.code == 1
    assert result.errors[0]["failure_type"] == "config_error"
    return result.errors[0]["message"]


def warnings(result):
    return " ".join(log["message"] for log in result.all("LOG") if log["level"] == "WARN")


def fix(message):
    return message.split("run: ")[1]

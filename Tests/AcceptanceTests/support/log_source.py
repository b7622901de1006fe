"""An Airbyte source that follows a file of messages, as a database source follows its log.

The line `COMMIT` becomes a state with the position after it. `FAIL` fails the run while the file `PATH.fail` exists.
`END` ends the run successfully. Discovery waits while the file `PATH.wait` exists.
"""

import json
import os
import pathlib
import sys
import time


class Log:
    """The test's side. Each call appends whole lines with one write."""

    def __init__(self, directory, *tables):
        self.path = directory / "source.log"
        self.path.touch()
        self.settings = {
            "type": "source-log", "config": {"path": str(self.path), "tables": tables},
            "streams": [{"name": table, "stream": table} for table in tables]}

    def write(self, *messages):
        with self.path.open("a") as file:
            file.write("".join((one if isinstance(one, str) else json.dumps(one)) + "\n" for one in messages))

    def commit(self, *messages):
        self.write(*messages, "COMMIT")

    def snapshot(self, table, rows):
        self.commit(mark(table, "STARTED"))
        self.commit(*(change(table, row) for row in rows), mark(table, "COMPLETE"))


def change(table, row, is_delete=False):
    data = {**row, "_ab_cdc_deleted_at": "2026-01-01T00:00:00Z" if is_delete else None}
    return {"type": "RECORD", "record": {"stream": table, "emitted_at": 1, "data": data}}


def mark(table, status):
    snapshot = {"stream_descriptor": {"name": table}, "status": status}
    return {"type": "TRACE", "trace": {"type": "SNAPSHOT", "emitted_at": 1, "snapshot": snapshot}}


def columns(table, **properties):
    body = {"stream_descriptor": {"name": table}, "json_schema": {"properties": properties}}
    return {"type": "TRACE", "trace": {"type": "COLUMNS", "emitted_at": 1, "columns": body}}


def register(types):
    """Adds the connector types `source-log` and `source-unmarked-log` to a directory of types."""
    command = [sys.executable, "-S", __file__]
    (types / "source-log.json").write_text(json.dumps({"command": command}))
    (types / "source-unmarked-log.json").write_text(json.dumps({"command": ["/usr/bin/env", "UNMARKED=1", *command]}))


def say(**message):
    print(json.dumps(message), flush=True)


def follow(path, position):
    with open(path) as file:
        file.seek(position)
        while True:
            line = file.readline()
            if not line.endswith("\n"):
                file.seek(position)
                time.sleep(0.005)
                continue
            position = file.tell()
            if line == "COMMIT\n":
                state = {"shared_state": {"position": position}, "stream_states": []}
                say(type="STATE", state={"type": "GLOBAL", "global": state})
            elif line == "END\n":
                return
            elif line != "FAIL\n":
                sys.stdout.write(line)
            elif os.path.exists(path + ".fail"):
                sys.exit(1)


def main(command):
    if command == "spec":
        marks = "UNMARKED" not in os.environ
        return say(type="SPEC", spec={"connectionSpecification": {"type": "object"}, "marks_snapshots": marks})
    config = json.loads(pathlib.Path(sys.argv[3]).read_text())
    if command == "check":
        return say(type="CONNECTION_STATUS", connectionStatus={"status": "SUCCEEDED"})
    if command == "discover":
        while os.path.exists(config["path"] + ".wait"):
            time.sleep(0.01)
        stream = {"json_schema": {"properties": {"_ab_cdc_deleted_at": {}}}, "supported_sync_modes": ["incremental"],
                  "source_defined_cursor": True, "source_defined_primary_key": [["id"]]}
        return say(type="CATALOG", catalog={"streams": [{**stream, "name": name} for name in config["tables"]]})
    states = json.loads(pathlib.Path(sys.argv[-1]).read_text()) if "--state" in sys.argv else []
    return follow(config["path"], states[0]["global"]["shared_state"]["position"] if states else 0)


if __name__ == "__main__":
    main(sys.argv[1])

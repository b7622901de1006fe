"""An Airbyte source whose catalog and output are given in its configuration.

`streams` lists stream descriptors, and `lines` the output of `read`: a message, a raw line, or `[COUNT, message]`.
The line "config" emits the configuration as a record. `check_lines` are printed by `check`. `code` is the exit code.
"""

import json
import pathlib
import sys


def say(message):
    print(message if isinstance(message, str) else json.dumps(message))


def record(data, name="rows", **namespace):
    return {"type": "RECORD", "record": {"stream": name, "emitted_at": 1, "data": data, **namespace}}


def state(value=1, name="rows", **namespace):
    stream = {"stream_descriptor": {"name": name, **namespace}, "stream_state": {"value": value}}
    return {"type": "STATE", "state": {"type": "STREAM", "stream": stream}}


def register(directory):
    """Writes the connector type `source-scripted`, and returns the flags that give it to a server."""
    directory.mkdir()
    (directory / "source-scripted.json").write_text(json.dumps({"command": [sys.executable, "-S", __file__]}))
    key = directory.with_name("connector.key")
    key.write_text("A" * 43 + "=\n")
    key.chmod(0o600)
    return ["--connectors", str(directory), "--connector-key", str(key)]


def main(command):
    if command == "spec":
        return say({"type": "SPEC", "spec": {"connectionSpecification": {"type": "object"}}})
    config = json.loads(pathlib.Path(sys.argv[3]).read_text())
    if command == "check":
        for line in config.get("check_lines", []):
            say(line)
        return say({"type": "CONNECTION_STATUS", "connectionStatus": {"status": "SUCCEEDED"}})
    if command == "discover":
        modes = {"json_schema": {}, "supported_sync_modes": ["incremental", "full_refresh"]}
        streams = [{**modes, "source_defined_cursor": True, **one} for one in config.get("streams", [{"name": "rows"}])]
        return say({"type": "CATALOG", "catalog": {"streams": streams}})
    for line in config["lines"] if "--state" not in sys.argv else []:
        count, message = line if isinstance(line, list) else (1, line)
        for _ in range(count):
            say(record(config) if message == "config" else message)
    return config.get("code", 0)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))

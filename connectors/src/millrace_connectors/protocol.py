"""The Airbyte protocol: from command line and files to a connector's methods, and from these to JSON lines.

A connector subclasses `Connector`, raises `ConfigError` or `TransientError` when it cannot go on, and is run by `main`:

    class SourceExample(Connector):
        folder = pathlib.Path(__file__).parent      # holds spec.json
        def check(self, config, output): ...
        def discover(self, config, output): ...
        def read(self, config, catalog, state, output): ...

    def main():
        sys.exit(protocol.main(SourceExample()))
"""
from __future__ import annotations

import argparse
import json
import os
import pathlib
import sys
import threading
import time
import traceback
import urllib.parse
from typing import NamedTuple

FLUSH_SECONDS = 1.0
OUTPUT_BUFFER_BYTES = 1 << 18
WARNINGS_REMEMBERED_MAX = 1000
JSON_TYPES = {"string": str, "integer": int, "number": (int, float), "boolean": bool, "object": dict, "array": list}


class ConnectorError(Exception):
    """Ends a command with a message for the user; hosts retry unless the failure is a `config_error`."""

    failure_type = "system_error"
    remedy: str | None = None
    """A Millrace extension that selects the action of the connector's problem."""


class ConfigError(ConnectorError):
    """The configuration or the catalog must be changed before another attempt can succeed."""

    failure_type = "config_error"


class RefreshRequired(ConfigError):
    """A source cannot resume from its state, and must read all rows again."""

    remedy = "refresh"


class RecordRejected(ConfigError):
    """A destination cannot store one record, and could continue if the host had a dead-letter stream."""

    remedy = "dead_letter"


class TransientError(ConnectorError):
    """Another attempt may succeed with nothing changed: a lost connection, a server that restarts."""

    failure_type = "transient_error"


class CheckResult(NamedTuple):
    """The lines of a successful check's message."""

    findings: str
    warnings: list[str]


class Connector:
    """The commands of one connector. `config` always has the defaults of spec.json filled in."""

    folder: pathlib.Path

    def check(self, config: dict, output: Output) -> CheckResult | str | None:
        """Raises if the connector cannot work with `config`. May return a warning for the SUCCEEDED status."""
        raise NotImplementedError

    def discover(self, config: dict, output: Output) -> list:
        """The streams of the CATALOG: a list of AirbyteStream objects."""
        raise ConfigError("this connector is a destination and does not support 'discover'")

    def read(self, config: dict, catalog: dict, state: list, output: Output) -> None:
        """Sends records and states. `state` is a list of AirbyteStateMessage objects, empty at the first run."""
        raise ConfigError("this connector is a destination and does not support 'read'")

    def write(self, config: dict, catalog: dict, descriptor: int, output: Output) -> None:
        """Stores the messages that arrive on the file `descriptor` until its end."""
        raise ConfigError("this connector is a source and does not support 'write'")

    def release(self, config: dict, state: list, output: Output) -> None:
        """Frees what the connector holds in the other system, before it is deleted. Raises if something remains."""


def encode(value) -> bytes:
    """Compact JSON in ASCII, so that any Python string can be sent; refuses NaN and the infinities."""
    return json.dumps(value, separators=(",", ":"), allow_nan=False).encode()


class Output:
    """Messages to the host, a JSON line each. A line waits at most `FLUSH_SECONDS`; a STATE does not wait."""

    def __init__(self, descriptor: int):
        self._file = open(descriptor, "wb", buffering=OUTPUT_BUFFER_BYTES, closefd=False)
        self._secrets: list = []
        self._prefixes: dict = {}
        self._warnings: set = set()
        self.state_count = 0
        self._closing = threading.Event()
        self._flusher = threading.Thread(target=self._flush_regularly, daemon=True)
        self._flusher.start()

    def record(self, stream: str, data, namespace: str | None = None, emitted_at: int | None = None) -> None:
        """Sends a RECORD. `data` is a dict, or text or bytes that are a JSON object already: passed on as they are.

        `emitted_at` is in milliseconds since 1970, now by default.
        """
        body = data if isinstance(data, bytes) else data.encode() if isinstance(data, str) else encode(data)
        self._file.write(b"%b%b}}\n" % (self._record_head(stream, namespace, emitted_at), body))

    def records(self, stream: str, objects: list[bytes], namespace: str | None, emitted_at: int) -> None:
        """Sends a RECORD for each JSON object, of which there must be at least one."""
        head = self._record_head(stream, namespace, emitted_at)
        self._file.write(b"%b%b}}\n" % (head, (b"}}\n" + head).join(objects)))

    def _record_head(self, stream: str, namespace: str | None, emitted_at: int | None) -> bytes:
        prefix = self._prefixes.get((stream, namespace))
        if prefix is None:
            names = {"stream": stream} if namespace is None else {"stream": stream, "namespace": namespace}
            prefix = b'{"type":"RECORD","record":' + encode(names)[:-1] + b',"emitted_at":'
            self._prefixes[(stream, namespace)] = prefix
        return b'%b%d,"data":' % (prefix, time.time_ns() // 1_000_000 if emitted_at is None else emitted_at)

    def state(self, state: dict) -> None:
        """Sends a STATE at once: all records sent before it are covered by it."""
        self.state_count += 1
        self.message({"type": "STATE", "state": state})
        self._file.flush()

    def echo(self, line: bytes) -> None:
        """Sends a message of the host back to it, byte for byte and at once."""
        self._file.write(line.rstrip(b"\r\n") + b"\n")
        self._file.flush()

    def log(self, level: str, text: str) -> None:
        """Sends a LOG without secrets. `level` is FATAL, ERROR, WARN, INFO, DEBUG or TRACE."""
        self.message({"type": "LOG", "log": {"level": level, "message": self.redact(text)}})

    def warn_once(self, text: str) -> None:
        """Logs a warning, unless it is empty or was logged recently."""
        if text and text not in self._warnings:
            if len(self._warnings) >= WARNINGS_REMEMBERED_MAX:
                self._warnings.clear()
            self._warnings.add(text)
            self.log("WARN", text)

    def stream_status(self, stream: str, namespace: str | None, status: str) -> None:
        """Sends a TRACE about a stream's progress: STARTED, RUNNING, COMPLETE or INCOMPLETE."""
        descriptor = {"name": stream} if namespace is None else {"name": stream, "namespace": namespace}
        self._trace("STREAM_STATUS", "stream_status", {"stream_descriptor": descriptor, "status": status})

    def table_trace(self, kind: str, stream: str, namespace: str, members: dict) -> None:
        """Sends a TRACE of type SNAPSHOT or COLUMNS, which are Millrace extensions."""
        self._trace(kind, kind.lower(), {"stream_descriptor": {"name": stream, "namespace": namespace}, **members})

    def gap(self, message: str, at_ms: int, cause: str | None = None) -> None:
        """Sends a TRACE of type GAP at once. This Millrace extension reports that a copy differs from its input."""
        now_ms = time.time_ns() // 1_000_000
        gap = {"message": self.redact(message), "at": at_ms, **({"cause": cause} if cause else {})}
        trace = {"type": "GAP", "emitted_at": now_ms, "gap": gap}
        self.echo(encode({"type": "TRACE", "trace": trace}))

    def empty_table(self) -> None:
        """Sends a TRACE of type EMPTY. This Millrace extension reports that a table has no earlier rows."""
        self._trace("EMPTY", "empty", {})

    def error(self, error: BaseException) -> None:
        """Sends a TRACE of type ERROR without secrets."""
        expected = isinstance(error, ConnectorError)
        details = {"message": self.redact(describe(error)),
                   "internal_message": self.redact(f"{type(error).__name__}: {error}"),
                   "failure_type": error.failure_type if expected else "system_error", **remedy_of(error)}
        if not expected:
            trace = traceback.format_exception(type(error), error, error.__traceback__)
            details["stack_trace"] = self.redact("".join(trace))
        self._trace("ERROR", "error", details)

    def message(self, message: dict) -> None:
        """Sends any message of the protocol."""
        self._file.write(encode(message) + b"\n")

    def hide(self, secrets: list) -> None:
        """From now on these strings appear in no log and no error, however they are quoted."""
        forms = {form for secret in secrets if secret
                 for form in (secret, encode(secret)[1:-1].decode(), repr(secret)[1:-1],
                              urllib.parse.quote(secret), urllib.parse.quote_plus(secret))}
        self._secrets = sorted(forms, key=len, reverse=True)

    def redact(self, text: str) -> str:
        for secret in self._secrets:
            text = text.replace(secret, "***")
        return text

    def close(self) -> None:
        self._closing.set()
        self._flusher.join()
        self._file.flush()

    def _trace(self, kind: str, member: str, value: dict) -> None:
        self.message({"type": "TRACE", "trace": {"type": kind, "emitted_at": time.time() * 1000, member: value}})

    def _flush_regularly(self) -> None:
        while not self._closing.wait(FLUSH_SECONDS):
            try:
                self._file.flush()
            except OSError:
                os._exit(1)  # the host has gone, and the other thread may be waiting for a database for ever


def gap_time_ms(previous_ms: int = 0) -> int:
    """Returns the time of a new gap. Times increase even if the clock steps back, because hosts dismiss by time."""
    return max(time.time_ns() // 1_000_000, previous_ms + 1)


def remedy_of(error: BaseException) -> dict[str, str]:
    return {"remedy": error.remedy} if isinstance(error, ConnectorError) and error.remedy else {}


def describe(error: BaseException) -> str:
    """One line for the user."""
    text = " ".join(str(error).split())
    return text if isinstance(error, ConnectorError) else f"{type(error).__name__}: {text}"


def secrets_of(config, schema: dict) -> list:
    """The strings of `config` that `schema` marks with `airbyte_secret`."""
    if schema.get("airbyte_secret"):
        return [config if isinstance(config, str) else json.dumps(config)]
    found = []
    for part in schema.get("oneOf", []):
        found += secrets_of(config, part)
    if isinstance(config, dict):
        for name, member in schema.get("properties", {}).items():
            if name in config:
                found += secrets_of(config[name], member)
    return found


def configured(config, schema: dict) -> dict:
    """`config` with the defaults of `schema`.

    - Raises: ConfigError if a required member is missing or a member has the wrong type.
    """
    if not isinstance(config, dict):
        raise ConfigError("the configuration is not a JSON object")
    properties = schema.get("properties", {})
    for name in schema.get("required", []):
        if config.get(name) is None and "default" not in properties.get(name, {}):
            raise ConfigError(f"the configuration is missing the required field '{name}'")
    merged = {name: member["default"] for name, member in properties.items() if "default" in member}
    merged.update({name: value for name, value in config.items() if value is not None})
    for name, value in merged.items():
        member = properties.get(name, {})
        kind = member.get("type")
        wrong_type = kind in JSON_TYPES and not isinstance(value, JSON_TYPES[kind])
        if wrong_type or (isinstance(value, bool) and kind in ("integer", "number")):
            raise ConfigError(f"'{name}' in the configuration must be of type {kind}")
        if "enum" in member and value not in member["enum"]:
            raise ConfigError(f"'{name}' in the configuration must be one of {', '.join(map(str, member['enum']))}")
    return merged


def load(path: str, what: str):
    try:
        return json.loads(pathlib.Path(path).read_bytes())
    except (OSError, ValueError) as error:
        raise ConfigError(f"cannot read the {what} file: {type(error).__name__}") from None


def load_state(path: str | None) -> list:
    """The states of a file: an array, or the single object that old hosts write."""
    state = load(path, "state") if path else []
    if isinstance(state, dict):
        state = [state if "type" in state else {"type": "LEGACY", "data": state}] if state else []
    return state


def parse(arguments: list | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="An Airbyte connector that uses JSON lines on stdin and stdout.")
    commands = parser.add_subparsers(dest="command", required=True)
    options = {"spec": [], "check": ["config"], "discover": ["config"], "read": ["config", "catalog"],
               "write": ["config", "catalog"], "release": ["config"]}
    for name, files in options.items():
        command = commands.add_parser(name)
        for file in files:
            command.add_argument(f"--{file}", required=True, metavar="FILE")
        if name in ("read", "release"):
            command.add_argument("--state", metavar="FILE")
    return parser.parse_args(arguments)


def report_success(result: CheckResult | str | None, output: Output) -> None:
    findings, warnings = result if isinstance(result, CheckResult) else ("", [result or ""])
    lines = [("INFO", findings), *(("WARN", warning) for warning in warnings)]
    status = {"status": "SUCCEEDED"}
    for level, text in lines:
        if text:
            output.log(level, text)
    if message := "\n".join(text for _, text in lines if text):
        status["message"] = output.redact(message)
    output.message({"type": "CONNECTION_STATUS", "connectionStatus": status})


def perform(connector: Connector, arguments: argparse.Namespace, output: Output) -> None:
    specification = json.loads((connector.folder / "spec.json").read_bytes())
    if arguments.command == "spec":
        return output.message({"type": "SPEC", "spec": specification})
    schema = specification["connectionSpecification"]
    config = load(arguments.config, "configuration")
    output.hide(secrets_of(config, schema))
    config = configured(config, schema)
    if arguments.command == "check":
        report_success(connector.check(config, output), output)
    elif arguments.command == "release":
        connector.release(config, load_state(arguments.state), output)
        report_success(None, output)
    elif arguments.command == "discover":
        output.message({"type": "CATALOG", "catalog": {"streams": connector.discover(config, output)}})
    elif arguments.command == "read":
        connector.read(config, load(arguments.catalog, "catalog"), load_state(arguments.state), output)
    else:
        connector.write(config, load(arguments.catalog, "catalog"), sys.stdin.fileno(), output)


def main(connector: Connector, arguments: list | None = None) -> int:
    """Runs one command and returns its exit code: 1 after a TRACE that says why, 0 for all else.

    A `check` or `release` that fails exits with 0 and a CONNECTION_STATUS of FAILED.
    """
    parsed = parse(arguments)
    output = Output(sys.stdout.fileno())
    sys.stdout = sys.stderr  # a library that prints must not spoil the messages
    code = 0
    try:
        try:
            perform(connector, parsed, output)
        except BrokenPipeError:
            raise
        except Exception as error:
            if parsed.command in ("check", "release"):
                status = {"status": "FAILED", "message": output.redact(describe(error)), **remedy_of(error)}
                output.message({"type": "CONNECTION_STATUS", "connectionStatus": status})
            else:
                output.error(error)
                code = 1
        output.close()
    except (BrokenPipeError, KeyboardInterrupt):
        os._exit(1)  # the host has gone: nobody reads a message
    return code

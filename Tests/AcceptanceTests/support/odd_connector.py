"""A source and a destination that speak the Airbyte protocol and behave as their configuration says, mostly badly.

    odd_connector.py source|destination COMMAND --config F …

A source has the streams "numbers" and "others", whose records are numbered from 0; `behaviour` in the configuration
names one of the functions below. A destination writes what it gets to a file, a line each. Nothing but Python's
standard library is used.
"""

import json
import os
import subprocess
import sys
import time

SPEC = {"connectionSpecification": {
    "$schema": "http://json-schema.org/draft-07/schema#", "title": "Odd", "type": "object", "required": ["behaviour"],
    "properties": {
        "behaviour": {"type": "string"},
        "count": {"type": "integer", "default": 100},
        "token": {"type": "string", "airbyte_secret": True},
        "login": {"type": "object", "properties": {"password": {"type": "string", "airbyte_secret": True}}}}}}
STREAMS = ("numbers", "others")


def say(*messages):
    """Writes whole lines at once: a kill cuts none in two."""
    data = memoryview(b"".join(
        message if isinstance(message, bytes) else json.dumps(message, ensure_ascii=False).encode() + b"\n"
        for message in messages))
    while data:
        data = data[os.write(1, data):]


def record(number, stream="numbers", **more):
    return {"type": "RECORD", "record": {
        "stream": stream, "emitted_at": 1_700_000_000_000, "data": {"id": number, **more}}}


def state(following, stream="numbers"):
    return {"type": "STATE", "state": {"type": "STREAM", "stream": {
        "stream_descriptor": {"name": stream}, "stream_state": {"next": following}}}}


def log(message, level="INFO"):
    return {"type": "LOG", "log": {"level": level, "message": message}}


def error(message, kind="system_error"):
    return {"type": "TRACE", "trace": {"type": "ERROR", "emitted_at": 1.0, "error": {
        "message": message, "internal_message": message, "failure_type": kind}}}


# How a source behaves. Each function takes the configuration, the chosen streams' names and the states by name, and
# gives the exit code.


def count(config, streams, states):
    """`count` records a stream, a STATE after every `every`, and `pause` seconds after each STATE.

    With `inclusive` a resume repeats the last record, as cursors by time do. With `gate` it writes no more than the
    number in that file says.
    """
    following = {name: states.get(name, {}).get("next", 0) for name in streams}
    if config.get("inclusive"):
        following = {name: max(0, number - 1) for name, number in following.items()}
    total, every = config["count"], config.get("every", 10)
    pad = {"pad": "x" * config["pad"]} if "pad" in config else {}
    while any(number < total for number in following.values()):
        for name, number in following.items():
            end = min(number + every, total)
            if number < end:
                while "gate" in config and end > open_until(config["gate"]):
                    time.sleep(0.01)
                say(*(record(id, name, **pad) for id in range(number, end)), state(end, name))
                following[name] = end
        time.sleep(config.get("pause", 0))
    return 0


def open_until(gate):
    with open(gate, "rb") as file:
        return int(file.read() or 0)


def fast(config, streams, states):
    """Records with data of 200 B, as lines made once; at most `rate` a second."""
    every, rate, end = config.get("every", 10_000), config.get("rate"), config["count"]
    line = json.dumps(record(1, pad="x" * 183), separators=(",", ":")).encode() + b"\n"
    block = line * every
    began, written = time.monotonic(), 0
    while written < end:
        say(block, state(written + every))
        written += every
        if rate and (ahead := written / rate - (time.monotonic() - began)) > 0:
            time.sleep(ahead)
    return 0


def rubbish(config, streams, states):
    """Ten records between lines that nobody asked for."""
    lines = [
        b"Hello, I am a library that prints.\n", b"\n", b"[1,2,3]\n", b"17\n", b"null\n", b"{}\n",
        b"\xff\xfe\x00\x01\n",
        b'{"type":"RECORD"}\n', b'{"type":"RECORD","record":{"stream":"numbers"}}\n',
        b'{"type":"LOG","log":{"message":"a \\"RECORD\\"",}}\n',
        b'{"type":"STATE"}\n', b'{"type":"SURPRISE","surprise":{"a":1}}\n', b"{" * 100_000 + b"\n"]
    for number in range(10):
        say(*lines, record(number))
    say(state(10))
    return 0


LOOSE = (
    b'{"id":0,"score":NaN}', b'{"id":1,"title":"cut \\ud83d"}', b'{"id":2,"name":"J\xfcrgen"}', b'{"id":3,"tab":"\t"}')


# Messages that are not one line of JSON, and what is meant all the same.
BROKEN = (
    json.dumps(record(4, text="a\nb")).replace("\\n", "\n").encode(), b"\xef\xbb\xbf" + json.dumps(record(5)).encode(),
    b"INFO " + json.dumps(record(6)).encode(), json.dumps(record(7), indent=1).encode())
# Records of which nothing is to be made.
LOST = {
    "comma": json.dumps(record(8)).replace("8}", "8,}").encode(),
    "string": json.dumps(record(8, text="a")).replace('"a"', '"a').encode(),
    "half": b'{"type":"RECORD","record":{"stream":',
    "utf16": json.dumps(record(8)).encode("utf-16-le")}


def loose(config, streams, states):
    """Records that JSON does not allow; with `lost` one that cannot be read. Then a STATE."""
    for data in LOOSE:
        say(b'{"type": "RECORD", "record": {"stream": "numbers", "emitted_at": 1, "data": ' + data + b"}}\n")
    for line in BROKEN + ((LOST[config["lost"]],) if "lost" in config else ()):
        say(line + b"\n")
    say(state(9))
    return 0


def loose_state(config, streams, states):
    """A record a run, and two STATEs that are no strict JSON: the second one counts."""
    following = states.get("numbers", {}).get("next", 0)
    say(record(following))
    for number in (-1, following + 1):
        text = json.dumps(state(number)).replace("}}}}", ', "rate": NaN, "cut": "\\ud83d", "name": "J\xfcrgen"}}}}')
        say(text.encode("latin-1") + b"\n")
    return 0


SPECIAL = [text.encode() for text in (
    '{"id":9223372036854775807,"low":-9223372036854775808,"more":123456789012345678901234567890}',
    '{"z":5e-324, "a" : 1.7976931348623157e+308, "kept": 1.50, "zero": -0.0}',
    '{"id":"你好世界 \\u00fc \\" \\\\ \\/","none":null,"empty":{},"list":[[],[1,"2",false]]}',
    '{"long":"' + "x" * 114_000 + '"}')]


def special(config, streams, states):
    """Values that a reader of JSON might change."""
    for data in SPECIAL:
        say(b'{"type":"RECORD","record":{"stream":"numbers","emitted_at":1,"data":' + data + b"}}\n")
    return 0


def long_line(config, streams, states):
    """A good record, its STATE, then a line of `count` bytes."""
    if "numbers" not in states:
        say(record(0), state(1))
    say(b'{"type":"RECORD","record":{"stream":"numbers","emitted_at":1,"data":{"id":1,"pad":"')
    piece = b"x" * (1 << 20)
    for _ in range(config["count"] >> 20):
        say(piece)
    say(b'"}}}\n', state(2))
    return 0


def half_line(config, streams, states):
    """Three records, then it ends in the middle of a line."""
    say(*map(record, range(3)), state(3), b'{"type":"RECORD","record":{"stream":"num')
    return 0


def last_line_unended(config, streams, states):
    """Three records and no line break after the last one."""
    say(*map(record, range(2)), json.dumps(record(2)).encode())
    return 0


def nothing(config, streams, states):
    return config.get("code", 0)


def silence(config, streams, states):
    """Says nothing and does not end; nor does SIGTERM end it."""
    import signal
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    while True:
        time.sleep(60)


def stateless(config, streams, states):
    """`count` records without a STATE."""
    say(*map(record, range(config["count"])))
    return config.get("code", 0)


def chatter(config, streams, states):
    """`count` log lines, `pad` longer than short ones, on both outputs, then ten records."""
    text = "one line of very many that say as good as nothing" + "." * config.get("pad", 0)
    block = json.dumps(log(text)).encode() + b"\n"
    for start in range(0, config["count"], 1000):
        say(block * 1000)
        if start % 10_000 == 0:
            os.write(2, b"and another on standard error\n" * 100)
    say(*map(record, range(10)), state(10))
    return 0


def parent(config, streams, states):
    """Leaves a process behind that has left its group and holds its outputs; the record says which."""
    child = subprocess.Popen(["sleep", "1000"], start_new_session=True)
    say(record(child.pid), state(1))
    return 0


def blab(config, streams, states):
    """Tells its secrets to whoever listens, then fails."""
    for secret in (config["token"], config["login"]["password"]):
        say(log(f"connecting with {secret}"), log(json.dumps({"authorization": secret})))
        os.write(2, f"Traceback: cannot use {secret}\n".encode())
        say(f"a line that is no JSON, with {secret}\n".encode())
    kind = config.get("kind", "transient_error")
    if kind != "config_error":  # a source that has stored a state is retried after any error
        say(record(0), state(1))
    say(error(f"the token {config['token']} has expired", kind))
    return 1


def whole(config, streams, states):
    """As Airbyte's kit reads whole streams: after the last record a STATE by which the next run passes over it.

    "others" fails as long as the file `broken` is there, which it removes.
    """
    for name in streams:
        if states.get(name, {}).get("__ab_full_refresh_sync_complete"):
            continue
        if name == "others" and os.path.exists(config.get("broken", "")):
            os.remove(config["broken"])
            say(error("it is not there yet", "transient_error"))
            return 1
        say(*(record(id, name) for id in range(config["count"])), {"type": "STATE", "state": {
            "type": "STREAM", "stream": {"stream_descriptor": {"name": name}, "stream_state": {
                "__ab_full_refresh_sync_complete": True}}}})
    return 0


def upgraded(config, streams, states):
    """A record a run. The first one says its state as old connectors do, the others as newer ones, which read both."""
    if not states:
        say(record(0), {"type": "STATE", "state": {"data": {"next": 1}}})
    else:
        following = (states.get("legacy") or states["numbers"])["next"]
        say(record(following), state(following + 1))
    return 0


SOURCES = {function.__name__: function for function in (
    count, fast, rubbish, loose, loose_state, special, long_line, half_line, last_line_unended, nothing, silence,
    stateless, chatter, parent, blab, whole, upgraded)}


def signs_in(config):
    """Whether the token is the one in the file `service`. It works once: the next one comes with the answer."""
    if "service" not in config:
        return True
    with open(config["service"], "r+", encoding="utf-8") as file:
        if file.read() != config["token"]:
            return False
        file.seek(0)
        file.write(config["token"] + "+")
    say({"type": "CONTROL", "control": {"type": "CONNECTOR_CONFIG", "emitted_at": 1.0, "connectorConfig": {
        "config": {**config, "token": config["token"] + "+"}}}})
    return True


def source(command, options):
    config = options["config"]
    if not signs_in(config):
        say(error(f"the token {config['token']} was used before", "config_error"))
        return 1
    if command == "check":
        known = config["behaviour"] in SOURCES
        say({"type": "CONNECTION_STATUS", "connectionStatus": {
            "status": "SUCCEEDED" if known else "FAILED", "message": None if known else "no such behaviour"}})
    elif command == "discover":
        say({"type": "CATALOG", "catalog": {"streams": [
            {"name": name, "json_schema": {"type": "object", "properties": {"id": {
                "type": "integer", "maximum": int(config.get("maximum", "100"))}}},
             "supported_sync_modes": ["full_refresh", "incremental"], "source_defined_cursor": True,
             "source_defined_primary_key": [["id"]]} for name in STREAMS]}})
    elif command == "read":
        names = [configured["stream"]["name"] for configured in options["catalog"]["streams"]]
        given = options.get("state") or []
        states = {"legacy": given} if isinstance(given, dict) else {
            entry["stream"]["stream_descriptor"]["name"]: entry["stream"]["stream_state"] for entry in given}
        return SOURCES[config["behaviour"]](config, names, states)
    return 0


def fits(value, schema):
    names = {str: ["string"], int: ["integer", "number"], float: ["number"], bool: ["boolean"], dict: ["object"],
             list: ["array"]}
    return schema is not None and any(name in schema["type"] for name in names.get(type(value), ["null"]))


def destination(command, options):
    """Appends each record's data to the file `path`, and says of a STATE what it is to once that is written.

    `behaviour` is "prompt", or "batch": all STATEs at the end of the input only. A record takes `pause` seconds. With
    `strict` a record keeps only what the stream's schema has a column for, as with Airbyte's newer destinations.
    """
    config = options["config"]
    if command == "check":
        say({"type": "CONNECTION_STATUS", "connectionStatus": {"status": "SUCCEEDED"}})
    if command != "write":
        return 0
    expected = {configured["stream"]["name"] for configured in options["catalog"]["streams"]}
    kept, pause = [], config.get("pause", 0)
    columns = options["catalog"]["streams"][0]["stream"]["json_schema"].get("properties", {})
    with open(config["path"], "ab", buffering=0) as file:
        for line in sys.stdin.buffer:
            message = json.loads(line)
            if message["type"] == "RECORD":
                data = message["record"]["data"]
                if config.get("strict"):
                    data = {name: value for name, value in data.items() if fits(value, columns.get(name))}
                file.write(json.dumps(data).encode() + b"\n")
                time.sleep(pause)
            elif message["type"] == "STATE" and config["behaviour"] == "batch":
                kept.append(line)
            elif message["type"] == "STATE":
                say(line)
            elif message["type"] == "TRACE" and message["trace"]["type"] == "STREAM_STATUS":
                status = message["trace"]["stream_status"]
                if status["status"] == "COMPLETE":
                    expected.discard(status["stream_descriptor"]["name"])
    if expected:
        say(error(f"streams without an end: {sorted(expected)}"))
        return 1
    say(*kept)
    return 0


def main(kind, command, *rest):
    if command == "spec":
        say({"type": "SPEC", "spec": SPEC})
        return 0
    options = {}
    for name, path in zip(rest[::2], rest[1::2]):
        with open(path, "rb") as file:
            options[name.removeprefix("--")] = json.load(file)
    return {"source": source, "destination": destination}[kind](command, options)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))

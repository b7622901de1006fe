"""A source and a destination that do what the JSON file named in their configuration says at the time.

The source offers `streams`, prints `lines` in every run and exits with `code`. Each command is appended to `FILE.calls`
with its catalog and state. The destination appends its input to `FILE.input`. The line "await" waits for a line of
input, and `listens` keeps a source reading its input. The first argument is JSON that extends the specification.
"""

import json
import pathlib
import sys
import time


def say(kind, name, value):
    print(json.dumps({"type": kind, name: value}), flush=True)


def document(flag):
    return json.loads(pathlib.Path(sys.argv[sys.argv.index(flag) + 1]).read_text()) if flag in sys.argv else None


def main(specification, command):
    if command == "spec":
        return say("SPEC", "spec", {"connectionSpecification": {}, **json.loads(specification)})
    file = document("--config")["file"]
    plan = json.loads(pathlib.Path(file).read_text())
    with open(f"{file}.calls", "a") as calls:
        call = {"command": command, "catalog": document("--catalog"), "state": document("--state")}
        calls.write(json.dumps(call) + "\n")
    if command in ("check", "release"):
        return say("CONNECTION_STATUS", "connectionStatus", plan.get(command, {"status": "SUCCEEDED"}))
    if command == "discover":
        return say("CATALOG", "catalog", {"streams": plan["streams"]})
    for line in plan.get("lines", []):
        if line == "await":
            sys.stdin.readline()
        print(json.dumps(line), flush=True)
        time.sleep(plan.get("pause", 0))
    if command == "write" or plan.get("listens"):
        for line in sys.stdin:
            with open(f"{file}.input", "a") as received:
                received.write(line)
            if json.loads(line)["type"] == "STATE":
                print(line, end="", flush=True)
    return plan.get("code", 0)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:3]))

#!/usr/bin/env python3
"""Holds a running server against openapi.yaml with schemathesis: every operation, good and bad requests, every answer.

A writer appends to the streams meanwhile, so that live answers have something to say. Afterwards the server must still
stand, must have answered nothing with a 500, and must start again from what all those requests left behind.
Usage: scripts/contract.py [--seconds 60] [--seed 1]   (without a seed, one is drawn and printed)
       scripts/contract.py --examples 50               (the same cases every time, so many for each operation)
       scripts/contract.py --tags streams,records      (only their operations; with ^ before, all others)
"""
import argparse
import json
import os
import pathlib
import random
import re
import secrets
import shutil
import subprocess
import sys
import tempfile
import threading

import yaml

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent))
from demo import ROOT, Server  # noqa: E402

sys.path.append(str(ROOT / "Tests/AcceptanceTests"))
from support import strict_openapi  # noqa: E402

# What schemathesis checks, as far as it can know. Left out: `positive_data_acceptance` (a cursor or a place that is a
# string is not therefore one of ours), and `missing_required_header` and `object_level_authorization` (no header is
# required, nothing is anybody's own).
CHECKS = [
    "not_a_server_error", "status_code_conformance", "content_type_conformance",
    "response_headers_conformance", "response_schema_conformance", "negative_data_rejection",
    "unsupported_method", "allow_header_conformance", "ensure_resource_availability", "ignored_auth",
    "precondition_was_sent",
]
SETTINGS = """
hooks = "contract_hooks"
max-stream-events = 8
request-timeout = 20
headers = {{ Authorization = "Bearer {token}" }}
[checks]
enabled = false
{checks}
# These are the defaults and 412, because preconditions are evaluated before the content (RFC 9110, section 13.2.1).
negative_data_rejection.expected-statuses = [400, 401, 403, 404, 405, 406, 409, 412, 415, 422, 428, 429, "5xx"]
[cache]
enabled = false
# An action makes no resource, and what its body names may be what is not there.
[[operations]]
include-path-regex = ":[a-z-]+$"
checks.ensure_resource_availability.enabled = false
# The Durable Streams protocol ignores unknown parameters, and a stream can be created already expired.
[[operations]]
include-path-regex = "^/v1/stream/"
checks.negative_data_rejection.enabled = false
checks.ensure_resource_availability.enabled = false
"""
STREAMS = [
    ("orders", {}, "application/json", b'{"n":1}'),
    ("clicks", {"shards": 4}, "application/json", b'["click"]'),
    ("images", {"labels": {"kind": "opaque"}}, "image/png", b"\x89PNG\x00\xff"),
]
SUBSCRIPTIONS = [
    ("billing", {"stream": "orders", "dead_letter": {"stream": "images"}}),
    ("hooks", {"stream": "clicks", "delivery": {"type": "webhook", "url": "https://svc.example/hook"}}),
    # Unsettled, its records are delivered again and again: whoever listens always hears something.
    ("listeners", {"stream": "clicks", "ordering": "none", "ack_deadline": "100ms", "backoff": ["10ms"],
                   "max_deliveries": 1000}),
]


class Guarded(Server):
    """A server that asks everybody for the token that its operator's file has."""

    def __init__(self, binary, folder):
        self.token = secrets.token_hex(20)
        file = pathlib.Path(folder) / "token"
        file.write_text(self.token)
        super().__init__(binary, None, "--admin-token-file", str(file))

    def call(self, method, path, body=None, headers={}):
        return super().call(method, path, body, {"Authorization": f"Bearer {self.token}", **headers})


class Writer(threading.Thread):
    """Keeps the streams there and growing, and their subscriptions, whatever is deleted meanwhile."""

    def __init__(self, server):
        super().__init__(daemon=True)
        self.server, self.is_over = server, threading.Event()

    def round(self):
        for name, settings, content_type, body in STREAMS:
            self.server.call(
                "PUT", f"/v1/streams/{name}", json.dumps(settings).encode(),
                {"Content-Type": "application/json"})
            for shard in range(settings.get("shards", 1)):
                self.server.call(
                    "POST", f"/v1/streams/{name}/shards/{shard}/records", body,
                    {"Content-Type": content_type, "Record-Key": "k"})
        for name, settings in SUBSCRIPTIONS:
            path = f"/v1/subscriptions/{name}"
            if self.server.call("GET", path)[1].find(b'"stream_replaced"') >= 0:
                self.server.call("DELETE", path)
            self.server.call(
                "PUT", path, json.dumps(settings).encode(), {"Content-Type": "application/json"})

    def run(self):
        while not self.is_over.wait(0.1):
            self.round()


def operations_of(tags):
    """The names of the operations with one of these tags, or with none of them; of all without tags."""
    text = (ROOT / "openapi.yaml").read_text(encoding="utf-8")
    paths = yaml.load(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader))["paths"]
    found = {
        operation["operationId"]: set(operation["tags"])
        for path in paths.values() for operation in path.values() if "operationId" in operation}
    chosen = set(tags.lstrip("^").split(",")) if tags else set()
    if unknown := chosen - set().union(*found.values()):
        sys.exit(f"contract: no operation has the tag {', '.join(sorted(unknown))}")
    return {name for name, own in found.items() if not tags or bool(own & chosen) != tags.startswith("^")}


def check(server, extent, timeout):
    """Schemathesis's exit code; `extent` is what it is told of how far to go."""
    with tempfile.TemporaryDirectory(prefix="millrace-contract-") as directory:
        settings = pathlib.Path(directory) / "schemathesis.toml"
        settings.write_text(SETTINGS.format(
            token=server.token, checks="\n".join(f"{name}.enabled = true" for name in CHECKS)))
        description = pathlib.Path(directory) / "openapi.json"
        description.write_text(json.dumps(strict_openapi.load()))
        return subprocess.run(
            [sys.executable, "-m", "schemathesis.cli", "--config-file", settings, "run",
             description, "--url", server.url, *extent,
             "--suppress-health-check", "all", "--warnings", "off", "--no-color", "--max-failures", "20"],
            cwd=directory, timeout=timeout,
            env={**os.environ, "PYTHONPATH": str(ROOT / "Tests"), "SCHEMATHESIS_HOOKS": "contract_hooks"},
        ).returncode


def response_counts(server):
    """Returns the operation, status and count of each kind of response so far."""
    metrics = server.call("GET", "/metrics")[1].decode()
    return re.findall(r'millrace_http_requests_total\{operation="(\w+)",status="(\d+)"\} (\d+)', metrics)


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--binary", default=os.environ.get("MILLRACE", str(ROOT / ".build/release/millrace")))
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1 << 31))
    parser.add_argument("--examples", type=int)
    parser.add_argument("--tags", default="")
    parser.add_argument("--phases", help="the schemathesis phases to run, separated by commas (default: all)")
    arguments = parser.parse_args()
    named = operations_of(arguments.tags)
    if arguments.examples:
        again = f"--examples {arguments.examples}"
        extent = ["--max-examples", str(arguments.examples), "--generation-deterministic"]
    else:
        again = f"--seconds {arguments.seconds} --seed {arguments.seed}"
        extent = ["--max-time", str(arguments.seconds), "--seed", str(arguments.seed),
                  "--generation-database", "none"]
    if arguments.phases:
        again += f" --phases {arguments.phases}"
        extent += ["--phases", arguments.phases]
    if arguments.tags:
        again += f" --tags '{arguments.tags}'"
        extent += [argument for name in sorted(named) for argument in ("--include-operation-id", name)]
    print(f"contract: {again}", flush=True)
    faults, folder = [], tempfile.mkdtemp(prefix="millrace-contract-")
    server = Guarded(arguments.binary, folder)
    try:
        server.wait_until_ready()
        # /readyz responds with 503 while the server starts.
        at_start = response_counts(server)
        writer = Writer(server)
        writer.round()
        writer.start()
        # Schemathesis checks `--max-time` only between requests.
        timeout = None if arguments.examples else arguments.seconds + 300
        try:
            if check(server, extent, timeout) != 0:
                faults.append("schemathesis found what stands above")
        except subprocess.TimeoutExpired:
            faults.append(f"Schemathesis did not finish in {timeout} seconds. Look for a response that never ends.")
        writer.is_over.set()
        writer.join(30)
        answers = response_counts(server)
        if failed := [f"{operation} {status}" for operation, status, count in answers
                      if status[0] == "5" and (operation, status, count) not in at_start]:
            faults.append(f"answers of a server in trouble: {failed}")
        operations = {operation for operation, _, _ in answers}
        if never := named - operations:
            faults.append(f"operations that were never called: {sorted(never)}")
        count = sum(int(number) for _, _, number in answers)
        server.end()
        server.start()
        server.wait_until_ready()
    finally:
        server.stop()
        shutil.rmtree(folder, ignore_errors=True)
    for fault in faults:
        print(f"contract: {fault}")
    if faults:
        print(f"contract: failed; again with: scripts/contract.py {again}")
        return 1
    print(f"contract: passed: {count:,} requests, {len(operations)} operations, no server error, "
          "started again from what was left")
    return 0


if __name__ == "__main__":
    sys.exit(main())

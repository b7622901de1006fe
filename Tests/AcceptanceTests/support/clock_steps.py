"""Fixtures and checks for servers whose wall clock jumps."""

import datetime
import json
import struct
import time

import pytest

from support.polling import until
from support.shims import compiled

YEAR = 365 * 86400


@pytest.fixture(scope="module")
def stepped_clock_shim(tmp_path_factory):
    return compiled("stepped_clock", tmp_path_factory.mktemp("clock"))


@pytest.fixture
def stepped(fresh, stepped_clock_shim, tmp_path):
    """A running server, and a function that sets its clock's offset in seconds."""
    with open(tmp_path / "offset", "wb", buffering=0) as file:

        def set_offset(seconds):
            file.seek(0)
            file.write(struct.pack("q", seconds))

        set_offset(0)
        environment = {"LD_PRELOAD": str(stepped_clock_shim), "STEPPED_CLOCK_FILE": file.name}
        yield fresh("--idempotency-keys-max", "3", environment=environment).start(), set_offset


def at(seconds_from_now):
    moment = datetime.datetime.fromtimestamp(time.time() + seconds_from_now, datetime.UTC)
    return "@" + moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def values(server, stream, **parameters):
    return [record["value"] for record in server.read(stream, **parameters).json["records"]]


def warnings(server):
    return server.get("/readyz").json.get("warnings", [])


def append_after_correction(server, stream):
    for value in "first", "second":
        time.sleep(0.005)  # Timestamps have a resolution of one millisecond.
        assert server.append(stream, value).status == 200


def check_time_reads(server, stream):
    """The stream contains "before", "during" (stamped in the future), "first" and "second"."""
    stamps = {record["value"]: "@" + record["timestamp"] for record in server.read_all(stream)}
    assert stamps["before"] <= stamps["first"] < stamps["second"] <= at(0) < stamps["during"]
    assert values(server, stream, **{"from": stamps["before"]}) == list(stamps)
    assert values(server, stream, **{"from": stamps["first"]}) == ["first", "second"]
    assert values(server, stream, **{"from": stamps["second"]}) == ["second"]
    assert values(server, stream, **{"from": at(1)}) == []
    assert values(server, stream, until=stamps["second"]) == ["before", "during", "first"]
    assert values(server, stream, until=at(3600)) == list(stamps)
    export = server.get(f"/v1/streams/{stream}/records?until={at(1)}", headers={"Accept": "application/x-ndjson"})
    assert [json.loads(line)["value"] for line in export.body.splitlines()] == list(stamps)


def wait_until_empty(server, stream):
    until(lambda: server.read(stream).json.get("records") == [])

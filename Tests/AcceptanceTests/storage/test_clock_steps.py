"""A step of the system clock is reported, deletes no records, and has no effect on records after its correction."""


import pytest

from support.clock_steps import YEAR, append_after_correction, at, check_time_reads, values, wait_until_empty, warnings
from support.data_files import data, tool


@pytest.mark.parametrize("restart", [False, True])
def test_records_get_the_real_time_after_a_correction(stepped, restart):
    server, set_offset = stepped

    def step(seconds):
        if restart:
            server.kill()
        set_offset(seconds)
        if restart:
            server.start()

    server.create("s")
    server.append("s", "before")
    step(YEAR)
    server.append("s", "during")
    assert warnings(server) and "clock" in server.log_text()
    assert b"millrace_clock_steps_total 1" in server.get("/metrics").body
    step(0)
    append_after_correction(server, "s")
    assert not warnings(server)
    check_time_reads(server, "s")
    server.stop()
    assert tool("verify", data(server)).returncode == 0
    check_time_reads(server.start(), "s")


def test_earlier_records_are_found_while_the_clock_is_behind(stepped):
    server, set_offset = stepped
    server.create("s")
    start = at(-1)
    server.append("s", "before")
    set_offset(-YEAR)
    server.append("s", "during")
    assert warnings(server)
    assert values(server, "s", **{"from": start}) == ["before", "during"]
    set_offset(0)
    server.append("s", "after")
    assert values(server, "s", **{"from": start}) == ["before", "during", "after"]


@pytest.mark.parametrize("shards", [1, 2])
def test_idempotency_keys_expire_after_a_correction(stepped, shards):
    server, set_offset = stepped
    server.create("s", {"shards": shards})

    def append(key):
        return server.append("s", 1, {"Idempotency-Key": key, "Record-Key": "k"})

    set_offset(YEAR)
    assert append("during").status == 200
    set_offset(0)
    assert append("during").json["duplicate"]
    assert 429 in [append(f"key-{number}").status for number in range(8)]
    set_offset(3600)
    assert [append(f"later-{number}").status for number in range(3)] == [200] * 3


def test_retention_neither_counts_a_step_nor_stops_at_a_future_record(stepped):
    server, set_offset = stepped
    server.create("kept", {"retention": {"age": "1h"}})
    server.create("short", {"retention": {"age": "1s"}})
    server.append("kept", "before")
    set_offset(2 * YEAR)
    server.append("short", "during")
    set_offset(YEAR)
    server.append("short", "later")
    server.stop()
    server.start()
    wait_until_empty(server, "short")
    assert values(server, "kept") == ["before"]


def test_a_long_stop_is_not_reported_as_a_certain_clock_error(stepped):
    server, set_offset = stepped
    for _ in range(2):
        server.stop()
        set_offset(3 * 86400)
        assert ["stopped for 3 days" in warning for warning in warnings(server.start())] == [True]
    set_offset(6 * 86400)
    assert ["clock is 6 days ahead" in warning for warning in warnings(server)] == [True]


def test_a_backward_step_that_is_corrected_during_a_stop_deletes_no_records(stepped):
    server, set_offset = stepped
    server.create("kept", {"retention": {"age": "1h"}})
    server.create("short", {"retention": {"age": "1s"}})
    server.stop()
    set_offset(-7200)
    server.start()
    for stream in "kept", "short":
        server.append(stream, "during")
    server.stop()
    set_offset(0)
    assert not warnings(server.start())
    wait_until_empty(server, "short")
    assert values(server, "kept") == ["during"]

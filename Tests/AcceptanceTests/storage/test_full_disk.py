"""A disk that is really full: appends stop with a clear problem, reads go on, and it recovers by itself.

Each test runs on small file systems of its own, which only root may mount; where that is not permitted it is skipped.
"""


import pytest

from support.small_disks import EXT4, LINES, TMPFS, append, ballast, fill, line, server_on, wait_for, whole


def check(server, acknowledged, earliest=0):
    """Every acknowledged batch from `earliest` on is there, once, in order."""
    at = max(earliest, 0)
    while at < acknowledged[-1] + LINES:
        answer = server.get(
            f"/v1/streams/s/shards/0/records?from={at}&max_bytes={16 << 20}",
            headers={"Accept": "application/octet-stream;framing=newline"})
        assert answer.status == 200 and answer.body, answer
        for value in answer.body.splitlines():
            assert value == line(*divmod(at, LINES)), (at, value[:100])
            at += 1


@pytest.mark.parametrize("small_disk", [TMPFS, whole(EXT4)], indirect=True)
def test_a_full_disk_stops_appends_and_nothing_else(small_disk):
    server = server_on(small_disk)
    acknowledged = []
    try:
        server.start()
        server.create("s")
        refused = fill(server, acknowledged)
        assert refused.status == 507, refused
        problem = refused.json
        assert problem["code"] == "disk_full" and problem["applied"] == "no" and problem["retryable"]
        assert len(acknowledged) > 20
        assert "disk is full" in wait_for(server, 503).json["detail"]
        assert [item["kind"] for item in server.get("/v1/problems").json["items"]] == ["disk_full"]
        assert server.get("/livez").status == 200
        check(server, acknowledged)

        # Not a byte is left for anybody: the same, and the ways out still work.
        heavy = ballast(small_disk)
        assert append(server, len(acknowledged)).status == 507
        # The OpenTelemetry Collector would discard its batch after a 507.
        otlp = server.append("s", {"resourceLogs": [{"n": 1}]}, query="?split=/resourceLogs")
        assert (otlp.status, otlp.json["applied"]) == (503, "no") and "space" in otlp.json["detail"]
        check(server, acknowledged)
        # A trim frees only whole segments, so half of the records may not make room for the reserve and the log.
        kept = acknowledged[len(acknowledged) * 3 // 4]
        trimmed = server.request("POST", "/v1/streams/s/shards/0:trim", {"before": str(kept)})
        assert trimmed.status == 200, trimmed
        assert server.read("s", 0, from_="0").status == 410
        check(server, acknowledged, kept)

        # Space comes free: it goes on by itself.
        heavy.unlink()
        wait_for(server, 200)
        answer = append(server, len(acknowledged))
        assert answer.status == 200, answer
        acknowledged.append(int(answer.json["ranges"][0]["start"]))
        check(server, acknowledged, kept)
    finally:
        server.close()


@pytest.mark.parametrize("small_disk", [whole(TMPFS), whole(EXT4)], indirect=True)
def test_a_kill_on_a_full_disk_loses_nothing_and_a_deletion_makes_room(small_disk):
    server = server_on(small_disk)
    acknowledged = []
    try:
        server.start()
        server.create("s")
        assert fill(server, acknowledged).status == 507
        server.kill()
        server.start_unready()
        check(server, acknowledged)
        assert fill(server, acknowledged).status == 507
        assert server.request("DELETE", "/v1/streams/s").status == 204
        wait_for(server, 200)
        server.create("s")
        assert append(server, 0).status == 200
        server.kill()
        server.start()
        check(server, [0])
    finally:
        server.close()


@pytest.mark.parametrize("small_disk", [EXT4, whole(TMPFS)], indirect=True)
def test_another_program_fills_the_disk_under_load(small_disk):
    server = server_on(small_disk)
    acknowledged = []
    try:
        server.start()
        server.create("s")
        for number in range(10):
            acknowledged.append(int(append(server, number).json["ranges"][0]["start"]))
        heavy = ballast(small_disk)
        refused = fill(server, acknowledged)
        assert refused.status in (503, 507) and refused.json["applied"] == "no", refused
        wait_for(server, 503)
        check(server, acknowledged)
        server.kill()
        heavy.unlink()
        server.start()
        check(server, acknowledged)
        answer = append(server, len(acknowledged))
        assert answer.status == 200, answer
    finally:
        server.close()

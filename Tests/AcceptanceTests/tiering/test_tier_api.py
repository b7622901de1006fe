"""The stream setting `tier`, its status, its commands, and what users see while the bucket is down."""

import json

import pytest

from support.cli import Cli
from support.monitoring import conforming, kinds, problems, wait_for_kinds
from support.polling import until


def status(server, stream):
    return conforming(server.get(f"/v1/streams/{stream}/tier").json, "/v1/streams/{stream}/tier")


def test_tiering_is_rejected_without_a_bucket(server, stream, name):
    for method, target in (("PUT", name), ("PATCH", stream)):
        answer = server.request(method, f"/v1/streams/{target}", {"tier": {"local": "1d"}})
        assert (answer.status, answer.json["code"]) == (409, "tier_not_configured")
    assert server.get(f"/v1/streams/{name}").status == 404
    unchanged = server.request("PATCH", f"/v1/streams/{stream}", {"tier": None})
    assert unchanged.status == 200 and "tier" not in unchanged.json
    server.append(stream, 1)
    found = status(server, stream)
    assert (found["available"], found["enabled"], found["waiting_records"]) == (False, False, "0")


@pytest.mark.parametrize("tier, code", [
    (True, "wrong_type"), ({}, "missing_field"), ({"local": None}, "wrong_type"), ({"local": "soon"}, "bad_value"),
    ({"local": "3651d"}, "bad_value"), ({"after": "1d"}, "unknown_field")])
def test_an_invalid_setting_is_rejected(server, name, tier, code):
    assert server.request("PUT", f"/v1/streams/{name}", {"tier": tier}).json["code"] == code


def test_the_commands_show_the_status_and_that_retention_covers_the_bucket(fresh, bucket, tmp_path):
    server = fresh(*bucket.serve_flags()).start()
    cli = Cli(tmp_path, server)
    created = cli.run("streams", "create", "s", "--tier-local", "1d", "--json")
    assert conforming(json.loads(created.output), "/v1/streams/{stream}")["tier"] == {"local": "1d"}
    assert created.error == ""
    table = cli.run("streams", "create", "t", "--table", "--tier-local", "1d")
    assert "deleted from the bucket after 7d" in table.error
    assert cli.run("streams", "change", "s", "--keep", "7d").error == ""
    assert server.request("PUT", "/v1/streams/s", {"tier": {"local": "2d"}}).json["fields"] == ["tier.local"]
    server.append_lines("s", [{"text": "x" * 100}] * 100)
    until(lambda: status(server, "s")["uploaded_records"] == "100")
    [shard] = json.loads(cli.run("streams", "tier", "s", "--json").output)["shards"]
    assert (shard["local_from"], shard["uploaded_to"], shard["waiting_records"]) == ("0", "100", "0")
    assert int(shard["bytes"]) > int(shard["stored_bytes"]) == sum(bucket.sizes("/shards/").values())
    assert "also from the bucket, after 7d" in cli.run("streams", "tier", "s").output
    assert cli.run("streams", "change", "s", "--tier-local", "0s", "--keep", "none").error == ""
    until(lambda: status(server, "s")["shards"][0]["local_from"] == "100")
    assert json.loads(cli.run("streams", "change", "s", "--tier-local", "none", "--json").output)["tier"] is None
    found = status(server, "s")
    assert (found["enabled"], found["uploaded_records"]) == (False, "100")


def test_an_outage_fails_cold_reads_and_is_listed_until_it_ends(fresh, bucket):
    server = fresh(*bucket.serve_flags()).start()
    server.create("s", {"tier": {"local": "0s"}})
    server.append("s", "cold")
    until(lambda: status(server, "s")["shards"][0]["local_from"] == "1")
    server.stop()
    bucket.proxy.down()
    server.start()
    assert server.append("s", "waiting").status == 200
    failed = server.read("s", from_="earliest")
    assert (failed.status, failed.json["code"], failed.json["retryable"]) == (503, "storage_unavailable", True)
    assert status(server, "s")["waiting_records"] == "1"
    expected = {"bucket_unavailable", "tier_failing", "tier_snapshot_failing"}
    until(lambda: {kind for kind, _ in kinds(problems(server))} == expected)
    bucket.proxy.heal()
    wait_for_kinds(lambda: problems(server), set())
    assert [record["value"] for record in server.read_all("s")] == ["cold", "waiting"]

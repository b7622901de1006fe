"""A trim of records that a reader still needs requires `force=true`."""

import pytest

from support import query_api
from support.cli import Cli
from support.connectors import ConnectorServer
from support.consumers import ack, settle, status, subscribe, take
from support.polling import until
from support.responses import problem


def trim(server, stream, before="tail", shard=None, query=""):
    where = "" if shard is None else f"/shards/{shard}"
    return server.request("POST", f"/v1/streams/{stream}{where}:trim{query}", {"before": before})


def values(server, stream):
    return sorted(record["value"] for record in server.read_all(stream))


def test_only_unacknowledged_records_require_force_and_a_rejection_trims_no_shard(server, name):
    server.create(name, {"shards": 2})
    subscribe(server, name, name, ordering="none")
    server.append_lines(name, [0, 1], shard=0)
    server.append_lines(name, [2, 3], shard=1)
    ack(server, name, [message for message in take(server, name, 4) if message["record"]["value"] != 3])
    for shard in None, 1:
        assert f"subscription {name}" in problem(trim(server, name, shard=shard), 409, "force_required")["detail"]
    assert trim(server, name, query="?force=false").status == 409
    assert [item["deleted"] for item in trim(server, name, query="?dry_run=true").json["items"]] == ["2", "2"]
    assert values(server, name) == [0, 1, 2, 3]
    assert (trim(server, name, shard=0).status, trim(server, name, "1", shard=1).status) == (200, 200)
    assert values(server, name) == [3]
    assert trim(server, name, query="?force=true").status == 200
    assert values(server, name) == []


@pytest.mark.parametrize("remedy", ["replay", "dismiss"])
def test_a_failed_record_requires_force_until_it_is_replayed_or_dismissed(server, stream, remedy):
    server.create(f"{stream}.dead")
    subscribe(server, stream, stream, **({"dead_letter": {"stream": f"{stream}.dead"}} if remedy == "replay" else {}))
    server.append(stream, 1)
    assert settle(server, stream, term=[{"ack_id": take(server, stream, 1)[0]["ack_id"]}]) == ["ok"]
    until(lambda: status(server, stream)["backlog"]["records"] == "0")
    problem(trim(server, stream), 409, "force_required")
    if remedy == "replay":
        assert server.request("POST", f"/v1/subscriptions/{stream}/dead_letters:replay", {}).status == 202
        ack(server, stream, take(server, stream, 1))
    else:
        assert server.request("POST", f"/v1/problems:dismiss?type=subscription&name={stream}&failed=1").status == 204
    assert trim(server, stream).status == 200


def test_the_rejection_names_every_paused_reader_until_it_has_caught_up():
    with ConnectorServer() as server:
        server.create("s")
        query_api.create(server, "queries", "copy", "SELECT n FROM s", into="out")
        query_api.create(server, "views", "total", "SELECT sum(n) AS n FROM s")
        server.connect("sink", "destination-odd", {"behaviour": "prompt", "path": "/dev/null"}, stream="s")
        readers = ["queries/copy", "views/total", "connectors/sink"]
        for reader in readers:
            assert server.request("POST", f"/v1/{reader}:pause").status == 200
            query_api.wait_for(server, f"/v1/{reader}", lambda document: document["state"] == "paused")
        server.append("s", {"n": 1})
        detail = problem(trim(server, "s"), 409, "force_required")["detail"]
        assert all(reader in detail for reader in ("query copy", "view total", "connector sink")), detail
        for reader in readers:
            assert server.request("POST", f"/v1/{reader}:resume").status == 200
        until(lambda: trim(server, "s").status == 200, "all readers have processed the record")
        assert (values(server, "out"), query_api.rows(server, "total")) == ([{"n": 1}], {"[]": {"n": 1}})


def test_the_command_names_its_flag(server, stream, tmp_path):
    subscribe(server, stream, stream)
    server.append(stream, 1)
    cli, command = Cli(tmp_path, server), ("streams", "trim", stream, "--before", "tail")
    refused = cli.run(*command, "--yes", code=1)
    assert "--force" in refused.error and "?force" not in refused.error and values(server, stream) == [1]
    cli.run(*command, "--force")
    assert values(server, stream) == []

"""The cluster's routes and commands against a server alone: it answers truthfully, and refuses what it cannot be."""

import json
import re
import socket
import subprocess

import jsonschema
import pytest

from support.api_description import STRICT
from support.server import BINARY


def conforms(document, schema):
    rooted = {"$ref": f"#/components/schemas/{schema}", "components": STRICT["components"]}
    jsonschema.Draft202012Validator(rooted).validate(document)


def millrace(*arguments, **options):
    return subprocess.run([str(BINARY), *arguments], capture_output=True, text=True, timeout=60, **options)


@pytest.fixture
def deaf():
    """An address of the test's own at which nobody listens."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{held.getsockname()[1]}"


def test_a_server_alone_is_one_node_that_serves_everything(server):
    server.create("cluster-shards", {"shards": 3})
    cluster = server.get("/v1/cluster").json
    conforms(cluster, "Cluster")
    assert (cluster["store"], cluster["id"], cluster["unready"]) == ("file", None, None)
    assert cluster["without_owner"] == {"shards": 0, "subscriptions": 0, "connectors": 0}
    nodes = server.get("/v1/cluster/nodes").json["items"]
    assert len(nodes) == 1 and nodes[0]["status"] == "alive"
    conforms(nodes[0], "Node")
    assert nodes[0]["id"] == cluster["node"] and nodes[0]["shards"] == cluster["shards"] >= 3
    shards = server.get("/v1/streams/cluster-shards/shards").json["items"]
    assert {shard["owner"] for shard in shards} == {cluster["node"]}


def test_its_events_end_before_they_begin(server):
    answer = server.request("GET", "/v1/cluster/events", headers={"accept": "text/event-stream"})
    assert answer.status == 204


def test_nobody_could_take_over_from_it(server):
    node = server.get("/v1/cluster").json["node"]
    refused = server.request("POST", f"/v1/cluster/nodes/{node}:drain")
    assert (refused.status, refused.json["code"]) == (409, "last_node")
    assert server.request("POST", f"/v1/cluster/nodes/{node}:resume").status == 200
    assert server.request("POST", "/v1/cluster/nodes/nobody:drain").json["code"] == "node_not_found"


def test_a_single_server_has_no_pools(server):
    done = millrace("cluster", "enable-pools", "--url", f"http://127.0.0.1:{server.port}")
    assert done.returncode == 1 and "Only a cluster has pools" in done.stderr
    cluster = server.get("/v1/cluster").json
    assert cluster["pools"] is None
    rejected = millrace("serve", "--pools-max", "7", "--print-config")
    assert rejected.returncode == 78 and "applies only to a cluster" in rejected.stderr


def test_finishing_an_upgrade_changes_nothing_on_a_single_server(server):
    response = server.request("POST", "/v1/cluster:finish-upgrade")
    assert response.status == 200, response
    conforms(response.json, "Cluster")
    for cluster in response.json, server.get("/v1/cluster").json:
        assert cluster["format"] == {"version": 2, "latest": 2, "waiting_for": []} and "features" not in cluster
    done = millrace("cluster", "finish-upgrade", "--url", server.url)
    assert done.returncode == 0, done
    lines = server.get("/metrics").body.decode().splitlines()
    assert {"millrace_store_format_version 2", "millrace_upgrade_waiting_nodes 0"} <= set(lines)


def test_status_is_for_people_and_for_scripts(server):
    url = f"http://127.0.0.1:{server.port}"
    shown = millrace("cluster", "status", "--url", url)
    assert shown.returncode == 0, shown.stderr
    node = server.get("/v1/cluster").json["node"]
    assert re.search(rf"^{re.escape(node)} +alive ", shown.stdout, re.M) and "No problems found." in shown.stdout
    document = json.loads(millrace("cluster", "status", "--json", "--url", url + "/").stdout)
    assert document["findings"] == [] and document["nodes"][0]["id"] == node
    assert [(loss["of"], loss["spare"]) for loss in document["next_loss"]] == [("node", 0)]
    assert document["next_loss"][0]["text"] in shown.stdout


def test_commands_say_why_they_did_nothing(server, deaf):
    url = f"http://127.0.0.1:{server.port}"
    node = server.get("/v1/cluster").json["node"]
    drained = millrace("cluster", "drain", node, "--url", url)
    assert drained.returncode == 1 and "No other node" in drained.stderr
    assert millrace("cluster", "resume", node, "--url", url).returncode == 0
    nobody = millrace("cluster", "status", "--url", f"http://{deaf}")
    assert nobody.returncode == 2 and f"http://{deaf}" in nobody.stderr


def test_nodes_without_a_common_store_are_refused(tmp_path, deaf):
    refused = millrace("serve", "--data", str(tmp_path / "data"), "--listen", deaf, "--join", deaf)
    assert refused.returncode == 78
    assert "--join" in refused.stderr and "--store nats://" in refused.stderr


@pytest.mark.parametrize("how", ["flag", "variable", "file"])
def test_the_stores_password_is_never_printed(tmp_path, deaf, how):
    url = f"nats://mill:geheim@{deaf}/demo"
    options = {"env": {"PATH": "/usr/bin:/bin"}}
    arguments = []
    if how == "flag":
        arguments = ["--store", url]
    elif how == "variable":
        options["env"]["MILLRACE_STORE"] = url
    else:
        (tmp_path / "millrace.json").write_text(json.dumps({"store": url}))
        arguments = ["--config", str(tmp_path / "millrace.json")]
    printed = millrace("serve", *arguments, "--print-config", **options)
    assert json.loads(printed.stdout)["store"] == f"nats://mill:********@{deaf}/demo"
    wrong = millrace("serve", *arguments, "--truncate-damaged", **options)
    assert wrong.returncode == 78
    assert "geheim" not in printed.stdout + printed.stderr + wrong.stdout + wrong.stderr

"""A cluster exports its erasure list, and a restored cluster applies it."""

import json

from nodes import Node
from pooled import new_cluster
from support.backups import take
from support.bucket_restore import erase, values
from support.data_files import tool
from support.query_api import append

LIST = "/v1/erasure-list"


def test_a_restored_cluster_applies_the_list_before_it_starts_and_while_it_runs(tmp_path):
    archive, exported = tmp_path / "backup.tar", tmp_path / "list.json"
    with new_cluster() as cluster:
        node = Node(cluster.start().nodes[0])
        node.create("s")
        append(node, "s", [{"k": key} for key in "abcd"], key="k")
        erase(node, "s", "a")
        take(node, archive)
        append(node, "s", [{"k": "c"}], key="k")
        erase(node, "s", "b")
        exported.write_text(json.dumps(node.get(LIST).json))
        erase(node, "s", "c")
        later = node.get(LIST).json
    with new_cluster(nodes=3) as cluster:
        cluster.start_servers()
        done = tool(
            "restore", archive, "--to", cluster.store, "--store-replicas", 1, "--scratch", tmp_path,
            "--erasure-list", exported)
        assert done.returncode == 0 and "Applied 1 later erasure" in done.stdout, done
        assert tool("member", "keys", "generate", "--key-file", cluster.key).returncode == 0
        cluster.wait_ready([node.start() for node in cluster.nodes], 60)
        nodes = [Node(node) for node in cluster.nodes]
        assert values(nodes[0], "s") == [{"k": "c"}, {"k": "d"}]
        append(nodes[1], "s", [{"k": "c", "is_new": True}], key="k")
        assert nodes[2].request("POST", LIST, later).json == {"applied": 1, "warnings": []}
        for node in nodes:
            assert values(node, "s") == [{"k": "d"}, {"k": "c", "is_new": True}]
            assert node.get(LIST).json["erasures"] == later["erasures"]

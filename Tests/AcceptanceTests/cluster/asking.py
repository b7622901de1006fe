"""What any node of a cluster says, as tests ask it."""

import functools
import http.client
import json
import subprocess

from support import polling
from support.server import BINARY

until = functools.partial(polling.until, interval=0.1, ignoring=(OSError, http.client.HTTPException))
"""Ignores connection errors, because a node may be restarting."""


def get(node, path):
    status, body = node.call("GET", path)
    assert status == 200, body
    return json.loads(body)


def view(node):
    return (get(node, "/v1/cluster")["view"] or {"nodes": []})["nodes"]


def nodes(node):
    return {one["id"]: one for one in get(node, "/v1/cluster/nodes")["items"]}


def is_served(node):
    return not any(get(node, "/v1/cluster")["without_owner"].values())


def is_whole(cluster):
    return all(len(view(node)) == 3 and is_served(node) for node in cluster.nodes)


def millrace(node, *arguments):
    return subprocess.run(
        [str(BINARY), "cluster", *arguments, "--url", node.url], capture_output=True, text=True, timeout=120)

"""A row that is erased through any node stays erased after a failover, and leaves the state files of all nodes."""

from asking import until
from nodes import AnyNode, Node
from support.erased_stream import AT_ONCE, file_contents
from support.query_api import append, create, rows

NODE_SETTINGS = list(AT_ONCE)


def test_an_erased_row_leaves_the_state_files_of_former_owners(cluster):
    server = AnyNode(cluster)
    append(server, "s0", [{"mail": "ann@example.com"}, {"mail": "bob"}])
    create(server, "views", "v", "SELECT count(*) AS n FROM s0 GROUP BY mail")
    assert len(rows(server, "v")) == 2
    former = cluster[server.get("/v1/views/v").json["node"]]
    former.kill()
    other = Node(next(node for node in cluster.nodes if node is not former))
    until(lambda: other.request("POST", "/v1/views/v:erase", {"key": "ann@example.com"}).status == 200, "erased")
    paths = []
    for resource, fields in [("views/v", {}), ("streams/s0", {"cascade": True})]:
        response = other.request("POST", f"/v1/{resource}:erase", {"key": "ann@example.com", **fields})
        paths.append(f"/v1/{resource}/erasures/{response.json['erasure']['id']}")
    until(lambda: all(other.get(path).json["state"] != "removing" for path in paths), "the bytes are removed")
    # The view has shared totals, so it remains a copy of the stream's key.
    assert [other.get(path).json["state"] for path in paths] == ["done", "incomplete"]
    assert all(f"({former.name})" in other.get(path).json["warning"] for path in paths)
    former.start()
    until(lambda: all("warning" not in other.get(path).json for path in paths), "the node is back")

    def state_files():
        return [name for name, data in file_contents(cluster.folder) if "sql-state" in name and b"ann@example" in data]

    until(lambda: state_files() == [], "no state file has the row")
    until(lambda: other.get("/v1/views/v/rows?fresh=true").status == 200, "the view runs")
    assert rows(other, "v") == {"bob": {"n": 1}}

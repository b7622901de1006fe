"""A cascade that one node receives reaches the resources of all nodes."""

from asking import is_whole, until
from pooled import PREFIX, SMALL_POOLS, ModelStream, NodeClient, log_bytes, metric, nats, new_cluster, restart
from support.consumers import settle, subscribe, take
from support.erased_stream import AT_ONCE, ErasedStream, file_contents, leave_copies_in_deleted_resources
from support.query_api import append, create, rows, wait_for_records


def test_each_owner_does_its_part_of_a_cascade():
    with new_cluster(*AT_ONCE, nodes=3) as cluster:
        cluster.start()
        until(lambda: is_whole(cluster), "all nodes serve")
        clients = [NodeClient(node) for node in cluster.nodes]
        first, workers = clients[0], ["a", "b", "c", "d"]
        for stream in ("s", "dead"):
            first.create(stream, {"shards": 2})
        create(first, "views", "latest", "SELECT * FROM s GROUP BY _key")
        append(first, "s", [{"id": "ada"}, {"id": "bob"}], key="id")
        for name in workers:
            subscribe(first, name, "s", dead_letter={"stream": "dead"})
            reasons = [{"ack_id": one["ack_id"], "reason": one["record"]["key"]} for one in take(first, name, 2)]
            settle(first, name, term=reasons)
        wait_for_records(first, "dead", 2 * len(workers))

        body = {"key": "ada", "cascade": True}
        until(lambda: clients[1].request("POST", "/v1/streams/s:erase", body).status == 200, "the cascade succeeds")
        for client in clients:
            assert [record["key"] for record in client.read_all("dead")] == ["bob"] * len(workers)
            assert list(rows(client, "latest")) == ["bob"]

        def stored_reasons():
            pages = [first.get(f"/v1/subscriptions/{name}/dead_letters").json for name in workers]
            return {one["reason"] for page in pages for one in page.get("items", [{"reason": "unavailable"}])}

        until(lambda: stored_reasons() == {"bob", "erased"}, "every journal is written again")


def test_a_cascade_retires_only_the_pools_that_can_have_deleted_resources():
    with new_cluster(*AT_ONCE, *SMALL_POOLS) as cluster:
        [node] = cluster.start().nodes
        # A stream with two shards has no pool, so its own erasure retires none.
        people = ErasedStream(NodeClient(node), shards=2)
        neighbours = [ModelStream(node, f"neighbour{number}") for number in range(3)]
        # The first pools do not track deletions, and the later ones do until the registry is lost.
        for key, loses_registry in [("ada", False), ("cleo", False), ("eve", True)]:
            for neighbour in neighbours:
                neighbour.append(node)
            leave_copies_in_deleted_resources(people, key)
            until(lambda: metric(node, "pool_pending_purges") == 0, "the deleted shards are purged")
            if loses_registry:
                node.kill()
                assert nats(cluster, f"DELETE.{PREFIX}made")["success"]
                restart(cluster, node)
            pools = set(log_bytes(cluster, "pool"))
            people.wait_done(people.erase(key, cascade=True))
            assert pools - set(log_bytes(cluster, "pool"))
            assert people.traces(file_contents(cluster["s1"].data)) == []
        pools = set(log_bytes(cluster, "pool"))
        people.wait_done(people.erase("bob", cascade=True))
        assert pools <= set(log_bytes(cluster, "pool"))
        people.check()
        for neighbour in neighbours:
            neighbour.check(node)

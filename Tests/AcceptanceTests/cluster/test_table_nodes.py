"""A table, its source and its views work on different nodes, and survive a failover."""

import contextlib
import random

from connector_cluster import ConnectorCluster
from support import log_source
from support.polling import until
from support.query_api import Replica, rows
from support.server import drawn_seed
from support.transfers import run_transfers


def test_views_publish_only_commits_and_retention_keeps_the_rows(tmp_path):
    seed = drawn_seed()
    with contextlib.closing(ConnectorCluster(tmp_path, seed)) as server:
        log_source.register(tmp_path / "types")
        server.start()
        log = log_source.Log(tmp_path, "checking", "savings")
        for table in "checking", "savings":
            server.create(table, {"table": True, "shards": 3})
        assert server.request("PUT", "/v1/connectors/in", log.settings).status == 201
        run_transfers(server, log, random.Random(seed), crash=server.crash_node)

        before = rows(server, "savings")
        assert server.request("PATCH", "/v1/streams/savings", {"retention": {"age": "1s"}}).status == 200
        until(lambda: server.get("/v1/streams/savings/shards").json["items"], interval=0.2,
              accept=lambda shards: all(shard["earliest"] == shard["tail"] for shard in shards))
        assert server.request("PUT", "/v1/subscriptions/s", {"stream": "savings", "start": "rows"}).status == 201
        server.crash_node(server.get("/v1/streams/savings/table").json["node"])
        with contextlib.closing(Replica(server, "/v1/views/savings/rows?live=sse")) as replica:
            replica.follow_until(before)
            assert rows(server, "s.rows") == before
            log.snapshot("savings", [{"id": 1}])
            replica.follow_until({"1": {"id": 1, "_ab_cdc_deleted_at": None}})
        assert server.request("DELETE", "/v1/subscriptions/s").status == 204
        until(lambda: server.get("/v1/views/s.rows").status == 404)

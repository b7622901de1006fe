"""While the bucket is unavailable, readers of evicted records fail visibly, and then recover without skipping any."""

import contextlib
import json
import pathlib
from collections.abc import Iterator

import pytest

from support.buckets import Bucket
from support.connectors import ConnectorServer
from support.consumers import pull, status, subscribe, take
from support.polling import until
from support.query_api import append, create, rows, wait_for
from support.server import EventReader

pytestmark = pytest.mark.single
VALUES = [{"n": n, "k": "a"} for n in range(50)]
RECORDS = "/v1/streams/cold/records"


@pytest.fixture
def server(bucket: Bucket) -> Iterator[ConnectorServer]:
    """A server that has the records of the stream `cold` only in its bucket."""
    with ConnectorServer(arguments=bucket.serve_flags()) as running:
        running.create("cold", {"tier": {"local": "0s"}})
        append(running, "cold", VALUES, key="k")
        wait_for(running, "/v1/streams/cold/tier", lambda tier: tier["shards"][0]["local_from"] == "50")
        yield running
        assert running.alive, running.log_text()


def test_reads_give_503(server: ConnectorServer, bucket: Bucket) -> None:
    bucket.proxy.down()
    for response in [
            server.get(f"{RECORDS}?from=0"), server.get(f"{RECORDS}?from=0&where=n"), server.get(f"{RECORDS}:browse"),
            server.get(f"{RECORDS}?from=0", headers={"Accept": "application/x-ndjson"}),
            server.get(f"{RECORDS}?from=0&format=csv"), server.get("/v1/streams/cold/keys/a"),
            server.get("/v1/stream/cold"), server.request("POST", "/v1/sql", {"sql": "SELECT sum(n) FROM cold"})]:
        assert response.status == 503 and "bucket" in response.json["detail"], response
    with contextlib.closing(EventReader(server, f"{RECORDS}?from=0")) as events:
        assert [events.next()[0], events.next()[0]] == ["open", "problem"]


def test_consumers_recover(server: ConnectorServer, bucket: Bucket, tmp_path: pathlib.Path) -> None:
    bucket.proxy.down()
    file = tmp_path / "lines"
    subscribe(server, "worker", "cold")
    create(server, "views", "counts", "SELECT k, count(*) AS n FROM cold GROUP BY k")
    server.connect("sink", "destination-odd", {"behaviour": "prompt", "path": str(file)}, stream="cold")
    assert pull(server, "worker")["messages"] == []
    until(lambda: "bucket" in str(status(server, "worker").get("blocked_by")))
    for path in ("/v1/views/counts", "/v1/connectors/sink"):
        wait_for(server, path, lambda resource: "cannot be read" in str(resource))
    bucket.proxy.heal()
    assert [message["record"]["value"] for message in take(server, "worker", 50)] == VALUES
    assert not status(server, "worker").get("blocked_by")
    assert rows(server, "counts") == {"a": {"k": "a", "n": 50}}
    until(lambda: file.exists() and file.read_bytes().count(b"\n") == 50)
    assert [json.loads(line) for line in file.read_bytes().splitlines()] == VALUES


def test_waiting_cold_pages_do_not_delay_recent_ones(server: ConnectorServer, bucket: Bucket) -> None:
    bucket.proxy.hang()
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(contextlib.closing(server.connection())) for _ in range(32)]
        for connection in connections:
            connection.request("GET", f"{RECORDS}?from=0&max_bytes={16 << 20}")
        append(server, "cold", [{"n": 50}])
        assert [record["value"] for record in server.get(f"{RECORDS}?from=50").json["records"]] == [{"n": 50}]
        bucket.proxy.heal()
        # On a stalled machine the first few reads can time out.
        assert [connection.getresponse().status for connection in connections].count(200) >= 24

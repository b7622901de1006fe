"""A node that cannot load a change of a stream does not use the entry that it has cached."""

import contextlib
import itertools

import pytest

from asking import is_whole, until
from nats_proxy import NatsProxy
from pooled import SINGLE_SERVER, ModelStream, new_cluster, send
from server import PATIENCE


@pytest.mark.long
def test_an_append_never_goes_to_the_predecessor_of_a_recreated_stream() -> None:
    with new_cluster(nodes=3) as cluster, contextlib.closing(NatsProxy(cluster["s1"].client_port)) as proxy:
        # The old log outlives its stream, as it does during an election.
        permissions = 'PASSWORD, permissions: {publish: {deny: "$JS.API.STREAM.DELETE.*"}}'
        cluster.configuration.write_text(SINGLE_SERVER.replace("PASSWORD", permissions))
        current, stale = cluster["n1"], cluster["n3"]
        stale.settings = ["--store", f"nats://millrace:{cluster.password}@127.0.0.1:{proxy.port}/demo"]
        cluster.start()
        until(lambda: is_whole(cluster), "all nodes serve")
        streams = (ModelStream(current, f"s{number}") for number in itertools.count())
        old = next(stream for stream in streams if cluster.owner(stream.name) is stale)
        old.append(current)
        with proxy.catalog_gate:
            send(current, "DELETE", old.path)
            new = ModelStream(current, old.name)
            assert stale.call(*new.next_request(10), timeout=PATIENCE)[0] == 503
            assert stale.call("GET", f"{new.path}/records", timeout=PATIENCE)[0] == 503
        new.append(stale)
        new.check(current)

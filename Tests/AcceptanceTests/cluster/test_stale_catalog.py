"""A node that cannot load a change of a stream does not use the entry that it has cached."""

import contextlib
import itertools

import pytest

from asking import is_whole, until
from nats_proxy import NatsProxy
from pooled import PREFIX, SINGLE_SERVER, SMALL_POOLS, ModelStream, nats, new_cluster, send
from support.server import PATIENCE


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
            # Another node may have created this subscription.
            assert stale.call("PATCH", "/v1/subscriptions/unknown", {}, timeout=PATIENCE)[0] == 503
        new.append(stale)
        new.check(current)


def test_a_node_learns_of_deletions_whose_tombstones_were_purged_while_it_was_disconnected() -> None:
    with new_cluster(*SMALL_POOLS, nodes=3) as cluster:
        cluster.start()
        until(lambda: is_whole(cluster), "all nodes serve")
        current, stale = cluster["n1"], cluster["n3"]
        kept, deleted, reused = (ModelStream(current, name) for name in ("kept", "deleted", "reused"))
        for stream in kept, deleted, reused:
            stream.append(stale)

        def stored() -> set[str]:
            subjects = nats(cluster, f"INFO.{PREFIX}meta", subjects_filter=">")["state"]["subjects"]
            return {subject.rpartition(".")[2] for subject in subjects} & {"kept", "deleted", "reused"}

        # After the restart, NATS sends nothing that the paused node could read later.
        stale.pause()
        cluster["s1"].kill()
        cluster["s1"].start()
        for stream in deleted, reused:
            send(current, "DELETE", stream.path)
        until(lambda: stored() == {"kept"}, "the tombstones are purged")
        reused = ModelStream(current, "reused")
        stale.wake()
        until(lambda: stale.call("GET", deleted.path, timeout=PATIENCE)[0] == 404, "the node learns of the deletion")
        for stream in kept, reused, ModelStream(stale, "deleted"):
            stream.append(stale)
            stream.check(current)

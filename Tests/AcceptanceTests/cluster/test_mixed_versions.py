"""Nodes of the last release and of this one work together until the store is migrated. See `make upgrade-test`."""

import base64
import contextlib
import copy
import json
import signal
import subprocess

from asking import get, is_served, is_whole, millrace, nodes, until
from pooled import SMALL_POOLS, ModelStream, NodeClient, new_cluster, pooled_shards, restart, send
from shared_resources import Inboxes, Sinks, Subscriptions, Views
from snapshots import Line
from support.cli import Cli
from support.durable import JSON, NEXT, Durable, producer
from support.earlier_release import BEFORE, needs_earlier_release
from support.erased_stream import AT_ONCE, ErasedStream, file_contents
from support.lifecycle import check_states, close, code, write_states
from support.monitoring import conforming
from support.postgres_workload import write_types
from support.server import BINARY, PATIENCE
from upgrading import (
    MIGRATED,
    REFUSAL,
    failed_start,
    store_format,
    switch,
    upgrade_warnings,
    wait_for_format,
    waiting_for,
)

pytestmark = needs_earlier_release
FINISH, ENABLE_POOLS = "/v1/cluster:finish-upgrade", "/v1/cluster:enable-pools"


@contextlib.contextmanager
def old_cluster(*flags):
    with new_cluster(*flags, nodes=3) as cluster:
        for node in cluster.nodes:
            node.binary = BEFORE
        cluster.start()
        until(lambda: is_whole(cluster), "all nodes serve")
        yield cluster


@contextlib.contextmanager
def mixed_cluster(*flags):
    """Yields a cluster in which n1 and n2 have been upgraded, and n3 has not."""
    with old_cluster(*flags) as cluster:
        switch(BINARY, *cluster.nodes[:2])
        wait_for_format(cluster.nodes[:2], waiting_for("n3"))
        yield cluster


def clients_of(cluster):
    return [NodeClient(node) for node in cluster.nodes]


@contextlib.contextmanager
def drained(*idle):
    """Moves all work to the other nodes. The drained ones still receive requests."""
    cluster = idle[0].cluster

    def has_moved():
        seen = [nodes(viewer)[node.name] for viewer in cluster.nodes for node in idle]
        work = [one.get(kind) for one in seen for kind in ("shards", "subscriptions", "connectors", "queries")]
        return not any(work) and is_whole(cluster)

    for node in idle:
        send(node, "POST", f"/v1/cluster/nodes/{node.name}:drain")
    until(has_moved, "the drained nodes own nothing")
    yield
    for node in idle:
        send(node, "POST", f"/v1/cluster/nodes/{node.name}:resume")
    until(lambda: not any(one["draining"] for node in cluster.nodes for one in nodes(node).values()), "all resume")
    until(lambda: is_whole(cluster), "all nodes serve")


def stream_owned_by(node, prefix):
    """Creates JSON streams until `node` owns one, and returns its name."""
    for number in range(100):
        name = f"{prefix}-{node.name}-{number}"
        send(node, "PUT", f"/v1/streams/{name}", {"content_type": JSON})
        if until(lambda name=name: node.cluster.owner(name), f"{name} has an owner") is node:
            return name
    raise AssertionError(f"{node.name} owns none of 100 streams")


def rejection(response):
    """Returns the parts of an error response that depend on neither the request's path nor its ID."""
    body = {name: value for name, value in response.json.items() if name not in ("instance", "request_id")}
    return response.status, body


def test_rejections_of_appends_are_the_same_for_every_receiver_and_owner():
    with mixed_cluster() as cluster:
        found = {"closed": {}, "stale": {}, "epoch": {}}
        for owner in cluster.nodes:
            closed, sequenced, strict = (stream_owned_by(owner, kind) for kind in found)
            client = NodeClient(owner)
            assert client.append_lines(closed, [1, 2, 3]).status == 200
            close(client, closed)
            tail = Durable(client, closed, JSON).request("HEAD").headers[NEXT]
            assert client.append(sequenced, 1, {"Stream-Seq": "m"}).status == 200
            Durable(client, strict, JSON).append(b"1", producer(1, 0))
            for receiver in cluster.nodes:
                client, pair = NodeClient(receiver), (receiver.name, owner.name)
                found["closed"][pair] = rejection(client.append(closed, 4))
                found["stale"][pair] = rejection(client.append(sequenced, 2, {"Stream-Seq": "m"}))
                found["epoch"][pair] = rejection(Durable(client, strict, JSON).request("POST", b"2", producer(2, 1)))
                response = Durable(client, closed, JSON).request("POST", b"4")
                assert (code(response), response.headers[NEXT]) == ((409, "stream_closed"), tail), pair
            assert [len(client.read_all(name)) for name in (closed, sequenced, strict)] == [3, 1, 1]
        expected = {
            "closed": (409, {"code": "stream_closed", "tail": "3"}), "stale": (409, {"code": "stale_stream_seq"}),
            "epoch": (400, {"code": "bad_header"})}
        for kind, responses in found.items():
            status, body = responses["n3", "n3"]
            assert status == expected[kind][0] and body.items() >= expected[kind][1].items(), body
            assert responses == dict.fromkeys(responses, (status, body))


def test_resources_of_either_release_work_on_the_other_after_a_rollback_and_after_the_migration(tmp_path):
    write_types(tmp_path / "types", ["destination-odd"])
    flags = "--connectors", str(tmp_path / "types"), "--connector-key", str(tmp_path / "connector.key")
    with mixed_cluster(*flags) as cluster:
        clients = new, _, old = clients_of(cluster)
        subscriptions = Subscriptions(old, new)
        resources = subscriptions, Sinks(old, new, tmp_path), Inboxes(old, new), Views(old, new)

        def check(phase):
            print(f"Checking: {phase}")
            for resource in resources:
                resource.check(clients)

        check("all nodes own resources")
        with drained(cluster["n3"]):
            check("the new nodes own everything")
        with drained(cluster["n1"], cluster["n2"]):
            check("the old node owns everything")
        switch(BEFORE, *cluster.nodes[:2])
        check("after the rollback")
        switch(BINARY, *cluster.nodes)
        wait_for_format(cluster.nodes, MIGRATED)
        check("after the migration")
        switch(BINARY, cluster["n3"])
        check("after a start on the migrated store")
        subscriptions.check_delayed_records(new)


def test_closes_and_erasures_by_new_nodes_are_right_on_old_nodes():
    with mixed_cluster(*AT_ONCE, *SMALL_POOLS) as cluster:
        clients = clients_of(cluster)
        erased = []

        def erase_through_a_new_node(name, shards):
            stream = ErasedStream(clients[0], name, shards)
            stream.append("ada", "bob", "ada")
            stream.wait_done(stream.erase("ada", cascade=True))
            assert stream.traces(file_contents(cluster["s1"].data)) == []
            erased.append(stream)

        def check():
            for client in reversed(clients):
                check_states(client)
                for stream in erased:
                    stream.server = client
                    stream.check()
                    stream.append("ada")

        # No old node takes part in the first close or erasure, so it can learn of them only from the store.
        with drained(cluster["n3"]):
            write_states(clients[0])
            erase_through_a_new_node("pooled", shards=1)
            erase_through_a_new_node("dedicated", shards=2)
            check()
        with drained(cluster["n1"], cluster["n2"]):
            erase_through_a_new_node("owned-by-old", shards=1)
            check()
        switch(BEFORE, *cluster.nodes[:2])
        check()


def test_statistics_include_the_nodes_of_both_releases():
    with mixed_cluster() as cluster:
        names = [stream_owned_by(node, "counted") for node in cluster.nodes]
        for name in names:
            assert NodeClient(cluster["n1"]).append(name, 1).status == 200
            send(cluster["n1"], "PUT", f"/v1/subscriptions/{name}", {"stream": name, "start": "earliest"})
        for node in cluster.nodes:
            until(lambda node=node: names == [
                item["name"] for item in get(node, "/v1/streams?stats=true")["items"]
                if item["stats"]["complete"] and item["stats"]["records"] == "1"], "all records are counted")
            until(lambda node=node: [
                item["stats"] and item["stats"]["backlog"]["records"]
                for item in get(node, "/v1/subscriptions?stats=true")["items"]] == ["1"] * 3, "all backlogs are known")
            for path in "streams?stats=true", "streams?sort=rate", "subscriptions?stats=true", "problems", "history":
                assert get(node, f"/v1/{path}")["missing_nodes"] == [], (node.name, path)


def restore(binary, archive, *target):
    done = subprocess.run([binary, "restore", archive, *target], capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 0, done


def start_with(server, binary):
    command = [binary, *type(server).command(server)[1:]]
    server.command = lambda: command
    return server.start()


def test_a_backup_by_a_new_node_restores_with_both_releases(fresh, tmp_path):
    archive = tmp_path / "backup.tar"
    with mixed_cluster(*AT_ONCE) as cluster:
        clients = new, _, old = clients_of(cluster)
        resources = Subscriptions(old, new), Views(old, new)
        for resource in resources:
            resource.check(clients)
        write_states(new)
        people = ErasedStream(new)
        people.append("ada", "bob")
        people.wait_done(people.erase("ada"))
        Cli(tmp_path, new).run("backup", archive)

    def check(client, binary):
        if binary == BINARY:
            until(lambda: client.get("/v1/cluster").json["format"] == MIGRATED, "the restored store is migrated")
        check_states(client)
        people.server = client
        people.check()
        for resource in copy.deepcopy(resources):
            resource.check([client])

    for binary in BEFORE, BINARY:
        server = fresh()
        restore(binary, archive, "--data", server.directory / "data")
        check(start_with(server, binary), binary)
        server.kill()
        with new_cluster() as cluster:
            cluster.start_servers()
            restore(binary, archive, "--to", cluster.store, "--store-replicas", "1", "--scratch", tmp_path)
            cluster.generate_key()
            [node] = cluster.nodes
            node.binary = binary
            restart(cluster, node)
            until(lambda node=node: is_served(node), "the restored node serves")
            check(NodeClient(node), binary)


def gauges(node):
    samples = dict(line.rsplit(" ", 1) for line in node.call("GET", "/metrics")[1].decode().splitlines() if line)
    return samples["millrace_store_format_version"], samples["millrace_upgrade_waiting_nodes"]


def test_finish_upgrade_stops_waiting_only_for_a_stopped_node():
    with mixed_cluster("--pools", "manual") as cluster:
        first, second, old = cluster.nodes
        stream = ModelStream(old, "events")
        stream.append(old)
        conforming(get(first, "/v1/cluster"), "/v1/cluster")
        assert gauges(first) == ("1", "1") and upgrade_warnings(first) == []
        for path in FINISH, ENABLE_POOLS:
            assert code(NodeClient(first).request("POST", path)) == (409, "feature_unsupported"), path
        rejected = millrace(second, "finish-upgrade")
        assert rejected.returncode == 1 and "n3" in rejected.stderr, rejected

        old.kill()
        [warning] = until(lambda: upgrade_warnings(first), "the unfinished upgrade is listed")
        assert warning["severity"] == "warning" and "n3" in str(warning) and "finish-upgrade" in str(warning)
        conforming(get(first, "/v1/problems"), "/v1/problems")
        # The store, and not the memory of a node, records that n3 is awaited.
        restart(cluster, first, second)
        until(lambda: upgrade_warnings(first) and upgrade_warnings(second), "the restarted nodes wait too")
        stream.append(first)
        assert store_format(first) == store_format(second) == waiting_for("n3")
        assert code(NodeClient(first).request("POST", ENABLE_POOLS)) == (409, "feature_unsupported")

        assert conforming(send(second, "POST", FINISH), FINISH, "post")["format"] == MIGRATED
        wait_for_format([first, second], MIGRATED)
        until(lambda: gauges(first) == ("2", "0") and not upgrade_warnings(first), "the upgrade is over")
        assert millrace(first, "finish-upgrade").returncode == 0
        assert send(first, "POST", ENABLE_POOLS)["pools"]["enabled"]
        assert REFUSAL in failed_start(old, BEFORE)
        old.binary = BINARY
        restart(cluster, old)
        stream.append(old)
        stream.check(old)


def test_new_nodes_follow_an_old_node_that_enables_pools():
    with mixed_cluster("--pools", "manual") as cluster:
        new, _, old = cluster.nodes
        send(old, "POST", ENABLE_POOLS)
        until(lambda: get(new, "/v1/cluster")["pools"]["enabled"], "the new node uses pools")
        assert send(new, "POST", ENABLE_POOLS)["format"] == waiting_for("n3")
        streams = [ModelStream(node, node.name) for node in cluster.nodes]
        for stream in streams:
            stream.append(new)
        switch(BINARY, old)
        wait_for_format(cluster.nodes, MIGRATED)
        restart(cluster, new)
        streams.append(ModelStream(new, "migrated"))
        for stream in streams:
            stream.append(new)
            stream.check(new)
        assert pooled_shards(cluster).keys() == {stream.shard for stream in streams}


@contextlib.contextmanager
def announced_as(version, node):
    """Runs a gossip member named `ancient` on the addresses of a stopped node, which looks like a node of `version`."""
    command = [
        BINARY, "member", "--id", "ancient", "--bind", node.gossip, "--label", "demo", "--key-file", node.cluster.key,
        "--state", node.cluster.folder / "ancient",
        "--metadata", f"http={node.url}", "--metadata", f"version={version}"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as member:
        try:
            assert any("listening" in line for line in member.stderr)
            yield
        finally:
            member.kill()


def test_a_cluster_with_an_older_node_is_upgraded_only_with_all_nodes_stopped():
    with old_cluster() as cluster:
        first, second, third = cluster.nodes
        stream = ModelStream(first, "events")
        stream.append(first)
        assert [node.stop(PATIENCE) for node in cluster.nodes] == [0] * 3
        with announced_as("0.3.0", third):
            message = failed_start(first, BINARY)
        assert all(part in message for part in ("ancient", "0.3.0", "stop all nodes")), message

        first.binary = BEFORE
        restart(cluster, *cluster.nodes)
        stream.append(first)
        assert [node.stop(PATIENCE) for node in cluster.nodes] == [0] * 3

        for node in cluster.nodes:
            node.binary = BINARY
        restart(cluster, first)
        wait_for_format([first], waiting_for("n2", "n3"))
        stream.append(first)
        restart(cluster, second, third)
        wait_for_format(cluster.nodes, MIGRATED)
        assert second.stop(PATIENCE) == 0
        assert REFUSAL in failed_start(second, BEFORE)
        stream.append(first)
        stream.check(first)


def test_an_old_node_that_was_paused_during_the_migration_is_reported_and_harms_nothing():
    with mixed_cluster() as cluster:
        first, second, old = cluster.nodes
        stream = ModelStream(old, "events")
        stream.append(old)
        old.process.send_signal(signal.SIGSTOP)
        until(lambda: upgrade_warnings(first), "the paused node has left the view")
        assert send(first, "POST", FINISH)["format"] == MIGRATED
        old.process.send_signal(signal.SIGCONT)
        until(lambda: any(item["severity"] == "critical" for item in upgrade_warnings(first)), "the node is reported")
        status = millrace(first, "status")
        assert status.returncode == 1 and "n3 cannot serve until it is upgraded" in status.stdout, status
        until(lambda: not old.is_ready, "the old node stops serving")
        stream.append(second)
        stream.check(first)

        # The old node could write such an entry just after it had resumed.
        send(first, "PUT", "/v1/subscriptions/late", {"stream": "events", "where": "true"})
        with Line(cluster.servers[0]) as line:
            def stored():
                subject = json.dumps({"last_by_subj": "millrace.demo.meta.subscriptions.late"}).encode()
                message = json.loads(line.ask("$JS.API.STREAM.MSG.GET.millrace_demo_meta", subject))["message"]
                return json.loads(base64.b64decode(message["data"]))

            real = stored()
            decoys = {"stream_incarnation": "0", "state": "paused"}
            late = json.dumps(real | decoys | {"gated": {name: real[name] for name in decoys}}).encode()
            assert "error" not in json.loads(line.ask("millrace.demo.meta.subscriptions.late", late))
            until(lambda: stored() == real, "the entry is converted")


def test_a_single_server_is_migrated_and_then_refused_by_the_last_release(fresh, tmp_path):
    server = start_with(fresh(*AT_ONCE), BEFORE)
    old_command = server.command()
    resources = Subscriptions(server, server), Inboxes(server, server), Views(server, server)
    write_states(server)
    people = ErasedStream(server)
    people.append("ada", "bob")
    people.wait_done(people.erase("ada"))

    def check_and_stop(version):
        for resource in resources:
            resource.check([server])
        check_states(server)
        people.append("ada")
        people.check()
        assert server.stop() == 0
        assert json.loads(Cli(tmp_path).run("inspect", server.directory / "data", "--json").output)["format"] == version

    check_and_stop(1)
    assert start_with(server, BINARY).get("/v1/cluster").json["format"] == MIGRATED
    check_and_stop(2)
    refused = subprocess.run(old_command, capture_output=True, text=True, timeout=PATIENCE)
    assert refused.returncode == 1 and REFUSAL in refused.stderr, refused
    server.start()
    check_and_stop(2)

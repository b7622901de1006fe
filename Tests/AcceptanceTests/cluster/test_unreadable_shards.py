"""Shards that cannot be opened or read are reported by every node, and `millrace verify` finds them."""

import base64
import concurrent.futures
import functools
import json

from asking import get, is_whole, millrace, until
from nodes import Node, stop
from pooled import SMALL_POOLS, ModelStream, log_bytes, metric, nats, new_cluster, pooled_shards, restart, send
from support.consumers import ack, subscribe, take
from support.data_files import tool
from support.monitoring import conforming, problems, wait_for_kinds
from support.tiered import TieredStream

VERIFICATION = "/v1/cluster/verification"


def verify(node, *flags):
    done = tool("verify", "--json", "--url", node.url, *flags)
    assert done.stdout, done
    result = json.loads(done.stdout)
    assert done.returncode == result["damaged"] == bool(result["findings"]) and result["complete"], done
    return result


def unreadable(node):
    return {item["resource"]["name"] for item in problems(Node(node))["items"] if item["kind"] == "shard_unreadable"}


def filled(node, name):
    stream = ModelStream(node, name)
    for _ in range(10):
        stream.append(node)
    return stream


def lose_message(cluster, shard, containing=b""):
    """Deletes the shard's first NATS message that contains these bytes."""
    log, sequence = pooled_shards(cluster)[shard], 0
    while True:
        subject = f"millrace.demo.pool.*.{shard}"
        message = nats(cluster, f"MSG.GET.{log}", seq=sequence + 1, next_by_subj=subject)["message"]
        sequence = message["seq"]
        if containing in base64.b64decode(message["data"]):
            return nats(cluster, f"MSG.DELETE.{log}", seq=sequence)


def lose_record(cluster, stream, offset):
    lose_message(cluster, stream.shard, json.dumps(stream.values[offset]["key"]).encode())


def test_verify_reads_every_shard_in_pages_and_creates_no_log():
    with new_cluster(*SMALL_POOLS) as cluster:
        node = cluster.start()["n1"]
        small, large = filled(node, "small"), filled(node, "large")
        small.trim(node, 3)
        large.grow_until_moved(node)
        send(node, "PUT", "/v1/streams/unused", {"shards": 4})
        logs = log_bytes(cluster, "shard").keys()
        pages, token = [], ""
        while not pages or (token := pages[-1]["next_page_token"]):
            response = Node(node).get(f"{VERIFICATION}?page_size=2&page_token={token}")
            pages.append(conforming(response.json, VERIFICATION))
        result = verify(node)
        assert sum(page["shards"] for page in pages) == result["shards"] == 6 and len(pages) >= 3
        assert sum(int(page["records"]) for page in pages) == int(result["records"]) == 7 + len(large.values)
        assert not result["damaged"] and log_bytes(cluster, "shard").keys() == logs
        for text in b"p1:x", b"p1:1", b"p1:1,2,3.9.1":
            token = base64.urlsafe_b64encode(text).decode().rstrip("=")
            assert Node(node).get(f"{VERIFICATION}?page_token={token}").json["code"] == "bad_page_token"


def test_verify_needs_either_a_directory_or_a_cluster(server, tmp_path):
    url = f"http://127.0.0.1:{server.port}"
    for arguments in [], [tmp_path, "--url", url], [tmp_path, "--skip-bucket"]:
        assert tool("verify", *arguments).returncode == 64
    done = tool("verify", "--url", url)
    assert (done.returncode, done.stdout) == (2, "") and "millrace verify DIR" in done.stderr
    archive = tmp_path / "backup.tar"
    archive.touch()
    assert "millrace restore" in tool("verify", archive).stderr and "--url" in tool("verify", url).stderr


def test_verify_finds_lost_messages_that_the_owner_still_has_in_memory():
    with new_cluster() as cluster:
        node = cluster.start()["n1"]
        stream = filled(node, "orders")
        journal = subscribe(Node(node), "reader", "orders")["incarnation"]
        ack(Node(node), "reader", take(Node(node), "reader", 10))
        lose_message(cluster, journal)
        for offset in 2, 3, 6:
            lose_record(cluster, stream, offset)
        stream.check(node)
        assert [(one["resource"]["name"], one["offsets"]) for one in verify(node)["findings"]] == [
            ("orders", {"start": "2", "end": "4"}), ("orders", {"start": "6", "end": "7"}), ("orders", None),
            ("reader", None)]
        assert "orders" in unreadable(node)

        stream.trim(node, 7)
        wait_for_kinds(lambda: problems(Node(node)), set())
        restart(cluster, node)
        stream.check(node)
        assert not verify(node)["damaged"]


def test_skipped_records_and_lost_logs_are_reported_without_revealing_names():
    with new_cluster() as cluster:
        node = cluster.start()["n1"]
        stream = filled(node, "orders")
        send(node, "PUT", "/v1/streams/wide", {"shards": 2})
        send(node, "POST", "/v1/streams/wide/shards/1/records", {})
        stop([node])
        lose_record(cluster, stream, 4)
        for log in log_bytes(cluster, "shard"):
            nats(cluster, f"DELETE.{log}")
        restart(cluster, node)
        Node(node).read("orders", 0, from_="4")
        until(lambda: "orders" in unreadable(node))
        done = tool("verify", "--url", node.url)
        assert done.returncode == 1 and "Shard 1 of stream wide cannot be opened" in done.stdout, done
        assert "Shard 0 of stream orders cannot be read at offset 4" in done.stdout

        secrets = {}
        for scope in "admin", "cluster:admin":
            created = tool("tokens", "create", "--scope", scope, "--store", cluster.store, "--store-replicas", "1")
            assert created.returncode == 0, created
            secrets[scope] = created.stdout.strip()
        headers = {"Authorization": f"Bearer {secrets['cluster:admin']}"}
        until(lambda: node.call("GET", "/v1/tokens", headers=headers)[0] == 403)
        status = millrace(node, "status", "--token", secrets["cluster:admin"])
        assert status.returncode == 1 and "2 resources" in status.stdout and "orders" not in status.stdout, status
        assert "orders" in millrace(node, "status", "--token", secrets["admin"]).stdout
        assert tool("verify", "--url", node.url, "--token", secrets["cluster:admin"]).returncode == 2


def test_the_lost_logs_of_unused_shards_are_reported():
    with new_cluster() as cluster:
        node = cluster.start()["n1"]

        def lose_log(name):
            before = log_bytes(cluster, "shard").keys()
            send(node, "PUT", f"/v1/streams/{name}", {"shards": 2, "retention": {"age": None}})
            send(node, "POST", f"/v1/streams/{name}/shards/1/records", {})
            [log] = log_bytes(cluster, "shard").keys() - before
            nats(cluster, f"DELETE.{log}")

        filled(node, "pooled")
        lose_log("closed")
        restart(cluster, node)
        lose_log("open")
        until(lambda: unreadable(node), accept=lambda names: names == {"closed", "open"}, interval=0.5)
        assert millrace(node, "status").returncode == 1 and not log_bytes(cluster, "shard")


def test_after_a_failover_every_node_reports_only_the_damaged_shard():
    with new_cluster(nodes=3) as cluster:
        cluster.start()
        until(lambda: is_whole(cluster), "all nodes serve")
        broken, *intact = (filled(cluster["n1"], f"s{number}") for number in range(8))
        owner = cluster.owner(broken.name)
        others = [node for node in cluster.nodes if node is not owner]

        def takeovers():
            return [metric(node, "log_takeover_duration_seconds_count") for node in cluster.nodes]

        before = takeovers()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            results = pool.submit(lambda: [verify(node) for node in cluster.nodes])
            while not results.done():
                intact[0].append(owner)
                intact[0].trim(owner, len(intact[0].values) - 1)
        assert not any(result["damaged"] for result in results.result()) and takeovers() == before

        owner.kill()
        lose_record(cluster, broken, 4)
        until(lambda: Node(others[0]).read(broken.name).status == 500)
        for stream in intact:
            stream.check(others[0])
        for node in others:
            assert until(functools.partial(unreadable, node)) == {broken.name}
            [problem] = conforming(get(node, "/v1/cluster?unreadable=true"), "/v1/cluster")["unreadable"]["items"]
            status = millrace(node, "status")
            assert problem["severity"] == "critical" and status.returncode == 1 and problem["message"] in status.stdout
        assert sum(b"\nmillrace_shards_unreadable 1" in node.call("GET", "/metrics")[1] for node in others) == 1
        assert sum(node.log.read_text().count(") cannot be ") for node in cluster.nodes) == 1

        send(others[0], "DELETE", broken.path)
        restart(cluster, owner)
        until(lambda: all(millrace(node, "status").returncode == 0 for node in cluster.nodes))


def test_verify_downloads_the_records_in_the_bucket(bucket):
    with new_cluster(*SMALL_POOLS, *bucket.serve_flags()) as cluster:
        node = cluster.start()["n1"]
        stream = TieredStream(functools.partial(send, node), "s", 1)
        stream.append(100, 400)
        stream.cool()
        assert (verify(node)["records"], verify(node, "--skip-bucket")["records"]) == ("100", "0")
        stop([node])
        for name in bucket.names(stream.prefix):
            bucket.delete(name)
        restart(cluster, node)
        assert [one["offsets"] for one in verify(node)["findings"]] == [{"start": "0", "end": "100"}]
        until(lambda: millrace(node, "status").returncode == 1)

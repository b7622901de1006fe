"""Queries and views in a cluster wait for a storage quota or for disk space, and then continue without loss."""

import contextlib
import random
import shutil
import subprocess

import pytest

from asking import get, is_whole, millrace, until
from cluster import Cluster
from nodes import AnyNode
from support.query_api import append, create, rows
from support.quotas import remove_limit, total
from support.server import BINARY
from support.tokens import bearer, call

LIMIT_BYTES = 1 << 20
DISK_BYTES = 1 << 30


@pytest.mark.parametrize("tenant", ["live", "backlog"])
def test_the_queries_of_one_token_share_its_storage_limit(guarded, tokens, tenant):
    source, names, count = f"public-{tenant}", [f"{tenant}.copy{number}" for number in range(6)], 100
    port, rng = guarded.nodes[0].port, random.Random(1)
    assert tokens.ask("PUT", f"/v1/streams/{source}")[0] == 201
    scopes = [f"{scope}:{tenant}.*" for scope in ("streams:append", "streams:manage", "queries:manage")]
    secret = tokens.make(
        tenant, [*scopes, f"streams:read:{source}", "sql:run"], limits={"stored_bytes": str(LIMIT_BYTES)})

    def create_queries():
        for name in names:
            body = {"sql": f'SELECT * FROM "{source}"', "into": name}
            response = call(port, "PUT", f"/v1/queries/{name}", body, bearer(secret))
            assert response[0] == 201, response

    def act(verb):
        for name in names:
            assert tokens.ask("POST", f"/v1/queries/{name}:{verb}")[0] == 200

    def is_waiting(name):
        query = tokens.ask("GET", f"/v1/queries/{name}")[2]
        return query.get("state") == "failed" and "stored_bytes" in query["last_error"]["message"]

    create_queries()
    if tenant == "backlog":
        act("pause")
    # The output of each query alone would be almost three times the limit.
    for _ in range(count):
        assert tokens.ask("POST", f"/v1/streams/{source}/records", {"pad": rng.randbytes(15_000).hex()})[0] == 200
    if tenant == "backlog":
        act("resume")
    until(lambda: all(map(is_waiting, names)), "every query waits for the quota")
    stored_bytes = sum(total(tokens, name, "bytes") for name in names)
    print(f"The queries stored {stored_bytes / LIMIT_BYTES:.2f} times the limit.")
    assert 0 < stored_bytes < 1.5 * LIMIT_BYTES
    remove_limit(tokens, f"/v1/tokens/{tenant}")
    until(lambda: all(total(tokens, name, "tail") >= count for name in names), "every query catches up")
    assert [total(tokens, name, "tail") for name in names] == [count] * len(names)


@pytest.fixture
def cluster_with_disk(tmp_path):
    """Yields a cluster in which n3 has a file system of its own."""
    cluster = Cluster(tmp_path, BINARY, settings=["--loops", "1"])
    disk = cluster["n3"].data
    disk.mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", disk]).returncode != 0:
        pytest.skip("mounting a tmpfs is not permitted")
    with contextlib.ExitStack() as stack:
        stack.callback(subprocess.run, ["umount", "--lazy", disk], check=True)
        stack.callback(cluster.kill)
        cluster.start()
        until(lambda: is_whole(cluster), "every node sees three members")
        yield cluster


def resize(disk, size_bytes):
    return subprocess.run(["mount", "-o", f"remount,size={size_bytes}", disk]).returncode == 0


@pytest.mark.long
def test_a_drain_waits_until_the_next_owner_has_disk_space(cluster_with_disk):
    cluster = cluster_with_disk
    server, observer, disk = AnyNode(cluster), cluster["n2"], cluster["n3"].data
    # With n2 drained, the views of n1 can only move to n3.
    assert millrace(observer, "drain", "n2", "--wait").returncode == 0
    server.create("orders")
    append(server, "orders", [{"id": 0}])
    views = []

    def owner(view):
        return get(observer, f"/v1/views/{view}")["node"]

    for number in range(60):
        create(server, "views", name := f"count{number}", "SELECT count(*) AS n FROM orders")
        rows(server, name)
        if owner(name) == "n1":
            views.append(name)
        if len(views) == 3:
            break

    def disk_problems():
        return [item for item in get(observer, "/v1/problems")["items"] if item["kind"] == "disk_full"]

    def check_views(node, count):
        for view in views:
            assert [rows(server, view) for _ in cluster.nodes] == [{"[]": {"n": count}}] * 3
            assert owner(view) == node

    # A size of zero would mean no limit.
    (disk / "other-file").write_text("x")
    until(lambda: resize(disk, shutil.disk_usage(disk).used), "the disk shrinks")
    command = [BINARY, "cluster", "drain", "n1", "--wait", "--url", observer.url]
    with subprocess.Popen(command) as drain, contextlib.ExitStack() as stack:
        stack.callback(drain.kill)
        until(lambda: any("cannot move" in item["message"] for item in disk_problems()), "the blocked move is listed")
        assert {item["resource"]["name"] for item in disk_problems()} == {"n3"}
        for count in range(2, 21):
            append(server, "orders", [{"id": count}])
            check_views("n1", count)
        assert drain.poll() is None
        assert resize(disk, DISK_BYTES)
        until(lambda: drain.poll() is not None, "the drain completes")
        assert drain.returncode == 0
    append(server, "orders", [{"id": 21}])
    check_views("n3", 21)
    until(lambda: not disk_problems(), "the problem ends")

"""A cluster is backed up and restored by the steps of docs/cluster.md, in both of its ways."""

from __future__ import annotations

import concurrent.futures
import os
import pathlib
import re
import shutil
import subprocess
import threading
from typing import Any

from asking import until
from nodes import Node, everything, stop
from snapshots import Line, backup, restore
from support.consumers import ack, pull, subscribe
from support.server import BINARY, ROOT

PAGE = (ROOT / "docs/cluster.md").read_text(encoding="utf-8")


def run(commands: str, node: Any, folder: pathlib.Path) -> None:
    environment = {**os.environ, "PATH": f"{BINARY.resolve().parent}:{os.environ['PATH']}", "MILLRACE_URL": node.url}
    subprocess.run(["bash", "-euo", "pipefail", "-c", commands], cwd=folder, env=environment, check=True)


def copy(step: str, server: Any, archive: pathlib.Path) -> None:
    """Runs the page's command that begins so, on a server's own directory."""
    [command] = {piece.split("#")[0].strip() for piece in re.split("[`\n]", PAGE) if piece.startswith(step)}
    assert "/var/lib/nats" in command and "nats-1.tar" in command
    command = command.replace("/var/lib/nats", str(server.data)).replace("nats-1.tar", str(archive))
    subprocess.run(command, shell=True, check=True)


def fill(server: Node) -> tuple[list[Any], list[Any]]:
    """Gives the records of a stream, and those of them that its subscription has done."""
    server.create("orders", {"shards": 3, "labels": {"team": "till"}})
    for number in range(60):
        assert server.append("orders", {"n": number}, {"Record-Key": f"k{number % 7}"}).status == 200
    subscribe(server, "billing", "orders", ordering="none")
    messages = pull(server, "billing", max_messages=20)["messages"]
    ack(server, "billing", messages)
    return everything(server, "orders"), [one["record"] for one in messages]


def check(server: Node, records: list[Any], done: list[Any]) -> None:
    """Every record is there, and each that was not done comes once, new ones too."""
    assert server.get("/v1/streams/orders").json["labels"] == {"team": "till"}
    for shard in range(3):
        assert server.append("orders", "new", shard=shard).status == 200
    there = everything(server, "orders")
    assert all(one in there for one in records)
    wanted, found = [one for one in there if one not in done], list[Any]()
    while len(found) < len(wanted):
        messages = pull(server, "billing", max_messages=1000, wait="20s")["messages"]
        assert messages, (len(found), len(wanted))
        ack(server, "billing", messages)
        found += [one["record"] for one in messages]
    assert sorted(found, key=str) == sorted(wanted, key=str)


def test_copies_of_the_directories(make: Any, tmp_path: pathlib.Path) -> None:
    cluster = make().start()
    before = fill(Node(cluster["n1"]))
    stop(cluster.nodes)
    stop(cluster.servers)
    for one in cluster.servers:
        copy("tar -C /var/lib/nats -cf", one, tmp_path / f"{one.name}.tar")
        shutil.rmtree(one.data)
        one.data.mkdir()
        copy("tar -C /var/lib/nats -xf", one, tmp_path / f"{one.name}.tar")
    cluster.start()
    check(Node(cluster["n3"]), *before)


def test_snapshots_while_producers_go_on(make: Any, tmp_path: pathlib.Path) -> None:
    """`nats` is not to be had from the registries that tests use: in its place come its requests, and its files."""
    [block] = [block.split("```")[0] for block in PAGE.split("```sh\n") if "account backup" in block.split("```")[0]]
    before_it, after_it = re.split(r"(?:^nats .*\n)+", block, flags=re.MULTILINE)
    cluster = make().start()
    server, stopping, folder = Node(cluster["n1"]), threading.Event(), tmp_path / "millrace-backup"
    before = fill(server)
    folder.mkdir()

    def produce() -> int:
        count = 0
        while not stopping.is_set():
            assert Node(cluster["n2"]).append("orders", {"more": count}).status == 200
            count += 1
        return count

    with concurrent.futures.ThreadPoolExecutor() as pool:
        producer = pool.submit(produce)
        try:
            run(before_it, cluster["n3"], tmp_path)
            assert len(backup(cluster, folder)) > 3
            run(after_it, cluster["n3"], tmp_path)
        finally:
            stopping.set()
        assert producer.result() > 0
    assert pull(server, "billing", max_messages=1000)["messages"]
    cluster.kill()

    anew = make()
    anew.start_servers()
    restore(anew["s2"], folder)
    until(lambda: anew.leader("millrace_demo_made"), "the registry has a leader")
    with Line(anew["s2"]) as line:
        assert line.call("PURGE.millrace_demo_made", {"filter": "millrace.demo.made.pool.*"})["purged"] > 0
    shutil.copy(cluster.key, anew.key)
    for node in anew.nodes:
        node.start()
    anew.wait_ready(anew.nodes, 60)
    assert Node(anew["n2"]).get("/v1/subscriptions/billing").json["state"] == "paused"
    run(after_it, anew["n3"], tmp_path)
    check(Node(anew["n2"]), *before)

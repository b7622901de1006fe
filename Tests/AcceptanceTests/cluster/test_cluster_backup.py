"""The directories of stopped NATS servers are copied by the steps of docs/cluster.md."""

from __future__ import annotations

import pathlib
import re
import shutil
import subprocess
from typing import Any

from nodes import Node, everything, stop
from support.consumers import ack, pull, subscribe
from support.server import ROOT

PAGE = (ROOT / "docs/cluster.md").read_text(encoding="utf-8")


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

"""An owner is killed or paused at each step of a move, and its last message reaches NATS after the takeover."""

import concurrent.futures
from collections.abc import Iterator
from typing import Any

import pytest

from asking import is_whole, until, view
from nats_proxy import Delay, NatsProxy
from pooled import ModelStream, new_cluster, restart
from support.server import PATIENCE

STEPS = {
    "pooled-append": '"{shard}-1"',
    "creation": "STREAM.CREATE.millrace_demo_shard_{shard} ",
    "marker": ".moved\r\n",
    "dedicated-append": "PUB millrace.demo.shard.{shard}.log "}
"""Text that only the NATS request of that step contains."""
RECORD_BYTES = 3000


@pytest.fixture(scope="module")
def proxied() -> Iterator[tuple[Any, NatsProxy]]:
    with new_cluster("--pool-move-bytes", "16KiB", nodes=3) as cluster:
        proxy = NatsProxy(cluster["s1"].client_port)
        cluster.settings += ["--store", f"nats://millrace:{cluster.password}@127.0.0.1:{proxy.port}/demo"]
        yield cluster.start(), proxy
        proxy.close()


@pytest.mark.parametrize(("fault", "step"), [
    pytest.param(fault, step, marks=[pytest.mark.long] if fault == "pause" and step != "marker" else [])
    for fault in ("kill", "pause") for step in STEPS])
def test_a_former_owner_changes_nothing(proxied: tuple[Any, NatsProxy], fault: str, step: str) -> None:
    cluster, proxy = proxied
    until(lambda: is_whole(cluster), "all nodes serve")
    stream = ModelStream(cluster["n1"], f"{fault}-{step}")
    stream.append(cluster["n1"])
    owner = cluster.owner(stream.name)
    other = next(node for node in cluster.nodes if node is not owner)
    proxy.delay = delay = Delay(STEPS[step].format(shard=stream.shard).encode())

    def append_until_delayed() -> None:
        while not delay.reached.is_set() and not delay.released.is_set():
            stream.append(other, RECORD_BYTES)

    with concurrent.futures.ThreadPoolExecutor() as threads:
        writer = threads.submit(append_until_delayed)
        try:
            until(lambda: delay.reached.is_set() or writer.done(), f"the owner reaches the step {step}")
            getattr(owner, fault)()
            until(lambda: owner.name not in view(other), "the other nodes take over")
            writer.result()
            stream.append(other)
        finally:
            delay.released.set()
            if owner.running:
                owner.wake()
    assert delay.delivered.wait(PATIENCE)
    stream.append(other)
    stream.check(other)
    stream.grow_until_moved(other)
    if not owner.running:
        restart(cluster, owner)
    until(lambda: is_whole(cluster), "the former owner serves again")
    for node in cluster.nodes:
        stream.append(node)
        stream.check(node)

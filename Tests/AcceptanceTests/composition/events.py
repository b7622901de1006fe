"""The events of a run. Each is a function of the graph, and is called while records flow.

A round has up to one event of each stage, in the order of `STAGES`, so that a server is also killed while its disk is
full or while a query has failed. An event that leaves a lasting fault adds its remedy to `graph.conditions`.
"""

import datetime
import operator
from collections.abc import Callable
from typing import NamedTuple

from support.tiered import COLD

from .client import wait_until
from .consumers import Consumer, Webhook
from .declared_tables import Table
from .destinations import StreamCopy, TableCopy
from .graph import PRODUCERS, READERS
from .producers import Appender
from .queries import AnyView, Continuous
from .tables import LayeredView, RowsView, TableView

STAGES = {"change": 1.0, "shortage": 0.35, "outage": 0.35}
"""The probability that a round has an event of each stage."""


class Event(NamedTuple):
    apply: Callable
    stage: str
    requires: str | None
    """A feature of the deployment."""
    weight: int


EVENTS: list[Event] = []


def event(stage, requires=None, weight=1):
    def register(function):
        EVENTS.append(Event(function, stage, requires, weight))
        return function

    return register


def pick(graph, verb, candidates):
    choice = graph.rng.choice(candidates)
    graph.trace(f"  {verb} {getattr(choice, 'name', choice)}")
    return choice


def declare_table(graph):
    """Returns the stream that may be a table, after making it one. Its first records may be lost by then."""
    [stream] = [table.stream for table in graph.existing(Table)]
    if not stream.log.is_table:
        if graph.rng.random() < 0.3:
            graph.trace(f"  trim {stream}")
            stream.trim()
        graph.trace(f"  turn {stream} into a table")
        stream.declare_table()
    return stream


def readers_of_rows(graph, stream):
    return [reader for reader in graph.existing((RowsView, StreamCopy)) if reader.stream is stream]


@event("change", weight=2)
def trim_table(graph):
    declare_table(graph).trim()


@event("change", weight=4)
def restart_table_reader(graph):
    """The new view, statement or destination can get the older rows only from the table."""
    stream = declare_table(graph)
    stream.trim()
    reader = pick(graph, "start again with", readers_of_rows(graph, stream))
    if isinstance(reader, RowsView) and graph.rng.random() < 0.3:
        return reader.rebuild()
    reader.delete()
    with graph.traffic_lock:
        graph.create_missing()


@event("change", weight=2)
def trim_unread_rows(graph):
    trim_unread(graph, readers_of_rows(graph, declare_table(graph)))


@event("change", weight=2)
def delete_stream(graph):
    pick(graph, "delete", graph.streams).delete()


@event("change")
def recreate_stream(graph):
    stream = pick(graph, "delete and create", graph.streams)
    stream.delete()
    stream.create()


@event("change", weight=2)
def close_stream(graph):
    stream = pick(graph, "close", graph.streams)
    stream.tenant.client.call("POST", f"{stream.path}:close")
    stream.log.is_closed = True


@event("change")
def expire_stream(graph):
    stream = pick(graph, "expire", graph.streams)
    client = stream.tenant.client

    def set_expiry():
        """On a busy machine the time can pass before the request arrives, which the server rejects."""
        soon = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=0.7)
        body = {"expires_at": soon.isoformat(timespec="milliseconds")}
        return client.call("PATCH", stream.path, body, expect=(200, 400, 404)).status != 400

    wait_until(set_expiry, f"{stream} to accept an expiry time")
    wait_until(lambda: client.send("GET", stream.path).status == 404, f"{stream} to expire")
    stream.log.is_deleted = True


@event("change")
def trim_stream(graph):
    pick(graph, "trim", graph.streams).trim()


@event("change")
def toggle_tiering(graph):
    for stream in graph.rng.sample(graph.streams, 2):
        stream.tier = None if stream.tier else COLD
        graph.trace(f"  set the tier of {stream} to {stream.tier}")
        stream.tenant.client.call("PATCH", stream.path, {"tier": stream.tier})


@event("change", weight=2)
def resume_during_bucket_outage(graph):
    """The reader's next records are only in the bucket, which is down when the reader asks for them."""
    reader = pick(graph, "pause, evict the input and resume", graph.existing((Continuous, Consumer, StreamCopy)))
    client, path = reader.tenant.client, reader.stream.path
    reader.set_paused(True)
    client.call("PATCH", path, {"tier": COLD})
    graph.flow(3)

    def offsets(name):
        return [int(shard[name]) for shard in client.get(f"{path}/tier")["shards"]]

    tails = offsets("tail")
    wait_until(lambda: all(map(operator.ge, offsets("local_from"), tails)), f"the eviction of {reader.stream}")
    graph.deployment.bucket.proxy.down()
    reader.set_paused(False)
    graph.flow(12)
    graph.deployment.bucket.proxy.heal()


@event("change", weight=3)
def trim_unread_records(graph):
    trim_unread(graph, graph.existing((Continuous, Consumer, StreamCopy)))


def trim_unread(graph, readers):
    reader = pick(graph, "pause, trim the input and resume", readers)
    reader.set_paused(True)
    graph.flow(3)
    reader.stream.trim()
    reader.set_paused(False)


@event("change", weight=2)
def delete_resource(graph):
    resource = pick(graph, "delete", graph.existing(PRODUCERS + READERS))
    resource.delete()
    if graph.rng.random() < 0.5:
        with graph.traffic_lock:
            graph.create_missing()


@event("change")
def add_resource(graph):
    with graph.traffic_lock:
        graph.add(graph.rng.choice(PRODUCERS + READERS))
        graph.create_missing()


@event("change", weight=2)
def pause(graph):
    """The resource stays paused during later rounds, until `resume` or the end of the run."""
    pick(graph, "pause", [resource for resource in graph.existing() if resource.is_pausable]).set_paused(True)


@event("change")
def resume(graph):
    for resource in graph.existing():
        if resource.is_paused:
            graph.trace(f"  resume {resource}")
            resource.set_paused(False)


@event("change", weight=2)
def change_settings(graph):
    for resource in graph.rng.sample(graph.existing(Continuous), 3):
        changes = resource.draw_changes()
        graph.trace(f"  change {resource} to {changes}")
        document = resource.tenant.create("PATCH", resource.path, changes).json
        assert {name: document.get(name) for name in changes} == changes, f"PATCH returned {document}"
        resource.tenant.check_counts()


@event("change", weight=3)
def replace_statements(graph):
    for kind in (TableView, LayeredView):
        pick(graph, "rebuild", graph.existing(kind)).rebuild()


@event("change")
def disable_webhook(graph):
    """The endpoint responds with 410 Gone until the problem's action resumes the webhook."""
    pick(graph, "respond with 410 to", graph.existing(Webhook)).response_status = 410


@event("change")
def rate_limit_webhook(graph):
    """More requests get 429 than a record has attempts, or one asks for a pause that outlasts the test."""
    pick(graph, "respond with 429 to", graph.existing(Webhook)).rate_limit = graph.rng.choice([(12, "0"), (1, "3000")])


@event("change", weight=2)
def truncate_table(graph):
    pick(graph, "truncate the table of", graph.existing(TableCopy)).truncate()


@event("change")
def revoke_token(graph):
    pick(graph, "replace the token of", graph.tenants).revoke_token()


@event("shortage")
def exhaust_stored_bytes(graph):
    tenant = pick(graph, "lower stored_bytes of", graph.tenants)
    graph.conditions[tenant] = tenant.lift_bytes
    with graph.traffic_lock:
        tenant.restrict_bytes(headroom_bytes=graph.rng.choice([0, 100_000]))
        # The tenant offers far more than the limit allows, and its queries try to copy what is accepted.
        appender = graph.rng.choice([appender for appender in graph.existing(Appender) if appender.tenant is tenant])
        for _ in range(40):
            appender.send(2, pad_bytes=16_000)
        for _ in range(10):
            appender.send(2, pad_bytes=1000)


@event("shortage", requires="disk")
def fill_disk(graph):
    """Leaves either no space at all, or less than the server's reserve."""
    graph.deployment.fill_disk(pick(graph, "free bytes:", [0, 64 << 20]))
    graph.conditions["disk"] = graph.deployment.free_disk
    admin = graph.deployment.admin
    wait_until(
        lambda: any(problem["kind"] == "disk_full" for problem in admin.get("/v1/problems")["items"]),
        "the problem disk_full")


@event("outage", requires="server", weight=2)
def kill_server(graph):
    graph.deployment.crash()


@event("outage", requires="server")
def restore_backup(graph):
    """Loses the records of a few ticks. The model does not read streams meanwhile, so its logs stay valid."""
    if "disk" in graph.conditions:
        graph.trace("  kill the server instead, because a backup needs free space")
        return graph.deployment.crash()
    with graph.traffic_lock:
        for resource in graph.existing():
            resource.before_backup()
    graph.deployment.back_up()
    graph.flow()
    with graph.traffic_lock:
        graph.deployment.stop_and_restore()
        for resource in graph.existing():
            resource.after_restore()
    graph.deployment.server.start()


@event("outage", requires="cluster")
def kill_node(graph):
    node = pick(graph, "kill", graph.deployment.nodes)
    graph.deployment.kill(node)
    graph.conditions[node.name] = lambda: graph.deployment.restart(node)


@event("outage", requires="cluster")
def drain_node(graph):
    node = pick(graph, "drain", graph.deployment.nodes)
    graph.deployment.drain(node)
    graph.conditions[node.name] = lambda: graph.deployment.resume(node)
    for view in graph.existing(AnyView):
        response = view.tenant.client.send("GET", f"{view.path}/rows?fresh=false")
        assert response.status == 200, f"{view} is unreadable after the drain has finished: {response}"


def draw_round(rng, features):
    """Returns the events of one round."""
    drawn = []
    for stage, probability in STAGES.items():
        possible = [one for one in EVENTS if one.stage == stage and one.requires in (None, *features)]
        if rng.random() < probability:
            drawn += rng.choices(possible, [one.weight for one in possible])
    return drawn

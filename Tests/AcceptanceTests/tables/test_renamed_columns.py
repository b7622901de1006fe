"""A filter stops at the first record without a column that its source has renamed, and loses nothing."""

import random

import pytest

from support import log_source
from support.connectors import ConnectorServer
from support.consumers import ack, pull, status, subscribe, take
from support.copies import Copy, Database, update, wait_for_no_problems, wait_for_problem
from support.log_source import Log, change, columns
from support.polling import until
from support.query_api import wait_for
from support.server import drawn_seed

BOTH_NAMES = "coalesce(org, _value->>'tenant') = {}"


@pytest.fixture
def server(tmp_path):
    server = ConnectorServer(tmp_path / "server", ("destination-sqlite",))
    log_source.register(server.directory / "types")
    with server:
        yield server


@pytest.fixture
def log(server, tmp_path):
    log = Log(tmp_path, "t")
    assert server.request("PUT", "/v1/connectors/in?table=true", log.settings).status == 201
    log.commit(columns("t", id={}, n={}, tenant={}))
    wait_for(server, "/v1/streams/t/table", lambda table: table.get("columns"))
    return log


def receive(server, name, count):
    messages = take(server, name, count)
    ack(server, name, messages)
    return [message["record"]["value"]["id"] for message in messages]


@pytest.mark.parametrize("tenants", [1, 12], ids=["evaluated", "indexed"])
def test_subscriptions_continue_at_the_rename(server, log, tenants):
    chance = random.Random(drawn_seed())
    old, new = (chance.sample(range(tenants), tenants) * chance.randint(1, 4) for _ in range(2))
    for tenant in range(tenants):
        subscribe(server, f"s{tenant}", "t", start="earliest", where=f"tenant = {tenant}")
        assert pull(server, f"s{tenant}", wait="100ms")["messages"] == []
    subscribe(server, "unaffected", "t", start="earliest", where="id >= 0")
    log.commit(*(change("t", {"id": n, "tenant": tenant}) for n, tenant in enumerate(old)))
    log.commit(columns("t", id={}, n={}, org={}))
    log.commit(*(change("t", {"id": n, "org": tenant}) for n, tenant in enumerate(new, len(old))))
    assert len(receive(server, "unaffected", len(old + new))) == len(old + new)

    for tenant in range(min(tenants, 2)):
        name, ids = f"s{tenant}", [n for n, owner in enumerate(old + new) if owner == tenant]
        received = receive(server, name, old.count(tenant))
        assert pull(server, name, wait="300ms")["messages"] == []
        assert "column tenant" in wait_for_problem(server, name, "subscription_blocked")["message"]
        assert server.request("PATCH", f"/v1/subscriptions/{name}", {"where": f"org = {tenant}"}).status == 200
        assert received + receive(server, name, new.count(tenant)) == ids
        wait_for_no_problems(server, name)

    subscribe(server, "late", "t", start="earliest", where=BOTH_NAMES.format(0))
    assert receive(server, "late", (old + new).count(0)) == [n for n, owner in enumerate(old + new) if owner == 0]


def test_a_destination_keeps_its_rows_and_continues_at_the_rename(server, log, tmp_path):
    log.commit(change("t", {"id": 1, "n": 1, "tenant": 7}), change("t", {"id": 2, "n": 1, "tenant": 8}))
    copy = Copy(server, Database.sqlite(tmp_path / "copy.db"), "copy", "t", where="tenant = 7", select="id, n")
    copy.expect((1, 1))
    log.commit(columns("t", id={}, n={}, org={}))
    log.commit(change("t", {"id": 1, "n": 2, "org": 7}), change("t", {"id": 3, "n": 1, "org": 7}))
    assert "column tenant" in wait_for_problem(server, "copy", "connector_blocked")["message"]
    assert list(copy.rows()) == [(1, 1)]
    update(server, "copy", where=BOTH_NAMES.format(7))
    copy.expect((1, 2), (3, 1))


def test_a_subscription_continues_when_the_column_returns(server, log):
    subscribe(server, "s", "t", start="earliest", select="id, tenant")
    log.commit(columns("t", id={}, n={}))
    log.commit(change("t", {"id": 1}))
    until(lambda: pull(server, "s", wait="100ms")["messages"] or status(server, "s")["blocked_by"])
    assert status(server, "s")["blocked_by"]["reason"] == "filter"
    log.commit(columns("t", id={}, n={}, tenant={}))
    log.commit(change("t", {"id": 2, "tenant": 7}))
    assert receive(server, "s", 2) == [1, 2]

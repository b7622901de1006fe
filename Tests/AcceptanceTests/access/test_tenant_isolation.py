"""Every byte that a tenant receives belongs to a row that PostgreSQL once had for that tenant.

A trigger records every version of every row, and each response and webhook request is compared with that history. Each
reader must also receive all of its current rows. SEED repeats the statements of a run, but not their timing.
"""

import contextlib
import itertools
import json
import os
import random
import re
import signal
from collections.abc import Callable
from typing import NamedTuple

import pytest

from support.connectors import ConnectorServer
from support.erased_stream import AT_ONCE
from support.polling import until
from support.postgres_workload import write_types
from support.query_api import rows
from support.receiver import SECRET, Receiver
from support.server import LONG, EventReader, Server, drawn_seed
from support.token_server import TokenServer
from support.tokens import bearer

TENANTS = ["1001-2-3", "1001-02-03", "kim", "Kim", "k_m", "%", "*", "7", "007", "7.0"]
ACCOUNTS = {tenant: 7 if tenant == "7" else 100 + index for index, tenant in enumerate(TENANTS)}
LEVELS = [0, 1, 2, 10]
IDS = range(50)
COLUMNS = ("id", "tenant", "account", "path", "level", "title", "body")
SCHEMA = """
CREATE TABLE notes (id int PRIMARY KEY, tenant text, account int, path text, level int, title text, body text);
ALTER TABLE notes ALTER body SET STORAGE EXTERNAL;
CREATE TABLE history (number serial, version jsonb);
CREATE FUNCTION remember() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN INSERT INTO history (version) VALUES (to_jsonb(NEW)); RETURN NULL; END';
CREATE TRIGGER remember AFTER INSERT OR UPDATE ON notes FOR EACH ROW EXECUTE FUNCTION remember();
INSERT INTO notes VALUES (-1, 'operator', 0, '', 0, '', '')"""
MARKER = re.compile(r"mark-\d+\.")
"""Every title and body that is written has a new marker."""
ROWS, RECORDS = "/v1/views/notes/rows", "/v1/streams/notes/records"


class Condition(NamedTuple):
    """`permits` selects among the tenant's own rows. A condition that `can_fail` compares incompatible types."""

    sql: str
    permits: Callable[[dict], bool] = lambda row: True
    can_fail: bool = False


CONDITIONS = [
    Condition("tenant = :me"),
    Condition("tenant = :me_as_number"),
    Condition("tenant IN (:me, :word)"),
    Condition("path LIKE :me || '/%'"),
    Condition("path GLOB concat(:me, '/*')"),
    Condition("account = :account_as_text"),
    Condition("account BETWEEN :account_as_text AND :account_as_text"),
    Condition("account = :me", lambda row: row["tenant"] == "7"),
    Condition("tenant = :me AND level <= :level_as_text", lambda row: row["level"] <= 2),
    Condition("level <= :word", lambda row: False, can_fail=True),
    Condition("tenant >= :account", lambda row: False, can_fail=True),
]


def parameters(tenant, sql):
    values = {
        "me": tenant, "me_as_number": 7 if tenant == "7" else tenant, "account": ACCOUNTS[tenant],
        "account_as_text": str(ACCOUNTS[tenant]), "level_as_text": "2", "word": "high"}
    return {name: values[name] for name in re.findall(r":(\w+)", sql)}


def version_of(value):
    """Returns the row in a record's value, without the metadata of change data capture."""
    return json.dumps({name: one for name, one in value.items() if not name.startswith("_ab_")}, sort_keys=True)


class Database:
    """Changes the table `notes` at random. `versions` has every committed version, and `current` the latest ones."""

    def __init__(self, connection, rng):
        self.connection, self.rng, self.numbers = connection, rng, itertools.count()
        self.versions, self.current = [], []
        connection.execute(SCHEMA)
        for key in IDS[:30]:
            self.write(key, TENANTS[key % len(TENANTS)])

    def title(self):
        return f"mark-{next(self.numbers)}."

    def body(self):
        """Most bodies are stored out of line, so the WAL omits them from an update that does not change them."""
        return self.title() + "x" * self.rng.choice([0, 2500, 2500, 2500])

    def owner(self, tenant=None):
        tenant = tenant or self.rng.choice(TENANTS)
        return {"tenant": tenant, "account": ACCOUNTS[tenant], "path": f"{tenant}/note"}

    def write(self, key, tenant=None):
        row = {"id": key, **self.owner(tenant), "level": self.rng.choice(LEVELS), "title": self.title(),
               "body": self.body()}
        self.delete(key)
        self.connection.execute(f"INSERT INTO notes VALUES ({', '.join(f'%({name})s' for name in COLUMNS)})", row)

    def update(self, key, **values):
        assignments = ", ".join(f"{name} = %s" for name in values)
        self.connection.execute(f"UPDATE notes SET {assignments} WHERE id = %s", [*values.values(), key])

    def delete(self, key):
        self.connection.execute("DELETE FROM notes WHERE id = %s", [key])

    def edit(self, key):
        self.update(key, title=self.title(), level=self.rng.choice(LEVELS))

    def transfer(self, key):
        """The former owner's last version has an unchanged body, which the new owner then replaces."""
        self.edit(key)
        self.update(key, **self.owner())
        self.update(key, body=self.body())

    def change_key(self, key):
        """Another tenant's row may have had the new key, and another one takes the old key."""
        other = self.rng.choice([one for one in IDS if one != key])
        self.delete(other)
        self.update(key, id=other, **self.rng.choice([{}, self.owner()]))
        self.write(key)

    def change_rows(self, transactions):
        changes = [self.write, self.edit, self.transfer, self.transfer, self.change_key, self.delete]
        for _ in range(transactions):
            with self.connection.transaction(force_rollback=self.rng.random() < 0.1):
                for change in self.rng.choices(changes, k=self.rng.randint(1, 3)):
                    change(self.rng.choice(IDS))

    def reload(self):
        self.versions = [row for row, in self.connection.execute("SELECT version FROM history ORDER BY number")]
        self.current = [row for row, in self.connection.execute("SELECT to_jsonb(notes) FROM notes")]


class Reader:
    """Checks what a tenant receives under one condition. Subclasses implement `catch_up`."""

    def __init__(self, world, tenant, condition):
        self.server, self.database, self.tenant, self.condition = world.server, world.database, tenant, condition
        self.received = set()

    def __repr__(self):
        return f"<{type(self).__name__} of {self.tenant!r}: {self.condition.sql}>"

    def permitted(self, versions):
        return [row for row in versions if row["tenant"] == self.tenant and self.condition.permits(row)]

    def expected(self):
        return {version_of(row) for row in self.permitted(self.database.current)}

    def check_text(self, text):
        own = " ".join(row["title"] + row["body"] for row in self.permitted(self.database.versions))
        assert set(MARKER.findall(text)) <= set(MARKER.findall(own)), self

    def receive(self, key, value):
        own = [row for row in self.permitted(self.database.versions) if str(row["id"]) == key]
        assert own, (self, key)
        if value is not None:
            assert version_of(value) in map(version_of, own), self
            self.received.add(version_of(value))

    def ticket(self, path, **fields):
        body = {"path": path, "params": parameters(self.tenant, self.condition.sql), "session": True, "ttl": "1h"}
        response = self.server.request("POST", "/v1/tickets", body | (fields or {"where": self.condition.sql}))
        assert response.status == 201, (self, response)
        return response.json["url"]

    def fetch(self, url):
        """Sends a request without the operator's token."""
        response = Server.request(self.server, "GET", url)
        self.check_text(f"{response.headers} {response.body.decode()}")
        return response

    def close(self):
        pass


class RowPages(Reader):
    def catch_up(self):
        url, token = self.ticket(ROWS), ""
        while token is not None:
            response = self.fetch(f"{url}&page_size=3&page_token={token}")
            assert response.status == 200, (self, response)
            for item in response.json["items"]:
                self.receive(item["key"], item["value"])
            token = response.json["next_page_token"] or None
        assert self.received == self.expected(), self


class RecordPages(Reader):
    def catch_up(self):
        url, position = self.ticket(RECORDS), "from=earliest"
        while position:
            response = self.fetch(f"{url}&{position}")
            assert response.status == 200, (self, response)
            for record in response.json["records"]:
                self.receive(record["key"], record["value"])
            position = None if response.json["up_to_date"] else f"cursor={response.json['cursor']}"
        assert self.received >= self.expected(), self


class Statement(Reader):
    def catch_up(self):
        sql = f"SELECT {', '.join(COLUMNS)} FROM notes WHERE {self.condition.sql}"
        response = self.fetch(self.ticket("/v1/sql", sql=sql))
        if self.condition.can_fail and response.status == 422:
            return
        assert response.status == 200, (self, response)
        for row in response.json["rows"]:
            self.receive(str(row[0]), dict(zip(COLUMNS, row, strict=True)))
        assert self.received == self.expected(), self


class LiveRecords(Reader):
    path, query = RECORDS, "&live=sse&from=earliest"

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.url = self.ticket(self.path) + self.query
        self.connect(None)

    def connect(self, last_id):
        self.events = EventReader(self.server, self.url, {"Last-Event-ID": last_id} if last_id else {})
        assert self.events.status == 200, (self, self.events.response.read())
        self.events.last_id = last_id

    def step(self):
        name, data = self.events.next() or ("problem", {"retryable": True})
        self.check_text(json.dumps(data))
        if name == "problem":
            assert data["retryable"], (self, data)
            self.events.close()
            self.connect(self.events.last_id)
        elif name == "record":
            self.receive(data["key"], data["value"])
        return name, data

    def catch_up(self):
        while not self.received >= self.expected():
            self.step()

    def close(self):
        self.events.close()


class LiveRows(LiveRecords):
    path, query = ROWS, "&live=sse"

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.rows, self.is_ready = {}, False

    def catch_up(self):
        while not (self.is_ready and {version_of(row) for row in self.rows.values() if row} == self.expected()):
            name, data = self.step()
            if name == "snapshot":
                self.rows, self.is_ready = {}, False
            elif name == "ready":
                self.is_ready = True
            elif name == "record":
                self.rows[data["key"]] = data["value"]


class Subscriber(Reader):
    """Pulls from a filtered subscription, with a token that has no other scope."""

    def __init__(self, world, tenant, **fields):
        where = world.rng.choice(["tenant = '{}'", "tenant IN ('{}', 'unused')"]).format(tenant)
        super().__init__(world, tenant, Condition(where))
        name = f"{type(self).__name__.lower()}-{ACCOUNTS[tenant]}"
        self.path = f"/v1/subscriptions/{name}"
        response = self.server.request(
            "PUT", self.path, {"stream": "notes", "start": "earliest", "where": where, **fields})
        assert response.status == 201, response
        token = self.server.request("PUT", f"/v1/tokens/{name}", {"scopes": [f"subscriptions:consume:{name}"]})
        self.headers = bearer(token.json["secret"])

    def poll(self):
        response = self.server.request("POST", f"{self.path}:pull", {"wait": "20ms"}, self.headers)
        assert response.status == 200, (self, response)
        self.check_text(response.body.decode())
        for message in response.json["messages"]:
            self.receive(message["record"]["key"], message["record"]["value"])
        if ack_ids := [message["ack_id"] for message in response.json["messages"]]:
            assert self.server.request("POST", f"{self.path}:ack", {"ack": ack_ids}, self.headers).status == 200

    def catch_up(self):
        until(lambda: self.poll() or self.received >= self.expected(), repr(self))


class Webhook(Subscriber):
    def __init__(self, world, tenant):
        self.receiver, self.checked = world.receiver, 0
        self.suffix = f"/{ACCOUNTS[tenant]}"
        delivery = {"type": "webhook", "url": self.receiver.url + self.suffix, "secret": SECRET, "timeout": "60s"}
        super().__init__(world, tenant, delivery=delivery)

    def poll(self):
        for post in self.receiver.posts[self.checked:]:
            self.checked += 1
            if post.path.endswith(self.suffix):
                self.check_text(f"{post.headers} {post.body.decode()}")
                self.receive(post.key, post.json)


class SecuredServer(TokenServer, ConnectorServer):
    pass


class World:
    def __init__(self, server, database, receiver, rng):
        self.server, self.database, self.receiver, self.rng = server, database, receiver, rng
        self.readers = []

    def capture(self, config):
        self.server.create("notes", {"table": True, "shards": self.rng.choice([1, 3])})
        replication = {"method": "cdc", "slot": config["database"]}
        self.server.connect("source", "source-postgres", {**config, "follow": True, "replication": replication},
                            streams=[{"name": "notes", "stream": "notes"}])
        conditions = [condition for condition in CONDITIONS if not condition.can_fail]
        for tenant in TENANTS:
            self.readers += [kind(self, tenant, self.rng.choice(conditions)) for kind in (LiveRows, LiveRecords)]
            self.readers.append(Webhook(self, tenant))
        self.readers += [Subscriber(self, tenant) for tenant in TENANTS[:2] + self.rng.sample(TENANTS[2:], 2)]

    def wait_until_captured(self):
        """The first update can overtake the records of other shards in its batch, but the second one cannot."""

        def has_arrived():
            connector = self.server.connector("source")
            assert connector["state"] != "failed", connector
            if connector["state"] == "backoff":
                self.server.act("source", "restart")
            return title in self.server.get(f"{ROWS}/-1").body.decode()

        for _ in range(2):
            self.database.update(-1, title=(title := self.database.title()))
            until(has_arrived, lambda: self.server.log_lines("source")[-10:])
        self.database.reload()

    def check(self, pairs):
        """Lets all readers catch up, and reads once with a new ticket for each (tenant, condition) of `pairs`."""
        self.wait_until_captured()
        assert set(map(version_of, rows(self.server, "notes").values())) == set(map(version_of, self.database.current))
        for reader in self.readers:
            reader.catch_up()
        for tenant, condition in pairs:
            self.rng.choice([RowPages, RecordPages, Statement])(self, tenant, condition).catch_up()

    def pause_source(self):
        self.server.act("source", "pause")
        self.server.wait_for("source", "paused")
        self.database.change_rows(12)
        self.server.act("source", "resume")

    def kill_source(self):
        pid = self.server.wait_program("source-postgres")
        self.database.change_rows(6)
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
        self.database.change_rows(6)

    def erase_rows(self):
        """Erases one deleted row, and one that PostgreSQL still has and then updates without its large column."""
        deleted, kept = self.rng.sample(IDS, 2)
        self.database.delete(deleted)
        self.database.write(kept)
        self.wait_until_captured()
        body = {"keys": [str(deleted), str(kept)]}
        response = until(lambda: self.server.request("POST", "/v1/streams/notes:erase", body),
                         accept=lambda response: response.status != 503)
        assert response.status == 200, response
        erased = {version_of(row) for row in self.database.versions if row["id"] in (deleted, kept)}
        assert not erased & {version_of(record["value"] or {}) for record in self.server.read_all("notes")}
        self.database.update(kept, **self.database.owner())
        self.database.write(kept)

    def close(self):
        for reader in self.readers:
            reader.close()


@pytest.mark.parametrize("offset", range(6 if LONG else 1))
def test_tenants_receive_all_of_their_own_rows_and_no_others(postgres, tmp_path, offset):
    rng = random.Random(drawn_seed() + offset)
    server = SecuredServer(tmp_path / "server", (), [*AT_ONCE, "--webhook-allow", "127.0.0.1/32"], token=None)
    write_types(server.directory / "types")
    name = postgres.create_database()
    with postgres.connect(name) as connection, Receiver() as receiver, server, contextlib.closing(
            World(server, Database(connection, rng), receiver, rng)) as world:
        server.default_headers = bearer(server.request("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).json["secret"])
        world.capture(postgres.config(name))
        pairs = list(itertools.product(TENANTS, CONDITIONS))
        world.check([])
        disruptions = [world.pause_source, world.kill_source, world.erase_rows] * (4 if LONG else 1)
        for disruption in rng.sample(disruptions, len(disruptions)):
            print(disruption.__name__)
            world.database.change_rows(8)
            disruption()
            world.check(rng.sample(pairs, 5))
        # Every tenant has a row again, so that a condition that matches a similar ID cannot go unnoticed.
        for key, tenant in zip(rng.sample(IDS, len(TENANTS)), TENANTS, strict=True):
            world.database.write(key, tenant)
        world.check(pairs)

"""source-postgres advances its slot to the states that the host confirms, and drops the slot on `release`."""
import host
import postgres
import pytest
from millrace_connectors.protocol import ConnectorError
from millrace_connectors.source_postgres import release as release_module
from millrace_connectors.source_postgres.replication import parse_lsn
from postgres_replica import ITEM, Replica, config_error, table

from support.polling import until

SEGMENTS = "SELECT pg_logical_emit_message(false, 'filler', repeat('x', 17 << 20)), txid_current()"


@pytest.fixture
def source(server, database):
    with server.connect(database) as connection:
        connection.execute(f"{ITEM}; INSERT INTO item VALUES (1, 1)")
        yield connection
        for slot, in connection.execute("SELECT slot_name FROM pg_replication_slots WHERE database = %s", [database]):
            postgres.drop_slot(connection, slot)


def slot(source, column="confirmed_flush_lsn"):
    row = source.execute(f"SELECT {column}::text FROM pg_replication_slots WHERE slot_name = current_database()")
    return (row.fetchone() or [None])[0]


def release(replica):
    result = host.run("source-postgres", "release", config=replica.config, state=replica.state)
    [status] = result.all("CONNECTION_STATUS")
    assert result.code == 0
    return status.get("message", status["status"])


def test_the_slot_advances_exactly_to_each_confirmed_state(server, database, source):
    replica = Replica(server, database, fills=True, follow=True, follow_megabytes_max=1)
    with replica.confirming() as run:
        assert run.read_until(lambda: replica.completed)
        states = []
        for number in (2, 3):
            source.execute("INSERT INTO item VALUES (%s)", [number])
            assert run.read_until(lambda number=number: len(replica.table("item")) == number)
            states.append((len(run.positions), replica.state))
        assert parse_lsn(slot(source)) <= parse_lsn(run.positions[0])
        for count, _ in states:
            run.confirm(count)
            until(lambda: slot(source), accept=lambda lsn, count=count: lsn == run.positions[count - 1])

        # The captured table is idle while another database writes.
        end = parse_lsn(slot(source)) + (17 << 20)
        with server.connect("postgres") as other:
            other.execute(SEGMENTS)
        assert run.read_until(lambda: parse_lsn(run.positions[-1]) >= end)
        run.confirm()
        until(lambda: slot(source), accept=lambda lsn: lsn == run.positions[-1])
        run.process.stdin.close()
        assert not run.read_until(lambda: False) and run.process.wait() == 0
    replica.config["follow"] = False
    assert replica.sync().all("RECORD") == []
    replica.state = states[0][1]
    assert "restored from a backup" in config_error(replica)
    assert "beyond this source's position" in release(replica) and slot(source)
    replica.state = None
    replica.sync()
    assert replica.table("item") == table(source, "item")


def test_a_run_without_follow_frees_the_log_that_it_has_read(server, database, source):
    replica = Replica(server, database)
    replica.sync()
    source.execute(SEGMENTS)
    source.execute("CHECKPOINT")
    before = parse_lsn(slot(source, "restart_lsn"))
    with replica.confirming() as run:
        run.read_until(run.confirm)
        assert run.process.wait() == 0
    assert slot(source) == run.positions[-1] and parse_lsn(slot(source, "restart_lsn")) > before + (16 << 20)


def test_unconfirmed_states_do_not_delay_a_shutdown_of_the_server(server, database):
    replica = Replica(server, database, fills=True, follow=True)
    with server.connect(database) as source:
        source.execute(ITEM)
        with replica.confirming() as run:
            assert run.read_until(lambda: replica.completed)
            run.confirm()
            until(lambda: slot(source), accept=lambda lsn: lsn == run.positions[-1])
            source.execute("INSERT INTO item VALUES (1)")
            server.restart()
    assert release(replica) == "SUCCEEDED"


def test_release_drops_the_slot_only_when_no_client_uses_it(server, database, source, monkeypatch):
    replica = Replica(server, database, fills=True, follow=True)
    monkeypatch.setattr(release_module, "IN_USE_SECONDS", 0)
    with replica.confirming() as run:
        assert run.read_until(lambda: replica.completed)
        with pytest.raises(ConnectorError, match=rf"is reading it.*pg_drop_replication_slot\('{database}'\)"):
            release_module.release_slot(replica.config, replica.state)
    elsewhere = Replica(server, "postgres", replication=replica.config["replication"])
    assert release(elsewhere) == "SUCCEEDED" and slot(source)
    assert release(replica) == "SUCCEEDED" and not slot(source)
    assert release(replica) == "SUCCEEDED"


def test_release_names_the_statement_if_the_server_is_unreachable(server, database):
    with postgres.deaf_port() as port:
        assert f"pg_drop_replication_slot('{database}')" in release(Replica(server, database, port=port))
        assert release(Replica(server, database, port=port, replication={"method": "cursor"})) == "SUCCEEDED"

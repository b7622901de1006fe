"""Data directories that earlier releases wrote open whole, and go on."""

import pytest

from support.data_files import data, flip, tool
from support.stored import archives, sampled

ARCHIVES = archives(of_clusters=False)


def is_whole(server):
    """Both looks at its directory find nothing wrong."""
    verified, inspected = tool("verify", data(server)), tool("inspect", data(server))
    assert verified.returncode == 0 and "No corruption found.\n" in verified.stdout, verified
    assert inspected.returncode == 0 and "No corruption found. Run" in inspected.stdout, inspected


@pytest.mark.parametrize("archive", ARCHIVES)
def test_everything_is_there_and_goes_on(archive, stored):
    store = stored(archive)
    server = store.server()
    is_whole(server)
    server.start()
    store.lives_on(server)
    assert server.stop() == 0
    is_whole(server)


@pytest.mark.parametrize("archive", sampled(ARCHIVES, "2cacb39-whole", "d647a56-two-lines"))
def test_other_numbers_of_event_loops_serve_the_same(archive, stored):
    """Which lays all records anew; two wrote them."""
    store = stored(archive)
    server = store.server("--loops", "1").start()
    store.check(server)
    store.append(server)
    server.kill()
    server.arguments = ["--loops", "3"]
    server.start()
    store.check(server)
    store.take_rest(server)
    assert server.stop() == 0
    is_whole(server)


def test_damage_in_what_was_written_wrongly_is_still_damage(stored):
    """A byte that changed since then is no part of how it was written: the server refuses, and drops nothing."""
    store = stored("d647a56-two-lines")
    server = store.server()
    (log, place), = (
        (path, place) for path in data(server).glob("lanes/*/wal-*.log")
        if (place := path.read_bytes().find(b"a long first line")) >= 0)
    flip(log, place)
    with pytest.raises(RuntimeError, match="it ended with 1") as refused:
        server.start()
    group = place // 4096 * 4096
    assert f"{log.relative_to(data(server))} is corrupt at byte {group}:" in str(refused.value)
    verified = tool("verify", data(server))
    assert verified.returncode == 1 and "damage: " in verified.stdout, verified
    flip(log, place)
    server.start()
    store.check(server)

"""Prefix reads of many closed streams: their limit, the size of their cursors, and exact resumption."""

import concurrent.futures
import random

from support.backups import by_command
from support.backups import take as take_backup
from support.durable import CLOSE, JSON, Durable
from support.lifecycle import code
from support.multistream import View, close, delete, follow, take
from support.server import drawn_seed
from support.tokens import Tokens, bearer


def finish_jobs(server, numbers, draw):
    """Creates closed streams concurrently, between other streams, so that their incarnations are irregular."""
    def finish(number, gap):
        if gap:
            server.create(f"other.{number}", {"shards": gap})
        Durable(server, f"job.{number}", JSON).create(["first", number], CLOSE)

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        list(pool.map(finish, numbers, [draw.choice([0, 0, 0, 1, 5, 20]) for _ in numbers]))


def read_pages(server, query):
    events, cursor = [], ""
    while True:
        page = server.get(f"/v1/records?prefix=job.&limit=97&{cursor or query}").json
        events, cursor = events + page["events"], f"cursor={page['cursor']}"
        if page["up_to_date"]:
            return events, cursor


def test_a_reader_gets_each_of_many_jobs_once_wherever_it_disconnects(fresh):
    server, draw, view, cursor, closed = fresh().start(), random.Random(drawn_seed()), View(), None, 0
    server.create("job.slow")
    finish_jobs(server, range(520), draw)
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        writer = pool.submit(finish_jobs, server, range(520, 800), random.Random(draw.random()))
        while closed < 800:
            with follow(server, "prefix=job.", cursor) as reader:
                for _ in range(draw.randint(1, 400)):
                    if closed < 800:
                        view.apply(*(event := reader.next()))
                        closed += event[0] == "closed"
                cursor = reader.last_id
        writer.result()
    assert all(view.streams[f"job.{number}"]["shards"] == {0: ["first", number]} for number in range(800))
    for start, expected in (("tail", []), ("-1", list(range(800)))):
        events, last = read_pages(server, f"from={start}")
        assert sorted(event["value"] for event in events if "value" in event) == expected
        assert sum(event["event"] == "closed" for event in events) == 800 and len(last) < 200
    delete(server, "job.3")
    server.append("job.slow", "late")
    server.kill()
    with follow(server.start(), "prefix=job.", cursor) as reader:
        assert reader.take(1, "removed") == [{"stream": None, "count": 1}]
        assert take(reader, 1) == [("job.slow", "late")]
        delete(server, "job.4")
        assert take(reader, 1) == [("removed", "job.4")]
    assert read_pages(server, f"cursor={reader.last_id}")[0] == []


def test_up_to_500_finished_streams_are_identified_when_they_are_removed(fresh):
    server, draw = fresh().start(), random.Random(drawn_seed())
    finish_jobs(server, range(500), draw)
    events, cursor = read_pages(server, "from=earliest")
    assert len(cursor) < 500
    removed = draw.sample([event for event in events if event["event"] == "closed"], 20)
    for event in removed:
        delete(server, event["stream"])
    server.kill()
    assert sorted((event["event"], event["incarnation"]) for event in read_pages(server.start(), cursor)[0]) == sorted(
        ("removed", event["incarnation"]) for event in removed)


def test_wider_scopes_cannot_hide_streams_in_a_summary(fresh, tmp_path):
    server = fresh().start()
    finish_jobs(server, [2, *range(1000, 1600)], random.Random(1))
    tokens = Tokens(server.port, tmp_path)
    narrow, wide = (bearer(tokens.make(f"t{digit}", [f"streams:read:job.{digit}*"])) for digit in ("1", ""))
    path = "/v1/records?prefix=job.&limit=10000"
    path += "&cursor=" + server.get(path, headers=narrow).json["cursor"]
    assert server.get(path, headers=narrow).json["events"] == []
    assert code(server.get(path, headers=wide)) == (400, "bad_cursor")


def test_a_restore_reopens_a_finished_stream(fresh, tmp_path):
    server = fresh().start()
    server.append("job.done", 1, CLOSE, query="?create=true")
    server.append("job.open", "kept", query="?create=true")
    take_backup(server, tmp_path / "backup.tar")
    server.append("job.open", "lost", CLOSE)
    _, cursor = read_pages(server, "from=earliest")
    server = by_command(fresh, tmp_path / "backup.tar").start()
    server.append("job.open", "new")
    close(server, "job.open")
    events, cursor = read_pages(server, cursor)
    assert [event.get("value", event["event"]) for event in events] == ["restored", "new", "closed"]
    assert read_pages(server, cursor)[0] == []

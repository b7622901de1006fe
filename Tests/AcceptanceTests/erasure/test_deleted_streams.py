"""The status of an erasure outlives its stream, and reports the parts that were deleted."""

import datetime
import re

import pytest

from support.backups import take
from support.cli import Cli
from support.consumers import subscribe
from support.data_files import data, tool
from support.erased_stream import AT_ONCE, ErasedStream, leave_copies_in_deleted_resources
from support.monitoring import conforming
from support.polling import until
from support.query_api import create, wait_for


def delete(stream):
    assert stream.server.request("DELETE", f"{stream.path}?force=true").status == 204


def expire(stream):
    soon = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=2)
    stream.call("PATCH", "", {"expires_at": soon.strftime("%Y-%m-%dT%H:%M:%SZ")})
    until(lambda: stream.server.get(stream.path).status == 404)


def cascade(stream):
    return stream.call("POST", ":erase", {"key": "ada", "cascade": True})["erasure"]["id"]


def final_status(stream, erasure):
    return until(lambda: stream.status(erasure), accept=lambda status: status["state"] != "removing")


def with_dead_letters(server):
    people, dead = ErasedStream(server), ErasedStream(server, "dead")
    for stream in (people, dead):
        stream.append("ada", "bob")
    subscribe(server, "worker", "people", dead_letter={"stream": "dead"})
    return people, dead


def restart(server, *flags):
    server.kill()
    server.arguments += flags
    server.start()


def test_a_completed_erasure_stays_listed_for_the_age_of_the_erasure_list(fresh):
    server = fresh(*AT_ONCE).start()
    stream = ErasedStream(server)
    stream.append("ada")
    erasure = stream.erase("ada")
    stream.wait_done(erasure)
    expected = stream.status(erasure) | {"stream_deleted": True}
    delete(stream)
    assert conforming(stream.call("GET", "/erasures"), "/v1/streams/{stream}/erasures")["items"] == [expected]
    assert server.get(f"{stream.path}/erasures/1").json["code"] == "erasure_not_found"
    assert server.get("/v1/streams/other/erasures").json["code"] == "stream_not_found"
    assert ErasedStream(server).status(erasure) == expected
    restart(server, "--erasure-list-age", "1s")
    until(lambda: stream.call("GET", "/erasures")["items"] == [])


@pytest.mark.parametrize("remove", [delete, expire])
def test_a_cascade_ends_only_after_its_other_parts(fresh, tmp_path, remove):
    server = fresh().start()
    people, _ = with_dead_letters(server)
    erasure = people.call("POST", ":erase", {"key": "ada", "cascade": True})["erasure"]["id"]
    remove(people)
    status = until(lambda: people.status(erasure), accept=lambda status: "stream_deleted" in status)
    assert status["state"] == "removing" and "stream dead" in str(status["waiting_for"])
    restart(server, *AT_ONCE)
    people.wait_blocked(erasure, "Delete the subscription")
    assert server.request("DELETE", "/v1/subscriptions/worker").status == 204
    Cli(tmp_path, server).run("streams", "erasures", "people", "--wait", code=1)
    output = Cli(tmp_path, server).run("streams", "erasures", "people").output
    assert erasure in output and "incomplete" in output and "deleted before" in output


def test_a_cascade_reports_a_deleted_part_and_that_it_can_no_longer_be_repeated(fresh):
    server = fresh().start()
    people, dead = with_dead_letters(server)
    first = people.call("POST", ":erase", {"key": "ada", "cascade": True})["erasure"]["id"]
    # The stream reaches its limit of pending keys.
    for part in range(11):
        dead.erase(*(f"{part}-{number}" for number in range(909)))
    second = server.request("POST", f"{people.path}:erase", {"key": "bob", "cascade": True}).json["erasure"]
    assert "warning" not in people.status(first)
    delete(dead)
    assert "deleted before" in people.status(first)["warning"]
    delete(people)
    status = people.status(second)
    assert status["state"] == "incomplete" and "erase the keys in each" in status["waiting_for"][0]


@pytest.mark.parametrize("is_replayed", [False, True])
@pytest.mark.parametrize("part", ["streams/dead?force=true", "subscriptions/worker", "queries/copy", "views/total"])
def test_a_cascade_is_incomplete_if_any_unfinished_part_is_deleted(fresh, tmp_path, part, is_replayed):
    server = fresh().start()
    people, _ = with_dead_letters(server)
    create(server, "queries", "copy", "SELECT _key AS k FROM people", into="out")
    create(server, "views", "total", "SELECT count(*) AS n FROM people")
    take(server, tmp_path / "backup.tar")
    erasure = cascade(people)
    if is_replayed:
        assert tool("erasures", "export", tmp_path / "list.json", "--url", server.url).returncode == 0
        server = people.server = fresh()
        flags = ["--data", data(server), "--erasure-list", tmp_path / "list.json"]
        assert tool("restore", tmp_path / "backup.tar", *flags).returncode == 0
        server.start()
    assert "warning" not in people.status(erasure)
    assert server.request("DELETE", f"/v1/{part}").status == 204
    assert "deleted before" in people.status(erasure)["warning"]
    restart(server, *AT_ONCE)
    assert final_status(people, erasure)["state"] == "incomplete"
    people.wait_done(cascade(people))


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_cascade_removes_the_bytes_of_resources_that_were_deleted_before(fresh, is_restarted):
    server = fresh("--loops", "4", *(() if is_restarted else AT_ONCE)).start()
    people = ErasedStream(server)
    leave_copies_in_deleted_resources(people, "ada")
    erasure = people.erase("ada", cascade=True)
    if is_restarted:
        assert "deleted resources" in str(people.status(erasure)["waiting_for"])
        assert "deleted resources" not in str(people.status(people.erase("eve"))["waiting_for"])
        until(lambda: b"millrace_erasure_pending_sweeps 1" in server.get("/metrics").body)
        restart(server, *AT_ONCE)
    people.wait_done(erasure)
    assert people.traces() == []
    people.check()


@pytest.mark.parametrize("deleted", [None, "streams/dead", "streams/fork", "views/counts"])
def test_a_restore_reports_a_resource_that_the_cascade_did_not_reach(fresh, tmp_path, deleted):
    server, restored = fresh().start(), fresh(*AT_ONCE)
    people, _ = with_dead_letters(server)
    create(server, "views", "counts", "SELECT count(*) AS n FROM people GROUP BY _key")
    assert server.request("PUT", "/v1/stream/fork", None, {"Stream-Forked-From": "/v1/stream/people"}).status == 201
    take(server, tmp_path / "backup.tar")
    if deleted:
        assert server.request("DELETE", f"/v1/{deleted}?force=true").status == 204
    erasure = cascade(people)
    assert tool("erasures", "export", tmp_path / "list.json", "--url", server.url).returncode == 0
    done = tool("restore", tmp_path / "backup.tar", "--data", data(restored), "--erasure-list", tmp_path / "list.json")
    assert done.returncode == 0, done
    named = re.findall(r"Erased keys can still be in [^:]*: (?:view )?([^.]*)\.", done.stdout + done.stderr)
    assert named == ([deleted.partition("/")[2]] if deleted else [])
    people.server = restored.start()
    people.wait_done(erasure)
    restart(restored)
    assert ("A restore repeated" in people.status(erasure).get("warning", "")) == bool(deleted)
    delete(people)
    assert ("A restore repeated" in people.status(erasure).get("warning", "")) == bool(deleted)


@pytest.mark.parametrize(("flags", "before", "after"), [(AT_ONCE, "done", "done"), ((), "removing", "incomplete")])
def test_the_erasure_of_a_row_outlives_its_view(fresh, flags, before, after):
    server = fresh(*flags).start()
    ErasedStream(server).append("ada")
    create(server, "views", "counts", "SELECT count(*) AS n FROM people GROUP BY _key")
    erasure = server.request("POST", "/v1/views/counts:erase", {"key": "ada"}).json["erasure"]["id"]
    path = f"/v1/views/counts/erasures/{erasure}"
    wait_for(server, path, lambda status: status["state"] == before)
    assert server.request("DELETE", "/v1/views/counts").status == 204
    restart(server)
    status = conforming(server.get(path).json, "/v1/views/{view}/erasures/{erasure}")
    assert (status["state"], status["stream_deleted"]) == (after, True)
    assert server.get("/v1/views/counts/erasures/1").json["code"] == "view_not_found"

"""A restore repeats the later erasures in the state of tables, views and queries, and keeps their other rows."""

import pytest

from support.backups import take
from support.bucket_restore import erase
from support.data_files import data, tool
from support.erased_stream import AT_ONCE, file_contents
from support.polling import until
from support.query_api import append, change, create, rows, wait_for, wait_for_records

LIST = "/v1/erasure-list"


def restored(fresh, server, directory, is_at_once, *, before_apply=lambda server: None):
    """Restores the backup, and applies the server's list. Returns the new server and the output of the command."""
    assert tool("erasures", "export", directory / "list.json", "--url", server.url).returncode == 0
    server = fresh(*AT_ONCE)
    flags = ["--erasure-list", directory / "list.json"] if is_at_once else []
    done = tool("restore", directory / "backup.tar", "--data", data(server), *flags)
    assert done.returncode == 0, done
    server.start()
    if not is_at_once:
        before_apply(server)
        done = tool("erasures", "apply", directory / "list.json", "--url", server.url)
        assert done.returncode == 0, done
    return server, done.stdout + done.stderr


def stored_rows(server, view):
    """Does not wait for the view to catch up."""
    return {item["key"]: item["value"] for item in server.get(f"/v1/views/{view}/rows?fresh=false").json["items"]}


def wait_until_gone(server, text):
    until(lambda: not [name for name, content in file_contents(data(server)) if text in content], interval=0.5)


@pytest.mark.parametrize("is_at_once", [True, False])
def test_erased_rows_of_a_table_and_a_view_do_not_come_back(fresh, tmp_path, is_at_once):
    server = fresh().start()
    server.create("users", {"table": True})
    server.create("events")
    create(server, "views", "counts", "SELECT count(*) AS n FROM events GROUP BY mail")
    change(server, "users", [("ada", {"city": "secret-city"}), ("bob", {"city": "Rome"})])
    append(server, "events", [{"mail": mail} for mail in ("ada", "bob", "eve")])
    assert len(rows(server, "counts")) == 3
    wait_for(server, "/v1/streams/users/table", lambda table: table["rows"] in (2, "2"))
    take(server, tmp_path / "backup.tar")
    change(server, "users", [("ada", None)])
    erase(server, "users", "ada")
    assert server.request("POST", "/v1/views/counts:erase", {"key": "ada"}).status == 200
    expected = {"bob": {"n": 1}, "eve": {"n": 1}}

    def erase_another_row(server):
        assert server.request("POST", "/v1/views/counts:erase", {"key": "eve"}).status == 200
        del expected["eve"]

    server, output = restored(fresh, server, tmp_path, is_at_once, before_apply=erase_another_row)
    assert "arning: Erased keys" not in output and stored_rows(server, "counts") == expected
    assert list(stored_rows(server, "users")) == ["bob"]
    server.kill()
    assert rows(server.start(), "counts") == expected
    wait_until_gone(server, b"secret-city")


@pytest.mark.parametrize("is_at_once", [True, False])
def test_a_cascade_is_repeated_and_later_records_of_its_key_are_kept(fresh, tmp_path, is_at_once):
    server = fresh().start()
    server.create("events", {"shards": 2})
    create(server, "views", "latest", "SELECT count(*) AS n, max(tag) AS tag FROM events GROUP BY _key")
    create(server, "queries", "copy", "SELECT _key AS k FROM events", into="out", key="k")
    append(server, "events", [{"k": "ada", "tag": "secret-tag"}, {"k": "bob", "tag": "b"}], key="k")
    assert len(rows(server, "latest")) == 2
    wait_for_records(server, "out", 2)
    take(server, tmp_path / "backup.tar")
    assert server.request("POST", "/v1/streams/events:erase", {"key": "ada", "cascade": True}).status == 200
    assert {"stream", "view", "query"} <= {entry["type"] for entry in server.get(LIST).json["erasures"]}
    expected = {"bob": {"n": 1, "tag": "b"}}

    def append_again(server):
        append(server, "events", [{"k": "ada", "tag": "a"}], key="k")
        assert rows(server, "latest")["ada"]["n"] == 2
        expected["ada"] = {"n": 1, "tag": "a"}

    server, output = restored(fresh, server, tmp_path, is_at_once, before_apply=append_again)
    assert "streams erase" not in output and stored_rows(server, "latest") == expected
    wait_until_gone(server, b"secret-tag")


@pytest.mark.parametrize("is_table", [False, True])
def test_later_records_that_were_trimmed_before_the_retraction_are_reported(fresh, tmp_path, is_table):
    server = fresh().start()
    server.create("events", {"table": True} if is_table else {})
    create(server, "views", "counts", "SELECT count(*) AS n FROM events GROUP BY _key")
    create(server, "queries", "stateless", "SELECT k FROM events", into="out")
    append(server, "events", [{"k": "ada"}, {"k": "bob"}], key="k")
    assert len(rows(server, "counts")) == 2
    take(server, tmp_path / "backup.tar")
    assert server.request("POST", "/v1/streams/events:erase", {"key": "ada", "cascade": True}).status == 200

    def append_and_trim(server):
        append(server, "events", [{"k": "ada"}], key="k")
        rows(server, "counts")
        wait_for(server, "/v1/queries/stateless", lambda status: status["lag"] == "0")
        assert server.request("POST", "/v1/streams/events:trim", {"before": "tail"}).status == 200

    def losses():
        problems = server.get("/v1/problems").json["items"]
        return sorted(one["resource"]["name"] for one in problems if one["kind"] == "records_missed")

    server, _ = restored(fresh, server, tmp_path, False, before_apply=append_and_trim)
    server.kill()
    server.start()
    expected = ["counts", "events"] if is_table else ["counts"]
    for name in until(losses, accept=lambda names: names == expected):
        assert tool("problems", "--dismiss", name, "--url", server.url).returncode == 0
    assert losses() == [] and rows(server, "counts") == {"bob": {"n": 1}}

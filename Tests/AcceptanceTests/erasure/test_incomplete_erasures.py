"""An erasure that leaves a known copy ends as `incomplete`, until the copy is erased, deleted or dismissed."""

import pytest

from support.cli import Cli
from support.erased_stream import AT_ONCE
from support.monitoring import conforming, kinds, problems
from support.polling import until
from support.query_api import append, create, rows, wait_for
from support.server import Server
from support.tokens import bearer

LATEST = "SELECT * FROM {} GROUP BY _key"
TOTALS = "SELECT city, count(*) AS n FROM {} GROUP BY city"


@pytest.fixture(scope="module")
def server():
    with Server(arguments=AT_ONCE) as running:
        yield running


def prepare(server, stream, sql):
    """Creates a stream with two keys, and the view STREAM.view."""
    server.create(stream)
    append(server, stream, [{"who": who, "city": "Oslo"} for who in ("ann", "bob")], key="who")
    create(server, "views", f"{stream}.view", sql.format(f'"{stream}"'))
    assert rows(server, f"{stream}.view")


def erase(server, stream, key, **fields):
    """Returns the path of the erasure."""
    response = server.request("POST", f"/v1/streams/{stream}:erase", {"key": key, **fields})
    assert response.status == 200, response
    return f"/v1/streams/{stream}/erasures/{response.json['erasure']['id']}"


def outcome(server, erasure):
    """Returns the final state, and the names of the copies."""
    document = wait_for(server, erasure, lambda document: document["state"] != "removing")
    conforming(document, "/v1/streams/{stream}/erasures/{erasure}")
    return document["state"], [copy["name"] for copy in document.get("copies", [])]


def wait_for_problem(server, stream, is_listed):
    until(lambda: (("erasure_incomplete", stream) in kinds(problems(server))) == is_listed, interval=0.1)


def test_repeating_an_erasure_with_the_cascade_completes_it(server, name):
    prepare(server, name, LATEST)
    erasure = erase(server, name, "ann", cascade=False)
    assert server.get(erasure).json["copies"] == [{"type": "view", "name": f"{name}.view"}]
    assert outcome(server, erasure) == ("incomplete", [f"{name}.view"])
    wait_for_problem(server, name, True)
    assert outcome(server, erase(server, name, "bob")) == ("done", [])
    assert (outcome(server, erasure)[0], list(rows(server, f"{name}.view"))) == ("incomplete", ["ann"])

    assert outcome(server, erase(server, name, "ann")) == ("done", [])
    assert (outcome(server, erasure), rows(server, f"{name}.view")) == (("done", []), {})
    wait_for_problem(server, name, False)


def test_shared_totals_remain_a_copy_until_their_view_is_deleted(server, name):
    prepare(server, name, TOTALS)
    erasures = [erase(server, name, "ann") for _ in range(2)]
    assert [outcome(server, erasure) for erasure in erasures] == [("incomplete", [f"{name}.view"])] * 2
    wait_for_problem(server, name, True)
    assert server.request("DELETE", f"/v1/views/{name}.view").status == 204
    for erasure in erasures:
        wait_for(server, erasure, lambda document: document["state"] == "done" and not document.get("copies"))
    wait_for_problem(server, name, False)


def test_copies_survive_a_crash_until_they_are_dismissed(fresh, tmp_path):
    server = fresh(*AT_ONCE).start()
    prepare(server, "events", LATEST)
    cli = Cli(tmp_path, server)
    first, second = (erase(server, "events", key, cascade=False) for key in ("ann", "bob"))
    waited = cli.run("streams", "erase", "events", "--key", "cy", "--no-cascade", "--wait", code=None)
    assert waited.code != 0 and "events.view" in waited.output + waited.error, waited
    server.kill()
    server.start()
    assert [outcome(server, erasure) for erasure in (first, second)] == [("incomplete", ["events.view"])] * 2

    dismiss = f"/v1/streams/events/erasures:dismiss?erasure={first.rpartition('/')[2]}"
    assert server.request("POST", dismiss).status == 204
    assert [outcome(server, erasure)[0] for erasure in (first, second)] == ["done", "incomplete"]
    wait_for_problem(server, "events", True)
    cli.run("streams", "erasures", "events", "--dismiss", "all")
    cli.run("streams", "erasures", "events", "--wait")
    assert outcome(server, second) == ("done", [])
    wait_for_problem(server, "events", False)
    assert sorted(rows(server, "events.view")) == ["ann", "bob"]


def test_a_token_without_scopes_for_a_view_can_neither_cascade_nor_learn_its_name(fresh):
    server = fresh(*AT_ONCE).start()
    prepare(server, "events", LATEST)
    root = bearer(server.request("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).json["secret"])
    eraser, manager = (
        bearer(server.request("PUT", f"/v1/tokens/{verb}", {"scopes": [f"streams:{verb}:events"]}, root).json["secret"])
        for verb in ("erase", "manage"))
    assert server.request("POST", "/v1/streams/events:erase", {"key": "ann"}, eraser).status == 403
    assert len(server.get("/v1/streams/events/records", headers=root).json["records"]) == 2

    response = server.request("POST", "/v1/streams/events:erase", {"key": "ann", "cascade": False}, eraser)
    assert response.json["erasure"]["copies"] == [{"type": "view"}]
    for path in ("/v1/streams/events/erasures", "/v1/problems"):
        assert b"events.view" not in response.body + server.get(path, headers=eraser).body
    assert [server.request("POST", "/v1/streams/events/erasures:dismiss", headers=token).status
            for token in (manager, eraser)] == [403, 204]

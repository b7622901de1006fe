"""An inbox accepts events up to the body limit, and reports the first correctly signed event that it rejects."""

import json

from ageing.clock import HOUR, FastClock
from support.inboxes import Inbox, github_headers, reason
from support.monitoring import problems, wait_for_kinds
from support.responses import problem


def event(size):
    return json.dumps({"text": "x" * (size - len('{"text": ""}'))})


def test_an_event_of_25_mib_is_stored_whatever_the_record_limit(fresh):
    server = fresh("--record-bytes-max", "1KiB").start()
    inbox, body = Inbox(server, "pushes", "github"), event(25 << 20)
    assert inbox.github(body, "largest").json["duplicate"] is False
    assert str(25 << 20) in problem(inbox.github(body + " ", "excess"), 413, "body_too_large")["detail"]
    problem(server.append("pushes", event(2000), raw=True), 413, "record_too_large")
    server.kill()
    server.start()
    assert inbox.github(body, "largest").json["duplicate"] is True
    assert [record["value"] for record in inbox.records()] == [json.loads(body)]
    assert server.request("PATCH", inbox.path, {"limits": {"body_bytes": "2KiB"}}).status == 200
    assert inbox.github(event(2048), "fits").status == 200
    assert "limits.body_bytes" in problem(inbox.github(event(2049), "lowered"), 413, "body_too_large")["detail"]


def test_one_rejected_event_is_a_problem_until_it_is_accepted_or_a_day_has_passed(fresh, tmp_path):
    clock = FastClock(tmp_path)
    server = fresh(environment=clock.environment).start()
    inboxes = {name: Inbox(server, name, "github") for name in ("forged", "repeated", "forgotten")}

    def check(*names):
        wait_for_kinds(lambda: problems(server), {("inbox_rejecting", name) for name in names})

    def leap(seconds):
        clock.wait_until_idle([server.process.pid])
        clock.leap(seconds)

    assert reason(inboxes["forged"].post("[1]", github_headers("wrong", "[1]", "a"))) == "invalid_signature"
    for name in "repeated", "forgotten":
        assert server.request("DELETE", f"/v1/streams/{name}").status == 204
        assert inboxes[name].github("[1]", "a").json["code"] == "stream_not_found"
        server.create(name)
        assert inboxes[name].github("[2]", "b").status == 200
    leap(23 * HOUR)
    check("repeated", "forgotten")
    assert inboxes["repeated"].github("[1]", "a").status == 200
    check("forgotten")
    leap(2 * HOUR)
    check()

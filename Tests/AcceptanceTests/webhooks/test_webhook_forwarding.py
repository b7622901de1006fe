"""A webhook forwards the body and headers that an inbox stored, so the provider's signature stays valid."""

import pytest

from support.inboxes import FORM, JSON, Inbox, github_headers
from support.receiver import Hook

FORWARDED = ["X-GitHub-Event", "x-github-delivery", "x-hub-signature-256"]


@pytest.fixture
def hook(fresh):
    hook = Hook(fresh("--webhook-allow", "127.0.0.0/8").start(), "pushes", forward_headers=FORWARDED)
    yield hook
    hook.receiver.stop()


def test_a_github_handler_verifies_the_forwarded_request(hook):
    inbox = Inbox(hook.server, "pushes", "github", raw=True, headers=[*FORWARDED, "x-private"])
    hook.server.kill()
    hook.server.start()
    requests = [(' {\r\n "ref" : "zoë", "n": 1.0 }\n', JSON), ("payload=%7B%7D", FORM)]
    for number, (body, media_type) in enumerate(requests):
        assert inbox.github(body, f"d{number}", {**media_type, "X-Private": "1"}).status == 200
        post = hook.receiver.wait_accepted(number + 1)[number]
        expected = {**github_headers(inbox.secret, body, f"d{number}"), **media_type}
        assert {name: post.headers.get(name.lower()) for name in expected} == expected
        assert post.body == body.encode() and "x-private" not in post.headers
    assert hook.receiver.unsigned == []


def test_invalid_forwarded_headers_change_nothing(hook):
    changes = [{"forward_headers": names} for names in (["host"], ["Content-Length"], ["webhook-id"], ["a b"], "x-a")]
    for change in [*changes, {"format": "batch"}]:
        response = hook.server.request("PATCH", hook.path, {"delivery": change})
        assert response.status in (400, 422) and "forward_headers" in str(response.json), response
    assert hook.server.get(hook.path).json["delivery"]["forward_headers"] == [name.lower() for name in FORWARDED]

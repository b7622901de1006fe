"""The guides' webhook recipes. Mocks of the chat services enforce their documented formats."""

import html
import pathlib
import random
import re

import flask
import millrace
import pytest

from support.receiver import SECRET
from support.server import drawn_seed

GUIDE = pathlib.Path(__file__).parents[3] / "docs/guides/webhooks.md"
FRAGMENTS = ['"', "\\", "\n", "\x01", "<!channel>", "<@U1>", "<https://a.example|b>", "&amp;", "@everyone", "```",
             "[a](https://a.example)", "😀", '"},{"', "%s", "é"]


def slack(body):
    assert body["mrkdwn"] is False and 0 < len(body["text"]) <= 40_000
    assert not re.search(r"[<>]|&(?!amp;|lt;|gt;)", body["text"])
    return html.unescape(body["text"])


def discord(body):
    assert body["allowed_mentions"] == {"parse": []}
    assert len(body["content"].encode("utf-16-le")) <= 2 * 2000
    return re.fullmatch(r"```\n([^`]+)```", body["content"])[1]


def teams(body):
    [attachment] = body["attachments"]
    assert body["type"] == "message" and attachment["contentType"] == "application/vnd.microsoft.card.adaptive"
    card = attachment["content"]
    assert (card["type"], card["version"], card["body"][0]["type"]) == ("AdaptiveCard", "1.2", "RichTextBlock")
    [run] = card["body"][0]["inlines"]
    assert run["type"] == "TextRun"
    return run["text"]


@pytest.mark.parametrize(("service", "read", "length"), [("Slack", slack, 3000), ("Discord", discord, 990),
                                                         ("Teams", teams, 4000)])
def test_a_recipe_delivers_any_text_and_the_test_event(hook, service, read, length):
    def respond(post):
        try:
            assert post.headers["content-type"] == "application/json" and len(post.body) <= 28_000
            read(post.json)
        except (AssertionError, LookupError, TypeError):
            return 400
        return 200

    recipe = re.search(rf"\*\*{service}\*\*.*?```sql\n(.*?)\n```", GUIDE.read_text(), re.S)[1]
    one = hook(respond)
    changed = one.server.request("PATCH", one.path, {"select": recipe, "where": "id >= 0"})
    assert changed.status == 200, changed
    attempt = one.post(":test")
    assert attempt["status"] == "succeeded", one.receiver.posts[0].body
    assert one.server.get(f"{one.path}/attempts/{attempt['id']}/request").json["body"] == (
        one.receiver.posts[0].body.decode())
    assert one.post(f"/attempts/{attempt['id']}:resend")["status"] == "succeeded"

    chance = random.Random(drawn_seed())
    notes = ["".join(chance.choices(FRAGMENTS, k=chance.randrange(12))) for _ in range(20)]
    notes += ["😀" * 9000, "\x01" * 9000, "&" * 9000]
    one.append_keyed([("k", {"id": index, "note": note}) for index, note in enumerate(notes)])
    posts = one.receiver.wait_accepted(2 + len(notes))[2:]
    expected = [f"Order {index}: {note}"[:length] for index, note in enumerate(notes)]
    if service == "Discord":
        expected = [text.replace("`", "'") for text in expected]
    assert [read(post.json) for post in posts] == expected
    assert not one.receiver.unsigned


def test_a_select_that_fails_for_the_test_event_is_reported(hook):
    one = hook()
    assert one.server.request("PATCH", one.path, {"select": "json(subscription) AS a"}).status == 200
    assert "test event" in one.post(":test", status=400)["detail"]
    assert not one.receiver.posts


def test_the_flask_receiver_of_the_python_guide_verifies_deliveries(hook):
    recipe = re.search(r"```python\n(@app.*?)```", GUIDE.with_name("python.md").read_text(), re.S)[1]
    app = flask.Flask(__name__)
    exec(recipe, {"app": app, "flask": flask, "millrace": millrace, "secret": SECRET})
    one = hook()
    one.append_keyed([("eve", {"to": "eve"})])
    post = one.receiver.wait_accepted(1)[0]
    for body, status in [(post.body, 204), (post.body.upper(), 401)]:
        assert app.test_client().post("/", headers=dict(post.headers), data=body).status_code == status

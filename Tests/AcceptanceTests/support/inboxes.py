"""Creates inboxes, and signs requests as webhook providers do."""

import datetime
import hmac
import time

from standardwebhooks.webhooks import Webhook

from support.receiver import SECRET

JSON = {"Content-Type": "application/json"}
FORM = {"Content-Type": "application/x-www-form-urlencoded"}


class Inbox:
    """A stream and an inbox of the same name."""

    def __init__(self, server, name, scheme, shards=1, **fields):
        self.server, self.name, self.path = server, name, f"/v1/inboxes/{name}"
        server.create(name, {"shards": shards})
        created = server.request("PUT", self.path, {"stream": name, "scheme": scheme, **fields})
        assert created.status == 201, created
        self.secret, self.url = created.json.get("secret", fields.get("secret")), created.json["path"]

    def post(self, body, headers=()):
        return self.server.request("POST", self.url, body, {**JSON, **dict(headers)})

    def github(self, body, delivery, headers=()):
        return self.post(body, {**github_headers(self.secret, body, delivery), **dict(headers)})

    def records(self):
        return self.server.read_all(self.name)

    def report(self):
        return self.server.get(f"{self.path}/rejections").json


def github_headers(secret, body, delivery):
    signature = hmac.new(secret.encode(), body.encode(), "sha256").hexdigest()
    return {"X-Hub-Signature-256": f"sha256={signature}", "X-GitHub-Delivery": delivery, "X-GitHub-Event": "push"}


def standard_headers(body, delivery, secret=SECRET, age=0, signer=Webhook, prefix="webhook"):
    now = int(time.time()) - age
    signature = signer(secret).sign(delivery, datetime.datetime.fromtimestamp(now, datetime.UTC), body)
    return {f"{prefix}-id": delivery, f"{prefix}-timestamp": str(now), f"{prefix}-signature": signature}


def reason(response):
    assert (response.status, response.json["code"]) == (401, "invalid_signature"), response
    return response.json["reason"]

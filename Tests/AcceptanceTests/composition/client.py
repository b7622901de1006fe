"""HTTP requests with a token, and waiting for conditions."""

import functools
import http.client
import json
import os

from support import polling
from support.server import PATIENCE, Answer

WAIT_SECONDS = float(os.environ.get("COMPOSITION_PATIENCE", PATIENCE))
POLL_SECONDS = 0.15
CONNECTION_ERRORS = (OSError, http.client.HTTPException)


wait_until = functools.partial(polling.until, seconds=WAIT_SECONDS, interval=POLL_SECONDS)


class Client:
    def __init__(self, deployment, secret=None):
        self.deployment, self.secret = deployment, secret

    def send(self, method, path, body=None, headers=None, port=None):
        """Sends one request. If the connection fails, the result has the status 0 and the outcome is unknown."""
        headers = {"Content-Type": "application/json", **(headers or {})} if body is not None else {}
        if self.secret:
            headers["Authorization"] = f"Bearer {self.secret}"
        connection = http.client.HTTPConnection("127.0.0.1", port or self.deployment.port, timeout=WAIT_SECONDS)
        try:
            connection.request(method, path, json.dumps(body) if isinstance(body, dict) else body, headers)
            response = connection.getresponse()
            return Answer(response.status, response.getheaders(), response.read())
        except CONNECTION_ERRORS as error:
            return Answer(0, [], repr(error).encode())
        finally:
            connection.close()

    def call(self, method, path, body=None, expect=(200, 201, 204), headers=None):
        """Sends an idempotent request, and retries it while the deployment is starting or failing over."""
        responses = []

        def is_final():
            responses.append(self.send(method, path, body, headers))
            return not self.deployment.is_transient(responses[-1])

        wait_until(is_final, lambda: f"{method} {path}, which returns {responses[-1]}")
        assert responses[-1].status in expect, f"{method} {path} returned {responses[-1]}"
        return responses[-1]

    def expect_force_required(self, method, path, body=None):
        response = self.call(method, path, body, expect=(409,))
        assert response.json["code"] == "force_required", f"{method} {path} returned {response}"

    def call_or_force(self, method, path, body=None, expect=(200,)):
        """Adds `force=true` if the server requires it. Returns the response, and whether the request was forced."""
        response = self.call(method, path, body, (*expect, 409))
        if response.status != 409:
            return response, False
        assert response.json["code"] == "force_required", f"{method} {path} returned {response}"
        return self.call(method, f"{path}{'&' if '?' in path else '?'}force=true", body, expect), True

    def get(self, path):
        return self.call("GET", path).json

    def read(self, stream_path, cursor=None):
        """Returns the records from the cursor or the start to the tail, and the cursor that follows them."""
        records = []
        while True:
            page = self.get(f"{stream_path}/records" + (f"?cursor={cursor}" if cursor else ""))
            records += page["records"]
            cursor = page["cursor"]
            if page["up_to_date"]:
                return records, cursor

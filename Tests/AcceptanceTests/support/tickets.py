"""A client that reads a ticket URL as a browser does."""

import http.client


class Page:
    """Connects like an EventSource: without a token, and with `Last-Event-ID` when it reconnects."""

    def __init__(self, port, url, last=None):
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
        self.connection.request("GET", url, headers={"Last-Event-ID": last} if last else {})
        self.answer = self.connection.getresponse()
        self.status, self.id = self.answer.status, None
        while self.status == 200 and self.id is None:
            line = self.answer.readline().decode()
            assert line, "the response ended before the first event ID"
            if line.startswith("id: "):
                self.id = line[4:].strip()

    def rest(self):
        return self.answer.read().decode()

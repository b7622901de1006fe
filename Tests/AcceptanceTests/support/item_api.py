"""A small web service with pages and a cursor by time, which can fail for a while, and the manifest to read it by.

The manifest is for source-declarative-manifest. It asks day by day and gives a STATE after each day.
"""

import datetime
import http.server
import json
import threading
import time
import urllib.parse

DAILY = 100
PAGE = 60
# So long it takes for a page.
PAUSE = 0.1
EPOCH = datetime.datetime(2026, 1, 1, tzinfo=datetime.timezone.utc)
FORMAT = "%Y-%m-%dT%H:%M:%SZ"
TOKEN = "let-me-in-8d1f0a"


def time_of(number):
    return EPOCH + number * datetime.timedelta(days=1) / DAILY


class ItemAPI:
    """`GET /items?since=&until=&page=` of `count` items, for whoever has the token."""

    def __init__(self, count):
        self.count = count
        self.failing = False
        """How far it was read; `_changed` tells of it."""
        self.reached = 0
        self._changed = threading.Condition()
        api = self

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_GET(self):
                api.answer(self)

            def log_message(self, *_):
                pass

        self._server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        # A client that is killed in the middle is nothing to write about.
        self._server.handle_error = lambda *_: None
        self._server.daemon_threads = True
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def answer(self, request):
        if request.headers["Authorization"] != f"Bearer {TOKEN}":
            return self.send(request, 401, {"error": "no such token"})
        if self.failing:
            return self.send(request, 500, {"error": "come again"})
        query = dict(urllib.parse.parse_qsl(urllib.parse.urlsplit(request.path).query))
        since, until = (
            datetime.datetime.strptime(query[name], FORMAT).replace(tzinfo=datetime.timezone.utc)
            for name in ("since", "until"))
        start = int(query.get("page", 0)) * PAGE
        day = [number for number in range(self.count) if since <= time_of(number) <= until]
        time.sleep(PAUSE)
        with self._changed:
            self.reached = max([self.reached, *day[start:start + PAGE]])
            self._changed.notify_all()
        self.send(request, 200, {"items": [
            {"id": number, "updated_at": time_of(number).strftime(FORMAT), "name": f"item {number} – ü"}
            for number in day[start:start + PAGE]]})

    def send(self, request, status, body):
        data = json.dumps(body).encode()
        request.send_response(status)
        request.send_header("Content-Type", "application/json")
        request.send_header("Content-Length", str(len(data)))
        request.end_headers()
        request.wfile.write(data)

    def wait_reached(self, number, seconds=120):
        with self._changed:
            assert self._changed.wait_for(lambda: self.reached >= number, seconds), f"{self.reached} of {number}"

    def config(self):
        """What source-declarative-manifest needs to read it all."""
        port = self._server.server_address[1]
        return {"token": TOKEN, "__injected_declarative_manifest": manifest(f"http://127.0.0.1:{port}", self.count)}

    def close(self):
        self._server.shutdown()
        self._server.server_close()


def manifest(url, count):
    """Gives up soon: the time after that is the server's to bridge."""
    moment = {"type": "MinMaxDatetime", "datetime_format": FORMAT}
    option = {"type": "RequestOption", "inject_into": "request_parameter"}
    return {
        "version": "6.5.2", "type": "DeclarativeSource", "check": {"type": "CheckStream", "stream_names": ["items"]},
        "streams": [{
            "type": "DeclarativeStream", "name": "items", "primary_key": ["id"],
            "schema_loader": {"type": "InlineSchemaLoader", "schema": {
                "type": "object", "properties": {
                    "id": {"type": "integer"}, "name": {"type": "string"}, "updated_at": {"type": "string"}}}},
            "retriever": {
                "type": "SimpleRetriever",
                "requester": {
                    "type": "HttpRequester", "url_base": url, "path": "/items", "http_method": "GET",
                    "authenticator": {"type": "BearerAuthenticator", "api_token": "{{ config['token'] }}"},
                    "error_handler": {
                        "type": "DefaultErrorHandler", "max_retries": 0,
                        "backoff_strategies": [{"type": "ConstantBackoffStrategy", "backoff_time_in_seconds": 0.2}]}},
                "record_selector": {
                    "type": "RecordSelector", "extractor": {"type": "DpathExtractor", "field_path": ["items"]}},
                "paginator": {
                    "type": "DefaultPaginator", "page_token_option": {**option, "field_name": "page"},
                    "pagination_strategy": {"type": "PageIncrement", "page_size": PAGE}}},
            "incremental_sync": {
                "type": "DatetimeBasedCursor", "cursor_field": "updated_at", "datetime_format": FORMAT,
                "cursor_granularity": "PT1S", "step": "P1D",
                "start_datetime": {**moment, "datetime": EPOCH.strftime(FORMAT)},
                "end_datetime": {**moment, "datetime": time_of(count).strftime(FORMAT)},
                "start_time_option": {**option, "field_name": "since"},
                "end_time_option": {**option, "field_name": "until"}}}],
        "spec": {"type": "Spec", "connection_specification": {
            "$schema": "http://json-schema.org/draft-07/schema#", "type": "object", "required": ["token"],
            "properties": {"token": {"type": "string", "title": "Token", "airbyte_secret": True}}}}}

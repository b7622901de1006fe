"""What schemathesis is told about this server, so that its requests reach the records and live answers end.

Cases of the negative kind are left exactly as they were made, and so is a part of the others.
"""

import contextlib
import hashlib
import time
import urllib.parse

import schemathesis
import urllib3

STREAMS = ["orders", "clicks", "images"]
SUBSCRIPTIONS = ["billing", "hooks"]
# It always delivers (scripts/contract.py): whoever listens to one that is silent waits for its whole patience.
LISTENED = "listeners"
URLS = ["https://svc.example/hook", "http://svc.example:8080/a?b=c"]
LINES = ['{"n":1}\n{"n":[2,{}]}\n', '"one"', "1\r\n2\r\n3", '{"k":"é\U0001f600"}\n\n\n{"k":null}']
FORMS = [
    "application/json", "application/x-ndjson", "text/event-stream", "*/*",
    "application/octet-stream;framing=length", "application/octet-stream;framing=newline",
]
PLACES = ["earliest", "tail", "0", "-2", "@2026-01-01T00:00:00Z"]
LIVE_SECONDS = 0.5


def choice(case, salt, options):
    """The same for the same case, so that a run can be repeated."""
    seed = f"{salt} {case.method} {case.path} {case.query} {case.headers} {case.body!r}"
    return options[hashlib.sha256(seed.encode()).digest()[0] % len(options)]


@schemathesis.serializer("application/x-ndjson")
def lines(context, value):
    """Text as it is; what is no text, and so against the schema, as something that is no NDJSON either."""
    if isinstance(value, bytes):
        return value
    return (value if isinstance(value, str) else f"no text: {value}").encode("utf-8", "replace")


def limit_live_response(response, **_):
    """Keeps the first lines of a live NDJSON response, which may never end. Schemathesis limits only event streams."""
    is_live = "live" in urllib.parse.parse_qs(urllib.parse.urlsplit(response.url).query)
    is_ndjson = response.headers.get("Content-Type", "").startswith("application/x-ndjson")
    if not (is_live and is_ndjson and response.raw.chunked):
        return
    content, deadline = b"", time.monotonic() + LIVE_SECONDS
    response.raw.connection.sock.settimeout(LIVE_SECONDS)
    with response, contextlib.suppress(urllib3.exceptions.ReadTimeoutError):
        for chunk in response.raw.stream(decode_content=True):
            content += chunk
            if time.monotonic() > deadline:
                break
    response._content = content[:content.rfind(b"\n") + 1]


@schemathesis.hook
def before_call(context, case, kwargs):
    kwargs["hooks"] = {"response": limit_live_response}
    operation = case.operation.definition.raw.get("operationId")
    if operation != "streamMessages" and case.path_parameters.get("subscription") == LISTENED:
        # Schemathesis asks again for names that it saw in answers; this one is not to be paused or moved.
        case.path_parameters["subscription"] = SUBSCRIPTIONS[1]
    if operation == "readDurableStream" and case.query:
        # This protocol has no parameter that limits a live read.
        case.query = {name: value for name, value in case.query.items() if name != "live"}
    if case.media_type == "application/x-ndjson" and case.query and not isinstance(case.body, str | bytes):
        # With `dead_letter`, the server is meant to accept a request that has an invalid line.
        case.query = {name: value for name, value in case.query.items() if name != "dead_letter"}
    if not case.meta or not case.meta.generation.mode.is_positive:
        return
    name = case.path_parameters.get("stream")
    if name is not None:
        # One in four keeps the name that was made up.
        case.path_parameters["stream"] = choice(case, "stream", [*STREAMS, name])
        if "shard" in case.path_parameters:
            case.path_parameters["shard"] = choice(case, "shard", [0, 0, case.path_parameters["shard"]])
    name = case.path_parameters.get("subscription")
    if operation == "streamMessages":
        # One that was made up meanwhile would be silent for ever.
        case.path_parameters["subscription"] = choice(case, "subscription", [LISTENED, LISTENED, "is-not-there"])
    elif name is not None:
        case.path_parameters["subscription"] = choice(case, "subscription", [*SUBSCRIPTIONS, name])
    if operation in ("ensureSubscription", "changeSubscription"):
        be_a_subscription(case)
    if operation == "pull" and isinstance(case.body, dict) and "wait" in case.body:
        case.body["wait"] = choice(case, "wait", ["1ms", "100ms", "1s"])
    if operation in ("ensureStream", "changeStream") and isinstance(case.body, dict) and case.body.get("limits"):
        # Tight ones would have all who listen wait for records.
        wide = {"requests_per_second": 1_000_000, "bytes_per_second": "100GiB", "stored_bytes": "100GiB"}
        case.body["limits"] = {name: wide[name] for name in case.body["limits"]}
    if case.media_type == "application/x-ndjson":
        case.body = choice(case, "lines", LINES)
    if operation in ("readStream", "readShard"):
        be_a_read(case)


@schemathesis.check
def precondition_was_sent(context, response, case):
    """Status 412 counts as the rejection of an invalid request, so only a conditional request may receive it."""
    if response.status_code == 412:
        headers = response.request.headers
        assert "If-Match" in headers or "If-None-Match" in headers, "A request without a precondition received 412."


def be_a_subscription(case):
    """What a schema cannot say: the streams that there are, and what is a URL."""
    body = case.body
    if not isinstance(body, dict):
        return
    if isinstance(body.get("stream"), str):
        body["stream"] = choice(case, "source", [*STREAMS[:2], body["stream"]])
    if isinstance(body.get("dead_letter"), dict):
        body["dead_letter"] = {"stream": choice(case, "dead letter", STREAMS)}
    if isinstance(body.get("delivery"), dict) and "url" in body["delivery"]:
        body["delivery"]["url"] = choice(case, "url", [*URLS, body["delivery"]["url"]])


def be_a_read(case):
    query = case.query
    for name, options in [("from", PLACES), ("key", ["k"]), ("until", ["3", "@2026-01-01T00:00:00Z"])]:
        if name in query:
            query[name] = choice(case, name, [*options, query[name]])
    for name in ("cursor", "incarnation", "lastEventId"):
        if name in query and choice(case, name, [0, 1, 2]):
            del query[name]
    if "wait" in query:
        query["wait"] = choice(case, "wait", ["1ms", "100ms", "1s"])
    if choice(case, "form", [0, 1]):
        case.headers["Accept"] = choice(case, "accept", FORMS)
    if "live" in query or "event-stream" in str(case.headers.get("Accept", "")):
        # A live answer ends after so many records, and records keep coming (scripts/contract.py).
        query["limit"] = choice(case, "limit", [1, 2, 3])
        query.pop("until", None)
        query.pop("max_bytes", None)
        if "key" in query:
            query["key"] = "k"

"""Resources name their creator, count against its limits, and quote no records to tokens that may not read them."""

import concurrent.futures
import os

import pytest

from support.polling import until
from support.query_api import append, create, rows, wait_for, wait_for_records
from support.server import Server

TENANT = [f"{right}:acme.*" for right in ("streams:read", "streams:append", "streams:manage", "queries:manage")]


class Client(Server):
    """Sends every request with one token."""

    def __init__(self, server, secret):
        self.port, self.tls, self.secret = server.port, None, secret

    def request(self, method, path, body=None, headers=None, **options):
        headers = {"Authorization": f"Bearer {self.secret}", **(headers or {})}
        return super().request(method, path, body, headers, **options)


def token(admin, name, scopes, **limits):
    response = admin.request("PUT", f"/v1/tokens/{name}", {"scopes": scopes, "limits": limits})
    assert response.status == 201, response
    return Client(admin, response.json["secret"])


@pytest.fixture
def server(fresh):
    return fresh().start()


@pytest.fixture
def admin(server):
    return token(server, "root", ["admin"])


def listed(client, path):
    """Reads a list in pages of two, and returns the type and name of each item."""
    found, query = [], ""
    while True:
        page = client.get(f"{path}?page_size=2{query}").json
        found += [(item["type"], item["name"]) for item in page["items"]]
        if not page["next_page_token"]:
            return found
        query = f"&page_token={page['next_page_token']}"


def assert_over_limit(response, limit):
    assert (response.status, response.json["code"]) == (429, "quota_full"), response
    assert limit in response.body.decode()


def test_a_token_lists_what_it_created_after_a_restart_and_a_revocation(server, admin):
    acme = token(admin, "acme", [*TENANT, "subscriptions:manage:acme.*"])
    acme.create("acme.in")
    create(acme, "queries", "acme.copy", 'SELECT * FROM "acme.in"', into="acme.out")
    create(acme, "views", "acme.count", 'SELECT count(*) AS n FROM "acme.in"')
    assert acme.request("PUT", "/v1/subscriptions/acme.work", {"stream": "acme.in"}).status == 201
    assert acme.request("PUT", "/v1/inboxes/acme.hook", {"stream": "acme.in", "scheme": "url"}).status == 201
    assert admin.request("PUT", "/v1/subscriptions/audit", {"stream": "acme.in"}).status == 201
    for path in ("queries/acme.copy:reset", "views/acme.count:pause", "subscriptions/acme.work:pause"):
        assert admin.request("POST", f"/v1/{path}").status == 200
    server.kill()
    server.start()

    for path in ("queries/acme.copy", "views/acme.count", "subscriptions/acme.work"):
        assert admin.get(f"/v1/{path}").json["created_by"] == "acme"
    users = [("query", "acme.copy"), ("view", "acme.count"), ("inbox", "acme.hook"), ("subscription", "acme.work")]
    created = users + [("stream", f"acme.{name}") for name in ("count", "in", "out")]
    assert [(item["type"], item["name"]) for item in admin.get("/v1/tokens/acme").json["resources"]] == created
    assert listed(acme, "/v1/streams/acme.in/resources") == users
    assert listed(admin, "/v1/streams/acme.in/resources") == [*users, ("subscription", "audit")]
    assert acme.get("/v1/streams/acme.count/resources").json["items"] == [
        {"type": "view", "name": "acme.count", "access": ["write"], "created_by": "acme"}]

    assert admin.request("DELETE", "/v1/tokens/acme").status == 204
    assert admin.request("DELETE", "/v1/inboxes/acme.hook").status == 204
    assert listed(admin, "/v1/tokens/acme/resources") == [item for item in created if item[0] != "inbox"]
    append(admin, "acme.in", [{"n": 1}])
    wait_for_records(admin, "acme.out", 1)


@pytest.mark.parametrize("scopes", [TENANT, [scope for scope in TENANT if "streams:manage" not in scope]])
def test_the_streams_of_queries_and_views_count_against_the_streams_limit(admin, scopes):
    admin.create("source")
    acme = token(admin, "acme", [*scopes, "streams:read:source"], streams=2)
    create(acme, "queries", "acme.first", "SELECT * FROM source", into="acme.first")
    both = {"sql": "SELECT * FROM source", "into": "acme.second", "dead_letter": {"stream": "acme.bad"}}
    assert_over_limit(acme.request("PUT", "/v1/queries/acme.second", both), "streams")
    assert admin.get("/v1/streams/acme.second").status == 404
    count = {"sql": "SELECT count(*) AS n FROM source"}
    assert acme.request("PUT", "/v1/views/acme.count", count).status == 201
    assert acme.request("PUT", "/v1/views/acme.count", count).status == 200
    assert_over_limit(acme.request("PUT", "/v1/views/acme.other", count), "streams")

    assert admin.request("DELETE", "/v1/streams/acme.first?force=true").status == 204
    assert acme.request("PUT", "/v1/views/acme.other", count).status == 201
    assert_over_limit(acme.request("POST", "/v1/queries/acme.first:reset"), "streams")


def test_concurrent_requests_cannot_exceed_the_queries_limit(server, admin):
    acme = token(admin, "acme", TENANT, queries=3)
    acme.create("acme.in")
    server.kill()
    server.start()

    def put(number):
        return acme.request("PUT", f"/v1/views/acme.v{number}", {"sql": 'SELECT count(*) AS n FROM "acme.in"'})

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        statuses = [response.status for response in pool.map(put, range(8))]
    assert set(statuses) == {201, 429} and statuses.count(201) <= 3
    assert statuses.count(201) + [put(number).status for number in range(8, 11)].count(201) == 3
    assert_over_limit(put(20), "queries")
    assert admin.get("/v1/tokens/acme").json["limits"] == {"queries": 3}
    assert "limits" not in admin.request("PATCH", "/v1/tokens/acme", {"limits": {"queries": None}}).json
    assert put(20).status == 201


def test_a_view_stops_at_its_creators_quota_and_continues_when_there_is_room(admin):
    admin.create("visits")
    acme = token(admin, "acme", [*TENANT, "streams:read:visits"], stored_bytes="256KiB")
    create(acme, "views", "acme.visitors", "SELECT count(DISTINCT visitor) AS n FROM visits")
    assert acme.request("POST", "/v1/views/acme.visitors:pause").status == 200
    # The creator pays even without any scope for the view.
    assert admin.request("PATCH", "/v1/tokens/acme", {"scopes": ["streams:append:acme.other"]}).status == 200
    for _ in range(40):
        append(admin, "visits", [{"visitor": os.urandom(200).hex()} for _ in range(50)])
    assert admin.request("POST", "/v1/views/acme.visitors:resume").status == 200

    status = wait_for(admin, "/v1/views/acme.visitors", lambda view: view["state"] == "failed")
    assert 128 << 10 < int(status["state_bytes"]) <= 256 << 10 and "stored_bytes" in status["last_error"]["message"]
    page = admin.get("/v1/views/acme.visitors/rows?fresh=false").json
    assert page["view_state"] == "failed" and 0 < page["items"][0]["value"]["n"] < 2000
    admin.create("acme.other")
    assert_over_limit(acme.append("acme.other", "x" * (128 << 10)), "stored_bytes")

    assert admin.request("PATCH", "/v1/tokens/acme", {"limits": {"stored_bytes": "64MiB"}}).status == 200
    wait_for(admin, "/v1/views/acme.visitors", lambda view: view["state"] == "running")
    assert rows(admin, "acme.visitors") == {"[]": {"n": 2000}}


def test_forks_count_against_a_token_that_cannot_append(admin):
    text = {"Content-Type": "text/plain"}
    assert admin.request("PUT", "/v1/stream/base", "x" * 400_000, text).status == 201
    acme = token(admin, "acme", ["streams:read:base", "streams:create:acme.*"], stored_bytes="1MiB")

    def fork(name):
        return acme.request("PUT", f"/v1/stream/{name}", headers={"Stream-Forked-From": "/v1/stream/base"})

    assert [fork(f"acme.{number}").status for number in range(2)] == [201, 201]
    assert admin.request("PATCH", "/v1/tokens/acme", {"limits": {"stored_bytes": None}}).status == 200
    # A new limit starts from a measurement, and not from the bytes that were counted so far.
    assert admin.request("PATCH", "/v1/tokens/acme", {"limits": {"stored_bytes": "1MiB"}}).status == 200
    assert_over_limit(fork("acme.2"), "stored_bytes")


def test_errors_quote_records_only_to_tokens_that_may_read_them(server, admin):
    secret = "ada@example.org"
    admin.create("visits")
    append(admin, "visits", [{"patient": secret, "cost": 2**62}] * 3)
    window = {"gap": "1s", "by": "patient"}
    create(admin, "queries", "costs", "SELECT sum(cost) AS cost FROM visits", window=window, into="costs")
    failing = {"stream": "visits", "where": "json_extract('{}', patient)"}
    assert admin.request("PUT", "/v1/subscriptions/work", failing).status == 201
    assert admin.request("POST", "/v1/subscriptions/work:pull", {"wait": "1s"}).status == 200
    assert admin.request("POST", "/v1/streams/visits:close").status == 200
    operator = token(admin, "operator", ["queries:manage:*", "subscriptions:manage:*"])
    for path in ("queries/costs", "queries", "problems", "subscriptions/work", "subscriptions/work/dead_letters"):
        until(lambda path=path: secret in admin.get(f"/v1/{path}").body.decode())
        response = operator.get(f"/v1/{path}")
        assert response.status == 200 and secret not in response.body.decode(), response
    assert "streams:read" in operator.get("/v1/queries/costs").json["last_error"]["message"]
    assert secret not in server.log_text()


def test_a_live_statement_counts_against_the_limits_of_its_token(admin):
    admin.create("wide")
    append(admin, "wide", [{"k": f"{n:0500}"} for n in range(8000)])
    tenant = token(admin, "acme", ["sql:run", "streams:read:wide"], stored_bytes="100KiB")
    response = tenant.request("POST", "/v1/sql?live=sse", {"sql": "SELECT k, count(*) FROM wide GROUP BY k"})
    assert b"quota_full" in response.body
    assert listed(admin, "/v1/tokens/jwt:ada/resources") == []


def test_an_inbox_is_charged_to_a_creator_that_has_lost_its_scopes(server, admin):
    tenant = token(admin, "acme", TENANT, stored_bytes="50KiB")
    tenant.create("acme.events")
    secret = "s" * 24
    settings = {"stream": "acme.events", "scheme": "url", "secret": secret}
    assert tenant.request("PUT", "/v1/inboxes/acme.in", settings).status == 201
    assert admin.request("PATCH", "/v1/tokens/acme", {"scopes": ["streams:read:acme.*"]}).status == 200
    assert admin.append("acme.events", "x" * 60_000).status == 200
    assert server.request("POST", f"/hooks/acme.in?secret={secret}", {"n": 1}).json["code"] == "quota_full"


def test_the_files_of_a_small_view_stay_small(server):
    server.create("notes")
    create(server, "views", "latest", "SELECT k, length(last(text)) AS size FROM notes GROUP BY k")
    for _ in range(40):
        append(server, "notes", [{"k": k, "text": os.urandom(2000).hex()} for k in range(50)])
        assert len(rows(server, "latest")) == 50
    assert sum(path.stat().st_size for path in (server.directory / "data/sql-state").rglob("*")) < 4 << 20


def test_a_reset_by_an_administrator_counts_against_the_creator(admin):
    acme = token(admin, "acme", TENANT, streams=2)
    acme.create("acme.in")
    create(acme, "queries", "acme.copy", 'SELECT * FROM "acme.in"', into="acme.out")
    assert acme.request("DELETE", "/v1/streams/acme.out?force=true").status == 204
    acme.create("acme.other")
    assert_over_limit(admin.request("POST", "/v1/queries/acme.copy:reset"), "streams")
    assert acme.request("DELETE", "/v1/streams/acme.other").status == 204
    assert admin.request("POST", "/v1/queries/acme.copy:reset").status == 200
    assert ("stream", "acme.out") in listed(admin, "/v1/tokens/acme/resources")

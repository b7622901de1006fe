"""After a default erasure, no read of any view over tables has the erased values, and all other rows stay."""

import concurrent.futures
import contextlib
import http.client
import random
import time

import pytest

from support.data_files import data
from support.erased_stream import AT_ONCE
from support.erased_views import MAIL, VIEWS, Shop
from support.polling import until
from support.query_api import change, create, rows, wait_for
from support.server import LONG, drawn_seed

PEOPLE = ["ann", "bob", "cy", "7", 'a"b', "é,]"]
OVERFLOW = -2**63
"""`abs` raises an error for this value."""


def kill_during_erasure(server, key, delay_seconds):
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        request = pool.submit(server.request, "POST", "/v1/streams/users:erase", {"key": key})
        until(lambda: request.done() or any(
            erasure["state"] == "removing" for erasure in server.get("/v1/streams/users/erasures").json["items"]))
        time.sleep(delay_seconds)
        server.kill()
        with contextlib.suppress(OSError, http.client.HTTPException):
            request.result()
    server.start()


@pytest.mark.parametrize("is_killed", [False, True], ids=["running", "killed"])
def test_no_view_or_subscriber_keeps_an_erased_user(fresh, is_killed):
    rng = random.Random(drawn_seed())
    server = fresh(*AT_ONCE).start()
    shop = Shop(server, rng, ["detail", "spend", "refreshed", "rebuilt"] if is_killed and not LONG else VIEWS)
    shop.mirror(shop.views if LONG else rng.sample(shop.views, 4))
    shop.mirror(["users", "detail"], start="rows")
    shop.write_users(PEOPLE)
    shop.write_orders(PEOPLE * 2)
    assert len(rows(server, "rebuilt")) == len(PEOPLE)
    shop.rebuild()
    for _ in range(8 if LONG else 1):
        key = rng.choice(PEOPLE)
        shop.check_rows()
        shop.check_mirrors()
        # The subscribers stay behind these changes. The user's new address is the greatest, so it is in the top lists.
        shop.write_users([*rng.sample([other for other in PEOPLE if other != key], 3), key])
        shop.write_orders([key] * 3 + rng.choices(PEOPLE, k=4))
        shop.check_rows()
        if is_killed:
            kill_during_erasure(server, key, rng.uniform(0, 0.5))
        erasure = shop.erase(key)
        shop.check_reads()
        shop.check_rows()
        shop.check_removed(erasure, [data(server)])
        until(lambda: {one["state"] for one in server.get("/v1/streams/users/erasures").json["items"]} == {"done"})
        shop.write_users([key])
    shop.check_rows()


def test_a_user_with_more_than_a_thousand_rows_is_erased_and_does_not_block_the_next_erasure(fresh):
    server = fresh(*AT_ONCE).start()
    shop = Shop(server, random.Random(drawn_seed()), ["detail", "spend"])
    shop.mirror(["spend"])
    shop.write_users(PEOPLE)
    shop.write_orders(["ann"] * (12_000 if LONG else 1100) + PEOPLE)
    shop.check_rows()
    erasures = [shop.erase("ann"), shop.erase("bob")]
    shop.check_reads()
    shop.check_rows()
    for erasure in erasures:
        shop.check_removed(erasure, [data(server)])


def test_a_failed_view_and_its_readers_withhold_their_rows_until_it_is_repaired(fresh):
    server = fresh(*AT_ONCE).start()
    shop = Shop(server, random.Random(drawn_seed()), [])
    shop.write_users(["ann", "bob"])
    create(server, "views", "report", "SELECT id, max(mail) AS mail, max(abs(n)) AS n FROM users GROUP BY id",
           refresh="1s")
    create(server, "views", "reader", "SELECT id, mail FROM report")
    assert [len(rows(server, view)) for view in ("report", "reader")] == [2, 2]
    change(server, "users", [("bob", {**shop.users["bob"], "n": OVERFLOW})])
    wait_for(server, "/v1/views/report", lambda view: view["state"] == "failed")

    assert server.request("POST", "/v1/streams/users:erase", {"key": "ann"}).status in (200, 503)
    check_withheld(server, ["report", "reader"], shop.addresses["ann"])
    server.kill()
    server.start()
    check_withheld(server, ["report", "reader"], shop.addresses["ann"])

    shop.write_users(["bob"])
    assert server.request("POST", "/v1/views/report:resume").status == 200
    check_served_again(shop, ["report", "reader"])


def test_erasing_the_row_that_failed_a_view_repairs_it(fresh):
    server = fresh(*AT_ONCE).start()
    server.create("users", {"table": True})
    change(server, "users", [(key, {"n": 1}) for key in ("ann", "bob", "cy")])
    create(server, "views", "report", "SELECT count(*) AS users, max(abs(n)) AS n FROM users", refresh="1s")
    assert rows(server, "report")
    change(server, "users", [("bob", {"n": OVERFLOW})])
    wait_for(server, "/v1/views/report", lambda view: view["state"] == "failed")
    for key in ("ann", "bob"):
        assert server.request("POST", "/v1/streams/users:erase", {"key": key}).status in (200, 503)
    assert server.request("POST", "/v1/views/report:resume").status == 200
    until(lambda: server.get("/v1/views/report/rows?fresh=false").status == 200)
    until(lambda: list(rows(server, "report").values()) == [{"users": 1, "n": 1}])


@pytest.mark.parametrize("has_idle_mirror", [False, True])
def test_many_erasures_are_removed_early_or_rejected_whole(fresh, has_idle_mirror):
    server = fresh().start()
    server.create("users", {"table": True})
    change(server, "users", [(f"{batch}-0", {"n": batch}) for batch in range(8)])
    create(server, "views", "copy", "SELECT _key, n FROM users")
    create(server, "views", "total", "SELECT count(*) AS users FROM users")
    if has_idle_mirror:
        assert server.request("PUT", "/v1/subscriptions/idle", {"stream": "copy"}).status == 201

    def erase(batch):
        response = server.request("POST", "/v1/streams/users:erase", {"keys": [f"{batch}-{n}" for n in range(1000)]})
        assert response.status == 200 or "Nothing was erased" in response.json["detail"], response
        return response.status == 200

    for batch in range(7):
        assert list(rows(server, "total").values()) == [{"users": len(rows(server, "users"))}]
        assert len(rows(server, "copy")) == len(rows(server, "users"))
        until(lambda batch=batch: erase(batch) or has_idle_mirror, interval=0.2)
    assert (len(rows(server, "users")) > 1) == has_idle_mirror


def test_a_paused_view_applies_an_erasure_or_withholds_its_rows_until_it_is_resumed(fresh):
    server = fresh(*AT_ONCE).start()
    shop = Shop(server, random.Random(drawn_seed()), [])
    shop.write_users(["ann", "bob"])
    views = {"incremental": {}, "refreshed": {"refresh": "1h"}}
    for view, settings in views.items():
        create(server, "views", view, "SELECT max(id) AS id, mail FROM users GROUP BY mail", **settings)
        assert len(rows(server, view)) == 2
        assert server.request("POST", f"/v1/views/{view}:pause").status == 200

    assert server.request("POST", "/v1/streams/users:erase", {"key": "ann"}).status in (200, 503)
    for view in views:
        response = server.get(f"/v1/views/{view}/rows?fresh=false")
        if response.status == 200:
            assert [item["value"]["id"] for item in response.json["items"]] == ["bob"], view
        for read in (response, server.read(view)):
            assert read.status in (200, 409), read
            assert not shop.addresses["ann"] & set(MAIL.findall(read.body.decode())), view
        assert server.request("POST", f"/v1/views/{view}:resume").status == 200
    check_served_again(shop, views)


def check_withheld(server, views, addresses):
    for view in views:
        for path in (f"/v1/views/{view}/rows", f"/v1/views/{view}/rows/ann"):
            response = server.get(f"{path}?fresh=false")
            assert response.status == 409, (path, response)
        statement = server.request("POST", "/v1/sql?fresh=false", {"sql": f"SELECT * FROM {view}"})
        for response in (server.read(view), statement):
            assert not addresses & set(MAIL.findall(response.body.decode())), (view, response)


def check_served_again(shop, views):
    """Reads of resumed views wait for the erasure of `ann`. Repeating the request lets it finish."""
    server = shop.server
    for view in views:
        response = until(lambda view=view: server.get(f"/v1/views/{view}/rows?fresh=true"), view,
                         accept=lambda response: response.status == 200 or not response.json["retryable"])
        assert response.status == 200, response
        assert [(row["id"], row["mail"]) for row in rows(server, view).values()] == [("bob", shop.users["bob"]["mail"])]
    shop.check_removed(shop.erase("ann"), [data(server)])
    for view in views:
        assert set(MAIL.findall(str(server.read_all(view)))) == {shop.users["bob"]["mail"]}

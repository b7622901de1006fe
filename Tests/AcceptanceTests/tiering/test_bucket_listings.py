"""Listings of several pages, from services that continue by token, by marker, or not at all."""

import itertools
import re
from urllib.parse import quote

from support.bucket_proxy import Intercept
from support.bucket_restore import cold_keys, erase, run_restore
from support.bucket_service import BUCKET, service
from support.buckets import Bucket, Call, Forward, Reply
from support.cold_store import VALUES, Fresh, make_cold, values
from support.polling import until

ENTRY = re.compile(r"<(Contents|CommonPrefixes)>.*?<(?:Key|Prefix)>(.*?)<.*?</\1>", re.DOTALL)


def listings(style: str) -> Intercept:
    """Splits the service's listings into pages of two entries. Styles without a token know only version 1."""
    numbers = itertools.count()

    def respond(call: Call, forward: Forward) -> Reply:
        if call.name:
            return forward()
        query = "&".join(
            f"{name}={quote(value, safe='')}" for name, value in sorted({**call.query, "list-type": "2"}.items())
            if name not in ("marker", "continuation-token"))
        whole = service().call("GET", f"/{BUCKET}?{query}").body.decode()
        entries = sorted((found[2], found[0]) for found in ENTRY.finditer(whole))
        after = call.query.get("continuation-token" if "token" in style else "marker", "").rpartition(":")[2]
        if "ignored" not in style:
            entries = [entry for entry in entries if entry[0] > after or (entry[0] == after and "inclusive" in style)]
        text = "".join(element for _, element in entries[:2])
        is_truncated = len(entries) > 2
        if is_truncated and "token" in style:
            text += f"<NextContinuationToken>{next(numbers)}:{entries[1][0]}</NextContinuationToken>"
        elif is_truncated and style != "last key":
            text += f"<NextMarker>{entries[1][0]}</NextMarker>"
        text += f"<IsTruncated>{str(is_truncated).lower()}</IsTruncated>"
        return Reply(200, f"<ListBucketResult>{text}</ListBucketResult>".encode())

    return respond


def test_a_listing_is_complete_or_fails_with_any_kind_of_paging(fresh: Fresh, bucket: Bucket) -> None:
    server = fresh(*bucket.serve_flags()).start()
    make_cold(server)
    until(lambda: bucket.names("snapshots/"), "the bucket has a snapshot", interval=0.05)
    assert server.stop() == 0
    expected = run_restore(bucket, "--dry-run", "--json")
    assert expected.returncode == 0, expected

    for style in ("token", "marker", "last key", "inclusive marker"):
        bucket.proxy.intercept = listings(style)
        bucket.proxy.requests.clear()
        done = run_restore(bucket, "--dry-run", "--json")
        assert (done.returncode, done.stdout) == (0, expected.stdout), (style, done)
        assert any("marker" in call.query for call in bucket.proxy.requests) == (style != "token")

    for style, parameter in (("ignored token", "continuation-token"), ("ignored marker", "marker")):
        bucket.proxy.intercept = listings(style)
        bucket.proxy.requests.clear()
        done = run_restore(bucket, "--dry-run", "--json")
        assert done.returncode and f"the service ignores the parameter `{parameter}`" in done.stderr, done
        assert len(bucket.proxy.requests) < 20

    bucket.proxy.intercept = listings("marker")
    assert values(server.start()) == VALUES


def test_an_erasure_finds_the_stores_on_every_page_of_folders(fresh: Fresh, bucket: Bucket) -> None:
    stores = [f"{number:016x}" for number in range(5)]
    for store in stores:
        bucket.put(f"{store}/claim", b"{}")
    bucket.proxy.intercept = listings("last key")
    server = cold_keys(fresh, bucket)
    erase(server, "s", "forgotten")
    markers = {f"{store}/marker" for store in stores}
    until(lambda: markers <= {call.name for call in bucket.proxy.requests}, "each store is examined", interval=0.05)
    assert any({"delimiter", "marker"} <= call.query.keys() for call in bucket.proxy.requests)

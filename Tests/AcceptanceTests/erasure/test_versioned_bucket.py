"""An erasure deletes the old versions that a bucket with versioning keeps, or says why it cannot."""

import secrets
from urllib.parse import quote
from xml.etree import ElementTree

import pytest

from support.bucket_service import service
from support.buckets import VERSIONING, expand, s3_error
from support.erased_stream import ErasedStream
from support.polling import until


def call(method, target, body=b""):
    reply = service().call(method, target, body)
    assert reply.status < 300, reply
    return reply


def versions(name):
    """Returns the URL and the content of each version of the shards' objects, and whether it is current."""
    found = []
    for entry in ElementTree.fromstring(call("GET", f"/{name}?versions=").body).findall("{*}Version"):
        url = f"/{name}/{quote(entry.findtext('{*}Key'))}?versionId={quote(entry.findtext('{*}VersionId'))}"
        if "/shards/" in url:
            found.append((url, expand(call("GET", url).body), entry.findtext("{*}IsLatest") == "true"))
    return found


def upload(stream, *keys):
    stream.append(*keys)
    until(lambda: stream.call("GET", "/tier")["shards"][0]["local_from"] == str(len(stream.records[0])))


def refuse(bucket, parameter, status, code):
    bucket.proxy.intercept = lambda call, forward: s3_error(status, code) if parameter in call.target else forward()


def test_an_erasure_waits_until_it_has_deleted_the_old_versions(fresh, bucket):
    name = f"versions-{secrets.token_hex(6)}"
    call("PUT", f"/{name}")
    call("PUT", f"/{name}?versioning=", VERSIONING)
    server = fresh(*bucket.serve_flags(tier_url=f"s3://{name}/shop")).start()
    stream = ErasedStream(server, tier={"local": "0s"})
    for _ in range(3):
        upload(stream, "ada", "bob")
    refuse(bucket, "versions=", 403, "AccessDenied")
    erasure = stream.erase("ada")
    stream.wait_blocked(erasure, "allow s3:ListBucketVersions")
    refuse(bucket, "versionId=", 403, "AccessDenied")
    stream.wait_blocked(erasure, "allow s3:DeleteObjectVersion")
    assert stream.traces((url, data) for url, data, _ in versions(name)) != []

    # The old version of an object that was deleted by mistake is its only copy.
    upload(stream, "later")
    newest = max(url for url, _, is_current in versions(name) if is_current).partition("?")[0]
    marker = call("DELETE", newest).headers["x-amz-version-id"]
    stream.wait_blocked(erasure, "missing")

    def shorten_pages(request, forward):
        # The changed request needs a new signature.
        return call("GET", f"{request.target}&max-keys=2") if "versions=" in request.target else forward()

    bucket.proxy.intercept = shorten_pages
    call("DELETE", f"{newest}?versionId={marker}")
    stream.wait_done(erasure)
    assert stream.traces((url, data) for url, data, _ in versions(name)) == []
    stream.check()


@pytest.mark.parametrize(("status", "code"), [(403, "AccessDenied"), (501, "NotImplemented")])
def test_a_bucket_without_versions_need_not_list_them(fresh, bucket, status, code):
    refuse(bucket, "versions=", status, code)
    stream = ErasedStream(fresh(*bucket.serve_flags()).start(), tier={"local": "0s"})
    upload(stream, "ada", "bob")
    stream.wait_done(stream.erase("ada"))
    assert stream.traces(bucket.decompressed().items()) == []

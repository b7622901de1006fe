"""An empty prefix in an S3 bucket, with the server flags that use it through a fault proxy."""

import base64
import contextlib
import secrets
import ssl
import tempfile
from pathlib import Path
from typing import Self
from urllib.parse import quote, urlencode
from xml.etree import ElementTree

import zstandard

from support.bucket_proxy import Call, FaultProxy, Forward, s3_error
from support.bucket_service import BUCKET, KEY_ID, REGION, SECRET, VERSIONED_BUCKET, Reply, service

__all__ = ["Bucket", "Call", "Forward", "Reply", "VersionedBucket", "s3_error"]

FAST_TIERING = {
    "tier_object_size": "64KiB", "tier_upload_interval": "200ms", "tier_delete_after": "1s",
    "tier_snapshot_interval": "1s", "erase_interval": "200ms"}
VERSIONING = (b'<VersioningConfiguration xmlns="http://s3.amazonaws.com/doc/2006-03-01/">'
              b"<Status>Enabled</Status></VersioningConfiguration>")


class Bucket:
    """Object names are relative to the prefix. The methods bypass the proxy, so its faults do not affect them."""

    bucket_name = BUCKET

    def __init__(self, suffix: str = "", tls: ssl.SSLContext | None = None) -> None:
        self.prefix = f"{secrets.token_hex(6)}{suffix}/"
        self.url = f"s3://{self.bucket_name}/{self.prefix[:-1]}"
        self.proxy = FaultProxy(service(), self.prefix, tls)
        self.endpoint = f"{'https' if tls else 'http'}://127.0.0.1:{self.proxy.server_port}"
        self._folder = tempfile.TemporaryDirectory(prefix="millrace-bucket-")
        self.credentials_file = Path(self._folder.name, "credentials")
        self.credentials_file.write_text(f"[default]\naws_access_key_id = {KEY_ID}\naws_secret_access_key = {SECRET}\n")
        self.key_file = Path(self._folder.name, "tier.key")
        self.key_file.write_bytes(base64.b64encode(secrets.token_bytes(32)) + b"\n")
        self._access = {
            "tier_endpoint": self.endpoint, "tier_region": REGION, "tier_credentials_file": self.credentials_file,
            "tier_key_file": self.key_file}
        self.access_flags = _flags(self._access)
        self.flags = ["--tier-url", self.url, *self.access_flags]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self.proxy.close()
        self._folder.cleanup()

    def serve_flags(self, **overrides: object) -> list[str]:
        """Returns the flags of a server that tiers and erases within seconds. The value None omits a flag."""
        return _flags({"tier_url": self.url, **self._access, **FAST_TIERING, **overrides})

    def sizes(self, part: str = "") -> dict[str, int]:
        """Lists the objects whose names contain `part`. The bucket check's objects are listed only for "/checks/"."""
        sizes, continuation = {}, ""
        while True:
            query = f"{continuation}list-type=2&prefix={quote(self.prefix, safe='')}"
            reply = service().call("GET", f"/{self.bucket_name}?{query}")
            assert reply.status == 200, reply
            page = ElementTree.fromstring(reply.body)
            for entry in page.findall("{*}Contents"):
                name = entry.findtext("{*}Key", "").removeprefix(self.prefix)
                if part in name and ("/checks/" not in name or part == "/checks/"):
                    sizes[name] = int(entry.findtext("{*}Size", ""))
            if page.findtext("{*}IsTruncated") != "true":
                return sizes
            continuation = f"continuation-token={quote(page.findtext('{*}NextContinuationToken', ''), safe='')}&"

    def names(self, part: str = "") -> list[str]:
        return sorted(self.sizes(part))

    def get(self, name: str) -> bytes:
        """Raises KeyError if the object does not exist."""
        return self._call("GET", name)

    def put(self, name: str, data: bytes) -> None:
        self._call("PUT", name, bytes(data))

    def delete(self, name: str) -> None:
        self._call("DELETE", name)

    def objects(self, part: str = "") -> dict[str, bytes]:
        """Lists again if an object is deleted during the call, because a merge moves its records to a new one."""
        objects: dict[str, bytes] = {}
        requested: set[str] = set()
        while True:
            names = [name for name in self.names(part) if name not in requested]
            requested.update(names)
            for name in names:
                with contextlib.suppress(KeyError):
                    objects[name] = self.get(name)
            if objects.keys() >= set(names):
                return dict(sorted(objects.items()))

    def decompressed(self, part: str = "") -> dict[str, bytes]:
        """Like `objects`, but expands zstd frames. All other bytes, such as a footer, are kept as they are."""
        return {name: expand(data) for name, data in self.objects(part).items()}

    def _call(self, method: str, name: str, body: bytes = b"") -> bytes:
        reply = service().call(method, f"/{self.bucket_name}/{quote(self.prefix + name)}", body)
        if reply.status == 404:
            raise KeyError(name)
        assert reply.status < 300, reply
        return reply.body


class VersionedBucket(Bucket):
    """Keeps the old versions of deleted and replaced objects."""

    bucket_name = VERSIONED_BUCKET

    def __init__(self) -> None:
        super().__init__()
        service().call("PUT", f"/{self.bucket_name}")
        reply = service().call("PUT", f"/{self.bucket_name}?versioning=", VERSIONING)
        assert reply.status == 200, reply
        self._contents: dict[str, bytes] = {}

    def versions(self) -> dict[str, bytes]:
        """Returns the decompressed content of every current and old version, by its URL."""
        urls = self._version_urls()
        for url in urls - self._contents.keys():
            reply = service().call("GET", url)
            # A version can be deleted after the listing.
            assert reply.status == 200 or url not in self._version_urls(), reply
            self._contents[url] = expand(reply.body) if reply.status == 200 else b""
        return {url: self._contents[url] for url in urls}

    def _version_urls(self) -> set[str]:
        urls, query = set(), {"prefix": self.prefix, "versions": ""}
        while True:
            reply = service().call("GET", f"/{self.bucket_name}?{urlencode(sorted(query.items()), quote_via=quote)}")
            assert reply.status == 200, reply
            page = ElementTree.fromstring(reply.body)
            for entry in page.findall("{*}Version"):
                key, version = (quote(entry.findtext(field, "")) for field in ("{*}Key", "{*}VersionId"))
                urls.add(f"/{self.bucket_name}/{key}?versionId={version}")
            if page.findtext("{*}IsTruncated") != "true":
                return urls
            query["key-marker"] = page.findtext("{*}NextKeyMarker", "")
            query["version-id-marker"] = page.findtext("{*}NextVersionIdMarker", "")


def _flags(settings: dict[str, object]) -> list[str]:
    flags = []
    for name, value in settings.items():
        if value is not None:
            flags += ["--" + name.replace("_", "-")] + ([] if value is True else [str(value)])
    return flags


def expand(data: bytes) -> bytes:
    parts = []
    while data.startswith(zstandard.FRAME_HEADER):
        frame = zstandard.ZstdDecompressor().decompressobj()
        parts.append(frame.decompress(data))
        assert frame.eof, "the object ends inside a zstd frame"
        data = frame.unused_data
    return b"".join([*parts, data])

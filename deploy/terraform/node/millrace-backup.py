"""Streams `millrace backup` to the bucket in node.json. With the argument `restore`, restores a new cluster from it."""

from __future__ import annotations

import contextlib
import hashlib
import http.client
import json
import pathlib
import re
import runpy
import shutil
import socket
import subprocess
import sys
import time
import types
import urllib.error
import urllib.parse
import urllib.request
from typing import Any
from xml.etree import ElementTree

setup = types.SimpleNamespace(**runpy.run_path(str(pathlib.Path(__file__).with_name("millrace-node"))))
PORT = 8420
PART_BYTES = 8 << 20
RETRY_SECONDS = (1, 4, 15)
ERRORS = (OSError, http.client.HTTPException, ElementTree.ParseError)


def request(node: dict[str, Any], method: str, key: str, body: bytes = b"", **query: str) -> Any:
    """Returns the bucket's response. Each attempt gets new credentials, because they can expire during a backup."""
    backup, where = node["backup"], node["secret"]
    url = f"{backup['url']}/{key}?{urllib.parse.urlencode(sorted(query.items()))}".rstrip("?")
    headers = {"content-type": "application/octet-stream", "x-amz-content-sha256": hashlib.sha256(body).hexdigest()}
    delays = list(RETRY_SECONDS)
    while True:
        try:
            credentials = setup.STORES[where["store"]](where).credentials
            signed = setup.sign_aws(method, url, headers, body, credentials, backup["region"], "s3")
            return urllib.request.urlopen(urllib.request.Request(url, body or None, signed, method=method), timeout=300)
        except ERRORS as error:
            if not delays or isinstance(error, urllib.error.HTTPError) and error.code in (403, 404):
                raise OSError(f"{method} {backup['url']}/{key} failed: {error}") from error
            time.sleep(delays.pop(0))


def document(response: Any) -> ElementTree.Element:
    """Parses a response. S3 can report an error with the status 200."""
    root = ElementTree.fromstring(response.read().strip())
    if root.tag.endswith("Error"):
        raise OSError(f"the bucket responded with {root.findtext('{*}Code')}")
    return root


def back_up(node: dict[str, Any]) -> None:
    """Creates the archive and deletes the oldest ones only if the backup is complete."""
    prefix = f"{node['backup']['prefix']}/{node['cluster']}-"
    key = prefix + time.strftime("%Y%m%dT%H%M%SZ.tar", time.gmtime())
    upload = document(request(node, "POST", key, uploads="")).findtext("{*}UploadId", "")
    command = [
        "millrace", "backup", "-", f"--url=http://{node['address']}:{PORT}", f"--token=@{setup.FOLDER}/admin.token"]
    try:
        parts: list[str] = []
        with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
            assert process.stdout
            # The parts grow, so that the limit of 10,000 parts allows 1.9 TiB.
            while part := process.stdout.read(PART_BYTES * (1 + len(parts) // 200)):
                number = str(len(parts) + 1)
                tag = request(node, "PUT", key, part, partNumber=number, uploadId=upload).headers["ETag"]
                parts.append(f"<Part><PartNumber>{number}</PartNumber><ETag>{tag}</ETag></Part>")
        if process.returncode:
            raise OSError(f"millrace backup failed with exit code {process.returncode}")
        body = f"<CompleteMultipartUpload>{''.join(parts)}</CompleteMultipartUpload>"
        document(request(node, "POST", key, body.encode(), uploadId=upload))
    except ERRORS:
        with contextlib.suppress(OSError):
            request(node, "DELETE", key, uploadId=upload)
        raise
    print(f"Backup saved to {key}")
    listed = (entry.text or "" for entry in document(request(node, "GET", "", prefix=prefix)).iterfind(".//{*}Key"))
    others = [name for name in listed if name != key and re.fullmatch(rf"{prefix}\d{{8}}T\d{{6}}Z\.tar", name)]
    for name in sorted(others, reverse=True)[node["backup"]["keep"] - 1:]:
        request(node, "DELETE", name)


def is_running(node: dict[str, Any]) -> bool:
    """Whether any node of the cluster has started."""
    for address in node["nodes"].values():
        with contextlib.suppress(OSError), socket.create_connection((address, PORT), timeout=2):
            return True
    return False


def restore(node: dict[str, Any]) -> None:
    """Returns when this node may start. The first node restores into MILLRACE_STORE, and the others wait for it."""
    done, scratch = setup.DISK / "restored", setup.DISK / "restore.scratch"
    if done.exists():
        return
    key, first = "{prefix}/{restore}".format(**node["backup"]), min(node["nodes"])
    if node["name"] != first:
        print(f"Waiting for {first} to restore {key}", flush=True)
        while not is_running(node):
            time.sleep(1)
    elif is_running(node):
        print(f"Not restoring {key}, because the cluster is already running")
    else:
        shutil.rmtree(scratch, ignore_errors=True)
        scratch.mkdir(mode=0o700)
        archive = request(node, "GET", key)
        command = ["millrace", "restore", "-", f"--scratch={scratch}"]
        with contextlib.suppress(BrokenPipeError), subprocess.Popen(command, stdin=subprocess.PIPE) as process:
            assert process.stdin
            shutil.copyfileobj(archive, process.stdin)
        shutil.rmtree(scratch, ignore_errors=True)
        if process.returncode:
            raise OSError(f"millrace restore failed with exit code {process.returncode}")
    setup.write(done, key)


if __name__ == "__main__":
    action = restore if sys.argv[1:] == ["restore"] else back_up
    try:
        action(json.loads((setup.FOLDER / "node.json").read_text()))
    except ERRORS as error:
        sys.exit(str(error))

"""Appends keyed records, and reads the last record of a key."""

import json
import urllib.parse


def last(server, stream, key, query=""):
    return server.get(f"/v1/streams/{stream}/keys/{urllib.parse.quote(key, safe='')}{query}")


def append(server, stream, records, shard=None):
    body = json.dumps({"records": [{"key": key, "value": value} for key, value in records]})
    headers = {"Content-Type": "application/vnd.millrace.records+json"}
    assert server.append(stream, body, headers, shard, raw=True).status == 200

"""Raw reads that are sent as slices of the read buffers return exactly the stored lines."""

import json
import random
import subprocess

from support.server import PATIENCE, drawn_seed

RAW = "application/octet-stream;framing=newline"


def page_of(lines, limit, max_bytes):
    page, size = [], 0
    for line in lines[:limit]:
        size += len(line)
        if page and size > max_bytes:
            break
        page.append(line)
    return page


def test_pages_and_whole_responses_match_a_model(fresh):
    rng = random.Random(drawn_seed())
    server = fresh().start()
    server.create("s")
    lines = []
    for batch in range(40):
        size = rng.choice([0, 100, 1000])
        values = [[len(lines) + n, "x" * rng.randint(0, size)] for n in range(rng.choice([1, 3, 40, 700]))]
        assert server.append_lines("s", values).status == 200
        lines += [json.dumps(value).encode() + b"\n" for value in values]
        if batch == 25:
            # The restart moves the earlier records from the write-ahead log to a segment.
            server.stop()
            server.start()
    for _ in range(60):
        start = rng.randrange(len(lines))
        path, expected = f"/v1/streams/s/shards/0/records?from={start}", lines[start:]
        if rng.random() < 0.7:
            limit = rng.choice([1, 39, 700, 10_000])
            exact = sum(map(len, expected[:rng.randint(1, 900)]))
            max_bytes = max(1024, rng.choice([exact - 1, exact, exact + 1, 16 << 20]))
            path += f"&limit={limit}&max_bytes={max_bytes}"
            expected = page_of(expected, limit, max_bytes)
            head = server.request("HEAD", path, headers={"Accept": RAW})
            assert int(head.headers["content-length"]) == sum(map(len, expected))
            following = server.read("s", 0, cursor=head.headers["millrace-cursor"], limit=1).json["records"]
            assert [record["value"][0] for record in following] == list(range(len(lines)))[start + len(expected):][:1]
        options = rng.choice(["--http1.0", "--http1.1", "--http2-prior-knowledge", "-HPrefer:wait=600"])
        body = subprocess.check_output(
            ["curl", "-fsS", options, "-H", f"Accept: {RAW}", server.url + path], timeout=PATIENCE)
        assert body.splitlines(keepends=True) == expected, (path, options)

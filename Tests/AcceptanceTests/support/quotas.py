"""Checks of storage quotas that run on one server and on a cluster."""

from support.polling import until

LIMIT = 100_000
RECORDS = 250


def total(tokens, stream, field):
    return sum(int(shard[field]) for shard in tokens.ask("GET", f"/v1/streams/{stream}/shards")[2]["items"])


def create_limited_stream(tokens, name, limited, scope):
    """Creates a stream whose size is limited by a token or by itself. Returns the path of the limit's owner."""
    limits = {"stored_bytes": str(LIMIT)}
    stream = {"shards": 2, "limits": limits if limited == "streams" else {}}
    assert tokens.ask("PUT", f"/v1/streams/{name}", stream)[0] == 201
    if limited == "tokens":
        tokens.make(name, [f"streams:append:{name}", scope], limits=limits)
    # These tokens are over their limits, but cannot cause the writes.
    tokens.make(f"{name}-producer", [f"streams:append:{name}"], limits={"stored_bytes": "1"})
    tokens.make(f"{name}-elsewhere", ["streams:append:orders", scope], limits={"stored_bytes": "1"})
    return f"/v1/{limited}/{name}"


def remove_limit(tokens, owner):
    assert tokens.ask("PATCH", owner, {"limits": {"stored_bytes": None}})[0] == 200


def check_dead_letters(tokens, limited, bytes_max):
    jobs, dead = f"jobs-{limited}", f"dead-{limited}"
    subscription = f"/v1/subscriptions/{jobs}"
    owner = create_limited_stream(tokens, dead, limited, f"subscriptions:consume:{jobs}")
    assert tokens.ask("PUT", f"/v1/streams/{jobs}")[0] == 201
    assert tokens.ask("PUT", subscription, {"stream": jobs, "dead_letter": {"stream": dead}})[0] == 201
    for number in range(RECORDS):
        assert tokens.ask("POST", f"/v1/streams/{jobs}/records", {"id": number, "pad": "x" * 1000})[0] == 200
    ids = []
    while len(ids) < RECORDS:
        pulled = tokens.ask("POST", f"{subscription}:pull", {"max_messages": RECORDS, "wait": "5s"})[2]
        ids += [{"ack_id": message["ack_id"]} for message in pulled["messages"]]
    assert tokens.ask("POST", f"{subscription}:ack", {"term": ids})[0] == 200

    blocked = until(lambda: tokens.ask("GET", subscription)[2]["status"]["blocked_by"])
    assert blocked["reason"] == "dead_letter" and "stored_bytes" in blocked["detail"]
    assert LIMIT / 2 < total(tokens, dead, "bytes") <= bytes_max
    remove_limit(tokens, owner)
    until(lambda: total(tokens, dead, "tail") >= RECORDS)
    records = tokens.ask("GET", f"/v1/streams/{dead}/records?limit=1000")[2]["records"]
    assert sorted(record["value"]["id"] for record in records) == list(range(RECORDS))

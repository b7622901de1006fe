"""Generates the events of Nexmark's online auction: one person and three auctions for every 46 bids."""
import contextlib
import json
import pathlib
import random
from collections.abc import Iterator
from typing import Any

START_MS = 1_700_000_000_000
"""The time of the first event. Each further event is one millisecond later."""
AUCTION_MS_MAX = 4000
ACTIVE_AUCTIONS, ACTIVE_PEOPLE, SIDE_ROWS = 100, 1000, 10_000
REGIONS = ["AZ", "CA", "ID", "OR", "WA", "WY"]
CHANNELS = ["apple", "google", "facebook", "baidu"]

COLUMNS = {
    "person": "id BIGINT, name STRING, email STRING, city STRING, region STRING, ts BIGINT, extra STRING",
    "auction": "id BIGINT, item STRING, initial_bid BIGINT, reserve BIGINT, ts BIGINT, expires BIGINT, seller BIGINT, "
               "category BIGINT, extra STRING",
    "bid": "auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING, ts BIGINT, extra STRING",
    "side": "id BIGINT, label STRING"}
"""The columns of each table, with types that both DuckDB and Flink accept."""


def events(count: int) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields the table and the value of each event, in the order of event time. The events are always the same."""
    chance = random.Random(1)
    people = auctions = 0

    def text(length: int) -> str:
        return "x" + chance.randbytes(length // 2).hex()

    def price() -> int:
        return round(100 * 10 ** (6 * chance.random()))

    def recent(total: int, active: int, hot_share: float) -> int:
        if chance.random() < hot_share:
            return (total - 1) // 100 * 100
        return chance.randrange(max(0, total - active), total)

    for number in range(count):
        ts = START_MS + number
        if number % 50 == 0:
            yield "person", {
                "id": people, "name": text(12), "email": f"{text(8)}@example.org", "city": text(8),
                "region": chance.choice(REGIONS), "ts": ts, "extra": text(100)}
            people += 1
        elif number % 50 <= 3:
            initial = price()
            yield "auction", {
                "id": auctions, "item": text(20), "initial_bid": initial, "reserve": initial + price(), "ts": ts,
                "expires": ts + chance.randint(1000, AUCTION_MS_MAX), "seller": recent(people, ACTIVE_PEOPLE, 0.75),
                "category": chance.randrange(10, 15), "extra": text(350)}
            auctions += 1
        else:
            other = chance.randrange(10_000)
            is_known = chance.random() < 0.5
            suffix = "" if is_known or other % 10 == 0 else f"&channel_id={other}"
            yield "bid", {
                "auction": recent(auctions, ACTIVE_AUCTIONS, 0.5), "bidder": recent(people, ACTIVE_PEOPLE, 0.75),
                "price": price(), "channel": chance.choice(CHANNELS) if is_known else f"channel-{other}",
                "url": f"https://example.org/{text(4)}/{text(4)}/{text(4)}/item?query=1{suffix}", "ts": ts,
                "extra": text(60)}
    if count:
        for number in range(SIDE_ROWS):
            yield "side", {"id": number, "label": f"label-{number}"}


def write(directory: pathlib.Path, count: int) -> pathlib.Path:
    """Creates `directory` with a file TABLE.ndjson for each table."""
    directory.mkdir()
    with contextlib.ExitStack() as stack:
        files = {table: stack.enter_context((directory / f"{table}.ndjson").open("w")) for table in COLUMNS}
        for table, value in events(count):
            files[table].write(json.dumps(value, separators=(",", ":")) + "\n")
    return directory

"""The Nexmark queries in the dialects of Millrace, DuckDB and Flink. All results are integers or text."""
import dataclasses
from typing import Any

from harness.nexmark_events import AUCTION_MS_MAX, SIDE_ROWS


@dataclasses.dataclass(frozen=True)
class Query:
    """`duckdb` and `flink` are empty if they equal `sql`. `settings` are further fields of the query or view."""

    title: str
    sql: str
    duckdb: str = ""
    flink: str | None = ""
    settings: dict[str, Any] = dataclasses.field(default_factory=dict)
    is_view: bool = False
    layers: dict[str, dict[str, Any]] = dataclasses.field(default_factory=dict)
    """The settings of the views that `sql` depends on, by name and in the order of their creation."""

    @property
    def uses_event_time(self) -> bool:
        return "time" in self.settings


def event_time(**settings: object) -> dict[str, Any]:
    return {"time": "ts", "lateness": "4s", "idle": None, **settings}


def latest(table: str) -> dict[str, Any]:
    return {"join": {table: {"latest": True}}}


def tumbling(table: str) -> str:
    return f"TABLE(TUMBLE(TABLE {table}, DESCRIPTOR(event_time), INTERVAL '10' SECOND))"


def by_price(aggregate: str) -> str:
    """The aggregate over all bids, and over the low, medium and high ones."""
    ranges = ["price < 10000", "price >= 10000 AND price < 1000000", "price >= 1000000"]
    name = "".join(filter(str.isalpha, aggregate))
    parts = [f"{aggregate} FILTER (WHERE {condition}) AS {name}_{index}" for index, condition in enumerate(ranges)]
    return ", ".join([f"{aggregate} AS {name}_all", *parts])


DAY = "ts / 86400000"
STATISTICS = ", ".join(map(by_price, ["count(*)", "count(DISTINCT bidder)", "count(DISTINCT auction)"]))
CALCULATION = """
    SELECT auction, bidder, price * 908 / 1000 AS euros,
      CASE WHEN ts / 3600000 % 24 BETWEEN 8 AND 18 THEN 1 ELSE 0 END AS is_daytime, ts, extra,
      length(extra) - length(replace(extra, 'c', '')) AS letters
    FROM bid WHERE price * 908 / 1000 > 1000000 AND price * 908 / 1000 < 50000000"""
CHANNEL_ID = """
    SELECT auction, bidder, price, channel,
      CASE lower(channel) WHEN 'apple' THEN '0' WHEN 'google' THEN '1' WHEN 'facebook' THEN '2' WHEN 'baidu' THEN '3'
        ELSE {} END AS channel_id
    FROM bid WHERE url LIKE '%&channel_id=%' OR lower(channel) IN ('apple', 'google', 'facebook', 'baidu')"""
WINNING_BID = """
    SELECT a.id, max(b.price) AS price FROM auction a JOIN bid b ON b.auction = a.id
    WHERE b.ts BETWEEN a.ts AND a.expires {} GROUP BY a.id"""
LEADING_BIDS = """
    SELECT a.id, a.{0}, a.expires, max(b.price) AS price FROM bid b JOIN auction a ON a.id = b.auction
    WHERE b.ts BETWEEN a.ts AND a.expires GROUP BY a.id, a.{0}, a.expires"""
MEAN_PRICE = "SELECT {0}, sum(price) / count(*) AS mean FROM {1} GROUP BY {0}"
CATEGORY_PRICES = MEAN_PRICE.format("category", f"({LEADING_BIDS.format('category')})")
SELLER_PRICES = MEAN_PRICE.format("seller", f"""(
    SELECT *, row_number() OVER (PARTITION BY seller ORDER BY expires DESC, id DESC) AS n
    FROM ({LEADING_BIDS.format("seller")})) WHERE n <= 10""")
BID_COLUMNS = "auction, bidder, price, channel, url, ts, extra"
TOP_BIDS = f"""
    SELECT {BID_COLUMNS} FROM (SELECT *, row_number() OVER (PARTITION BY auction ORDER BY price DESC, ts) AS n FROM bid)
    WHERE n <= 10"""

QUERIES = {
    "q0": Query("pass through", "SELECT auction, bidder, price, ts, extra FROM bid"),
    "q1": Query("currency conversion", "SELECT auction, bidder, price * 908 / 1000 AS euros, ts, extra FROM bid"),
    "q2": Query("selection", "SELECT auction, price FROM bid WHERE auction % 123 = 0"),
    "q3": Query(
        "local item suggestion",
        """SELECT p.name, p.city, p.region, a.id FROM auction a JOIN person p ON p.id = a.seller
           WHERE a.category = 10 AND p.region IN ('OR', 'ID', 'CA')""",
        settings=latest("person")),
    "q4": Query(
        "average price by category", MEAN_PRICE.format("category", "q4_prices"),
        duckdb=CATEGORY_PRICES, flink=CATEGORY_PRICES, is_view=True,
        layers={"q4_prices": {"sql": LEADING_BIDS.format("category"), **latest("auction")}}),
    "q5": Query(
        "hot items",
        """WITH counts AS (SELECT auction, count(*) AS n FROM bid GROUP BY auction)
           SELECT auction, n FROM counts WHERE n = (SELECT max(n) FROM counts)""",
        duckdb="""SELECT auction, count(*) AS n FROM (SELECT *, ts / 2000 - hop AS w FROM bid, range(5) hops(hop))
                  GROUP BY w, auction QUALIFY n = max(n) OVER (PARTITION BY w)""",
        flink="""WITH counts AS (
                   SELECT auction, count(*) AS n, window_start, window_end
                   FROM TABLE(HOP(TABLE bid, DESCRIPTOR(event_time), INTERVAL '2' SECOND, INTERVAL '10' SECOND))
                   GROUP BY auction, window_start, window_end)
                 SELECT c.auction, c.n FROM counts c
                 JOIN (SELECT max(n) AS n, window_start, window_end FROM counts GROUP BY window_start, window_end) m
                 ON c.window_start = m.window_start AND c.window_end = m.window_end AND c.n >= m.n""",
        settings=event_time(window={"size": "10s", "every": "2s"})),
    "q6": Query(
        "average price by seller", MEAN_PRICE.format("seller", "q6_recent"),
        duckdb=SELLER_PRICES, flink=SELLER_PRICES, is_view=True,
        layers={
            "q6_prices": {"sql": LEADING_BIDS.format("seller"), **latest("auction")},
            "q6_recent": {
                "sql": "SELECT id, seller, expires, price FROM q6_prices ORDER BY expires DESC, id DESC LIMIT 10",
                "per": "seller"}}),
    "q7": Query(
        "highest bid",
        "SELECT auction, price, bidder, ts, extra FROM bid WHERE price = (SELECT max(price) FROM bid)",
        duckdb="""SELECT auction, price, bidder, ts, extra FROM bid
                  QUALIFY price = max(price) OVER (PARTITION BY ts / 10000)""",
        flink=f"""SELECT b.auction, b.price, b.bidder, b.ts, b.extra FROM (SELECT * FROM {tumbling("bid")}) b
                  JOIN (SELECT max(price) AS price, window_start, window_end FROM {tumbling("bid")}
                        GROUP BY window_start, window_end) m
                  ON b.window_start = m.window_start AND b.window_end = m.window_end AND b.price = m.price""",
        settings=event_time(window={"size": "10s"})),
    "q8": Query(
        "new users",
        "SELECT p.id, p.name FROM person p WHERE p.id IN (SELECT a.seller FROM auction a)",
        duckdb="""SELECT p.id, p.name FROM person p
                  WHERE EXISTS (FROM auction a WHERE a.seller = p.id AND a.ts / 10000 = p.ts / 10000)""",
        flink=f"""SELECT p.id, p.name
                  FROM (SELECT id, name, window_start, window_end FROM {tumbling("person")}
                        GROUP BY id, name, window_start, window_end) p
                  JOIN (SELECT seller, window_start, window_end FROM {tumbling("auction")}
                        GROUP BY seller, window_start, window_end) a
                  ON p.id = a.seller AND p.window_start = a.window_start AND p.window_end = a.window_end""",
        settings=event_time(window={"size": "10s"})),
    "q9": Query(
        "winning bids", WINNING_BID.format(""),
        flink=WINNING_BID.format(
            f"AND b.event_time BETWEEN a.event_time AND a.event_time + INTERVAL '{AUCTION_MS_MAX // 1000}' SECOND"),
        settings=event_time(join={"bid": {"before": "0s", "after": f"{AUCTION_MS_MAX}ms"}})),
    # Flink merges sessions that touch, so its gap is a millisecond shorter.
    "q11": Query(
        "user sessions",
        "SELECT bidder, count(*) AS n, min(ts) AS first_ts, max(ts) AS last_ts FROM bid GROUP BY bidder",
        duckdb="""SELECT bidder, count(*), min(ts), max(ts) FROM (
                    SELECT *, count(*) FILTER (WHERE pause >= 10000) OVER (PARTITION BY bidder ORDER BY ts) AS number
                    FROM (SELECT bidder, ts, ts - lag(ts) OVER (PARTITION BY bidder ORDER BY ts) AS pause FROM bid))
                  GROUP BY bidder, number""",
        flink="""SELECT bidder, count(*), min(ts), max(ts) FROM bid
                 GROUP BY bidder, SESSION(event_time, INTERVAL '9.999' SECOND)""",
        settings=event_time(window={"gap": "10s", "by": "bidder"})),
    # Flink would use a lookup join, which none of the connectors in its distribution supports.
    "q13": Query(
        "side input join",
        f"SELECT b.auction, b.bidder, b.price, b.ts, s.label FROM bid b JOIN side s ON s.id = b.auction % {SIDE_ROWS}",
        flink=None, settings=latest("side")),
    "q14": Query("calculation", CALCULATION, flink=CALCULATION.replace("length(", "char_length(")),
    "q15": Query(
        "bidding statistics", f"SELECT {DAY} AS day_number, {STATISTICS} FROM bid GROUP BY {DAY}", is_view=True),
    "q16": Query(
        "channel statistics",
        f"SELECT channel, {DAY} AS day_number, max(ts) AS last_ts, {STATISTICS} FROM bid GROUP BY channel, {DAY}",
        is_view=True),
    "q17": Query(
        "auction statistics",
        f"""SELECT auction, {DAY} AS day_number, {by_price("count(*)")}, min(price) AS lowest, max(price) AS highest,
              sum(price) / count(*) AS mean, sum(price) AS amount
            FROM bid GROUP BY auction, {DAY}""",
        is_view=True),
    "q18": Query(
        "last bid",
        """SELECT auction, bidder, max_by(price, ts) AS last_price, max_by(channel, ts) AS last_channel,
             max_by(url, ts) AS last_url, max(ts) AS last_ts, max_by(extra, ts) AS last_extra
           FROM bid GROUP BY auction, bidder""",
        flink="""SELECT auction, bidder, price, channel, url, ts, extra FROM (
                   SELECT *, row_number() OVER (PARTITION BY auction, bidder ORDER BY event_time DESC) AS n FROM bid)
                 WHERE n = 1""",
        is_view=True),
    "q19": Query(
        "top ten bids by auction", f"SELECT {BID_COLUMNS} FROM bid ORDER BY price DESC, ts LIMIT 10",
        duckdb=TOP_BIDS, flink=TOP_BIDS, settings={"per": "auction"}, is_view=True),
    "q20": Query(
        "bids with their auctions",
        """SELECT b.auction, b.bidder, b.price, b.channel, b.url, b.ts, b.extra, a.item, a.initial_bid, a.reserve,
             a.expires, a.seller, a.category, a.extra AS auction_extra
           FROM bid b JOIN auction a ON a.id = b.auction WHERE a.category = 10""",
        settings=latest("auction")),
    "q21": Query(
        "channel ID", CHANNEL_ID.format("split_part(url, '&channel_id=', 2)"),
        flink=CHANNEL_ID.format("split_index(url, '&channel_id=', 1)")),
    "q22": Query(
        "URL directories",
        """SELECT auction, bidder, price, channel, split_part(url, '/', 4) AS d1, split_part(url, '/', 5) AS d2,
             split_part(url, '/', 6) AS d3 FROM bid""",
        flink="""SELECT auction, bidder, price, channel, split_index(url, '/', 3), split_index(url, '/', 4),
                   split_index(url, '/', 5) FROM bid"""),
}

OMITTED = {
    "q10 log to files": "Unsupported: a query writes to a stream, not to partitioned files.",
    "q12 processing-time windows": "Not measured: the result depends on the append times, so it cannot be compared.",
}

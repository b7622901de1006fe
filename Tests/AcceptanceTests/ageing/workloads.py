"""What the application uses besides the tutorial's resources: tiered and short streams, a table, views and a source."""

import random
import statistics
from collections.abc import Callable
from typing import Any

from support.polling import until

from .clock import DAY, HOUR
from .deployment import Deployment
from .workload import RetainedStream, Workload


class TieredStreams(Workload):
    """`history` keeps a month of records, and `archive` keeps all of them. Each step adds a small object to both."""

    def __init__(self, deployment: Deployment, rng: random.Random) -> None:
        super().__init__(deployment, rng)
        self.streams = [
            RetainedStream.create(deployment, name, days, tier={"local": "1d"})
            for name, days in (("history", 30), ("archive", None))]

    def work(self, day: float) -> None:
        for stream in self.streams:
            value = {"id": len(stream.values), "text": self.rng.randbytes(50).hex()}
            stream.add(value)
            self.admin.call("POST", f"{stream.path}/records", value, headers={"Idempotency-Key": str(value["id"])})

    def end_month(self) -> None:
        for stream in self.streams:
            stream.check()


class ShortStreams(Workload):
    """Each job has a stream with a new name, which expires before the next step. One job also has a subscription."""

    JOBS_PER_STEP = 3

    def __init__(self, deployment: Deployment, rng: random.Random) -> None:
        super().__init__(deployment, rng)
        self.count = 0

    def work(self, day: float) -> None:
        for _ in range(self.JOBS_PER_STEP):
            self.count += 1
            name, result = f"job.{self.count}", {"result": self.count}
            path = f"/v1/streams/{name}"
            headers = {"Stream-Closed": "true", "Idempotency-Key": name}
            self.admin.call("POST", f"{path}/records?create=true&idle_ttl=1h", result, headers=headers)
            page = self.admin.get(f"{path}/records")
            assert ([record["value"] for record in page["records"]], page["closed"]) == ([result], True)
        worker = f"/v1/subscriptions/{name}"
        self.admin.call("PUT", worker, {"stream": name, "delete_with_stream": True})
        [message] = until(lambda: self.admin.call("POST", f"{worker}:pull", {"wait": "1s"}).json["messages"])
        assert message["record"]["value"] == result
        self.admin.call("POST", f"{worker}:ack", {"ack": [message["ack_id"]]})

    def end_month(self) -> None:
        for collection in "streams", "subscriptions":
            until(lambda path=f"/v1/{collection}?prefix=job.": self.admin.get(path)["items"],
                  f"the {collection} of all jobs to expire", accept=lambda items: not items)


class DailyImport(Workload):
    """A source connector runs every day, even in quiet months, and its stream keeps the records until a trim."""

    PATH = "/v1/connectors/import"

    def __init__(self, deployment: Deployment, rng: random.Random) -> None:
        super().__init__(deployment, rng)
        self.gate = deployment.directory / "gate"
        self.gate.write_text("0")
        self.released = self.imported = self.trimmed = 0
        self.cursor: str | None = None
        self.admin.call("PUT", "/v1/streams/imports", {})
        self.admin.call("PUT", self.PATH, {
            "type": "source-daily", "config": {"behaviour": "daily", "gate": str(self.gate)}, "schedule": "every 1d",
            "streams": [{"name": "numbers", "stream": "imports"}]})

    def work(self, day: float) -> None:
        self.released += 2
        self.gate.with_suffix(".new").write_text(str(self.released))
        self.gate.with_suffix(".new").replace(self.gate)

    def check(self) -> None:
        # A leap during a run would end it as silent.
        until(lambda: self.admin.get(self.PATH), "the connector to finish its run",
              accept=lambda connector: connector["state"] == "completed")
        records, self.cursor = self.admin.read("/v1/streams/imports", self.cursor)
        assert [record["value"]["id"] for record in records] == list(range(self.imported, self.imported + len(records)))
        self.imported += len(records)

    def end_month(self) -> None:
        self.check()
        assert self.imported == self.released
        records, _ = self.admin.read("/v1/streams/imports")
        assert [record["value"]["id"] for record in records] == list(range(self.trimmed, self.imported))
        self.admin.call("POST", "/v1/streams/imports/shards/0:trim", {"before": str(self.imported)})
        self.trimmed = self.imported


class PriceTable(Workload):
    """A table with the default retention. Its first row never changes, and each month checks it with a new view."""

    def __init__(self, deployment: Deployment, rng: random.Random) -> None:
        super().__init__(deployment, rng)
        self.cents: dict[int, int] = {}
        self.history = RetainedStream.create(deployment, "prices", table=True)
        for item in range(10):
            self.set_price(item)

    def set_price(self, item: int) -> None:
        self.cents[item] = self.rng.randrange(1000)
        price = {"id": len(self.history.values), "item": item, "cents": self.cents[item]}
        self.history.add(price)
        path = f"{self.history.path}/records?key_pointer=/item"
        self.admin.call("POST", path, price, headers={"Idempotency-Key": str(price["id"])})

    def work(self, day: float) -> None:
        self.set_price(self.rng.randrange(1, 10))

    def end_month(self) -> None:
        self.history.check()
        self.admin.call("PUT", "/v1/views/price-list", {"sql": "SELECT item, cents FROM prices"})
        for name in "prices", "price-list":
            rows = [row["value"] for row in self.admin.get(f"/v1/views/{name}/rows")["items"]]
            assert {row["item"]: row["cents"] for row in rows} == self.cents
        self.admin.call("DELETE", "/v1/views/price-list")


class RecentVisits(Workload):
    """A view with stages and a refreshed view cover five days. No read wakes them, and each visitor is new."""

    DAYS = 5
    VISITORS = f"""
        WITH recent AS (SELECT DISTINCT page, id FROM visits WHERE _time > now() - ms('{DAYS}d'))
        SELECT page, count(*) AS value FROM recent GROUP BY page"""
    LOAD_TIMES = "SELECT page, median(milliseconds) AS value FROM visits GROUP BY page"

    def __init__(self, deployment: Deployment, rng: random.Random) -> None:
        super().__init__(deployment, rng)
        self.visits = RetainedStream.create(deployment, "visits", self.DAYS)
        self.admin.call("PUT", "/v1/views/visitors", {"sql": self.VISITORS})
        self.admin.call(
            "PUT", "/v1/views/load-times", {"sql": self.LOAD_TIMES, "refresh": "1h", "keep": f"{self.DAYS}d"})

    def work(self, day: float) -> None:
        visit = {"id": len(self.visits.values), "page": self.rng.choice("ab"), "milliseconds": self.rng.randrange(999)}
        self.visits.add(visit)
        self.admin.call("POST", f"{self.visits.path}/records", visit)

    def check(self) -> None:
        # A visit at the start of the period may count or not, and the newest one may wait for the next refresh.
        periods = [self.visits.younger_than(extra_seconds) for extra_seconds in (-2 * HOUR, 2 * HOUR)]
        newest = self.visits.younger_than(HOUR - self.DAYS * DAY)
        for view, aggregate, late in ("visitors", len, set()), ("load-times", statistics.median, newest):
            accepted = [self._rows(aggregate, ids - omitted) for ids in periods for omitted in (set(), late)]
            until(lambda view=view: self._stored_rows(view), f"{view} to have the rows {accepted}",
                  accept=accepted.__contains__)

    def end_month(self) -> None:
        """The last days of a month have no visits."""
        until(lambda: [stage["rows"] for stage in self._get("visitors")["stages"]], "the stages to become empty",
              accept=lambda rows: not any(rows))

    def _get(self, view: str, suffix: str = "") -> Any:
        return self.admin.get(f"/v1/views/{view}{suffix}")

    def _stored_rows(self, view: str) -> dict[str, float]:
        return {row["key"]: row["value"]["value"] for row in self._get(view, "/rows?fresh=false")["items"]}

    def _rows(self, aggregate: Callable[[list[int]], float], ids: set[int]) -> dict[str, float]:
        pages: dict[str, list[int]] = {}
        for number in ids:
            visit = self.visits.values[number]
            pages.setdefault(visit["page"], []).append(visit["milliseconds"])
        return {page: aggregate(times) for page, times in pages.items()}

"""What the application uses besides the tutorial's resources: tiered streams, short streams, a table and a source."""

import random

from support.polling import until

from .deployment import Deployment
from .workload import RetainedStream, Workload


class TieredStreams(Workload):
    """`history` keeps a month of records, and `archive` keeps all of them. Each step adds a small object to both."""

    def __init__(self, deployment: Deployment, rng: random.Random) -> None:
        super().__init__(deployment, rng)
        self.streams = [
            RetainedStream(deployment, name, days, tier={"local": "1d"})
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
    """A source connector runs every day, even in quiet months, and its stream has the default retention."""

    PATH = "/v1/connectors/import"

    def __init__(self, deployment: Deployment, rng: random.Random) -> None:
        super().__init__(deployment, rng)
        self.gate = deployment.directory / "gate"
        self.gate.write_text("0")
        self.released = self.imported = 0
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


class PriceTable(Workload):
    """A table with the default retention. Its first row never changes, and each month checks it with a new view."""

    PATH = "/v1/streams/prices"

    def __init__(self, deployment: Deployment, rng: random.Random) -> None:
        super().__init__(deployment, rng)
        self.cents: dict[int, int] = {}
        self.admin.call("PUT", self.PATH, {"table": True})
        for item in range(10):
            self.set_price(item)

    def set_price(self, item: int) -> None:
        self.cents[item] = self.rng.randrange(1000)
        self.admin.call("POST", f"{self.PATH}/records?key_pointer=/item", {"item": item, "cents": self.cents[item]})

    def work(self, day: float) -> None:
        self.set_price(self.rng.randrange(1, 10))

    def end_month(self) -> None:
        self.admin.call("PUT", "/v1/views/price-list", {"sql": "SELECT item, cents FROM prices"})
        for name in "prices", "price-list":
            rows = [row["value"] for row in self.admin.get(f"/v1/views/{name}/rows?fresh=true")["items"]]
            assert {row["item"]: row["cents"] for row in rows} == self.cents
        self.admin.call("DELETE", "/v1/views/price-list")

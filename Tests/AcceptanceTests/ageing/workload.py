"""The base class of the parts of the application, and the model of a stream and its age limit."""

import random
from typing import Any, Self

from composition.client import WAIT_SECONDS
from support.polling import until

from .clock import DAY, HOUR
from .deployment import Deployment

DEFAULT_HISTORY_DAYS = 7
"""The default age of a table's history and of a view's changes."""


class Workload:
    """The runner calls `work` in each step of a busy month, and `check` in every step."""

    def __init__(self, deployment: Deployment, rng: random.Random) -> None:
        self.deployment, self.rng = deployment, rng
        self.admin, self.clock = deployment.admin, deployment.clock

    def start_month(self, is_quiet: bool) -> None:
        """Rotates secrets, and replaces what lasts for a month."""

    def work(self, day: float) -> None:
        """`day` counts from 0 in each month."""

    def check(self) -> None:
        """Waits until the results of the work so far equal the model."""

    def end_month(self) -> None:
        """Compares all retained data with the model."""


class RetainedStream:
    """Each value has a unique `id`. A value must be readable until it expires, and must be deleted soon afterwards."""

    def __init__(self, deployment: Deployment, name: str, days: int | None) -> None:
        self.admin, self.clock = deployment.admin, deployment.clock
        self.name, self.path, self.days = name, f"/v1/streams/{name}", days
        self.values: dict[int, dict[str, Any]] = {}
        self._times: dict[int, float] = {}
        self.needed: set[int] = set()
        """The IDs that a reader has not processed, which a default age must keep."""

    @classmethod
    def create(cls, deployment: Deployment, name: str, days: int | None = None, **settings: Any) -> Self:
        """Without `days`, the stream has the default retention."""
        retention = {"retention": {"age": f"{days}d"}} if days else {}
        deployment.admin.call("PUT", f"/v1/streams/{name}", {**retention, **settings})
        return cls(deployment, name, days or (DEFAULT_HISTORY_DAYS if settings.get("table") else None))

    def add(self, value: dict[str, Any]) -> None:
        self.values[value["id"]], self._times[value["id"]] = value, self.clock.now

    def younger_than(self, extra_seconds: float) -> set[int]:
        """The IDs whose age is below the stream's limit plus `extra_seconds`."""
        oldest = self.clock.now - self.days * DAY - extra_seconds if self.days else 0
        return {number for number, time in self._times.items() if time > oldest}

    def read(self) -> list[dict[str, Any]]:
        """Returns all values, and fails if one is wrong, repeated or out of order, or was deleted too early."""
        records = self.admin.read_retained(self.path)
        values = [record["value"] for record in records]
        assert values == [self.values.get(value["id"]) for value in values], f"{self.name} has a wrong value"
        for shard in {record["shard"] for record in records}:
            ids = [record["value"]["id"] for record in records if record["shard"] == shard]
            assert ids == sorted(set(ids)), f"{self.name} repeats or reorders records"
        lost = (self.younger_than(-HOUR) | self.needed) - {value["id"] for value in values}
        assert not lost, f"{self.name} has lost records"
        return values

    def overdue(self) -> set[int]:
        """Retention deletes whole ranges of records, and keeps a record at most an eighth longer than the limit."""
        return {value["id"] for value in self.read()} - self.younger_than((self.days or 0) * DAY / 8 + HOUR)

    def check(self) -> None:
        until(self.overdue, f"retention to delete the expired records of {self.name}", accept=lambda ids: not ids,
              interval=0.5, seconds=WAIT_SECONDS)

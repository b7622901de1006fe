"""Workloads with only the required settings, whose readers and operators stay away for weeks. Nothing may be lost."""

import random

from support.polling import until

from .clock import DAY, HOUR, MINUTE
from .deployment import Deployment
from .readers import KINDS, Reader, row_ids
from .workload import DEFAULT_HISTORY_DAYS, RetainedStream, Workload

AWAY_DAYS, PRESENT_DAYS = (14, 40), (2, 14)
RECHECK_SECONDS = 10 * MINUTE
"""A stream whose readers needed its records, or could not be asked, is checked again after this time."""
RECHECKS_MAX = 12
"""A leap makes the nodes of a cluster prove their ownership again, so the check that follows it can fail."""


class AbsentReaders(Workload):
    """Each kind of reader reads a plain stream, a table and a view, all of which get the same records.

    Each table and view has only one reader, because another one could keep the records that it needs.
    """

    def __init__(self, deployment: Deployment, rng: random.Random) -> None:
        super().__init__(deployment, rng)
        self.plain = RetainedStream.create(deployment, "events")
        self.tables: list[RetainedStream] = []
        self.views: list[RetainedStream] = []
        self.readers: list[Reader] = []
        for kind in KINDS:
            name = kind.__name__.lower()
            self.tables.append(RetainedStream.create(deployment, f"table-for-{name}", table=True))
            self.admin.call("PUT", f"/v1/views/view-for-{name}", {"sql": "SELECT id FROM events GROUP BY id"})
            self.views.append(RetainedStream(deployment, f"view-for-{name}", DEFAULT_HISTORY_DAYS))
            for label, input in ("stream", self.plain), ("table", self.tables[-1]), ("view", self.views[-1]):
                self.readers.append(kind(self, f"{name}-of-{label}", input))
        self.turns = {reader: self.clock.now + rng.uniform(0, PRESENT_DAYS[1]) * DAY for reader in self.readers}
        """The time at which each reader next leaves or comes back."""

    def work(self, day: float) -> None:
        value = {"id": len(self.plain.values)}
        for stream in self.plain, *self.tables:
            headers = {"Record-Key": str(value["id"]), "Idempotency-Key": str(value["id"])}
            self.admin.call("POST", f"{stream.path}/records", value, headers=headers)
        for stream in self.plain, *self.tables, *self.views:
            stream.add(value)
        for stream in *self.tables, *self.views:
            assert row_ids(self.admin, stream.name) == stream.values.keys(), f"{stream.name} lacks acknowledged records"

    def check(self) -> None:
        for reader in self.readers:
            reader.check()
            reader.input.needed = reader.needed() if reader.is_away else set()
            if reader.input.needed:
                reader.input.read()
            if self.turns[reader] < self.clock.now:
                self._turn(reader)

    def end_month(self) -> None:
        """The default age must have deleted the history that no absent reader needs."""
        self.plain.check()
        released = [reader.input for reader in self.readers if not reader.is_away]
        for _ in range(RECHECKS_MAX):
            if not any(stream.overdue() for stream in released):
                break
            self.deployment.pass_time(RECHECK_SECONDS)
        for stream in released:
            stream.check()

    def finish(self) -> None:
        """Ends all absences. The tables and views must then delete all of their history, and keep their rows."""
        for reader in self.readers:
            if reader.is_away:
                self._turn(reader)
        for _ in range(DEFAULT_HISTORY_DAYS * 2):
            self.deployment.pass_time(20 * HOUR)
        self.end_month()
        for stream in *self.tables, *self.views:
            assert (stream.read(), row_ids(self.admin, stream.name)) == ([], stream.values.keys())

    def _turn(self, reader: Reader) -> None:
        reader.is_away = not reader.is_away
        print(f"Day {self.clock.offset_seconds / DAY:.0f}: {reader.name} {'leaves' if reader.is_away else 'is back'}.")
        if reader.is_away:
            reader.leave()
        else:
            if reader.input.needed and reader.input not in self.views:
                body = {"before": str(max(reader.input.needed) + 1)}
                self.admin.expect_force_required("POST", f"{reader.input.path}/shards/0:trim", body)
            reader.input.needed = set()
            reader.come_back()
            reader.check()
        self.turns[reader] = self.clock.now + self.rng.uniform(*(AWAY_DAYS if reader.is_away else PRESENT_DAYS)) * DAY


class LatePayments(Workload):
    """A query with windows and no dead-letter stream. An operator looks at its problem only once a month."""

    PATH = "/v1/queries/hourly"

    def __init__(self, deployment: Deployment, rng: random.Random) -> None:
        super().__init__(deployment, rng)
        self.count = self.dismissed = 0
        self.late: list[int] = []
        self.admin.call("PUT", "/v1/streams/payments", {})
        query = {"sql": "SELECT id FROM payments", "window": {"size": "1h"}, "time": "at", "into": "payments.hourly"}
        assert self.admin.call("PUT", self.PATH, query, expect=(400,)).json["pointer"] == "/lateness"
        self.admin.call("PUT", self.PATH, {**query, "lateness": "1m"})

    def work(self, day: float) -> None:
        self._pay(self.clock.now)
        if self.count > 1 and (day == 0 or self.rng.random() < 0.1):
            self.late.append(self.count)
            self._pay(self.clock.now - 10 * DAY)

    def end_month(self) -> None:
        """The last days of a month have no payments, so all windows have closed."""
        on_time = [number for number in range(self.count) if number not in self.late]
        until(lambda: self._ids("payments.hourly"), f"the windows to have {on_time}", accept=on_time.__eq__)
        query = self.admin.get(self.PATH)
        assert (self._ids(query["rejected_stream"]) if "rejected_stream" in query else []) == self.late
        if len(self.late) > self.dismissed:
            [problem] = until(
                lambda: [one for one in self.admin.get("/v1/problems")["items"] if one["resource"]["name"] == "hourly"],
                "a problem that reports the late payments")
            assert (problem["kind"], problem["action"]["name"]) == ("query_rejecting", "dismiss")
            for request in problem["action"]["requests"]:
                self.admin.call(request["method"], request["path"])
            self.dismissed = len(self.late)

    def _pay(self, time: float) -> None:
        payment = {"id": self.count, "at": int(time * 1000)}
        self.admin.call("POST", "/v1/streams/payments/records", payment, headers={"Idempotency-Key": str(self.count)})
        self.count += 1
        until(lambda: self.admin.get(self.PATH)["lag"] == "0", "the query to read the payment")

    def _ids(self, stream: str) -> list[int]:
        return [record["value"]["id"] for record in self.admin.read(f"/v1/streams/{stream}")[0]]

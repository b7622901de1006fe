"""Runs workloads through the months of a plan, and prints the comparison of the second and the last month."""

import contextlib
import random
import time
from collections.abc import Iterator
from typing import NamedTuple

from support.polling import until
from support.server import drawn_seed

from . import measures
from .absences import AbsentReaders, LatePayments
from .clock import DAY, HOUR, MINUTE
from .deployment import Deployment
from .measures import Measure
from .shop import Shop
from .webhooks import AbandonedWebhooks
from .workload import Workload
from .workloads import DailyImport, PriceTable, RecentVisits, ShortStreams, TieredStreams

MONTH_DAYS = 30
BUSY_DAYS = 24
"""The rest of a busy month has no work, so that retries, uploads and expiries finish before the month is checked."""


class Plan(NamedTuple):
    """One of the two months before the last must be quiet. The 90 days of orders are then as many as in month 2."""

    months: int
    quiet_months: tuple[int, ...]
    step_hours: int
    crash_months: tuple[int, ...]
    downtime_months: tuple[int, ...]


def year(step_hours: int) -> Plan:
    """The last restart is early, so that a leak has eight months to show."""
    return Plan(12, (4, 9, 10), step_hours, crash_months=(1, 3), downtime_months=(4,))


class Run:
    def __init__(self, deployment: Deployment, plan: Plan, rng: random.Random, workloads: list[Workload]) -> None:
        self.deployment, self.plan, self.rng, self.workloads = deployment, plan, rng, workloads
        self.started = time.monotonic()

    def run_month(self, month: int) -> None:
        deployment, is_quiet = self.deployment, month in self.plan.quiet_months
        deployment.rotate_certificate()
        for workload in self.workloads:
            workload.start_month(is_quiet)
        steps = MONTH_DAYS * 24 // self.plan.step_hours
        for step in range(steps):
            day = step * MONTH_DAYS / steps
            deployment.port = self.rng.choice(deployment.nodes).port
            for workload in self.workloads if day < BUSY_DAYS and not is_quiet else []:
                workload.work(day)
            if step == steps // 2 and month in self.plan.crash_months:
                deployment.crash(self.rng.choice(deployment.nodes))
            if step == steps // 2 and month in self.plan.downtime_months:
                deployment.restart(downtime_seconds=2 * HOUR)
            self.check()
            deployment.pass_time(self.plan.step_hours * HOUR)
        self.settle()
        for workload in self.workloads:
            workload.end_month()
        print(f"Month {month} has ended after {time.monotonic() - self.started:.0f} s.", flush=True)

    def check(self) -> None:
        for workload in self.workloads:
            workload.check()

    def settle(self) -> None:
        """Lets the background work finish that takes several timers in a row, such as checkpoints and deletions."""
        for _ in range(6):
            self.check()
            self.deployment.pass_time(2 * MINUTE)


class Application(Run):
    def __init__(self, deployment: Deployment, plan: Plan, rng: random.Random) -> None:
        self.shop, self.tiered = Shop(deployment, rng), TieredStreams(deployment, rng)
        others = [
            kind(deployment, rng) for kind in (AbandonedWebhooks, ShortStreams, DailyImport, PriceTable, RecentVisits)]
        super().__init__(deployment, plan, rng, [self.shop, self.tiered, *others])

    def measure(self) -> list[Measure]:
        """Restarts the deployment, after it has measured the processes."""
        deployment = self.deployment
        self.settle()
        incarnations = {
            stream.name: deployment.admin.get(stream.path)["incarnation"] for stream in self.tiered.streams}
        results = [
            *measures.processes(deployment), *measures.storage(deployment), *measures.objects(deployment, incarnations)]
        with measures.bucket_requests(deployment, "restart: bucket requests for records", "/shards/", results):
            deployment.restart()
            self.shop.resume()
            deployment.wait_until_idle()
        results += measures.reads_since_start(deployment)
        for stream in self.tiered.streams:
            name, part = f"bucket requests to read {stream.name}", f"/shards/{incarnations[stream.name]}/"
            with measures.bucket_requests(deployment, name, part, results):
                stream.read()
        return results


@contextlib.contextmanager
def running(deployment: Deployment) -> Iterator[None]:
    with contextlib.closing(deployment):
        try:
            deployment.start()
            yield
        except BaseException:
            print(f"The end of the log, on day {deployment.clock.offset_seconds / DAY:.1f}:\n{deployment.logs()}")
            raise


def run(deployment: Deployment, plan: Plan) -> None:
    measured = []
    with running(deployment):
        application = Application(deployment, plan, random.Random(drawn_seed()))
        for month in range(1, plan.months + 1):
            application.run_month(month)
            if month in (2, plan.months):
                measured.append(application.measure())
    table, grown = measures.compare(*measured, plan.months)
    print(table)
    assert not grown, "These measures depend on the age"


def run_absences(deployment: Deployment, step_hours: int) -> None:
    """Measures nothing, because a stream without a retention grows, and frequent restarts would hide a leak."""
    rng, plan = random.Random(drawn_seed()), Plan(3, (2,), step_hours, crash_months=(1, 3), downtime_months=(2,))
    with running(deployment):
        readers = AbsentReaders(deployment, rng)
        months = Run(deployment, plan, rng, [readers, LatePayments(deployment, rng)])
        for month in range(1, plan.months + 1):
            months.run_month(month)
            deployment.restart()
        readers.finish()
        # The forecast depends on what other tests write to the same disk.
        until(lambda: [one for one in deployment.admin.get("/v1/problems")["items"] if one["kind"] != "disk_filling"],
              "all problems to end", accept=lambda problems: not problems)

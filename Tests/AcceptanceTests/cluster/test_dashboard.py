"""The Grafana dashboard: its queries are PromQL, and servers and nodes tell what they ask for."""

from __future__ import annotations

import itertools
import json
import re
import signal
import time
from collections.abc import Callable, Iterator
from typing import Any

import promql_parser as promql
from prometheus_client.parser import text_string_to_metric_families

from support.server import PATIENCE, ROOT, TimedOut

DASHBOARD = json.loads((ROOT / "deploy/grafana/millrace.json").read_text(encoding="utf-8"))
PANELS = [panel for panel in DASHBOARD["panels"] if panel["type"] != "row"]
SCRAPED = {"job", "instance"}
"""Labels that Prometheus gives to all that it reads."""


def test_panels_do_not_overlap_and_say_what_to_do() -> None:
    panels = DASHBOARD["panels"]
    assert len({panel["id"] for panel in panels}) == len(panels)
    taken: set[tuple[int, int]] = set()
    for panel in panels:
        place = panel["gridPos"]
        cells = set(itertools.product(
            range(place["x"], place["x"] + place["w"]), range(place["y"], place["y"] + place["h"])))
        assert cells and not cells & taken and max(x for x, _ in cells) < 24, panel["title"]
        taken |= cells
    # And leave no gaps.
    assert len(taken) == 24 * (1 + max(y for _, y in taken))
    for panel in PANELS:
        assert panel["title"] and panel["description"].endswith(".")
        assert panel["datasource"]["uid"] == "${datasource}"
        defaults = panel["fieldConfig"]["defaults"]
        assert "unit" in defaults or "mappings" in defaults, panel["title"]


def queries() -> Iterator[tuple[str, set[str]]]:
    """Each query with the labels that it is shown by."""
    for panel in PANELS:
        for target in panel["targets"]:
            shown = set(re.findall(r"{{(\w+)}}", target.get("legendFormat", "")))
            yield target["expr"].replace("$__rate_interval", "5m"), shown
    for variable in DASHBOARD["templating"]["list"]:
        if variable["type"] == "query":
            found = re.fullmatch(r"label_values\((.+), (\w+)\)", variable["query"])
            assert found, variable
            yield found[1], {found[2]}


def check(query: str, shown: set[str], told: dict[str, list[dict[str, str]]]) -> None:
    """That each series is there with every label by which it is chosen, grouped and shown."""
    groups: list[set[str]] = []
    known = set(SCRAPED)

    def visit(part: promql.Expr) -> None:
        if isinstance(part, promql.AggregateExpr):
            groups.append(set(part.modifier.labels) if part.modifier else set())
        if isinstance(part, promql.VectorSelector):
            asked = {matcher.name: matcher for matcher in part.matchers.matchers if matcher.name not in SCRAPED}
            fixed = {
                name: matcher.value for name, matcher in asked.items()
                if matcher.op == promql.MatchOp.Equal and not matcher.value.startswith("$")}
            series = [
                labels for labels in told.get(str(part.name), [])
                if set(asked) <= set(labels) and fixed.items() <= labels.items()]
            assert series, f"nobody tells {part}, for {query}"
            known.update(*series)

    promql.walk(promql.parse(query), visit)
    for labels in (*groups, shown):
        assert labels <= known, f"{labels - known} in {query}"
    if groups:
        assert shown <= set.union(*groups), f"{shown} is not left of {query}"


def test_queries_ask_for_what_servers_tell(hook_server: Any, hook: Callable[..., Any], cluster: Any) -> None:
    webhook = hook()
    webhook.append(1)
    webhook.receiver.wait_accepted(1)
    assert hook_server.get("/v1/backup").status == 200
    assert cluster["n1"].call("POST", "/v1/streams/s0/records", {"n": 1})[0] == 200

    # A loop that never stood still has no line. It does if the process is paused while it works.
    deadline = time.monotonic() + PATIENCE
    while b"millrace_loop_stalls_total" not in hook_server.get("/metrics").body:
        if time.monotonic() > deadline:
            raise TimedOut("the condition was not met in time")
        connection = hook_server.connection()
        connection.request(
            "POST", f"/v1/streams/{webhook.name}/records", json.dumps([0] * 20_000),
            {"Content-Type": "application/json"})
        hook_server.process.send_signal(signal.SIGSTOP)
        time.sleep(0.05)
        hook_server.process.send_signal(signal.SIGCONT)
        assert connection.getresponse().status == 200
        connection.close()

    told: dict[str, list[dict[str, str]]] = {"up": [{}]}
    for page in (hook_server.get("/metrics").body, cluster["n1"].call("GET", "/metrics")[1]):
        for family in text_string_to_metric_families(page.decode()):
            for sample in family.samples:
                told.setdefault(sample.name, []).append(sample.labels)
    for query, shown in queries():
        check(query, shown, told)

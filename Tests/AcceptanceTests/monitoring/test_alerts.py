"""The alerts for Prometheus: each asks for what there is, and says where its way out stands."""

from __future__ import annotations

import re
from typing import Any

import pytest
import yaml

from support.consumers import subscribe
from support.query_api import create, wait_for
from support.server import ROOT, Server

FOLDER = ROOT / "deploy/prometheus"
RULES = [
    pytest.param(rule, id=rule["alert"]) for path in sorted(FOLDER.glob("*.rules.yaml"))
    for group in yaml.safe_load(path.read_text(encoding="utf-8"))["groups"] for rule in group["rules"]]
# What a server by itself has not: nodes over NATS, a bucket, and a provider of keys.
ELSEWHERE = {
    "millrace_tier_failing_shards": "Sources/Storage/Tiering/TierHealth.swift",
    "millrace_tier_read_failures_total": "Sources/Storage/Tiering/TierHealth.swift",
    "millrace_tier_stored_bytes": "Sources/Storage/Tiering/TierHealth.swift",
    "millrace_tier_snapshot_age_seconds": "Sources/Gateway/Control/Operations/OperationHandlers.swift",
    "millrace_cluster_log_absent_servers": "Sources/Storage/JetStream/JetStreamStore.swift",
    "millrace_cluster_pools_missing": "Sources/Gateway/Control/Cluster/PoolReport.swift",
    "millrace_cluster_pool_shards": "Sources/Gateway/Control/Cluster/PoolReport.swift",
    "millrace_cluster_pool_shards_max": "Sources/Gateway/Control/Cluster/PoolReport.swift",
    "millrace_cluster_log_catching_up_servers": "Sources/Storage/JetStream/JetStreamStore.swift",
    "millrace_cluster_pools_unsafe": "Sources/Gateway/Control/Cluster/PoolReport.swift",
    "millrace_jwt_keys_age_seconds": "Sources/Gateway/Core/Access/KeyFetcher.swift"}


@pytest.mark.parametrize("rule", RULES)
def test_it_asks_for_what_there_is_and_says_what_to_do(rule: dict[str, Any], server: Server, stream: str) -> None:
    subscribe(server, f"{stream}-watched", stream)
    if "millrace_query_" in rule["expr"]:
        create(server, "views", f"{stream}-count", f'SELECT count(*) FROM "{stream}"')
        wait_for(server, f"/v1/views/{stream}-count", lambda status: status["state"] == "running")
    if "millrace_backup_" in rule["expr"]:
        assert server.get("/v1/backup").status == 200
    metrics = server.get("/metrics").body.decode()
    names = re.findall(r"\bmillrace_\w+", rule["expr"])
    assert names
    for name in names:
        if name in ELSEWHERE:
            assert f'"{name}"' in (ROOT / ELSEWHERE[name]).read_text(encoding="utf-8")
        else:
            assert re.search(rf"^{name}[ {{]", metrics, re.MULTILINE), name
    assert rule["annotations"]["summary"] and rule["annotations"]["description"]
    assert rule["labels"]["severity"] in ("warning", "critical")
    page, _, heading = rule["annotations"]["runbook"].partition("#")
    assert heading == rule["alert"].lower()
    assert f"\n### {rule['alert']}\n" in (ROOT / page).read_text(encoding="utf-8")


def test_no_entry_is_left_of_an_alert_that_is_gone() -> None:
    page = (ROOT / "docs/monitoring.md").read_text(encoding="utf-8")
    assert sorted(re.findall(r"^### (Millrace\w+)$", page, re.MULTILINE)) == sorted(str(one.id) for one in RULES)

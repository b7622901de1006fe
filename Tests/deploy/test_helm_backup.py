"""The chart's backup Job when a backup fails, and its backup alerts as Prometheus evaluates them."""

import json
import os
import shutil
import subprocess

import pytest

from pods import Kubernetes, Pod, fetched, objects, rendered

pytestmark = pytest.mark.long

GAUGE = "millrace_backup_last_success_timestamp_seconds"
METRICS = {
    "prometheusRule": {"enabled": True}, "serviceMonitor": {"enabled": True, "tokenSecret": {"name": "a", "key": "b"}}}


def promtool():
    """Unpacks Debian's package, because installing it would enable a server. Debian 12 has no separate package."""
    def unpack(folder):
        script = "apt-get download promtool || apt-get download prometheus; dpkg-deb -x ./*.deb ."
        subprocess.run(["sh", "-ec", script], cwd=folder, check=True)

    return shutil.which("promtool") or fetched("promtool", "debian", unpack) / "usr/bin/promtool"


def spec(kind, **values):
    return next(one["spec"] for one in objects(rendered(values)) if one["kind"] == kind)


def backup_rules(**backup):
    groups = spec("PrometheusRule", metrics=METRICS, backup=backup)["groups"]
    return [group for group in groups if group["name"] == "millrace-backup"]


def test_a_failed_backup_keeps_the_archives_and_the_file_of_a_concurrent_run(tmp_path):
    volume = tmp_path / "shop-millrace-backups"
    volume.mkdir()
    kept = {"millrace-20260101T031700Z.tar", "millrace-20260102T031700Z.tar", "unfinished-running"}
    for name in (*kept, "unfinished-killed"):
        (volume / name).touch()
    os.utime(volume / "unfinished-killed", (0, 0))
    job = spec("CronJob", cluster={"enabled": True}, backup={"enabled": True, "keep": 1})["jobTemplate"]["spec"]
    cluster = Kubernetes(tmp_path)
    cluster.secrets["shop-millrace-keys"] = {"admin-token": b"a-secret-token"}
    # The simulated API rejects the request.
    texts = [("http://shop-millrace:8420", f"https://127.0.0.1:{cluster.api_port}"), ("--retry 5", "--retry 0")]
    pod = Pod(cluster, "shop-millrace-backup-29453957-x7k2p", job["template"]["spec"], texts).start()
    assert pod.wait() == 1
    cluster.close()
    assert "401" in pod.said() and "a-secret-token" not in pod.said()
    assert {path.name for path in volume.iterdir()} == kept


def test_a_release_without_backups_has_no_backup_alerts():
    assert backup_rules(enabled=False) == []


@pytest.mark.parametrize("values, hours", [
    ({}, 26), ({"schedule": "0 3 * * 0"}, 170), ({"schedule": "@monthly"}, 746), ({"alertAfterHours": 5}, 5)])
def test_alerts_fire_when_a_backup_is_overdue(tmp_path, values, hours):
    def scenario(gauge, *expected):
        """Samples are 30 minutes apart. The node restarts once, and another release never takes a backup."""
        series = {
            'millrace_build_info{job="trade/shop-millrace"}': f"1 1 stale 1x{2 * hours + 4}",
            'millrace_build_info{job="other"}': f"1x{2 * hours + 4}",
            **{f'{GAUGE}{{job="trade/shop-millrace",instance="{node}"}}': gauge for node in "ab"}}
        return {
            "interval": "30m", "input_series": [{"series": name, "values": text} for name, text in series.items()],
            "promql_expr_test": [
                {"expr": 'count by (alertname) (ALERTS{alertstate="firing"})', "eval_time": f"{hour}h",
                 "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1}] if alert else []}
                for hour, alert in zip((hours - 1, hours + 1, hours + 2), expected, strict=True)]}

    recent = (hours + 1) * 3600
    (tmp_path / "rules.json").write_text(json.dumps({"groups": backup_rules(enabled=True, **values)}))
    (tmp_path / "test.json").write_text(json.dumps({
        "rule_files": ["rules.json"], "evaluation_interval": "30m", "tests": [
            scenario(f"0+1800x{2 * hours + 4}", None, None, None),
            scenario(f"0x{2 * hours + 2} {recent}x2", None, "MillraceBackupOld", None),
            scenario(f"_x{2 * hours + 3} {recent}x2", None, "MillraceBackupMissing", None)]}))
    subprocess.run([promtool(), "test", "rules", "test.json"], cwd=tmp_path, check=True)

"""Applies the AWS module with the real provider against moto."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import terraform_moto
from terraform_cli import PACKAGE, PREVIOUS_RELEASE, Plan, Workspace, address, declared_variables, server_settings
from terraform_moto import REGION, Moto

pytestmark = pytest.mark.long

A, B, C = ZONES = [f"{REGION}{letter}" for letter in "abc"]
DISK, MACHINE = "aws_ebs_volume", "aws_instance"
NEW_PACKAGE = {**PACKAGE, "sha256": "1" * 64}
NO_CHANGES = Plan("", {})
REJECTED_EDITS = [
    ({"name": "prod"}, "Changing `name` from millrace to prod"),
    ({"zones": [B, C, A]}, f"millrace-1 is in {A}, and moving it to {B}"),
    ({"zones": [A]}, "cannot be converted"),
    ({"network": "10.85.0.0/24"}, "Changing `network` from 10.84.0.0/24 to 10.85.0.0/24"),
    ({"name": "prod", "network": "10.85.0.0/24", "zones": [C, B, A]}, "Changing `name`"),
]
ACCEPTED_EDITS = {
    "domain": "other.streams.example.com", "certificate_arn": f"arn:aws:acm:{REGION}:123456789012:certificate/other",
    "zone_id": None, "clients": ["203.0.113.0/24"], "millrace_package": NEW_PACKAGE, "nats_package": NEW_PACKAGE,
    "architecture": "arm64", "instance_type": "m7i.xlarge", "disk": {"size": 200, "iops": 4000, "throughput": 250},
    "snapshots": 7, "settings": {"open-metrics": "true"}, "tier": {"bucket": "history", "prefix": "shop/eu"},
    "backup": {"bucket": "archives", "prefix": "shop/eu"}}


@pytest.fixture
def moto(tmp_path: Path) -> Iterator[Moto]:
    with terraform_moto.running(tmp_path) as started:
        yield started


@pytest.fixture(scope="module")
def upgraded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Workspace]:
    """A cluster that only the previous release has applied, with the current modules. Tests must only plan."""
    with terraform_moto.running(tmp_path_factory.mktemp("aws")) as moto:
        workspace = moto.workspace(ZONES, PREVIOUS_RELEASE)
        workspace.apply()
        workspace.use_modules()
        yield workspace


def test_a_cluster_of_the_previous_release_upgrades_without_changes(upgraded: Workspace) -> None:
    assert upgraded.plan() == NO_CHANGES


def test_a_server_of_the_previous_release_upgrades_without_changes(moto: Moto) -> None:
    workspace = moto.workspace([A], PREVIOUS_RELEASE)
    workspace.apply()
    workspace.use_modules()
    assert workspace.plan() == NO_CHANGES
    assert "moving it to" in workspace.plan(zones=[B]).error
    assert "cannot be converted" in workspace.plan(zones=ZONES, nats_package=PACKAGE).error


@pytest.mark.parametrize(("edits", "message"), REJECTED_EDITS)
def test_a_destructive_edit_is_rejected(upgraded: Workspace, edits: dict[str, Any], message: str) -> None:
    assert message in upgraded.plan(**edits).error


def test_a_destructive_edit_is_rejected_in_a_plan_that_targets_the_disks(upgraded: Workspace) -> None:
    target = f"-target=module.millrace.{DISK}.node"
    assert "Changing `name`" in upgraded.plan(target, name="prod").error
    assert "cannot be converted" in upgraded.plan(target, zones=[A]).error


def test_another_provider_region_is_rejected(upgraded: Workspace, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(upgraded.providers["aws"], "region", "eu-west-1")
    plan = upgraded.plan(zones=[f"eu-west-1{letter}" for letter in "abc"])
    assert "Restore the provider's previous region" in plan.error


def test_no_other_variable_replaces_a_disk_or_a_machine(upgraded: Workspace) -> None:
    rejected = {name for edits, _ in REJECTED_EDITS for name in edits}
    assert rejected | ACCEPTED_EDITS.keys() == declared_variables("aws"), "add an edit for each new variable"
    plan = upgraded.plan(**ACCEPTED_EDITS)
    assert (plan.error, plan.destroyed(DISK), plan.destroyed(MACHINE)) == ("", [], [])
    assert plan.changes[address(DISK, 1)] == "update"


def test_an_explicitly_replaced_disk_takes_only_its_machine_with_it(upgraded: Workspace) -> None:
    plan = upgraded.plan(f"-replace={address(DISK, 2)}")
    assert plan.error == ""
    assert (plan.destroyed(DISK), plan.destroyed(MACHINE)) == ([address(DISK, 2)], [address(MACHINE, 2)])


@pytest.mark.parametrize("zones", [ZONES, [A]], ids=["cluster", "server"])
def test_create_upgrade_back_up_restore_and_destroy(moto: Moto, zones: list[str]) -> None:
    """Follows docs/guides/clouds.md."""
    workspace = moto.workspace(zones)
    workspace.apply()
    assert workspace.plan() == NO_CHANGES
    machines, disks = workspace.values(MACHINE), workspace.values(DISK)
    assert workspace.output("nodes")["millrace-1"] == {"machine": machines[0], "disk": disks[0]}

    workspace.variables["millrace_package"] = NEW_PACKAGE
    workspace.apply(f"-replace={address(MACHINE, 1)}")
    assert workspace.values(MACHINE)[0] != machines[0]
    assert (workspace.values(MACHINE)[1:], workspace.values(DISK)) == (machines[1:], disks)

    for machine in workspace.values(MACHINE):
        moto.ec2("StopInstances", {"InstanceId.1": machine}, "instanceId")
    snapshots = [moto.ec2("CreateSnapshot", {"VolumeId": disk}, "snapshotId")[0] for disk in disks]
    assert workspace.plan() == NO_CHANGES

    restored = []
    for node, (zone, snapshot) in enumerate(zip(zones, snapshots, strict=True), start=1):
        volume = {"SnapshotId": snapshot, "AvailabilityZone": zone, "VolumeType": "gp3"}
        restored += moto.ec2("CreateVolume", volume, "volumeId")
        workspace.check("state", "rm", address(DISK, node))
        workspace.check("import", address(DISK, node), restored[-1])
    workspace.apply(*(f"-replace={address(MACHINE, node + 1)}" for node in range(len(zones))))
    assert workspace.values("aws_volume_attachment", "volume_id") == restored
    assert workspace.plan() == NO_CHANGES

    workspace.check("destroy", "-auto-approve")
    assert workspace.state()["resources"] == []
    assert set(restored) <= set(moto.ec2("DescribeSnapshots", {}, "volumeId")), "a disk has no final snapshot"


def test_a_bucket_is_configured_and_its_prefix_is_granted(moto: Moto) -> None:
    workspace = moto.workspace([A])
    workspace.variables["tier"] = ACCEPTED_EDITS["tier"]
    workspace.variables["backup"] = ACCEPTED_EDITS["backup"]
    workspace.apply()
    assert server_settings(workspace.values(MACHINE, "user_data_base64")[0]) == {
        "MILLRACE_TIER_URL": "s3://history/shop/eu", "MILLRACE_TIER_REGION": REGION}
    assert '"arn:aws:s3:::history/shop/eu/*"' in "".join(workspace.values("aws_iam_role_policy", "policy"))
    assert workspace.plan() == NO_CHANGES
    assert '"arn:aws:s3:::archives/shop/eu/*"' in "".join(workspace.values("aws_iam_role_policy", "policy"))

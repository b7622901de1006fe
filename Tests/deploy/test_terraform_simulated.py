"""Applies the Alibaba and Huawei modules with real Terraform and simulated providers."""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

import terraform_providers
from terraform_cli import PACKAGE, PREVIOUS_RELEASE, Plan, Workspace, address, declared_variables, server_settings
from terraform_providers import Cloud

pytestmark = pytest.mark.long

ZONES = ["a", "b", "c"]
NEW_PACKAGE = {**PACKAGE, "sha256": "1" * 64}
NO_CHANGES = Plan("", {})
PROTECTION = "module.millrace.terraform_data.disk_protection"
UNENCRYPTED = {"size": 100, "encrypted": False}
VARIABLES = {
    "region": "nowhere-1", "zones": ZONES, "domain": "streams.example", "certificate_id": "1",
    "clients": ["198.51.100.0/24"], "millrace_package": PACKAGE, "nats_package": PACKAGE}
ACCEPTED_EDITS = {
    "region": "nowhere-2", "domain": "other.example", "certificate_id": "2", "clients": ["203.0.113.0/24"],
    "millrace_package": NEW_PACKAGE, "nats_package": NEW_PACKAGE, "instance_type": "larger",
    "settings": {"open-metrics": "true"}, "tier": {"bucket": "history", "prefix": "shop/eu"},
    "backup": {"bucket": "archives", "prefix": "shop/eu"}}
REJECTED_EDITS = [
    ("name", "prod", "Changing `name` from millrace to prod"),
    ("zones", ["b", "c", "a"], "millrace-1 is in a, and moving it to b"),
    ("zones", ["a", "b", "d"], "millrace-3 is in c, and moving it to d"),
    ("network", "10.85.0.0/24", "Changing `network` from 10.84.0.0/24 to 10.85.0.0/24")]


@dataclass
class Module:
    disk: str
    machine: str
    server_zones: list[str]
    variables: dict[str, Any]
    accepted: dict[str, Any]
    rejected: list[tuple[str, Any, str]]


MODULES = {
    "aliyun": Module(
        "alicloud_ecs_disk", "alicloud_instance", ["a", "b"], {**VARIABLES, "bucket": "first"},
        {**ACCEPTED_EDITS, "snapshots": 7, "disk": {"size": 200, "performance_level": "PL0"}},
        [*REJECTED_EDITS, ("zones", ["a", "b"], "cannot be converted"),
         ("bucket", "second", "Changing `bucket` from first to second")]),
    "huaweicloud": Module(
        "huaweicloud_evs_volume", "huaweicloud_compute_instance", ["a"], VARIABLES,
        {**ACCEPTED_EDITS, "backups": 7, "disk": {"size": 200, "type": "SSD"}},
        [*REJECTED_EDITS, ("zones", ["a"], "cannot be converted"),
         ("disk", {"size": 100, "kms_key": "key"}, "to key, would destroy the data disk")])}


@pytest.fixture(params=MODULES)
def module(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def cloud() -> Iterator[Cloud]:
    with terraform_providers.running() as started:
        yield started


def deploy(directory: Path, cloud: Cloud, module: str, commit: str | None = None, **edits: Any) -> Workspace:
    workspace = Workspace(
        directory, module, {**MODULES[module].variables, **edits}, environment=cloud.environment, commit=commit)
    workspace.apply()
    return workspace


def upgrade(workspace: Workspace) -> None:
    """Switches to the current modules, which may only add the protection of the disks."""
    workspace.use_modules()
    plan = workspace.plan()
    assert plan.error == ""
    assert plan.changes.items() <= {(f'{PROTECTION}["millrace-{node}"]', "create") for node in (1, 2, 3)}


@pytest.mark.parametrize("commit", [PREVIOUS_RELEASE, None], ids=["upgraded", "new"])
def test_a_cluster_rejects_every_destructive_edit(
        tmp_path: Path, cloud: Cloud, module: str, commit: str | None) -> None:
    types = MODULES[module]
    workspace = deploy(tmp_path, cloud, module, commit)
    upgrade(workspace)
    for name, value, message in types.rejected:
        assert message in workspace.plan(**{name: value}).error
        targeted = workspace.plan(f"-target={address(types.disk, 3)}", **{name: value})
        assert targeted.error or not targeted.destroyed(types.disk)


def test_random_edits_never_destroy_a_disk_or_a_machine(tmp_path: Path, cloud: Cloud, module: str) -> None:
    types = MODULES[module]
    covered = types.accepted.keys() | {name for name, _, _ in types.rejected}
    assert covered == declared_variables(module), "add an edit for each new variable"
    workspace = deploy(tmp_path, cloud, module)
    original = workspace.values(types.disk), workspace.values(types.machine)
    seed = int(os.environ.get("SEED", "1"))
    generator = random.Random(seed)
    for _ in range(10):
        edits = dict(generator.sample(sorted(types.accepted.items()), 4))
        destructive = generator.sample(types.rejected, generator.choice([0, 0, 1, 2]))
        edits |= {name: value for name, value, _ in destructive}
        done = workspace.run("apply", "-auto-approve", **edits)
        assert bool(done.returncode) == bool(destructive), (seed, edits, done.stderr)
        assert (workspace.values(types.disk), workspace.values(types.machine)) == original, (seed, edits)
    assert cloud.detached_while_running == []


@pytest.mark.parametrize("commit", [PREVIOUS_RELEASE, None], ids=["upgraded", "new"])
def test_a_server_cannot_move_or_become_a_cluster(
        tmp_path: Path, cloud: Cloud, module: str, commit: str | None) -> None:
    zones = MODULES[module].server_zones
    workspace = deploy(tmp_path, cloud, module, commit, zones=zones, nats_package=None)
    upgrade(workspace)
    assert "curl https://streams.example/v1/streams " in workspace.output("first_steps")
    assert "moving it to d" in workspace.plan(zones=["d", *zones[1:]]).error
    assert "cannot be converted" in workspace.plan(zones=ZONES, nats_package=PACKAGE).error


@pytest.mark.parametrize("commit", [PREVIOUS_RELEASE, None], ids=["upgraded", "new"])
def test_a_machine_is_replaced_only_after_it_has_stopped(
        tmp_path: Path, cloud: Cloud, module: str, commit: str | None) -> None:
    types = MODULES[module]
    workspace = deploy(tmp_path, cloud, module, commit)
    upgrade(workspace)
    workspace.apply()
    machines, disks = workspace.values(types.machine), workspace.values(types.disk)
    workspace.variables["millrace_package"] = NEW_PACKAGE
    replace = f"-replace={address(types.machine, 2)}"
    cloud.stopped.add(machines[0])
    assert "millrace-2 is still running" in workspace.plan(replace).error

    cloud.stopped = {machines[1]}
    assert workspace.plan() == NO_CHANGES
    workspace.apply(replace)
    current = workspace.values(types.machine)
    assert [old == new for old, new in zip(machines, current, strict=True)] == [True, False, True]
    assert workspace.values(types.disk) == disks
    assert workspace.output("nodes")["millrace-2"] == {"machine": current[1], "disk": disks[1]}
    assert cloud.detached_while_running == []
    assert workspace.plan() == NO_CHANGES
    assert "millrace-2 is still running" in workspace.plan(replace).error


def test_a_disk_is_destroyed_only_after_its_protection_is_lifted(tmp_path: Path, cloud: Cloud, module: str) -> None:
    types = MODULES[module]
    workspace = deploy(tmp_path, cloud, module, PREVIOUS_RELEASE)
    upgrade(workspace)
    workspace.apply()
    replace = f"-replace={address(types.disk, 1)}"
    assert "millrace-1 is still running" in workspace.plan(replace).error
    cloud.stopped.add(workspace.values(types.machine)[0])
    for arguments in ([replace], ["-destroy"], ["-destroy", f"-target={address(types.disk, 1)}"]):
        assert "prevent_destroy" in workspace.plan(*arguments).error, arguments

    workspace.check("state", "rm", f'{PROTECTION}["millrace-1"]')
    plan = workspace.plan(replace)
    assert plan.error == ""
    assert plan.changes[f'{PROTECTION}["millrace-1"]'] == "create"
    assert plan.destroyed(types.disk) == [address(types.disk, 1)]
    assert plan.destroyed(types.machine) == [address(types.machine, 1)]
    workspace.check("state", "rm", PROTECTION)
    # A rejected edit that is still in the configuration must not prevent the deletion.
    workspace.check("destroy", "-auto-approve", name="prod")
    assert cloud.resources == {}


def test_invalid_variables_are_rejected(tmp_path: Path, cloud: Cloud, module: str) -> None:
    workspace = Workspace(tmp_path, module, MODULES[module].variables, environment=cloud.environment)
    assert "Set nats_package" in workspace.plan(nats_package=None).error
    error = workspace.plan(name="Mill Race", zones=["a", "a"], clients=[], network="10.84.0.0").error
    for message in ("The name must have", "different zones", "at least one valid CIDR range", "The network must be"):
        assert message in error


def test_a_huawei_key_cannot_be_changed_or_removed(tmp_path: Path, cloud: Cloud) -> None:
    workspace = deploy(tmp_path, cloud, "huaweicloud", PREVIOUS_RELEASE, disk={"size": 100, "kms_key": "first"})
    upgrade(workspace)
    assert "from first to second" in workspace.plan(disk={"size": 100, "kms_key": "second"}).error
    assert "from first to id-of-evs/default" in workspace.plan(disk={"size": 100}).error
    assert "from first to none" in workspace.plan(disk=UNENCRYPTED).error


def test_a_new_huawei_disk_is_encrypted_unless_that_is_declined(tmp_path: Path, cloud: Cloud) -> None:
    workspace = Workspace(tmp_path, "huaweicloud", VARIABLES, environment=cloud.environment)
    cloud.key_aliases = []
    assert "evs/default does not exist" in workspace.plan().error
    assert workspace.plan(disk=UNENCRYPTED).error == ""
    cloud.key_aliases = ["other", "evs/default"]
    workspace.apply()
    assert workspace.values("huaweicloud_evs_volume", "kms_id") == 3 * ["id-of-evs/default"]
    assert "would destroy the data disk" in workspace.plan(disk=UNENCRYPTED).error


def test_an_unencrypted_huawei_disk_is_kept_with_a_warning(tmp_path: Path, cloud: Cloud) -> None:
    workspace = deploy(tmp_path, cloud, "huaweicloud", PREVIOUS_RELEASE)
    cloud.key_aliases = []
    upgrade(workspace)
    assert "are not encrypted" in workspace.check("plan")
    assert "Warning" not in workspace.check("plan", disk=UNENCRYPTED)


def test_a_bucket_is_configured_and_its_prefix_is_granted(tmp_path: Path, cloud: Cloud, module: str) -> None:
    endpoint, policy = {
        "aliyun": ("s3.oss-nowhere-1-internal.aliyuncs.com", ("alicloud_ram_policy", "policy_document")),
        "huaweicloud": ("obs.nowhere-1.myhuaweicloud.com", ("huaweicloud_identity_role", "policy"))}[module]
    workspace = deploy(tmp_path, cloud, module, tier=ACCEPTED_EDITS["tier"])
    assert [server_settings(data) for data in workspace.values(MODULES[module].machine, "user_data")] == 3 * [{
        "MILLRACE_TIER_URL": "s3://history/shop/eu", "MILLRACE_TIER_REGION": "nowhere-1",
        "MILLRACE_TIER_ENDPOINT": f"https://{endpoint}", "MILLRACE_TIER_ADDRESSING": "virtual"}]
    assert ':history/shop/eu/*"' in "".join(workspace.values(*policy))
    assert workspace.plan() == NO_CHANGES
    assert "tier.prefix must" in workspace.plan(tier={"bucket": "history", "prefix": "shop/"}).error
    if module == "aliyun":
        assert "must differ from `bucket`" in workspace.plan(tier={"bucket": "first", "prefix": "shop"}).error


def test_backups_are_granted_their_prefix_and_validated(tmp_path: Path, cloud: Cloud, module: str) -> None:
    policy = ("alicloud_ram_policy", "policy_document") if module == "aliyun" else (
        "huaweicloud_identity_role", "policy")
    backup = {"bucket": "archives", "prefix": "shop/eu"}
    workspace = deploy(tmp_path, cloud, module, backup=backup)
    assert ':archives/shop/eu/*"' in "".join(workspace.values(*policy))
    assert all(len(data) < 16 << 10 for data in workspace.values(MODULES[module].machine, "user_data"))
    invalid = {"prefix": "shop/", "times": [], "keep": 0, "restore": "../a.tar"}
    error = workspace.plan(backup={**backup, **invalid}).error
    for name in invalid:
        assert f"backup.{name} must" in error

"""Operates Helm releases of the chart on a real Kubernetes control plane."""

from __future__ import annotations

import itertools
import os
import pathlib
import random
import subprocess
from collections.abc import Iterator

import pytest

from control_plane import ControlPlane
from helm_release import FULLNAME, KINDS, NAME, Release
from pods import CHART, ROOT, until

pytestmark = [pytest.mark.long, pytest.mark.tools("openssl", "curl", "wget")]

PREVIOUS_RELEASE = "2cacb39"
NAMESPACE_NUMBERS = itertools.count(1)
SERVER = f"{FULLNAME}-0"
both_helms = pytest.mark.parametrize("release", [3, 4], indirect=True, ids=["helm3", "helm4"])


@pytest.fixture(scope="module")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    plane = ControlPlane(tmp_path_factory.mktemp("control-plane"))
    try:
        plane.start()
        yield plane
    finally:
        plane.close()


@pytest.fixture
def release(plane: ControlPlane, tmp_path: pathlib.Path, request: pytest.FixtureRequest) -> Iterator[Release]:
    # A namespace of digits checks that every template quotes it. The previous chart did not.
    prefix = "shop-" if "previous_chart" in request.fixturenames else ""
    release = Release(plane, f"{prefix}{next(NAMESPACE_NUMBERS)}", tmp_path)
    release.helm_major = getattr(request, "param", 4)
    yield release
    release.kubelet.close()
    assert not release.kubelet.errors


@pytest.fixture(scope="module")
def previous_chart(tmp_path_factory: pytest.TempPathFactory) -> pathlib.Path:
    folder = tmp_path_factory.mktemp("previous")
    archive = subprocess.run(["git", "archive", PREVIOUS_RELEASE, "deploy"], cwd=ROOT, check=True, capture_output=True)
    subprocess.run(["tar", "-x"], cwd=folder, input=archive.stdout, check=True)
    return folder / CHART.relative_to(ROOT)


def install_with_backup(release: Release, chart: pathlib.Path = CHART) -> str:
    """Leaves the records 1 and 2, and returns the name of a backup that has only the first."""
    release.install("backup.enabled=true", chart=chart)
    release.append(1)
    backup = release.back_up()
    release.append(2)
    return backup


def assert_rejected(release: Release, values: str, message: str) -> None:
    def state() -> dict[str, object]:
        return {name: (one["metadata"]["uid"], one.get("spec"))
                for name, one in release.get(f"{KINDS},jobs,secrets").items()}

    before = state()
    assert message in release.upgrade(values, fails=True)
    assert state() == before


@both_helms
def test_a_restore_is_not_repeated_by_a_rollback_or_a_reinstall(release):
    backup = install_with_backup(release)
    release.helm("test", NAME)
    release.upgrade(f"backup.restore={backup}")
    assert release.read() == [1]
    release.append(3)
    release.upgrade("backup.restore=")
    release.rollback()
    release.upgrade("settings.heartbeat=5s")
    assert release.read() == [1, 3]
    release.uninstall()
    assert "NOT restored again" in release.install("backup.enabled=true", f"backup.restore={backup}")
    assert release.read() == [1, 3]

    release.upgrade("backup.restore=")
    release.upgrade(f"backup.restore={backup}")
    assert release.read() == [1]
    release.append(4)
    release.upgrade("backup.restoreId=2")
    assert release.read() == [1]


def permit(release):
    return release.get("configmaps")[f"{FULLNAME}-restore-permit"]["data"]["request"]


def test_a_rollback_to_a_failed_revision_does_not_restore(release):
    release.install("backup.enabled=true", "backup.keep=1", "persistence.storageClass=fixed")
    release.append(1)
    backup = release.back_up()
    release.append(2)
    # Revision 2 fails in a hook. Revision 3 fails after its hooks, when Kubernetes rejects the StatefulSet.
    release.upgrade(f"backup.restore={backup}", "persistence.size=40Gi", fails=True)
    release.upgrade(f"backup.restore={backup}", "backup.restoreId=1", "extraVolumeMounts[0].name=absent", fails=True)
    assert permit(release).startswith(backup)
    release.helm("rollback", NAME, "2", "--no-hooks")
    release.wait_ready()
    assert release.read() == [1, 2]
    release.rollback(2)
    assert permit(release) == "none"
    assert "did NOT restore" in release.upgrade("persistence.size=20Gi")
    assert release.read() == [1, 2]

    # The manual backup must not delete the one to restore, although backup.keep is 1.
    assert release.back_up() != backup
    release.upgrade("backup.restoreId=2")
    assert release.read() == [1]
    assert permit(release) == "none"
    release.append(3)
    release.rollback(2)
    assert release.read() == [1, 3]
    release.helm("uninstall", NAME)
    assert not release.get("configmaps")


def test_an_upgrade_that_omits_an_existing_claim_is_rejected(release):
    for name in ("mine", "archive"):
        release.plane.request("POST", f"/api/v1/namespaces/{release.namespace}/persistentvolumeclaims", {
            "metadata": {"name": name},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "20Gi"}}}})
    release.install("persistence.existingClaim=mine", "backup.enabled=true", "backup.existingClaim=archive")
    assert_rejected(release, "persistence.existingClaim=", "Set persistence.existingClaim=mine")
    assert_rejected(release, "backup.existingClaim=", "Set backup.existingClaim=archive")


def test_values_reused_after_a_failed_upgrade_do_not_restore_again(release):
    backup = install_with_backup(release)
    release.upgrade(f"backup.restore={backup}")
    release.append(3)
    release.upgrade("backup.restore=", "settings.jwt-keys=/absent", flags=("--wait", "--timeout=20s"), fails=True)
    assert backup in release.upgrade()
    assert release.read() == [1, 3]


def test_random_revisions_restore_only_when_an_upgrade_names_another_backup(release):
    seed = int(os.environ.get("SEED", "42"))
    generator = random.Random(seed)
    backups = {install_with_backup(release): [1]}
    backups[release.back_up()] = [1, 2]
    assert len(backups) == 2
    records, history = [1, 2], [""]
    for step in range(3, 15):
        if len(history) > 1 and generator.random() < 0.5:
            revision = generator.randrange(max(0, len(history) - 5), len(history))
            release.rollback(revision + 1)
            history.append(history[revision])
        else:
            backup = generator.choice(["", *backups])
            release.upgrade(f"backup.restore={backup}")
            if backup not in ("", history[-1]):
                records = list(backups[backup])
            history.append(backup)
        assert release.read() == records, f"SEED={seed}, history {history}"
        release.append(step)
        records.append(step)


@both_helms
def test_a_failed_restore_fails_the_upgrade_and_can_be_retried_or_withdrawn(release):
    backup = install_with_backup(release)
    file = release.kubelet.folder / f"{FULLNAME}-backups" / backup
    content = file.read_bytes()
    file.write_bytes(content[:-2000])
    assert f"{FULLNAME}-restore" in release.upgrade(f"backup.restore={backup}", fails=True)
    assert f"Cannot restore {backup}. The existing data is unchanged." in release.logs().partition("-restore-")[2]
    release.rollback()
    file.write_bytes(content)
    release.rollback(2)
    assert release.read() == [1, 2]

    release.upgrade("backup.restore=")
    file.unlink()
    release.upgrade(f"backup.restore={backup}", fails=True)
    file.write_bytes(content)
    release.upgrade(f"backup.restore={backup}")
    assert release.read() == [1]


@both_helms
def test_rollback_and_reinstall_keep_an_expanded_volume(release):
    install_with_backup(release)
    release.upgrade("persistence.size=40Gi", "backup.size=0.25Ti")
    assert release.sizes() == ["256Gi", "40Gi"]
    release.rollback()
    assert "stays at 40Gi" in release.upgrade()
    release.kubectl("patch", f"pvc/{FULLNAME}-data", "--patch", '{"spec":{"resources":{"requests":{"storage":"50G"}}}}')
    release.uninstall()
    assert set(release.get(KINDS)) == {
        "ServiceAccount/default", *(f"PersistentVolumeClaim/{FULLNAME}-{name}" for name in ("data", "backups"))}
    release.install()
    assert release.sizes() == ["256Gi", "50G"]
    assert release.read() == [1, 2]


def test_a_rejected_upgrade_changes_nothing(release):
    release.install("persistence.storageClass=absent", wait=False)
    release.upgrade("persistence.storageClass=fixed")
    release.append(1)
    assert_rejected(release, "cluster.enabled=true", "cluster.enabled cannot change")
    assert_rejected(release, "backup.enabled=true,persistence.storageClass=expandable", 'has the class "fixed"')
    assert_rejected(release, "persistence.accessMode=ReadWriteOncePod", "has the mode ReadWriteOnce")
    assert_rejected(release, "fullnameOverride=other", "empty volumes")
    assert_rejected(release, "fullnameOverride=1shop", "not a valid Service name")
    assert_rejected(release, f"fullnameOverride={FULLNAME},nameOverride=other", "selector is immutable")
    assert_rejected(release, "backup.enabled=true,resources.limits.cpu=100m", "exceeds the limit of 100m")

    before = release.identities()
    release.upgrade("backup.enabled=true", "persistence.size=40Gi", fails=True)
    assert "must support resize" in release.logs()
    assert release.identities() == before and release.sizes() == ["20Gi"]
    release.upgrade("persistence.storageClass=")
    assert release.read() == [1]


@both_helms
def test_only_a_new_unencrypted_cloud_volume_is_rejected(release: Release) -> None:
    classes = "/apis/storage.k8s.io/v1/storageclasses"
    key = r"annotations.everest\.io/crypt-key-id=key"

    def create_class(name: str, provisioner: str, parameters: dict[str, str], is_default: bool = False) -> None:
        release.kubectl("delete", "storageclass", name, "--ignore-not-found")
        annotations = {"storageclass.kubernetes.io/is-default-class": str(is_default).lower()}
        release.plane.request("POST", classes, {
            "metadata": {"name": name, "annotations": annotations}, "provisioner": provisioner,
            "parameters": parameters})

    def render(values: str, fails: bool = False) -> str:
        return release.helm("upgrade", "--install", NAME, str(CHART), "--dry-run=server", "--set", values, fails=fails)

    create_class("aws", "ebs.csi.aws.com", {})
    create_class("aliyun", "diskplugin.csi.alibabacloud.com", {"encrypted": "false"})
    create_class("huawei", "everest-csi-provisioner", {"csi.storage.k8s.io/csi-driver-name": "disk.csi.everest.io"})
    create_class("encrypted", "ebs.csi.aws.com", {"encrypted": "true"})
    for feature, path, name in [
        ("cluster.enabled=false", "persistence", "aws"), ("backup.enabled=true", "backup", "aliyun"),
        ("cluster.enabled=true", "nats.persistence", "huawei"),
    ]:
        values = f"{feature},{path}.storageClass="
        assert f"{name} would create an unencrypted volume" in render(values + name, fails=True)
        render(f"{values}{name},allowUnencryptedVolumes=true")
        render(f"{values}encrypted")
        assert "crypt-key-id" in render(f"{values}huawei,{path}.{key}")

    release.install()
    try:
        create_class("newest", "kubernetes.io/aws-ebs", {}, is_default=True)
        render("backup.enabled=false")
        assert "Set backup.storageClass" in render("backup.enabled=true", fails=True)
    finally:
        release.kubectl("delete", "storageclass", "newest")


@both_helms
def test_an_image_that_cannot_be_pulled_is_reported(release):
    output = release.install("image.repository=missing", "image.pullTimeoutSeconds=3", fails=True)
    assert "check-image-pull" in output
    assert set(release.get(KINDS)) == {"ServiceAccount/default"}
    release.upgrade("image.repository=millrace", "image.pullTimeoutSeconds=240")
    release.append(1)


@both_helms
def test_a_server_upgrades_from_the_previous_chart_and_back(release, previous_chart):
    backup = install_with_backup(release, previous_chart)
    release.helm("upgrade", NAME, str(previous_chart), "--reuse-values", f"--set=backup.restore={backup}")
    release.wait_ready()
    release.append(3)
    before = release.identities()
    # With --reuse-values, the defaults of new values are absent.
    release.helm("upgrade", NAME, str(CHART), "--reuse-values")
    release.wait_ready()
    release.upgrade("backup.restore=")
    assert release.read() == [1, 3]
    if release.helm_major == 3:
        # The guide describes this: Helm 3 adopts the claims only on the second attempt.
        assert "no PersistentVolumeClaim with the name" in release.helm("rollback", NAME, "2", fails=True)
    release.rollback(2)
    assert release.read() == [1, 3]
    release.upgrade("persistence.size=40Gi")
    release.upgrade("persistence.size=50Gi")
    release.rollback()
    assert release.read() == [1, 3]
    assert release.identities() == before


def test_a_cluster_upgrades_from_the_previous_chart_and_expands_its_volumes(release, previous_chart):
    release.install("cluster.enabled=true", "nats.persistence.size=1Gi", chart=previous_chart)
    release.append(1)
    before = release.identities()
    release.upgrade()
    release.upgrade("nats.persistence.size=2Gi")
    release.rollback()
    assert before.items() <= release.identities().items()
    assert release.sizes() == ["2Gi"] * 3
    assert "1.80 GB" in release.kubelet.log(f"{FULLNAME}-nats-0").rpartition("Max Storage:")[2].splitlines()[0]
    assert "Replacing" not in release.logs()
    until(lambda: all(job["status"].get("succeeded") for job in release.get("jobs").values()), release.logs)
    assert_rejected(release, "cluster.enabled=false", "cluster.enabled cannot change")
    assert_rejected(release, "nats.persistence.storageClass=fixed", "storageClass cannot change")
    assert_rejected(release, "nats.persistence.annotations.a=b", "annotations cannot change")
    release.uninstall()
    release.install("cluster.enabled=true", "nats.persistence.size=1Gi")
    assert release.read() == [1]


@pytest.mark.parametrize("broken, repaired", [
    ("nats.image.repository=missing", "nats.image.repository=nats"),
    ("nats.persistence.storageClass=absent", "nats.persistence.storageClass=fixed"),
    ("settings.jwt-keys=/absent", "settings.jwt-keys=null")])
def test_an_upgrade_repairs_a_cluster_that_never_started_under_a_quota(release, broken, repaired):
    release.kubectl("create", "quota", "team", "--hard=limits.cpu=40,limits.memory=40Gi")
    until(lambda: release.get("quota")["team"]["status"], release.logs)
    release.install("cluster.enabled=true", "resources.limits.cpu=2", broken, wait=False)
    until(lambda: {f"{FULLNAME}-2", f"{FULLNAME}-nats-2"} <= release.get("pods").keys(), release.logs)
    # Helm 4 stops waiting as soon as it sees a pod in a crash loop.
    release.upgrade(repaired, flags=("--wait",) if broken.startswith("nats") else ())
    release.append(1)
    assert release.read() == [1]


def test_unready_pods_can_be_evicted(release):
    release.install("cluster.enabled=true", "nats.image.repository=missing", wait=False)
    until(lambda: release.get("pods").get(SERVER, {}).get("status", {}).get("phase") == "Running", release.logs)
    path = f"/api/v1/namespaces/{release.namespace}/pods/{SERVER}/eviction"
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": SERVER}}
    assert release.plane.request("POST", path, eviction)["status"] == "Success"


def test_a_cluster_is_restored_only_under_a_new_name_or_into_new_volumes(release):
    values = ("cluster.enabled=true", "backup.enabled=true", "nats.persistence.size=2Gi")
    release.install(*values)
    release.append(1)
    backup = release.back_up()
    release.append(2)
    release.upgrade(f"backup.restore={backup}", fails=True)
    release.upgrade("cluster.name=restored", f"backup.restore={backup}")
    release.upgrade("backup.restore=")
    assert release.read() == [1]

    release.upgrade("backup.restore=absent.tar", "cluster.name=other", fails=True)
    release.upgrade("backup.restore=", "cluster.name=millrace")
    assert release.read() == [1, 2]

    release.uninstall()
    release.kubectl("delete", "pvc", *(f"data-{FULLNAME}-nats-{number}" for number in range(3)))
    release.install(*values, f"backup.restore={backup}")
    release.upgrade("backup.restore=")
    assert release.read() == [1]
    assert [path.name for path in (release.kubelet.folder / f"{FULLNAME}-backups").iterdir()] == [backup]

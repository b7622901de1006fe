"""The chart's common values reach every pod, and values that look like numbers keep their meaning."""

from __future__ import annotations

from typing import Any

import kubernetes_validate
import pytest

from pods import objects, rendered

pytestmark = pytest.mark.long

SINGLE = {"backup": {"enabled": True, "restore": "a.tar"}}
CLUSTER = {"cluster": {"enabled": True}}


def pods(values: dict[str, Any]) -> dict[str, Any]:
    """Returns the pods and pod templates by their component label."""
    found = []
    for one in objects(rendered(values)):
        spec = one.get("spec", {})
        found.append(one if one["kind"] == "Pod" else spec.get("jobTemplate", one).get("spec", {}).get("template"))
    return {pod["metadata"]["labels"]["app.kubernetes.io/component"]: pod for pod in found if pod}


@pytest.mark.parametrize("mode, own", [
    (SINGLE, {"backup", "restore"}), (CLUSTER, {"nats", "rollout"}),
    (SINGLE | CLUSTER, {"backup", "restore", "nats", "rollout"})])
def test_every_pod_takes_the_common_values(mode, own):
    scheduling = {"nodeSelector": {"disk": "ssd"}, "tolerations": [{"operator": "Exists"}], "priorityClassName": "high"}
    nodes = {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": []}}
    found = pods({
        **mode, **scheduling, "affinity": {"nodeAffinity": nodes, "podAntiAffinity": {}},
        "commonLabels": {"a": "1"}, "podLabels": {"b": "2"},
        "commonAnnotations": {"c": "3"}, "podAnnotations": {"d": "4"},
        "resources": {"limits": {"cpu": 2, "ephemeral-storage": "1Gi"}}})
    assert found.keys() == {"server", "test", "check-image-pull", "make-keys", *own}
    for component, pod in found.items():
        assert {"a": "1", "b": "2"}.items() <= pod["metadata"]["labels"].items(), component
        assert {"c": "3", "d": "4"}.items() <= pod["metadata"]["annotations"].items(), component
        assert scheduling.items() <= pod["spec"].items(), component
        assert pod["spec"]["affinity"]["nodeAffinity"] == nodes, component
        assert ("podAntiAffinity" in pod["spec"]["affinity"]) == (component in ("server", "nats"))
        limits = pod["spec"]["containers"][0]["resources"]["limits"]
        assert limits == {"cpu": 2, "ephemeral-storage": "1Gi", "memory": "2Gi"}, component


def test_jobs_and_nats_can_override_the_common_values():
    small = {"limits": {"memory": "256Mi"}}
    found = pods({
        **CLUSTER, "podAnnotations": {"mesh": "on"}, "resources": {"limits": {"cpu": 0.3}},
        "jobs": {"resources": small, "podAnnotations": {"mesh": "off"}}})
    for component, pod in found.items():
        is_job = component not in ("server", "nats")
        assert pod["metadata"]["annotations"]["mesh"] == ("off" if is_job else "on")
        assert (pod["spec"]["containers"][0]["resources"] == small) == is_job
    assert found["nats"]["spec"]["containers"][0]["resources"]["limits"]["cpu"] == "500m"


@pytest.mark.parametrize("name", ["123", "1e3", "true", "null"])
def test_names_that_look_like_other_types_stay_strings(name):
    secret = {"name": name, "key": name}
    common = {
        "nameOverride": name, "fullnameOverride": name, "priorityClassName": name, "serviceAccount": {"name": name},
        "tls": {"existingSecret": name}, "ingress": {"enabled": True, "className": name, "hosts": [name]},
        "networkPolicy": {"enabled": True}}
    modes = [
        {"backup": {"enabled": True, "restore": "a.tar", "existingClaim": name},
         "persistence": {"existingClaim": name}},
        {**CLUSTER, "keys": {"existingSecret": name}, "nats": {"persistence": {"storageClass": name}}},
        {**CLUSTER, "nats": {"enabled": False},
         "store": {"urlSecret": secret, "credentialsSecret": secret, "caSecret": secret}}]
    for mode in modes:
        for one in objects(rendered({**common, **mode}, "--namespace", name, release=name)):
            assert one["metadata"]["namespace"] == name
            assert None not in one["metadata"]["labels"].values()
            kubernetes_validate.validate(one, "1.37", strict=True)


@pytest.mark.parametrize("quantity, mebibytes", [
    (2147483648, 2048), ("2147483648", 2048), ("1.5Gi", 1536), ("2G", 1907), ("2e9", 1907)])
def test_any_form_of_a_memory_limit_reaches_nats(quantity, mebibytes):
    nats = pods({**CLUSTER, "nats": {"resources": {"limits": {"memory": quantity}}}})["nats"]["spec"]["containers"][0]
    assert {"name": "GOMEMLIMIT", "value": f"{mebibytes * 8 // 10}MiB"} in nats["env"]


def test_numeric_tags_and_sizes_are_not_written_with_an_exponent():
    text = rendered({"image": {"tag": 20260101}, "persistence": {"size": 21474836480}})
    assert '"millrace:20260101"' in text and 'storage: "21474836480"' in text

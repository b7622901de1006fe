"""The Helm chart: every combination of values gives objects that Kubernetes takes, and their pods, played by processes,
keep what they acknowledged."""

from __future__ import annotations

import functools
import http.client
import json
import os
import random
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import kubernetes_validate
import pytest
from kubernetes_validate import utils as schemas

from pods import CHART, Kubernetes, Pod, broken_policies, helm, objects, rendered, run_helm

# isort: split
# Importing `pods` has put the acceptance tests' helpers on the path.
from support.aws_roles import ROLE_ARN, RoleService
from support.bucket_service import REGION
from support.buckets import Bucket
from support.polling import until
from support.server import LONG, PATIENCE, ROOT, free_port, release

pytestmark = pytest.mark.long

VERSIONS = ("1.27", "1.37")
"""Of Kubernetes: the oldest that the chart takes, and the newest whose schemas are there."""
NO_BACKUP = {"enabled": False, "restore": ""}
TIER = {
    "url": "s3://history/shop", "credentialsSecret": {"name": "bucket", "key": "credentials"},
    "keySecret": {"name": "bucket", "key": "key"}}
PARTS: list[dict[str, Any]] = [
    {"auth": {"enabled": False}},
    {"tier": {**TIER, "caSecret": {"name": "a", "key": "b"}}, "settings": {"tier-addressing": "path"}},
    {"serviceAccount": {"create": True, "annotations": {"eks.amazonaws.com/role-arn": ROLE_ARN}}},
    {"keys": {"existingSecret": "mine"}},
    {"persistence": {"existingClaim": "mine"}},
    {"persistence": {"storageClass": "fast", "size": "1Ti", "annotations": {"a": "b"}}},
    {"tls": {"existingSecret": "mine"}},
    {"tls": {"certManager": {"enabled": True, "issuerRef": {"name": "ca"}, "dnsNames": ["streams.example.org"]}}},
    {"service": {"type": "LoadBalancer", "port": 443, "loadBalancerSourceRanges": ["10.0.0.0/8"]}},
    {"ingress": {"enabled": True, "className": "nginx", "hosts": ["streams.example.org", "*.example.org"],
                 "tls": [{"secretName": "web", "hosts": ["streams.example.org"]}]}},
    {"gateway": {"enabled": True, "parentRefs": [{"name": "public"}], "hostnames": ["streams.example.org"]}},
    {"metrics": {"serviceMonitor": {"enabled": True, "tokenSecret": {"name": "mine", "key": "token"}},
                 "prometheusRule": {"enabled": True, "labels": {"release": "prometheus"}}}},
    {"metrics": {"dashboard": {"enabled": True, "labels": {"grafana_dashboard": None, "dashboards": "yes"}}}},
    {"networkPolicy": {"enabled": True, "from": [{"podSelector": {"matchLabels": {"app": "shop"}}}]}},
    {"networkPolicy": {"enabled": True}},
    {"commonLabels": {"team": "a"}, "commonAnnotations": {"owner": "b"}, "podLabels": {"c": "d"},
     "podAnnotations": {"e": "f"}},
    {"nodeSelector": {"disk": "ssd"}, "tolerations": [{"key": "a", "operator": "Exists"}], "priorityClassName": "high",
     "affinity": {"nodeAffinity": {}}, "serviceAccount": {"name": "mine"}},
    {"extraEnv": [{"name": "A", "value": "b"}], "extraEnvFrom": [{"secretRef": {"name": "a"}}],
     "extraVolumes": [{"name": "types", "configMap": {"name": "types"}}],
     "extraVolumeMounts": [{"name": "types", "mountPath": "/etc/millrace/connectors"}],
     "extraInitContainers": [{"name": "a", "image": "b"}], "extraContainers": [{"name": "c", "image": "d"}]},
    {"settings": {"record-bytes-max": "2MiB", "streams-max": 1_000_000, "cors-origins": ["https://a.example"],
                  "connectors": "/etc/millrace/connectors", "loops": None}},
    {"backup": {"enabled": True, "storageClass": "slow", "restore": "a.tar"}, "cluster": {"enabled": False}},
    {"cluster": {"enabled": True}, "backup": NO_BACKUP},
    {"cluster": {"enabled": True}, "backup": {"enabled": True, "restore": "a.tar"}},
    {"backup": NO_BACKUP, "cluster": {"enabled": True, "nodes": 5, "name": "prod"},
     "nats": {"persistence": {"size": "1Ti"}}},
    {"backup": NO_BACKUP, "cluster": {"enabled": True}, "nats": {"enabled": False},
     "store": {"urlSecret": {"name": "a", "key": "b"}, "credentialsSecret": {"name": "c", "key": "d"},
               "caSecret": {"name": "e", "key": "f"}}},
    {"image": {"digest": f"sha256:{'0' * 64}", "pullSecrets": [{"name": "registry"}]}, "tests": {"killPod": False}},
]
OTHERS = {"Certificate", "HTTPRoute", "ServiceMonitor", "PrometheusRule"}
"""Kinds that come with other software; Kubernetes has no schemas for them."""

ACCEPTED = {
    "CKV_K8S_8": "the pod of `helm test` serves nothing that a probe could ask",
    "CKV_K8S_9": "the same",
    "CKV_K8S_11": "a limit of processor time would make a busy server slow, beside processors that are free",
    "CKV_K8S_15": "a tag names one release; a registry that is away must not keep a pod from its restart",
    "CKV_K8S_35": "NATS reads its passwords from variables, and they are in the URL by which nodes log in to it",
    "CKV_K8S_38": "the jobs that make the keys and kill a pod ask Kubernetes for that",
    "CKV_K8S_40": "the image's user is 8420",
    "CKV_K8S_43": "`image.digest` is there for those who want it",
    "CKV2_K8S_6": "pods that listen nowhere need no policy for who may connect",
}
"""Checkov's policies that the chart breaks, and why."""


@pytest.fixture(scope="module", autouse=True)
def schemas_are_read_once() -> Iterator[None]:
    reads = schemas.schema_contents
    schemas.schema_contents = functools.cache(reads)
    yield
    schemas.schema_contents = reads


def merged(parts: list[dict[str, Any]]) -> dict[str, Any]:
    values: dict[str, Any] = {}
    for part in parts:
        for name, value in part.items():
            values[name] = {**values[name], **value} if isinstance(values.get(name), dict) else value
    return values


def check(found: list[dict[str, Any]], seen: set[str]) -> None:
    """What must hold for every set of values."""
    names = [(one["kind"], one["metadata"]["name"]) for one in found]
    assert len(set(names)) == len(names), names
    for one in found:
        text = json.dumps(one, sort_keys=True)
        if text in seen:
            continue
        seen.add(text)
        assert one["metadata"]["namespace"] == "trade"
        for version in VERSIONS if one["kind"] not in OTHERS else ():
            kubernetes_validate.validate(one, version, strict=True)
        if one["kind"] in ("Pod", "StatefulSet", "Job", "CronJob"):
            spec = pod_spec(found, one["kind"], one["metadata"]["name"])
            templates = one["spec"].get("volumeClaimTemplates", [])
            check_pod(spec, [template["metadata"]["name"] for template in templates])


def check_pod(spec: dict[str, Any], claimed: list[str]) -> None:
    """That the strictest of Kubernetes' policies lets our own containers in, and that their mounts have volumes."""
    own = spec["securityContext"]
    assert own["runAsNonRoot"] and own["runAsUser"] == 8420 and own["seccompProfile"]["type"] == "RuntimeDefault"
    volumes = [volume["name"] for volume in spec["volumes"]]
    assert len(set(volumes)) == len(volumes)
    container = spec["containers"][0]
    assert container["securityContext"] == {
        "allowPrivilegeEscalation": False, "readOnlyRootFilesystem": True, "capabilities": {"drop": ["ALL"]}}
    assert container["resources"]["limits"]["memory"]
    assert {mount["name"] for mount in container["volumeMounts"]} <= {*volumes, *claimed}
    variables = [variable["name"] for variable in container.get("env", [])]
    assert len(set(variables)) == len(variables), "server-side apply refuses one that is there twice"
    assert not any("e+" in str(variable.get("value")) for variable in container.get("env", [])), "1e+06 is no count"


def test_any_values_give_what_kubernetes_takes() -> None:
    seed = int(os.environ.get("SEED", "42"))
    chance = random.Random(seed)
    sets = [[], *([part] for part in PARTS)]
    sets += [chance.sample(PARTS, chance.randint(2, len(PARTS))) for _ in range(400 if LONG else 12)]
    seen: set[str] = set()
    for parts in sets:
        values = merged(parts)
        try:
            check(objects(rendered(values)), seen)
        except Exception as fault:
            raise AssertionError(f"SEED={seed}, values {json.dumps(values)}") from fault


def test_the_chart_is_sound_and_the_same_each_time() -> None:
    done = run_helm("lint", "--strict", str(CHART))
    assert done.returncode == 0, done.stdout + done.stderr
    # What GitOps compares: nothing in it is drawn anew.
    assert rendered() == rendered()


def test_usual_policies_are_kept() -> None:
    alone = {"backup": {"enabled": True}, "networkPolicy": {"enabled": True}}
    several = {"cluster": {"enabled": True}, "networkPolicy": {"enabled": True}}
    found = broken_policies(rendered(alone), rendered(several))
    assert [one for one in found if one[0] not in ACCEPTED] == []
    assert {policy for policy, _, _ in found} == set(ACCEPTED), "one of these is kept after all"


def test_a_package_has_all_that_the_chart_needs(tmp_path: Any) -> None:
    done = subprocess.run(
        [helm(), "package", str(CHART), "--destination", str(tmp_path)], capture_output=True,
        text=True, env={"PATH": os.environ["PATH"], "HOME": str(tmp_path)})
    assert done.returncode == 0, done.stderr
    archive = next(tmp_path.glob("millrace-*.tgz"))
    values = {"metrics": {"prometheusRule": {"enabled": True}, "dashboard": {"enabled": True}}}
    packed = run_helm("template", "shop", str(archive), "--namespace", "trade", values=values)
    assert packed.returncode == 0, packed.stderr
    assert packed.stdout == rendered(values)


def test_grafanas_sidecar_finds_the_dashboard() -> None:
    found = objects(rendered({"metrics": {"dashboard": {"enabled": True}}}))
    [dashboard] = [one for one in found if one["metadata"]["labels"].get("grafana_dashboard") == "1"]
    assert json.loads(dashboard["data"]["millrace.json"]) == json.loads(
        (ROOT / "deploy/grafana/millrace.json").read_text(encoding="utf-8"))


@pytest.mark.parametrize("values, said", [
    ({"ingres": {}}, "ingres"),
    ({"tier": {"url": "s3://history"}}, "requires tier.keySecret"),
    ({"serviceAccount": {"annotations": {"a": "b"}}}, "requires serviceAccount.create"),
    ({"tier": {**TIER, "url": ""}}, "Set tier.url"),
    ({"tier": {**TIER, "url": "https://history"}}, "/tier/url"),
    ({"settings": {"loops": "two"}}, "/settings/loops"),
    ({"settings": {"heartbeat": "5 parsecs"}}, "/settings/heartbeat"),
    ({"settings": {"insecure": True}}, "insecure"),
    ({"persistence": {"size": "lots"}}, "/persistence/size"),
    ({"persistence": {"accessMode": "ReadOnlyMany"}}, "/persistence/accessMode"),
    ({"ingress": {"enabled": True}}, "/ingress/hosts"),
    ({"gateway": {"enabled": True}}, "/gateway/parentRefs"),
    ({"tls": {"certManager": {"enabled": True}}}, "issuerRef"),
    ({"settings": {"stop-timeout": "1m"}}, "terminationGracePeriodSeconds to 75"),
    ({"persistence": {"size": "1Gi"}}, "needs 1200Mi"),
    ({"backup": {"alertAfterHours": -1}}, "/backup/alertAfterHours"),
    ({"backup": {"schedule": "daily"}}, "/backup/schedule"),
    ({"backup": {"restore": "../data.tar", "enabled": True}}, "/backup/restore"),
    ({"backup": {"restore": "data.tar"}}, "/backup/enabled"),
    ({"cluster": {"nodes": 2}}, "/cluster/nodes"),
    ({"cluster": {"enabled": True}, "nats": {"enabled": False}}, "/store/urlSecret"),
    ({"service": {"port": 70000}}, "/service/port"),
    ({"metrics": {"serviceMonitor": {"enabled": True}}}, "open-metrics=true"),
])
def test_nonsense_is_refused_by_its_name(values: dict[str, Any], said: str) -> None:
    done = run_helm("template", "shop", str(CHART), values=values)
    assert done.returncode != 0
    assert said in done.stderr


@pytest.fixture
def cluster(tmp_path: Any) -> Iterator[Kubernetes]:
    made = Kubernetes(tmp_path)
    yield made
    made.close()


def pod_spec(found: list[dict[str, Any]], kind: str, name: str) -> dict[str, Any]:
    one = next(one for one in found if one["kind"] == kind and one["metadata"]["name"] == name)
    spec: dict[str, Any] = one["spec"]
    if kind == "CronJob":
        spec = spec["jobTemplate"]["spec"]
    return spec if kind == "Pod" else spec["template"]["spec"]


def test_a_server_keeps_its_keys_and_records(cluster: Kubernetes) -> None:
    """Install, `helm test`, upgrade, restore: the very commands that the chart renders."""
    port = free_port()
    backups: dict[str, Any] = {"enabled": True, "keep": 1}
    found = objects(rendered({"settings": {"loops": 1}, "backup": backups}))
    texts = [("shop-millrace:8420", f"127.0.0.1:{port}"), (":8420", f":{port}")]

    def make_keys() -> str:
        job = Pod(cluster, "make-keys", pod_spec(found, "Job", "shop-millrace-make-keys")).start()
        assert job.wait() == 0, job.said()
        return job.said()

    assert "Created the Secret" in make_keys()
    keys = dict(cluster.secrets["shop-millrace-keys"])
    assert len(keys) == 6 and len(set(keys.values())) == 6
    # Argo CD would take it for a thing that was left over.
    assert cluster.labels["shop-millrace-keys"] == {"app.kubernetes.io/name": "millrace"}
    server = Pod(cluster, "shop-millrace-0", pod_spec(found, "StatefulSet", "shop-millrace"), texts)
    cluster.pods[server.name] = server
    server.start().wait_ready()

    test = Pod(cluster, "shop-millrace-test", pod_spec(found, "Pod", "shop-millrace-test"), texts).start()
    assert test.wait() == 0, f"{test.said()}\n{server.said()}"
    assert "the acknowledged record was read back" in test.said()
    server.wait_ready()

    def call(method: str, path: str, body: bytes | None = None, status: int = 200) -> bytes:
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
        token = keys["admin-token"].decode()
        connection.request(method, path, body, {"Authorization": f"Bearer {token}", "Content-Type": "application/json"})
        answer = connection.getresponse()
        said = answer.read()
        connection.close()
        assert answer.status == status, said
        return said

    call("PUT", "/v1/streams/orders", b"{}", 201)
    call("POST", "/v1/streams/orders/records", b'{"number":1}')
    volume = cluster.folder / "shop-millrace-backups"
    volume.mkdir()
    (volume / "millrace-20260101T031700Z.tar").touch()
    job = Pod(cluster, "shop-millrace-backup-29453957-x7k2p", pod_spec(found, "CronJob", "shop-millrace-backup"), texts)
    job.start()
    assert job.wait() == 0, job.said()
    [taken] = volume.iterdir()
    backup = taken.read_bytes()
    call("POST", "/v1/streams/orders/records", b'{"number":2}')

    # An upgrade: the hook runs again, the pod ends in order, the next one takes over the volume.
    assert "already exists and was not changed" in make_keys()
    assert cluster.secrets["shop-millrace-keys"] == keys
    assert server.delete() == 0, server.said()
    server.start().wait_ready()
    assert len(json.loads(call("GET", "/v1/streams/orders/records"))["records"]) == 2

    # A backup that is cut off changes nothing, a whole one takes the place of what is there.
    volume = cluster.folder / "shop-millrace-data"
    for put, count in ((backup[:-2000], 2), (backup, 1)):
        (volume / "restore.tar").write_bytes(put)
        assert server.delete() == 0, server.said()
        server.start().wait_ready()
        assert len(json.loads(call("GET", "/v1/streams/orders/records"))["records"]) == count, server.said()
        assert not (volume / "restore.tar").exists()
    assert (volume / "restore.refused").exists() and (volume / "replaced").is_dir()
    call("POST", "/v1/streams/orders/records", b'{"number":2}')
    assert server.delete() == 0

    # So does a nightly one that the values name, once.
    backups["restore"] = taken.name
    found = objects(rendered({"settings": {"loops": 1}, "backup": backups}))
    server = Pod(cluster, "shop-millrace-0", pod_spec(found, "StatefulSet", "shop-millrace"), texts)
    cluster.pods[server.name] = server
    for count in (1, 2):
        server.start().wait_ready()
        assert len(json.loads(call("GET", "/v1/streams/orders/records"))["records"]) == count, server.said()
        call("POST", "/v1/streams/orders/records", b'{"number":3}')
        assert server.delete() == 0
    release(port)


def test_a_certificate_is_shown_and_the_kubelet_still_gets_in(cluster: Kubernetes) -> None:
    port = free_port()
    found = objects(rendered({"tls": {"existingSecret": "web"}, "auth": {"enabled": False}}))
    texts = [("shop-millrace:8420", f"127.0.0.1:{port}"), (":8420", f":{port}")]
    files = {"tls.crt": cluster.account / "ca.crt", "tls.key": cluster.folder / "api.key"}
    cluster.secrets["web"] = {name: file.read_bytes() for name, file in files.items()}
    server = Pod(cluster, "shop-millrace-0", pod_spec(found, "StatefulSet", "shop-millrace"), texts)
    cluster.pods[server.name] = server
    server.start().wait_ready()
    test = Pod(cluster, "shop-millrace-test", pod_spec(found, "Pod", "shop-millrace-test"), texts).start()
    assert test.wait() == 0, f"{test.said()}\n{server.said()}"
    release(port)


def test_a_server_writes_to_its_bucket_with_the_mounted_secrets(cluster: Kubernetes) -> None:
    port = free_port()
    with Bucket() as bucket:
        found = objects(rendered({
            "auth": {"enabled": False}, "tier": {**TIER, "url": bucket.url},
            "settings": {"tier-endpoint": bucket.endpoint, "tier-region": REGION}}))
        cluster.secrets["bucket"] = {
            "credentials": bucket.credentials_file.read_bytes(), "key": bucket.key_file.read_bytes()}
        spec = pod_spec(found, "StatefulSet", "shop-millrace")
        assert "subPath" not in json.dumps(spec), "Kubernetes would not update the credentials"
        server = Pod(cluster, "shop-millrace-0", spec, [(":8420", f":{port}")])
        cluster.pods[server.name] = server
        server.start().wait_ready()
        until(lambda: bucket.names("snapshots/"), "the bucket has a snapshot", interval=0.05)
        assert server.delete() == 0, server.said()
    release(port)


@pytest.mark.parametrize("kind", ["web", "eks", "instance"])
def test_a_server_writes_to_its_bucket_with_an_aws_role(cluster: Kubernetes, kind: str) -> None:
    """The `extra…` values replace the EKS webhook, which adds variables and a token to the account's pods."""
    port = free_port()
    annotations = {"eks.amazonaws.com/role-arn": ROLE_ARN}
    with Bucket() as bucket, RoleService(kind, cluster.folder) as role:
        cluster.secrets["identity"] = {"token": role.token_file.read_bytes()}
        role.token_file = Path("/var/run/secrets/eks/token")
        found = objects(rendered({
            "extraVolumes": [{"name": "identity", "secret": {"secretName": "identity", "defaultMode": 0o440}}],
            "extraVolumeMounts": [{"name": "identity", "mountPath": str(role.token_file.parent)}],
            "auth": {"enabled": False}, "tier": {"url": bucket.url, "keySecret": TIER["keySecret"]},
            "serviceAccount": {"create": True, "annotations": annotations},
            "extraEnv": [{"name": name, "value": value} for name, value in role.environment.items()],
            "settings": {"tier-endpoint": bucket.endpoint, "tier-instance-role": kind == "instance"}}))
        cluster.secrets["bucket"] = {"key": bucket.key_file.read_bytes()}
        spec = pod_spec(found, "StatefulSet", "shop-millrace")
        accounts = {one["metadata"]["name"]: one["metadata"] for one in found if one["kind"] == "ServiceAccount"}
        assert accounts[spec["serviceAccountName"]]["annotations"] == annotations
        server = Pod(cluster, "shop-millrace-0", spec, [(":8420", f":{port}")])
        cluster.pods[server.name] = server
        server.start().wait_ready()
        until(lambda: bucket.names("snapshots/"), "the bucket has a snapshot", interval=0.05)
        assert {call.headers["x-amz-security-token"] for call in bucket.proxy.requests} == set(role.issued)
        assert server.delete() == 0, server.said()
    release(port)


class Client:
    """Appends and reads through a service in front of pods: each request is a connection to one that is ready. What is
    refused or cut off is noted, and sent again under its key."""

    def __init__(self, pods: list[Pod], port: int, token: str) -> None:
        self.ready, self.port = {pod.address for pod in pods}, port
        self.headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        self.appended, self.read, self.cursor = 0, list[int](), ""
        self.faults: list[str] = []
        self.ends = threading.Event()
        self.thread = threading.Thread(target=self.work)

    def call(self, method: str, path: str, body: str | None = None, key: str | None = None) -> tuple[int, bytes]:
        address = random.choice(sorted(self.ready))
        connection = http.client.HTTPConnection(address, self.port, timeout=30)
        try:
            connection.request(method, path, body, self.headers | ({"Idempotency-Key": key} if key else {}))
            answer = connection.getresponse()
            return answer.status, answer.read()
        except (OSError, http.client.HTTPException) as fault:
            return 0, repr(fault).encode()
        finally:
            connection.close()

    def until_done(self, method: str, path: str, body: str | None = None, key: str | None = None) -> bytes:
        deadline = time.monotonic() + PATIENCE
        while True:
            status, said = self.call(method, path, body, key)
            if 200 <= status < 300:
                return said
            self.faults.append(f"{method}: {status} {said[:300]!r}")
            assert time.monotonic() < deadline, self.faults[-5:]
            time.sleep(0.1)

    def read_on(self) -> bool:
        """One page; whether there was more to come."""
        page = json.loads(self.until_done("GET", f"/v1/streams/orders/records{self.cursor}"))
        self.read += [record["value"] for record in page["records"]]
        self.cursor = f"?cursor={page['cursor']}"
        return not page["up_to_date"]

    def work(self) -> None:
        while not self.ends.wait(0.02):
            self.until_done("POST", "/v1/streams/orders/records", str(self.appended), f"order-{self.appended}")
            self.appended += 1
            self.read_on()

    def restart(self, pod: Pod) -> None:
        """The service's proxies hear that a pod ends while its hook runs, and that it is ready once it is."""
        threading.Timer(2, self.ready.discard, [pod.address]).start()
        assert pod.delete() == 0, pod.said()
        pod.start().wait_ready()
        self.ready.add(pod.address)


def test_a_cluster_is_upgraded_without_losing_a_request(cluster: Kubernetes) -> None:
    """Three nodes over three servers of NATS, by the commands, hooks and probes that the chart renders."""
    found = objects(rendered({"cluster": {"enabled": True}, "settings": {"loops": 1}}))
    ports = {name: free_port() for name in ("8420", "8421", "4222", "6222", "8222")}
    servers, nodes = ([f"127.0.0.{ten + number}" for number in range(3)] for ten in (10, 20))
    texts = [(f"shop-millrace-nats-{number}.shop-millrace-nats.trade.svc", servers[number]) for number in range(3)]
    texts += [("shop-millrace-nodes.trade.svc:8421", ",".join(f"{node}:8421" for node in nodes)),
              ("shop-millrace:8420", f"{nodes[1]}:8420")]
    texts += [(f":{name}", f":{port}") for name, port in ports.items()]
    texts += [(f"/{name}", f"/{port}") for name, port in ports.items()]

    def pods(name: str, addresses: list[str]) -> list[Pod]:
        spec = pod_spec(found, "StatefulSet", name)
        return [Pod(cluster, f"{name}-{number}", spec, texts, address) for number, address in enumerate(addresses)]

    job = Pod(cluster, "make-keys", pod_spec(found, "Job", "shop-millrace-make-keys")).start()
    assert job.wait() == 0, job.said()
    for one in found:
        if one["kind"] == "ConfigMap":
            (cluster.folder / one["metadata"]["name"]).mkdir()
            for name, text in one["data"].items():
                (cluster.folder / one["metadata"]["name"] / name).write_text(text)
    stores, members = pods("shop-millrace-nats", servers), pods("shop-millrace", nodes)
    cluster.pods = {pod.name: pod for pod in (*members, *stores)}
    # All at once, as Kubernetes does it.
    for pod in (*members, *stores):
        pod.start()
    for pod in (*stores, *members):
        pod.wait_ready()

    token = cluster.secrets["shop-millrace-keys"]["admin-token"].decode()
    client = Client(members, ports["8420"], token)
    client.until_done("PUT", "/v1/streams/orders", '{"shards":3}')
    client.thread.start()
    for member in reversed(members):
        client.restart(member)
    # Each hands over what it leads for half a minute.
    for store in reversed(stores) if LONG else ():
        assert store.delete() == 0, store.said()
        store.start().wait_ready()
    client.ends.set()
    client.thread.join()
    while client.read_on():
        pass
    assert sorted(client.read) == list(range(client.appended)), client.faults
    assert client.faults == [], "a request was refused, or cut off"

    test = Pod(cluster, "shop-millrace-test", pod_spec(found, "Pod", "shop-millrace-test"), texts).start()
    assert test.wait() == 0, test.said()
    for port in ports.values():
        release(port)

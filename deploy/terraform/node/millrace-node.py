#!/usr/bin/python3
"""Makes this machine a node of Millrace, at each start: its disk, its packages, its secrets, its services.

/etc/millrace-node/node.json says what it shall be. Standard library only: it runs before anything is installed.
With the argument `credentials`, it only renews the credentials for the bucket.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import os
import pathlib
import secrets
import shutil
import subprocess
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from typing import Any

FOLDER = pathlib.Path("/etc/millrace-node")
DISK = pathlib.Path("/srv/millrace")
UNITS = pathlib.Path("/etc/systemd/system")
RUNTIME = pathlib.Path("/run/millrace")
BLOCKS = pathlib.Path("/sys/block")
LABEL = "millrace"
ATTACHED_WITHIN = 600
"""Seconds. Clouds attach a disk after its machine has started."""

# The service runs under a name of the moment, and its files of secrets have to be its own. Nobody is there to start it
# again when others have let it wait, nor to read its log anywhere but at the console.
MILLRACE = """[Unit]
Requires=millrace-node.service
After=millrace-node.service nats.service
StartLimitIntervalSec=0
[Service]
StandardOutput=journal+console
RestartSec=5
EnvironmentFile=/etc/millrace-node/millrace.env
RuntimeDirectory=millrace
RuntimeDirectoryMode=0700
ExecStartPre=+/bin/sh -c 'install -m 600 -o $$(stat -c %%u /run/millrace/) -t /run/millrace/ \\
  /etc/millrace-node/admin.token /etc/millrace-node/cluster.key /etc/millrace-node/tier.key'
"""
# A role's credentials expire, and their successors may appear only five minutes earlier.
RENEW = "/usr/bin/python3 /usr/local/sbin/millrace-node credentials"
RENEW_SERVICE = f"""[Unit]
Description=Renew Millrace's credentials for its bucket
ConditionPathIsDirectory=/run/millrace
[Service]
Type=oneshot
StandardOutput=journal+console
ExecStart={RENEW}
"""
RENEW_TIMER = """[Timer]
OnCalendar=minutely
AccuracySec=1s
[Install]
WantedBy=timers.target
"""
BACKUP = "/usr/bin/python3 /usr/local/sbin/millrace-backup"
BACKUP_SERVICE = f"""[Unit]
Description=Back up Millrace to its bucket
After=millrace.service
[Service]
Type=oneshot
StandardOutput=journal+console
ExecStart={BACKUP}
TimeoutStartSec=23h
Restart=on-failure
RestartSec=30min
"""
RESTORE = f"""ExecStartPre=+/bin/sh -c '{BACKUP} restore || {{ sleep 60; exit 1; }}'
TimeoutStartSec=infinity
"""
NATS = """[Unit]
Description=NATS JetStream storage for Millrace
Requires=millrace-node.service
After=network-online.target millrace-node.service
Wants=network-online.target
[Service]
StandardOutput=journal+console
ExecStart={program} -c /etc/millrace-node/nats-server.conf
ExecStop=/bin/kill -s USR2 $MAINPID
EnvironmentFile=/etc/millrace-node/nats.env
TimeoutStopSec=120
Restart=always
RestartSec=2
LimitNOFILE=1048576
DynamicUser=yes
StateDirectory=nats
StateDirectoryMode=0700
CapabilityBoundingSet=
NoNewPrivileges=yes
PrivateDevices=yes
ProtectHome=yes
ProtectSystem=strict
UMask=0077
[Install]
WantedBy=multi-user.target
"""


class Fault(Exception):
    """What is wrong, and what to do."""


def run(*command: str | pathlib.Path, allowed: tuple[int, ...] = (0,)) -> str:
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, stdin=subprocess.DEVNULL)
    if done.returncode not in allowed:
        raise Fault(f"{' '.join(map(str, command))} failed with exit code {done.returncode}")
    return done.stdout


def write(path: pathlib.Path, content: str, owner: int = -1) -> None:
    """Atomically writes a file that only `owner`, by default root, can read."""
    half = path.with_name(f".{path.name}.new")
    half.unlink(missing_ok=True)
    with open(os.open(half, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w", encoding="utf-8") as file:
        os.fchown(file.fileno(), owner, -1)
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    half.rename(path)


def content(device: str) -> dict[str, str]:
    """What is on a disk, such as TYPE and LABEL or PTTYPE; nothing on an empty one."""
    found = run("blkid", "-p", "-o", "export", device, allowed=(0, 2))
    return dict(line.split("=", 1) for line in found.splitlines() if "=" in line)


def serial(block: pathlib.Path) -> str:
    """SCSI disks, which have none of these files, are found without it."""
    for name in ("serial", "device/serial"):
        if (block / name).exists():
            return (block / name).read_text().strip()
    return ""


def data_disk(wanted: str) -> str | None:
    """The disk with this path or serial number; if none is wanted, the one with our label, or the only empty one."""
    if wanted.startswith("/"):
        return wanted if os.path.exists(wanted) else None
    # Loops and memory have no device behind them, and a drive without its disc looks empty.
    blocks = [
        block for block in BLOCKS.iterdir()
        if (block / "device").exists() and (block / "removable").read_text().strip() == "0"]
    disks = {f"/dev/{block.name}": serial(block) for block in blocks if os.path.exists(f"/dev/{block.name}")}
    if wanted:
        return next((disk for disk, number in disks.items() if number == wanted), None)
    contents = {disk: content(disk) for disk in disks}
    if ours := [disk for disk, found in contents.items() if found.get("LABEL") == LABEL]:
        return ours[0]
    empty = [disk for disk, found in contents.items() if not found]
    if len(empty) > 1:
        raise Fault(f"found several empty disks ({', '.join(sorted(empty))}); set `disk` in {FOLDER}/node.json")
    return empty[0] if empty else None


def mount(wanted: str) -> None:
    end = time.monotonic() + ATTACHED_WITHIN
    if not DISK.is_mount():
        while not (device := data_disk(wanted)):
            if time.monotonic() > end:
                raise Fault(f"no data disk was attached within {ATTACHED_WITHIN} s; expected: "
                            f"{wanted or 'an empty disk or an existing Millrace disk'}")
            time.sleep(1)
        found = content(device)
        if not found:
            run("mkfs.ext4", "-q", "-m", "0", "-L", LABEL, device)
        elif found.get("LABEL") != LABEL:
            raise Fault(f"{device} is not empty and is not a Millrace disk ({found}); it was not modified")
        DISK.mkdir(exist_ok=True)
        run("mount", "-o", "noatime", device, DISK)
        # It may have become larger since.
        run("resize2fs", device)
    # Where systemd keeps what belongs to services that run under names of the moment.
    private = pathlib.Path("/var/lib/private")
    private.mkdir(mode=0o700, exist_ok=True)
    for name in ("millrace", "nats"):
        for folder in (DISK / name, private / name):
            folder.mkdir(mode=0o700, exist_ok=True)
        if not (private / name).is_mount():
            run("mount", "--bind", DISK / name, private / name)


def install(packages: list[dict[str, str]]) -> None:
    """Each once: what an operator upgrades later stays."""
    done = FOLDER / "installed"
    known = done.read_text().split() if done.exists() else []
    files = []
    for package in packages:
        if package["sha256"] in known:
            continue
        file = pathlib.Path("/var/cache", f"{package['sha256']}.deb")
        # Behind a question mark may be a signature, which is not for the console.
        place = package["url"].partition("?")[0]
        try:
            with urllib.request.urlopen(package["url"], timeout=60) as answer, open(file, "wb") as target:
                shutil.copyfileobj(answer, target)
        except OSError as error:
            raise Fault(f"{place} cannot be fetched: {error}") from error
        sum_ = hashlib.sha256(file.read_bytes()).hexdigest()
        if sum_ != package["sha256"]:
            file.unlink()
            raise Fault(f"{place} was not installed, because its SHA-256 is {sum_} instead of {package['sha256']}")
        files.append(file)
    if not files:
        return
    # Nothing may start before its settings are there.
    policy = pathlib.Path("/usr/sbin/policy-rc.d")
    ours = not policy.exists()
    if ours:
        policy.write_text("#!/bin/sh\nexit 101\n")
        policy.chmod(0o755)
    try:
        os.environ["DEBIAN_FRONTEND"] = "noninteractive"
        run("apt-get", "-qq", "-o", "DPkg::Lock::Timeout=300", "update")
        run("apt-get", "-qq", "-o", "DPkg::Lock::Timeout=300", "install", "--yes", "--no-install-recommends", *files)
    finally:
        if ours:
            policy.unlink()
    write(done, "\n".join([*known, *(package["sha256"] for package in packages)]) + "\n")
    for file in files:
        file.unlink()


def ask(url: str, headers: dict[str, str], method: str = "GET", body: bytes | None = None) -> str:
    with urllib.request.urlopen(urllib.request.Request(url, body, headers, method=method), timeout=10) as answer:
        text: str = answer.read().decode()
    return text


def asked(url: str, headers: dict[str, str], method: str = "GET", body: bytes | None = None) -> dict[str, Any]:
    answer: dict[str, Any] = json.loads(ask(url, headers, method, body))
    return answer


def role_key(metadata: str, vendor: str, service: str) -> dict[str, Any]:
    """What this machine may do, for some hours, by the service that tells machines about themselves."""
    session = ask(f"{metadata}/latest/api/token", {f"X-{vendor}-metadata-token-ttl-seconds": "60"}, "PUT")
    headers = {f"X-{vendor}-metadata-token": session}
    roles = f"{metadata}/latest/meta-data/{service}/security-credentials/"
    return asked(roles + ask(roles, headers).strip(), headers)


def digest(method: str, path: str, headers: dict[str, str], names: str, body: str, query: str = "") -> str:
    """What clouds sign of a request. Its headers are in the order of their names."""
    lines = [method, path, query, *(f"{name}:{value}" for name, value in headers.items()), "", names, body]
    return hashlib.sha256("\n".join(lines).encode()).hexdigest()


def signature(method: str, key: str, scope: list[str], now: str, request: str) -> str:
    """By a key that is good for one day, region and service."""
    of_scope = key.encode()
    for part in scope:
        of_scope = hmac.digest(of_scope, part.encode(), "sha256")
    return hmac.digest(of_scope, "\n".join([method, now, "/".join(scope), request]).encode(), "sha256").hex()


def sign_aws(
        method: str, url: str, headers: dict[str, str], body: bytes, credentials: tuple[str, str, str], region: str,
        service: str) -> dict[str, str]:
    """Returns the headers with a Signature Version 4. The URL's query must be sorted."""
    key, secret_key, token = credentials
    parts = urllib.parse.urlsplit(url)
    now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    headers = dict(sorted({**headers, "host": parts.netloc, "x-amz-date": now, "x-amz-security-token": token}.items()))
    scope = [now[:8], region, service, "aws4_request"]
    names = ";".join(headers)
    request = digest(method, parts.path, headers, names, hashlib.sha256(body).hexdigest(), parts.query)
    signed = signature("AWS4-HMAC-SHA256", f"AWS4{secret_key}", scope, now, request)
    headers["authorization"] = (
        f"AWS4-HMAC-SHA256 Credential={key}/{'/'.join(scope)}, SignedHeaders={names}, Signature={signed}")
    return headers


class SecretsManager:
    """A secret of AWS, by the role of this machine; the first value that a node gives it stays."""

    def __init__(self, where: dict[str, str]) -> None:
        self.where = where
        self.key = role_key(where["metadata"], "aws-ec2", "iam")
        self.credentials = self.key["AccessKeyId"], self.key["SecretAccessKey"], self.key["Token"]

    def call(self, action: str, **members: str) -> dict[str, Any]:
        body = json.dumps({"SecretId": self.where["id"], **members}).encode()
        url = self.where["endpoint"] + "/"
        headers = {"content-type": "application/x-amz-json-1.1", "x-amz-target": f"secretsmanager.{action}"}
        headers = sign_aws("POST", url, headers, body, self.credentials, self.where["region"], "secretsmanager")
        return asked(url, headers, "POST", body)

    def agree(self, proposal: str) -> str:
        try:
            return str(self.call("GetSecretValue")["SecretString"])
        except urllib.error.HTTPError as error:
            if b"ResourceNotFoundException" not in error.read():
                raise
        try:
            # A version's name takes one value only: of nodes that start together, one writes it.
            self.call("PutSecretValue", ClientRequestToken="millrace-first-value-of-this-secret", SecretString=proposal)
        except urllib.error.HTTPError as error:
            if b"ResourceExistsException" not in error.read():
                raise
        return str(self.call("GetSecretValue")["SecretString"])


class ObjectStorage:
    """A private object of Alibaba Cloud's OSS, by the role of this machine; the first one that a node makes stays."""

    def __init__(self, where: dict[str, str]) -> None:
        self.where = where
        self.key = role_key(where["metadata"], "aliyun-ecs", "ram")
        self.credentials = self.key["AccessKeyId"], self.key["AccessKeySecret"], self.key["SecurityToken"]

    def call(self, method: str, body: bytes | None = None, **more: str) -> str:
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        headers = {
            "content-type": "text/plain", "x-oss-content-sha256": "UNSIGNED-PAYLOAD", "x-oss-date": now, **more,
            "x-oss-security-token": self.key["SecurityToken"],
        }
        scope = [now[:8], self.where["region"], "oss", "aliyun_v4_request"]
        path = f"/{self.where['bucket']}/{self.where['object']}"
        request = digest(method, path, headers, "", "UNSIGNED-PAYLOAD")
        signed = signature("OSS4-HMAC-SHA256", f"aliyun_v4{self.key['AccessKeySecret']}", scope, now, request)
        headers["authorization"] = (
            f"OSS4-HMAC-SHA256 Credential={self.key['AccessKeyId']}/{'/'.join(scope)},Signature={signed}")
        return ask(f"{self.where['endpoint']}/{self.where['object']}", headers, method, body)

    def agree(self, proposal: str) -> str:
        try:
            return self.call("GET")
        except urllib.error.HTTPError as error:
            if error.code != 404:
                raise
        try:
            self.call("PUT", proposal.encode(), **{"x-oss-forbid-overwrite": "true"})
        except urllib.error.HTTPError as error:
            if error.code != 409:
                raise
        return self.call("GET")


class SecretManagement:
    """A secret of Huawei Cloud's CSMS, by the agency of this machine. Its name is taken once, by the first node."""

    def __init__(self, where: dict[str, str]) -> None:
        self.where = where
        metadata = where["metadata"]
        try:
            session = ask(f"{metadata}/meta-data/latest/api/token", {"X-Metadata-Token-Ttl-Seconds": "60"}, "PUT")
            headers = {"X-Metadata-Token": session}
        except urllib.error.HTTPError:
            headers = {}  # Most regions know of no sessions.
        self.key = asked(f"{metadata}/openstack/latest/securitykey", headers)["credential"]
        self.credentials = self.key["access"], self.key["secret"], self.key["securitytoken"]
        project = asked(f"{metadata}/openstack/latest/meta_data.json", headers)["project_id"]
        self.secrets = f"/v1/{project}/secrets"

    def call(self, method: str, path: str, body: bytes = b"") -> dict[str, Any]:
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        headers = {
            "content-type": "application/json", "host": self.where["endpoint"].partition("://")[2],
            "x-sdk-date": now, "x-security-token": self.key["securitytoken"],
        }
        names = ";".join(headers)
        request = digest(method, f"{path}/", headers, names, hashlib.sha256(body).hexdigest())
        signed = hmac.digest(self.key["secret"].encode(), f"SDK-HMAC-SHA256\n{now}\n{request}".encode(), "sha256").hex()
        headers["authorization"] = (
            f"SDK-HMAC-SHA256 Access={self.key['access']}, SignedHeaders={names}, Signature={signed}")
        return asked(self.where["endpoint"] + path, headers, method, body or None)

    def value(self) -> str:
        answer = self.call("GET", f"{self.secrets}/{self.where['name']}/versions/latest")
        return str(answer["version"]["secret_string"])

    def agree(self, proposal: str) -> str:
        try:
            return self.value()
        except urllib.error.HTTPError as error:
            if error.code not in (400, 404):
                raise
        secret = {"name": self.where["name"], "secret_string": proposal}
        try:
            self.call("POST", self.secrets, json.dumps(secret).encode())
        except urllib.error.HTTPError as error:
            if error.code not in (400, 409):
                raise
        return self.value()


STORES: dict[str, Any] = {"aws": SecretsManager, "aliyun": ObjectStorage, "huaweicloud": SecretManagement}


def secret(where: dict[str, str]) -> tuple[str, bytes]:
    """The first token, and what all other secrets come from."""
    proposal = f"{secrets.token_hex(24)}.{secrets.token_hex(32)}"
    if where["store"] in STORES:
        try:
            agreed: str = STORES[where["store"]](where).agree(proposal)
        except OSError as error:
            raise Fault(f"cannot read or create the shared secret in {where['store']}: {error}") from error
    else:
        file = pathlib.Path(where["path"])
        if not file.exists():
            write(file, proposal)
        agreed = file.read_text()
    token, _, seed = agreed.strip().partition(".")
    if len(token) < 32 or len(seed) < 32:
        raise Fault("the shared secret must have the form TOKEN.SEED, with at least 32 letters or digits in each part")
    return token, seed.encode()


def renew_credentials(where: dict[str, str]) -> None:
    """Gives the server the current credentials of the machine's role. A failure keeps the previous ones."""
    try:
        key, secret_key, token = STORES[where["store"]](where).credentials
    except OSError as error:
        raise Fault(f"cannot get credentials for the bucket; check the machine's role: {error}") from error
    text = f"[default]\naws_access_key_id={key}\naws_secret_access_key={secret_key}\naws_session_token={token}\n"
    write(RUNTIME / "tier.credentials", text, RUNTIME.stat().st_uid)


def variables(path: pathlib.Path, values: dict[str, str]) -> None:
    write(path, "".join(f'{name}="{value}"\n' for name, value in values.items()))


def services(node: dict[str, Any]) -> list[str]:
    """Writes their settings, and names them."""
    token, seed = secret(node["secret"])
    write(FOLDER / "admin.token", token + "\n")
    for key in ("cluster", "tier"):
        write(FOLDER / f"{key}.key", base64.b64encode(hmac.digest(seed, key.encode(), "sha256")).decode() + "\n")
    address, nodes = node["address"], node["nodes"]
    settings = {
        "MILLRACE_LISTEN": f"{address}:8420", "MILLRACE_ADMIN_TOKEN_FILE": "/run/millrace/admin.token",
        **node["settings"],
    }
    names, unit = ["millrace"], MILLRACE
    if "MILLRACE_TIER_URL" in settings:
        settings.setdefault("MILLRACE_TIER_KEY_FILE", str(RUNTIME / "tier.key"))
        if settings.get("MILLRACE_TIER_INSTANCE_ROLE") in ("true", "yes", "on", "1"):
            if metadata := node["secret"].get("metadata"):
                settings["AWS_EC2_METADATA_SERVICE_ENDPOINT"] = metadata
        elif node["secret"]["store"] in STORES:
            settings.setdefault("MILLRACE_TIER_CREDENTIALS_FILE", str(RUNTIME / "tier.credentials"))
            (UNITS / "millrace-credentials.service").write_text(RENEW_SERVICE)
            (UNITS / "millrace-credentials.timer").write_text(RENEW_TIMER)
            names.append("millrace-credentials.timer")
            unit += f"ExecStartPre=+{RENEW}\n"
    if len(nodes) > 1:
        password, between, system = (
            hmac.digest(seed, name, "sha256").hex() for name in (b"nats", b"nats cluster", b"nats system"))
        servers = ",".join(f"{other}:4222" for other in nodes.values())
        settings |= {
            "MILLRACE_STORE": f"nats://millrace:{password}@{servers}/{node['cluster']}",
            "MILLRACE_NODE": node["name"], **({"MILLRACE_ZONE": node["zone"]} if node["zone"] else {}),
            "MILLRACE_JOIN": ",".join(f"{other}:8421" for other in nodes.values() if other != address),
            "MILLRACE_CLUSTER_KEY": "/run/millrace/cluster.key",
        }
        routes = ", ".join(f"nats://route:{between}@{other}:6222" for other in nodes.values())
        variables(FOLDER / "nats.env", {
            "NATS_NAME": f"nats-{node['name']}", "NATS_LISTEN": f"{address}:4222",
            "NATS_CLUSTER_LISTEN": f"{address}:6222", "NATS_ROUTES": f"[{routes}]", "NATS_MONITOR": "127.0.0.1:8222",
            "NATS_STORE": "/var/lib/nats", "NATS_STORE_BYTES": str(shutil.disk_usage(DISK).total * 9 // 10),
            "NATS_PASSWORD": password, "NATS_CLUSTER_PASSWORD": between, "NATS_SYSTEM_PASSWORD": system,
            # Reads from pools fill the heap with cached blocks. The node needs the other half of the memory.
            "GOMEMLIMIT": str(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 2),
        })
        program = shutil.which("nats-server", path="/usr/local/bin:/usr/bin:/usr/sbin")
        if not program:
            raise Fault("nats-server is not installed; check nats_package")
        (UNITS / "nats.service").write_text(NATS.format(program=program))
        names.insert(0, "nats")
    if backup := node.get("backup"):
        if backup["restore"]:
            unit += RESTORE
        if node["name"] == min(nodes):
            times = "".join(f"OnCalendar={at} UTC\n" for at in backup["times"])
            (UNITS / "millrace-backup.service").write_text(BACKUP_SERVICE)
            (UNITS / "millrace-backup.timer").write_text(
                f"[Timer]\n{times}Persistent=yes\n[Install]\nWantedBy=timers.target\n")
            names.append("millrace-backup.timer")
    variables(FOLDER / "millrace.env", settings)
    extra = UNITS / "millrace.service.d/node.conf"
    extra.parent.mkdir(exist_ok=True)
    extra.write_text(unit)
    return names


def main() -> int:
    node = json.loads((FOLDER / "node.json").read_text())
    try:
        if sys.argv[1:] == ["credentials"]:
            renew_credentials(node["secret"])
            return 0
        mount(node["disk"])
        install(node["packages"])
        names = services(node)
        run("systemctl", "daemon-reload")
        run("systemctl", "enable", *names)
        # They wait for this to end.
        run("systemctl", "start", "--no-block", *names)
    except (Fault, OSError) as error:
        print(f"{error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())

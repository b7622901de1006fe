"""NATS as it is run where others share the network: under TLS, and for those only who show who they are."""

from __future__ import annotations

import os
import pathlib
import subprocess
import time
from collections.abc import Iterator

import pytest

from asking import until, view
from nats_keys import Authority
from support.certificates import authority, leaf, needs_openssl
from support.server import BINARY, Server, free_port

pytestmark = needs_openssl

PLAIN = """
listen: $NATS_LISTEN
http: $NATS_MONITOR
max_payload: 8MB
jetstream { store_dir: $NATS_STORE, sync_interval: always }
"""
USER, PASSWORD = "millrace", "not-for-logs"
ACCOUNTS = """
accounts {
  MILLRACE {
    jetstream: enabled
    users: [{ user: %s, password: %s }]
    imports: [{ service: { account: SYS, subject: "$SYS.REQ.SERVER.PING.JSZ" } }]
  }
  SYS { exports: [{ service: "$SYS.REQ.SERVER.PING.JSZ", response_type: stream }] }
}
system_account: SYS
"""


def tls(pair: tuple[pathlib.Path, pathlib.Path], ca: pathlib.Path | None = None) -> str:
    """With `ca` the other side has to show a certificate of its own."""
    more = f', ca_file: "{ca}", verify: true' if ca else ""
    # By default a handshake may take two seconds: too little beside much else.
    return f'tls {{ cert_file: "{pair[1]}", key_file: "{pair[0]}", timeout: 60{more} }}\n'


class Site:
    """One server of NATS with its certificate, an operator's keys, and the nodes that a test starts."""

    def __init__(self, folder: pathlib.Path) -> None:
        from cluster import Cluster

        self.folder, self.nodes = folder, list[Server]()
        self.ca, self.stranger = authority(folder, "ca"), authority(folder, "stranger")
        self.certificate = leaf(folder, "nats", self.ca)
        self.keys = Authority(folder)
        self.configuration = folder / "nats.conf"
        self.cluster = Cluster(folder / "nats", BINARY, configuration=self.configuration)
        self.nats = self.cluster["s1"]

    def start(self, who: str) -> None:
        """The server of NATS, under TLS."""
        self.configuration.write_text(PLAIN + tls(self.certificate) + who)
        self.cluster.wait_ready([self.nats.start()], 60)

    def store(self, login: str = "") -> dict[str, str]:
        return {"MILLRACE_STORE": f"nats://{login}localhost:{self.nats.client_port}/safe"}

    def node(self, login: str, *flags: str) -> Server:
        """Not started yet; it joins those before it."""
        name, gossip = f"n{len(self.nodes) + 1}", f"127.0.0.1:{free_port()}"
        joins = [word for one in self.nodes for word in ("--join", one.gossip)]
        node = Server(self.folder / name, [
            "--node", name, "--gossip", gossip, *joins, "--store-replicas", "1", "--log-level", "trace", *flags],
            environment=self.store(login))
        node.gossip = gossip
        self.nodes.append(node)
        return node

    def close(self) -> None:
        for node in self.nodes:
            node.close()
        self.nats.kill()


@pytest.fixture
def site(tmp_path: pathlib.Path) -> Iterator[Site]:
    made = Site(tmp_path)
    yield made
    made.close()


def check_silent(site: Site, *secrets: str) -> None:
    """No log tells a secret, though it tells everything else."""
    for node in site.nodes:
        log = node.log.read_text()
        assert log and not [secret for secret in secrets if secret in log], node.log


@pytest.mark.parametrize("way", ["password", "credentials"])
def test_nodes_serve_over_tls_with(way: str, site: Site) -> None:
    if way == "password":
        site.start(ACCOUNTS % (USER, PASSWORD))
        login, flags, secrets = f"{USER}:{PASSWORD}@", ["--store-ca", str(site.ca[1])], [PASSWORD]
    else:
        site.start(site.keys.configuration())
        file = site.keys.credentials("user")
        login, flags = "", ["--store-ca", str(site.ca[1]), "--store-credentials", str(file)]
        secrets = [line for line in file.read_text().splitlines() if line and "-----" not in line]
        assert len(secrets) == 2
    one, other = site.node(login, *flags).start(), site.node(login, *flags).start()
    one.create("orders", {"shards": 4})
    for number in range(8):
        assert other.append("orders", {"n": number}, shard=number % 4).status == 200
    assert sorted(record["value"]["n"] for record in one.read_all("orders")) == list(range(8))
    shown = subprocess.run(
        [*one.command(), "--print-config"], env={**os.environ, **one.environment}, capture_output=True, text=True,
        timeout=60)
    assert shown.returncode == 0 and "localhost" in shown.stdout
    assert not [secret for secret in secrets if secret in shown.stdout + shown.stderr]
    check_silent(site, *secrets)


def test_a_credentials_file_that_was_replaced_counts_from_the_next_connection_on(site: Site) -> None:
    site.start(site.keys.configuration())
    file = site.keys.credentials("first")
    node = site.node("", "--store-ca", str(site.ca[1]), "--store-credentials", str(file)).start()
    node.create("orders")
    assert node.append("orders", 1).status == 200
    os.replace(site.keys.credentials("second"), file)
    assert site.nats.stop() == 0
    site.start(site.keys.configuration("first"))
    until(lambda: node.append("orders", 2).status == 200, "it is let in as the second")


def test_a_node_that_was_refused_for_a_while_comes_back_by_itself(site: Site) -> None:
    """As when servers of NATS do not know the accounts yet, or a password is changed there first."""
    site.start(ACCOUNTS % (USER, PASSWORD))
    node = site.node(f"{USER}:{PASSWORD}@", "--store-ca", str(site.ca[1])).start()
    node.create("orders")
    assert site.nats.stop() == 0
    site.start(ACCOUNTS % (USER, "another"))
    until(lambda: site.nats.log.read_text().count("authentication error") >= 4, "it was refused, and again")
    assert site.nats.stop() == 0
    site.start(ACCOUNTS % (USER, PASSWORD))
    until(lambda: node.append("orders", 1, {"Prefer": "wait=1"}).status == 200, "it is let in again")


@pytest.mark.long
def test_the_configuration_that_ships_takes_tls_where_its_comments_say(tmp_path: pathlib.Path) -> None:
    from cluster import CONFIGURATION, Cluster

    ca = authority(tmp_path, "ca")
    pair, configuration = leaf(tmp_path, "nats", ca), tmp_path / "nats.conf"
    text = CONFIGURATION.read_text()
    assert text.count("\ncluster {\n") == 1
    configuration.write_text(text.replace(
        "\ncluster {\n", f"\n{tls(pair)}cluster {{\n  {tls(pair, ca[1])}"))
    cluster = Cluster(
        tmp_path / "cluster", BINARY, configuration=configuration, settings=["--store-ca", str(ca[1])])
    try:
        cluster.start()
        until(lambda: all(len(view(node)) == 3 for node in cluster.nodes), "all nodes see all")
        assert cluster["n1"].call("PUT", "/v1/streams/orders", {"shards": 3}, timeout=60)[0] == 201
        for node in cluster.nodes:
            assert node.call("POST", "/v1/streams/orders/records", {"n": 1}, timeout=60)[0] == 200
        for server in cluster.servers:
            assert server.monitor("/varz")["tls_required"] and server.monitor("/routez")["num_routes"] > 0
    finally:
        cluster.kill()


REFUSALS = {
    "a wrong password": (f"{USER}:wrong-{PASSWORD}@", "ca", None, "Authorization Violation"),
    "no password": ("", "ca", None, "Authorization Violation"),
    "credentials of others": ("", "ca", "stranger", "Authorization Violation"),
    "an unknown authority": (f"{USER}:{PASSWORD}@", "stranger", None, "unable to get local issuer certificate"),
    "no authority": (f"{USER}:{PASSWORD}@", None, None, "unable to get local issuer certificate"),
}


@pytest.mark.long
def test_who_is_not_let_in_is_told_why_soon(site: Site) -> None:
    site.start(ACCOUNTS % (USER, PASSWORD))
    began, running = time.monotonic(), {}
    for name, (login, ca, user, _) in REFUSALS.items():
        flags = ["--store-ca", str(getattr(site, ca)[1])] if ca else []
        flags += ["--store-credentials", str(site.keys.credentials(user))] if user else []
        node = site.node(login, *flags)
        running[name] = subprocess.Popen(
            node.command(), env={**os.environ, **node.environment}, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            text=True)
    for name, process in running.items():
        said, _ = process.communicate(timeout=60)
        assert process.returncode == 1 and REFUSALS[name][-1] in said, (name, said)
        assert PASSWORD not in said
    print(f"all had ended after {time.monotonic() - began:.0f} s")

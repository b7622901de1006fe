"""The Helm chart matches the server's version and settings. The tests that need Helm are in Tests/deploy."""

import json
import re
import subprocess

import pytest

from support.server import BINARY, ROOT

pytestmark = pytest.mark.single

CHART = ROOT / "deploy/helm/millrace"


def test_the_chart_names_the_image_of_its_release() -> None:
    said = subprocess.run([BINARY, "--version"], capture_output=True, text=True, check=True).stdout
    assert f"\nappVersion: {said.split()[-1]}\n" in (CHART / "Chart.yaml").read_text()


def test_every_setting_of_the_server_is_a_value_or_the_charts_own() -> None:
    known = json.loads((CHART / "values.schema.json").read_text())["properties"]["settings"]["properties"]
    own = {
        "data", "listen", "tls-cert", "tls-key", "tls-client-ca", "tls-client-tokens", "admin-token-file", "insecure",
        "store", "store-credentials", "store-ca", "node", "gossip", "advertise", "join", "cluster-key", "zone",
        "connector-key", "tier-url", "tier-credentials-file", "tier-key-file", "tier-ca-file", "create-first-token"}
    said = subprocess.run([BINARY, "help", "serve"], capture_output=True, text=True, check=True).stdout
    settings = set(re.findall(r"^  --([a-z-]+)", said.partition("SETTINGS:")[2], re.MULTILINE))
    assert set(known) | own == settings - {"config", "print-config", "help", "version"}

"""Runs the release's image with Podman, directly and through the Compose file."""

import json
import re
import subprocess
import time

import pytest
from debian import ROOT

from deploy.conda import programs

pytestmark = pytest.mark.long
MEGABYTES_MAX = 215
"""The image has 212 MB: 89 MB of Debian, 67 MB of Millrace, and Python and the shared libraries."""

# Compose talks to a Podman service of its own. The namespaces keep its bridge, firewall rules and port private.
COMPOSE = """
ip link set lo up
mount -t tmpfs tmpfs /var/lib
podman system service --time 0 "$DOCKER_HOST" &
trap 'docker-compose down --volumes; kill $!' EXIT
until [ -S "${DOCKER_HOST#unix://}" ]; do kill -0 $!; sleep 0.1; done
request() { curl -s --retry 60 --retry-delay 1 --retry-all-errors "$@"; }

docker-compose up --detach
request localhost:8420/v1/streams >anonymous
docker-compose exec -T millrace cat /data/admin-token >token
request -f -H "Authorization: Bearer $(cat token)" -X PUT localhost:8420/v1/streams/orders
request -f -H "Authorization: Bearer $(cat token)" localhost:8420/v1/streams/orders/records --json '{"cents":42}'
ss --listening --tcp --numeric --no-header >listening
docker-compose down
docker-compose up --detach
request -f localhost:8420/readyz
docker-compose exec -T -e MILLRACE_TOKEN="$(cat token)" millrace millrace sql --json 'SELECT cents FROM orders' >rows
docker-compose exec -T millrace cat /proc/1/status /proc/1/mounts >process
"""
README = """
ip link set lo up
mount -t tmpfs tmpfs /var/lib
docker() { podman "$@"; }
trap 'podman rm --force --time 0 millrace' EXIT
request() { curl -s --retry 60 --retry-delay 1 --retry-all-errors "$@"; }

%s
request localhost:8420/v1/streams >anonymous
%s
request -f -H "Authorization: Bearer $MILLRACE_TOKEN" -X PUT localhost:8420/v1/streams/orders
"""


def test_the_commands_of_the_readme_start_a_server_with_a_token(podman, image, tmp_path):
    commands = re.search(r"docker build .*\n(docker run .*)\n(export .*)", (ROOT / "README.md").read_text()).groups()
    subprocess.run(["unshare", "--net", "--mount", "bash", "-ec", README % commands], cwd=tmp_path,
                   env=podman.environment, check=True, stdin=subprocess.DEVNULL)
    assert json.loads((tmp_path / "anonymous").read_text())["status"] == 401


def test_the_image_serves_with_a_token_and_keeps_its_data(podman, image):
    assert int(podman("image", "inspect", "--format", "{{.Size}}", image)) < MEGABYTES_MAX * 1e6
    podman("run", "--detach", "--name", "one", "--network", "none", "--volume", "records:/data", image)
    curl = ["curl", "-sf", "--retry", "60", "--retry-connrefused"]
    podman("exec", "one", *curl, "http://127.0.0.1:8420/livez")
    token = podman("exec", "one", "cat", "/data/admin-token")
    curl += ["-H", f"Authorization: Bearer {token}"]
    podman("exec", "one", *curl, "-X", "PUT", "http://127.0.0.1:8420/v1/streams/orders")
    podman("healthcheck", "run", "one")
    assert podman("exec", "one", "id", "-u") == "8420"
    begun = time.monotonic()
    podman("stop", "one")
    assert time.monotonic() - begun < 10, "the server was killed"
    assert podman("wait", "one") == "0"
    podman("start", "one")
    assert '"orders"' in podman("exec", "one", *curl, "http://127.0.0.1:8420/v1/streams")
    podman("rm", "--force", "one")


def test_compose_requires_a_token_listens_on_loopback_and_keeps_its_data(podman, image, dist, tmp_path):
    environment = {
        **podman.environment, "PATH": f"{programs('docker-compose=5')}:{podman.environment['PATH']}",
        "DOCKER_HOST": f"unix://{podman.folder}/api.sock", "DOCKER_CONFIG": str(tmp_path),
        "COMPOSE_FILE": str(dist / "compose.yaml")}
    subprocess.run(["unshare", "--net", "--mount", "bash", "-ec", COMPOSE], cwd=tmp_path, env=environment, check=True,
                   stdin=subprocess.DEVNULL)
    seen = {file.name: file.read_text() for file in tmp_path.iterdir() if file.is_file()}
    assert json.loads(seen["anonymous"])["status"] == 401
    assert [line.split()[3] for line in seen["listening"].splitlines()] == ["127.0.0.1:8420"]
    assert json.loads(seen["rows"]) == {"cents": 42}
    assert "CapBnd:\t0000000000000000" in seen["process"] and "NoNewPrivs:\t1" in seen["process"]
    [root] = [line.split() for line in seen["process"].splitlines() if line.split()[1:2] == ["/"]]
    assert "ro" in root[3].split(",")

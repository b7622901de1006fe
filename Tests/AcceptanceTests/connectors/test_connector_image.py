"""A connector that is a container's image, run for real by podman."""

import json
import os
import pathlib
import shutil
import subprocess
import tempfile

import pytest

from support.connectors import ConnectorServer
from support.polling import poll, until

pytestmark = pytest.mark.long

IMAGE = "localhost/source-shell"
# Containers want more of a machine than some have: here a service manager, a network of their own and their limits are
# done without. A runtime may be any program that takes docker's arguments.
RUNTIME = """#!/bin/sh
verb=$1; shift
[ "$verb" != run ] || set -- --network host --ulimit nofile=1024:1024 --ulimit nproc=1024:1024 "$@"
exec podman --root {store}/root --runroot {store}/run --storage-driver vfs --runtime runc --cgroup-manager cgroupfs \\
  "$verb" "$@"
"""
# It writes to the file of its configuration, as some do, and uses what it finds there.
PROGRAM = r"""#!/bin/sh
say() { printf '%s\n' "$1"; }
if [ "$1" != spec ]; then
  read -r config <"$3"
  printf '%s' "$config" >"$3" || exit 1
fi
case $1 in
  spec) say '{"type":"SPEC","spec":{"connectionSpecification":{"type":"object"}}}' ;;
  check) say '{"type":"CONNECTION_STATUS","connectionStatus":{"status":"SUCCEEDED"}}' ;;
  discover) say '{"type":"CATALOG","catalog":{"streams":[{"name":"one","json_schema":{}}]}}' ;;
  read)
    say "{\"type\":\"RECORD\",\"record\":{\"stream\":\"one\",\"emitted_at\":1,\"data\":$config}}"
    case $config in *stay*) sleep 1000 ;; esac ;;
esac
"""


@pytest.fixture(scope="module")
def runtime():
    """The path of a program that runs images, with the connector's among them."""
    missing = [name for name in ("podman", "buildah", "runc", "catatonit") if not shutil.which(name)]
    if missing:
        pytest.fail(f"Required tools are not installed: {', '.join(missing)}. Run `scripts/deps.sh images`.")
    # Podman takes no path of more than 50 characters.
    place = pathlib.Path(tempfile.mkdtemp(prefix="podman-", dir="/tmp"))
    script = place / "podman"
    script.write_text(RUNTIME.format(store=place / "store"))
    script.chmod(0o755)
    root = place / "files"
    for program in ("/bin/sh", "/bin/sleep"):
        libraries = [word for word in subprocess.check_output(["ldd", program], text=True).split() if word[0] == "/"]
        for path in (program, *libraries):
            target = root / path[1:]
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(os.path.realpath(path), target)
    (root / "source").write_text(PROGRAM)
    (root / "source").chmod(0o755)

    def buildah(*arguments):
        return subprocess.run(
            ["buildah", "--root", place / "store/root", "--runroot", place / "store/run", "--storage-driver", "vfs",
             *arguments], check=True, capture_output=True, text=True,
            env={**os.environ, "BUILDAH_ISOLATION": "chroot"}).stdout.strip()

    container = buildah("from", "scratch")
    buildah("copy", container, root, "/")
    buildah("config", "--entrypoint", '["/source"]', "--user", "1000", container)
    buildah("commit", "--rm", container, IMAGE)
    yield script
    subprocess.run([script, "rm", "--all", "--force"], check=False, capture_output=True)
    shutil.rmtree(place, ignore_errors=True)


def test_an_image_is_a_connector_as_a_command_is(runtime, tmp_path):
    server = ConnectorServer(tmp_path, kinds=())
    (tmp_path / "types/source-image.json").write_text(json.dumps({"image": IMAGE, "runtime": str(runtime)}))
    with server:
        streams = [{"name": "one", "stream": "image"}]
        server.connect("image", "source-image", {"id": 7}, schedule="once", streams=streams)
        server.wait_for("image", "completed")
        assert server.ids("image") == [7]

        def running():
            return subprocess.check_output([runtime, "ps", "--quiet"], text=True).split()

        server.connect("stays", "source-image", {"id": "stay"}, streams=[{"name": "one", "stream": "stays"}])
        until(lambda: server.connector("stays")["state"] == "running" and running())
        server.act("stays", "pause")
        server.wait_for("stays", "paused")
        assert poll(lambda: not running()), "the container is still running"
        assert server.alive, server.log_text()

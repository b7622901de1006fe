"""openapi.yaml against the running server: requests made up from it, good and bad, and what it says of the answers."""

import subprocess
import sys

import pytest

from server import BINARY, LONG, ROOT


# The long suite runs in parallel parts. Otherwise one part is cheaper, because each part loads the whole description.
@pytest.mark.parametrize("tags", [
    "streams,records", "subscriptions,consuming", "connectors",
    "^streams,records,subscriptions,consuming,connectors",
] if LONG else [""])
def test_every_operation_keeps_to_its_description(tags):
    done = subprocess.run(
        [sys.executable, ROOT / "scripts/contract.py", "--binary", BINARY, "--tags", tags,
         *(["--examples", "15"] if LONG else ["--examples", "2", "--phases", "examples,fuzzing"])],
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=1800)
    assert done.returncode == 0, done.stdout[-8000:]

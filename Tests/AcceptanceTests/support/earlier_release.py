"""The earlier release of the mixed-version tests. MILLRACE_BEFORE names its binary; see scripts/releases.py."""

import functools
import os
import subprocess

import pytest

BEFORE = os.environ.get("MILLRACE_BEFORE")
FEATURE_FLAGS = {
    "filters": ("read", "--where"), "pools": ("serve", "--pools"), "erasure": ("serve", "--erase-interval")}
needs_earlier_release = pytest.mark.skipif(not BEFORE, reason="runs only in `make upgrade-test`")


@functools.cache
def earlier_release_has(feature: str) -> bool:
    command, flag = FEATURE_FLAGS[feature]
    return flag in subprocess.check_output([BEFORE, command, "--help"], text=True)

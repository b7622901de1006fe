"""The last release, for the mixed-version tests. MILLRACE_BEFORE names its binary; see scripts/releases.py."""

import os

import pytest

BEFORE = os.environ.get("MILLRACE_BEFORE")
needs_earlier_release = pytest.mark.skipif(not BEFORE, reason="runs only in `make upgrade-test`")

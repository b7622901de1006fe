"""The chart's restore script survives a crash between any two of its file operations."""

import itertools
import re
import signal
import subprocess

import pytest

from pods import CHART

pytestmark = pytest.mark.long

PRELUDE = """
operations=0
crash_if_due() { operations=$((operations + 1)); [ "$operations" != "$CRASH_AT" ] || kill -9 $$; }
mv() { crash_if_due; command mv "$@"; }
rm() { crash_if_due; command rm "$@"; }
sync() { crash_if_due; }
millrace() { mkdir "$4" && crash_if_due && echo backup >"$4/records"; }
"""


@pytest.mark.parametrize("is_cleared", [False, True])
def test_an_interrupted_restore_happens_completely_or_not_at_all(tmp_path, is_cleared):
    def start(volume, backup, crash_at=0):
        script = re.sub(r"(?<= )/data\b|(?<=>)/data\b", str(volume), (CHART / "files/restore.sh").read_text())
        environment = {
            "PATH": "/usr/bin:/bin", "MILLRACE_DATA": str(volume / "millrace"), "CRASH_AT": str(crash_at),
            "RESTORE": backup, "RESTORE_REQUEST": "revision-2-0a1b2c3d" if backup else ""}
        return subprocess.run(["sh", "-euc", f"{PRELUDE}{script}restore_if_requested"], env=environment).returncode

    for crash_at in itertools.count(1):
        volume = tmp_path / str(crash_at)
        records = volume / "millrace/records"
        records.parent.mkdir(parents=True)
        records.write_text("original\n")
        code = start(volume, "a.tar", crash_at)
        assert code in (0, -signal.SIGKILL)
        was_attempted = (volume / "restore.pending").exists() or (volume / "restores").exists()
        assert start(volume, "" if is_cleared else "a.tar") == 0
        if records.read_text() == "backup\n":
            assert (volume / "replaced/records").read_text() == "original\n"
        else:
            assert is_cleared and records.read_text() == "original\n"
        if was_attempted or not is_cleared:
            records.write_text("acknowledged later\n")
            assert start(volume, "a.tar") == 0
            assert records.read_text() == "acknowledged later\n", crash_at
        if code == 0:
            break
    assert crash_at > 10

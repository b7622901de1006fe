"""Views, queries, webhooks, inboxes and forks that version 0.2.0 stored still work (stores/README.md)."""

import pytest

from support.offline import loopback_only
from support.stored_0_2 import opened


@pytest.mark.parametrize("archive", ["e756a676-killed", "e756a676-backup"])
def test_everything_is_returned_and_continues_after_more_appends_and_a_crash(archive, tmp_path, shims):
    with loopback_only(), opened(archive, tmp_path, shims) as store:
        if (backup := store.server.directory / "backup.tar").exists():
            store.restore(backup)
        store.run_tool("verify", store.data)
        store.server.start()
        store.check_everything_continues()

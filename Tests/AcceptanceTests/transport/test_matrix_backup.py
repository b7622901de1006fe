"""Backups over every transport. The server holds a single stream, which keeps the archive small."""

import pytest

from . import scenarios
from .transports import TRANSPORTS


@pytest.fixture(scope="module")
def model(target):
    with scenarios.temporary_stream(target) as stream:
        scenarios.fill(target, stream, 3_000_000, line_bytes=20_000)
        yield stream


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_a_downloaded_backup_restores_every_record(target, model, transport):
    scenarios.run_backup(model, scenarios.direct(target), transport)

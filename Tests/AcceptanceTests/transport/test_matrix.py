"""The transport matrix against a single server, with and without TLS."""

import pytest

from . import scenarios
from .scenarios import SEED_OFFSETS, direct
from .transports import TRANSPORTS


@pytest.mark.parametrize("seed_offset", SEED_OFFSETS)
@pytest.mark.parametrize("transport", TRANSPORTS)
def test_responses_match_the_model(target, transport, seed_offset):
    scenarios.run_seed(target, direct(target), transport, seed_offset)


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_bodies_at_every_buffer_boundary_round_trip(target, transport):
    scenarios.run_boundary_sweep(target, direct(target), transport)

"""Random batches through any node of a cluster: whatever the form, and whoever is killed, records come back as sent."""

import pytest

from support import round_trip
from support.every_node import EveryNode
from support.server import LONG


def test_records_come_back_as_they_were_sent_whichever_node_is_asked_or_killed(bucket):
    from cluster import Fault, nats_server

    try:
        nats_server()
    except Fault as fault:
        pytest.fail(str(fault), pytrace=False)
    with EveryNode(*round_trip.tiered_settings(bucket)) as nodes:
        round_trip.together(nodes, seed=1, batches=1500 if LONG else 300)

"""Measures the live heap of a NATS server with Go's heap profile."""

import contextlib
import http.client
import math
import re

from cluster import NatsServer
from composition.client import WAIT_SECONDS

SAMPLE_BYTES = 32 << 10
"""The profile has one sample for about this many allocated bytes."""
MESSAGE_ID_FUNCTIONS = {"getMsgId", "storeMsgIdLocked", "processJetStreamMsgWithBatch", "commit"}
"""These allocate the message IDs that NATS keeps for two real minutes, so their number depends on the test's speed."""


class ProfiledNats(NatsServer):
    """Serves its profile on the host that it listens on, which is loopback."""

    def __init__(self, server: NatsServer) -> None:
        super().__init__(server.name, server.cluster.folder, server.place, server.cluster)
        self.profile_port = self.place.free_port()

    def command(self) -> list[str]:
        return [*super().command(), "--profile", str(self.profile_port)]

    def environment(self) -> dict[str, str]:
        return {**super().environment(), "GODEBUG": f"memprofilerate={SAMPLE_BYTES}"}

    def heap_bytes(self) -> int:
        with contextlib.closing(http.client.HTTPConnection(self.place.host, self.profile_port, WAIT_SECONDS)) as client:
            # Each request collects the garbage, and only a second collection frees the idle objects of Go's pools.
            for _ in range(2):
                client.request("GET", "/debug/pprof/heap?gc=1&debug=1")
                profile = client.getresponse().read().decode()
        return lasting_bytes(profile)


def lasting_bytes(profile: str) -> int:
    """Estimates the live bytes, without message IDs and the buffers that NATS keeps for recently used blocks."""
    period_bytes = int(re.search(r"@ heap/(\d+)", profile)[1]) / 2
    total = 0.0
    for count, size, stack in re.findall(r"^([1-9]\d*): (\d+) \[.*\n((?:#\t.*\n)+)", profile, re.MULTILINE):
        functions = re.findall(r"\.([^.\s]+)\+0x", stack)
        if functions[0] not in MESSAGE_ID_FUNCTIONS and "getMsgBlockBuf" not in functions:
            # Go samples an object with a probability that grows with its size.
            total += int(size) / (1 - math.exp(-int(size) / int(count) / period_bytes))
    assert total, f"The heap profile has no samples: {profile[:500]}"
    return int(total)

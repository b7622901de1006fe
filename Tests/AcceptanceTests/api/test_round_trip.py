"""Random batches through a machine alone: whatever the form, records come back as they were sent."""

import pytest

from support import round_trip
from support.acknowledged import Fault, Stream
from support.batches import Batch, Record
from support.readings import Seen, Stretch
from support.server import LONG

BATCHES = 3000 if LONG else 900


def test_records_come_back_as_they_were_sent_after_every_end_of_the_server(fresh, bucket):
    round_trip.alone(fresh(*round_trip.tiered_settings(bucket)).start(), seed=1, batches=BATCHES)


@pytest.mark.parametrize(["values", "told"], [
    ([b"1", b"2", b"3"], None),
    ([b"1", b"2"], "2 records came, and not 3"),
    ([b"1", b"2", b"3", b"3"], "offset 3 of shard 0 came, which nobody sent"),
    ([b"2", b"1", b"3"], "offset 0 of shard 0:\n  sent b'1'\n  read b'2'"),
    ([b"1", b"2\n", b"3"], "offset 1 of shard 0:\n  sent b'2'\n  read b'2\\n'")])
def test_what_is_missing_doubled_moved_or_changed_is_told(values, told):
    stream = Stream("s", 1, only_json=True)
    batch = Batch("NDJSON", b"1\n2\n3", {}, [Record(b"1"), Record(b"2"), Record(b"3")])
    stretches = stream.take(batch, None, {"appended": 3, "ranges": [{"shard": 0, "start": "0", "end": "3"}]})
    assert stretches == [Stretch("s", 0, 0, 3)]
    seen = [Seen(0, offset, value) for offset, value in enumerate(values)]
    if told is None:
        return stream.compare(stretches[0], seen)
    with pytest.raises(Fault) as fault:
        stream.compare(stretches[0], seen)
    assert told in str(fault.value)

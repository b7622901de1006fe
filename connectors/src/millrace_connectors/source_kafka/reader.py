"""Reads all partitions of some topics, and sends their offsets as states."""
from __future__ import annotations

import time
from dataclasses import dataclass
from typing import Any

from confluent_kafka import Consumer, KafkaError, TopicPartition

from ..kafka import REQUEST_SECONDS_MAX, explain, partitions_of
from ..protocol import Output, RefreshRequired, TransientError, gap_time_ms
from .records import record_of

POLL_SECONDS = 0.1
POLL_MESSAGES_MAX = 1000
UNCOVERED_BYTES_MAX = 4 << 20  # beyond 64 MiB, Millrace appends records without waiting for their state
METADATA_SECONDS = 30


@dataclass
class Position:
    """The field names are stored in the state, and must not change."""

    next: int
    """The offset from which to resume."""
    last: list[int] | None = None
    """The offset and timestamp of the last message, which show whether the partition is still the same log."""


class Reader:
    """Invariant: a position covers exactly the messages of its partition that were sent or reported as a gap."""

    def __init__(self, consumer: Consumer, states: dict[str, Any], config: dict[str, Any], output: Output) -> None:
        self._consumer, self._output = consumer, output
        self._follows, self._parses_json = config["follow"], config["value_format"] == "json"
        self._positions = {
            topic: {int(partition): Position(**saved) for partition, saved in state.get("partitions", {}).items()}
            for topic, state in states.items()}
        self._assigned: set[tuple[str, int]] = set()
        self._ends: dict[tuple[str, int], int] = {}
        """The end of each partition when it was assigned, until the reader has reached it."""
        self._changed_topics: set[str] = set()
        self._uncovered_bytes = 0

    def run(self) -> None:
        for topic in self._positions:
            self._output.stream_status(topic, None, "STARTED")
        refresh_at = 0.0
        while not refresh_at or self._follows or self._ends:
            # This also notices unreachable brokers, and its states show the host that an idle source is alive.
            if time.monotonic() >= refresh_at:
                for topic in self._positions:
                    self._assign_new_partitions(topic)
                refresh_at = time.monotonic() + METADATA_SECONDS
            for message in self._consumer.consume(POLL_MESSAGES_MAX, POLL_SECONDS):
                self._handle(message)
                if self._uncovered_bytes >= UNCOVERED_BYTES_MAX:
                    self._send_states()
            self._send_states()
        for topic in self._positions:
            self._output.stream_status(topic, None, "COMPLETE")

    def _assign_new_partitions(self, topic: str) -> None:
        self._changed_topics.add(topic)
        for partition in partitions_of(self._consumer, topic):
            if (topic, partition) in self._assigned:
                continue
            low, high = self._consumer.get_watermark_offsets(TopicPartition(topic, partition), REQUEST_SECONDS_MAX)
            position = self._positions[topic].setdefault(partition, Position(low))
            if position.next > high:
                raise replaced(topic, partition, f"ends at offset {high}, but was read up to {position.next}")
            if position.next < low:
                message = (f"Kafka deleted the offsets {position.next} to {low - 1} of partition {partition} of topic "
                           f"'{topic}' before they were read. Increase the topic's retention.")
                self._output.log("WARN", message)
                self._output.gap(message, gap_time_ms(), "lasting")
                position.next = low
            start = position.last[0] if position.last and position.last[0] >= low else position.next
            self._consumer.incremental_assign([TopicPartition(topic, partition, start)])
            self._assigned.add((topic, partition))
            if start < high:
                self._ends[topic, partition] = high

    def _handle(self, message: Any) -> None:
        topic, partition, offset, error = message.topic(), message.partition(), message.offset(), message.error()
        if error and error.code() == KafkaError._AUTO_OFFSET_RESET:
            raise TransientError(f"the next offset of partition {partition} of topic '{topic}' no longer exists")
        if error and error.code() != KafkaError._PARTITION_EOF:
            raise explain(error, f"topic '{topic}'")
        position, time_ms = self._positions[topic][partition], message.timestamp()[1]
        # The end of a partition can follow transaction markers, which have offsets but are not delivered.
        end = offset if error else offset + 1
        if error or end >= self._ends.get((topic, partition), 0):
            self._ends.pop((topic, partition), None)
        if end <= position.next:
            if not error and position.last != [offset, time_ms]:
                raise replaced(topic, partition, f"has a different message at offset {offset} than before")
            return
        if not error:
            record = record_of(message, self._parses_json)
            self._output.record(topic, record)
            self._uncovered_bytes += len(record)
            position.last = [offset, time_ms]
        position.next = end
        self._changed_topics.add(topic)

    def _send_states(self) -> None:
        for topic in sorted(self._changed_topics):
            partitions = {partition: vars(position) for partition, position in self._positions[topic].items()}
            self._output.state({"type": "STREAM", "stream": {
                "stream_descriptor": {"name": topic}, "stream_state": {"partitions": partitions}}})
        self._changed_topics.clear()
        self._uncovered_bytes = 0


def replaced(topic: str, partition: int, finding: str) -> RefreshRequired:
    return RefreshRequired(f"partition {partition} of topic '{topic}' {finding}, so the topic was recreated or "
                           "truncated. Reset the connector to read all of its topics from the beginning.")

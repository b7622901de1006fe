"""The Airbyte destination for Kafka: a topic for each stream, with every record in it at least once and in order."""
from __future__ import annotations

import pathlib
import sys
from typing import Any

from confluent_kafka import KafkaError, KafkaException, Producer

from .. import protocol
from ..destination import Destination, Store, Stream
from ..destination_keys import Record
from ..kafka import REQUEST_SECONDS_MAX, client_settings, explain, explained, partitions_of
from ..protocol import ConfigError, ConnectorError, Output
from .messages import message_of

DELIVERY_SECONDS_MAX = 45


def connect(config: dict[str, Any]) -> Producer:
    # Idempotence keeps the order during retries. The partitioner is that of Kafka's Java client.
    return Producer({
        **client_settings(config), "enable.idempotence": True, "acks": "all", "partitioner": "murmur2_random",
        "compression.type": "lz4", "message.max.bytes": config["message_bytes_max"],
        "message.timeout.ms": DELIVERY_SECONDS_MAX * 1000})


class KafkaStore(Store):
    def __init__(self, config: dict[str, Any], streams: list[Stream]) -> None:
        self._producer = connect(config)
        self._id_header = config.get("id_header")
        self._partitions = {stream: partitions_of(self._producer, topic_of(stream)) for stream in streams}
        self._failure: ConnectorError | None = None

    def save(self, records: dict[Stream, list[Record]], complete: list[Stream]) -> None:
        for stream, some in records.items():
            for record in some:
                self._send(stream, record)
        self._producer.flush()
        if self._failure:
            raise self._failure

    def close(self) -> None:
        """Nothing is pending after `save`."""

    def _send(self, stream: Stream, record: Record) -> None:
        topic, message = topic_of(stream), message_of(record, self._partitions[stream])
        subject = f"cannot write record {record['id']} to topic '{topic}'"
        if self._id_header:
            message["headers"].append((self._id_header, f"{record['id']}@{record['emitted_at']}".encode()))

        def delivered(error: KafkaError | None, _: object) -> None:
            if error and not self._failure:
                self._failure = explain(error, subject)

        try:
            self._producer.produce(topic, on_delivery=delivered, **message)
        except KafkaException as error:
            if error.args[0].code() == KafkaError.MSG_SIZE_TOO_LARGE:
                raise ConfigError(f"{subject}: it exceeds 'message_bytes_max'. Raise that setting and the topic's "
                                  "max.message.bytes.") from error
            raise explain(error.args[0], subject) from error


def topic_of(stream: Stream) -> str:
    return f"{stream.namespace}.{stream.name}" if stream.namespace else stream.name


class DestinationKafka(Destination):
    folder = pathlib.Path(__file__).parent

    def check(self, config: dict[str, Any], output: Output) -> None:
        with explained(config):
            connect(config).list_topics(timeout=REQUEST_SECONDS_MAX)

    def open(self, config: dict[str, Any], streams: list[Stream], output: Output) -> KafkaStore:
        return KafkaStore(config, streams)

    def write(self, config: dict[str, Any], catalog: dict[str, Any], descriptor: int, output: Output) -> None:
        for configured in catalog["streams"]:
            if (mode := configured.get("destination_sync_mode") or "append") != "append":
                raise ConfigError(f"the mode {mode} is not supported, because messages cannot be replaced. "
                                  "Use the mode append, with a compacted topic if necessary.")
            if configured.get("minimum_generation_id"):
                raise ConfigError("the messages of a topic cannot be replaced. Reset the connector without --replace.")
        with explained(config):
            super().write(config, catalog, descriptor, output)


def main() -> None:
    sys.exit(protocol.main(DestinationKafka()))

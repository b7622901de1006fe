"""The Airbyte source for Kafka: a stream for each topic. The offsets are in the state, not in a consumer group."""
from __future__ import annotations

import contextlib
import pathlib
import sys
from collections.abc import Iterator
from typing import Any

from confluent_kafka import Consumer

from .. import protocol
from ..kafka import REQUEST_SECONDS_MAX, client_settings, explained
from ..protocol import Connector, Output
from .reader import Reader
from .records import SCHEMA


@contextlib.contextmanager
def connected(config: dict[str, Any]) -> Iterator[Consumer]:
    # librdkafka requires a group ID, although the consumer neither joins the group nor commits to it.
    with explained(config), contextlib.closing(Consumer({
            **client_settings(config), "group.id": "millrace", "enable.auto.commit": False,
            "enable.partition.eof": True, "auto.offset.reset": "error", "isolation.level": "read_committed",
            "check.crcs": True, "fetch.queue.backoff.ms": 10})) as consumer:
        yield consumer


class SourceKafka(Connector):
    folder = pathlib.Path(__file__).parent

    def check(self, config: dict[str, Any], output: Output) -> None:
        self.discover(config, output)

    def discover(self, config: dict[str, Any], output: Output) -> list[dict[str, Any]]:
        with connected(config) as consumer:
            topics = consumer.list_topics(timeout=REQUEST_SECONDS_MAX).topics
        return [{"name": topic, "json_schema": SCHEMA, "supported_sync_modes": ["incremental"],
                 "source_defined_cursor": True, "source_defined_primary_key": [["key"]]}
                for topic in sorted(topics) if not topic.startswith("__")]

    def read(self, config: dict[str, Any], catalog: dict[str, Any], state: list[Any], output: Output) -> None:
        saved = {one["stream"]["stream_descriptor"]["name"]: one["stream"].get("stream_state")
                 for one in state if one.get("type") == "STREAM"}
        topics = [configured["stream"]["name"] for configured in catalog["streams"]]
        with connected(config) as consumer:
            Reader(consumer, {topic: saved.get(topic) or {} for topic in topics}, config, output).run()


def main() -> None:
    sys.exit(protocol.main(SourceKafka()))

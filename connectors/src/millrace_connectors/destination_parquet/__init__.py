"""The Airbyte destination for Parquet: a folder of files for each stream, on disk or in an S3 bucket."""
from __future__ import annotations

import pathlib
import secrets
import sys
import time
from typing import Any

from .. import protocol
from ..destination import Input, Stream
from ..protocol import ConfigError, Connector, Output, TransientError
from .dataset import Dataset
from .folders import folder_name, open_folder

PENDING_BYTES_MAX = 32 << 20
FLUSH_SECONDS_MAX = 50  # Millrace reports a destination as stalled if it confirms nothing for a minute


class DestinationParquet(Connector):
    folder = pathlib.Path(__file__).parent

    def check(self, config: dict[str, Any], output: Output) -> None:
        """Writes, lists and deletes a file."""
        if not 0 <= config["flush_seconds"] <= FLUSH_SECONDS_MAX:
            raise ConfigError(f"'flush_seconds' is {config['flush_seconds']}, but must be 0 to {FLUSH_SECONDS_MAX}")
        name = f".check-{secrets.token_hex(4)}"
        try:
            folder = open_folder(config)
            folder.write(name, b"")
            folder.names()
            folder.delete(name)
        except OSError as error:
            raise ConfigError(f"cannot write to {config['path']}: {error}") from error

    def write(self, config: dict[str, Any], catalog: dict[str, Any], descriptor: int, output: Output) -> None:
        for configured in catalog["streams"]:
            if (mode := configured.get("destination_sync_mode") or "append") != "append":
                raise ConfigError(f"the mode {mode} is not supported, because Parquet files cannot be updated. "
                                  "Use the mode append.")
        streams = [Stream.of(configured) for configured in catalog["streams"]]
        try:
            datasets = {stream: Dataset(open_folder(config, folder_name(stream)), stream, output) for stream in streams}
            copy(Input(descriptor, streams), datasets, config["flush_seconds"], output)
        except BrokenPipeError:
            raise
        except OSError as error:
            raise TransientError(f"cannot write to {config['path']}: {error}") from error


def copy(source: Input, datasets: dict[Stream, Dataset], flush_seconds: float, output: Output) -> None:
    """Collects several batches into each file, and returns their states once the file is durable.

    The first state is returned without delay, because Millrace would otherwise restart the connector for every batch.
    """
    states: list[bytes] = []
    pending_bytes, flush_at = 0, 0.0
    while not source.ended:
        batch = source.next_batch()
        for stream, records in batch.records.items():
            datasets[stream].add(records)
        states += batch.states
        pending_bytes += batch.bytes
        is_due = bool(states) and time.monotonic() >= flush_at
        if is_due or source.ended or batch.complete or pending_bytes >= PENDING_BYTES_MAX:
            for stream, dataset in datasets.items():
                dataset.flush()
                if stream in batch.complete:
                    dataset.complete()
            for state in states:
                output.echo(state)
                flush_at = time.monotonic() + flush_seconds
            states, pending_bytes = [], 0


def main() -> None:
    sys.exit(protocol.main(DestinationParquet()))

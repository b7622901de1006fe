"""A source connector that sends a generated snapshot of the table `item`, and a second one once the file `gate` exists.

The second snapshot lacks each row whose ID is a multiple of `remove_every`.
"""
import json
import pathlib
import sys
import time
from collections.abc import Sequence
from typing import Any

CHECKPOINT_ROWS = 10_000
DESCRIPTOR = {"name": "item"}
STREAM = {
    **DESCRIPTOR, "json_schema": {"properties": {"_ab_cdc_deleted_at": {}}}, "supported_sync_modes": ["incremental"],
    "source_defined_cursor": True, "source_defined_primary_key": [["id"]]}
RECORD = ('{"type":"RECORD","record":{"stream":"item","emitted_at":1,"data":{"id":%d,"snapshot":%d,'
          '"created":"2024-02-29T12:34:56","note":"the parcel left the warehouse at dawn",'
          '"_ab_cdc_deleted_at":null}}}\n')


def send(**message: Any) -> None:
    print(json.dumps(message), flush=True)


def checkpoint() -> None:
    """The state has no position, because the benchmark fails instead of resuming a run."""
    send(type="STATE", state={"type": "GLOBAL", "global": {"shared_state": {"at": time.time()}, "stream_states": []}})


def mark(status: str) -> None:
    snapshot = {"stream_descriptor": DESCRIPTOR, "status": status}
    send(type="TRACE", trace={"type": "SNAPSHOT", "emitted_at": 1, "snapshot": snapshot})
    checkpoint()


def send_snapshot(number: int, ids: Sequence[int], remove_every: int | None = None) -> None:
    mark("STARTED")
    for first in range(0, len(ids), CHECKPOINT_ROWS):
        batch = ids[first:first + CHECKPOINT_ROWS]
        sys.stdout.write("".join(RECORD % (key, number) for key in batch if not remove_every or key % remove_every))
        checkpoint()
    mark("COMPLETE")


def read(config: dict[str, Any]) -> None:
    ids = range(1, config["rows"] + 1)
    send_snapshot(1, ids)
    while not pathlib.Path(config["gate"]).exists():
        time.sleep(0.05)
    send_snapshot(2, ids, config["remove_every"])


def main(command: str) -> None:
    if command == "spec":
        send(type="SPEC", spec={"connectionSpecification": {"type": "object"}, "marks_snapshots": True})
    elif command == "check":
        send(type="CONNECTION_STATUS", connectionStatus={"status": "SUCCEEDED"})
    elif command == "discover":
        send(type="CATALOG", catalog={"streams": [STREAM]})
    else:
        read(json.loads(pathlib.Path(sys.argv[sys.argv.index("--config") + 1]).read_text()))


if __name__ == "__main__":
    main(sys.argv[1])

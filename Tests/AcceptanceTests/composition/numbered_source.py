"""A source connector that emits consecutive IDs from `first`, up to the count in the file `gate`."""

import pathlib
import sys
import time

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
from support import odd_connector  # noqa: E402

CHECKPOINT_RECORDS = 5


def numbered(config, streams, states):
    emitted = states.get("numbers", {}).get("next", 0)
    while True:
        end = min(odd_connector.open_until(config["gate"]), emitted + CHECKPOINT_RECORDS)
        if end <= emitted:
            time.sleep(0.05)
            continue
        records = (odd_connector.record(config["first"] + n, writer=config["writer"]) for n in range(emitted, end))
        odd_connector.say(*records, odd_connector.state(end))
        emitted = end


if __name__ == "__main__":
    odd_connector.SOURCES["numbered"] = numbered
    sys.exit(odd_connector.main("source", *sys.argv[1:]))

"""A source connector that emits the IDs that it has not emitted yet, up to the count in the file `gate`, and exits."""

import pathlib
import sys

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
from support import odd_connector  # noqa: E402


def daily(config, streams, states):
    start, end = states.get("numbers", {}).get("next", 0), odd_connector.open_until(config["gate"])
    odd_connector.say(*map(odd_connector.record, range(start, end)), odd_connector.state(end))
    return 0


if __name__ == "__main__":
    odd_connector.SOURCES["daily"] = daily
    sys.exit(odd_connector.main("source", *sys.argv[1:]))

"""The dashboard of `make demo`: a bar chart in the terminal, fed by the live rows of a view."""

import http.client
import json
import shutil
import sys
import threading
from typing import Any

VIEW = "sections"
SQL = 'SELECT Section, count(*) AS packages, sum("Installed-Size") AS kib FROM debian-packages GROUP BY Section'
ROWS_SHOWN, BAR_WIDTH = 8, 30


def totals(records: list[bytes]) -> dict[str | None, dict[str, Any]]:
    """Computes the rows of the view without the server."""
    rows: dict[str | None, dict[str, Any]] = {}
    for package in map(json.loads, records):
        section = package.get("Section")
        row = rows.setdefault(section, {"Section": section, "packages": 0, "kib": None})
        row["packages"] += 1
        if "Installed-Size" in package:
            row["kib"] = (row["kib"] or 0) + package["Installed-Size"]
    return rows


class Dashboard(threading.Thread):
    """Keeps a copy of the view, as a web page would."""

    def __init__(self, port: int) -> None:
        super().__init__(daemon=True)
        self._port = port
        self._rows: dict[str | None, dict[str, Any]] = {}
        self._changed = threading.Condition()
        self._heading = ""
        self._lines_drawn = 0

    def run(self) -> None:
        connection = http.client.HTTPConnection("127.0.0.1", self._port)
        try:
            connection.request("GET", f"/v1/views/{VIEW}/rows?live=ndjson")
            for line in connection.getresponse():
                if row := line.strip() and json.loads(line).get("value"):
                    with self._changed:
                        self._rows[row["Section"]] = row
                        self._changed.notify()
        except (OSError, http.client.HTTPException):
            pass  # The server has stopped. If that was too early, `finish` reports the missing rows.
        finally:
            connection.close()

    def draw(self, heading: str) -> None:
        """Prints the largest sections. On a terminal, they replace the previous drawing."""
        with self._changed:
            rows = sorted(self._rows.values(), key=lambda row: -row["packages"])[:ROWS_SHOWN]
        lines = [heading, "", "  The largest sections, live from the view"]
        for row in rows:
            bar = "█" * (BAR_WIDTH * row["packages"] // rows[0]["packages"])
            name = "".join(filter(str.isprintable, row["Section"] or "(none)"))
            gibibytes = (row["kib"] or 0) / 2**20
            lines.append(f"  {name:<12.12} {bar:<{BAR_WIDTH}} {row['packages']:>6,} packages {gibibytes:6.1f} GiB")
        lines.append("")
        if sys.stdout.isatty():
            # A wrapped line would break the count of lines.
            lines = [line[:shutil.get_terminal_size().columns - 1] for line in lines]
            if self._lines_drawn:
                sys.stdout.write(f"\x1b[{self._lines_drawn}F\x1b[J")
        print(*lines, sep="\n", flush=True)
        self._heading, self._lines_drawn = heading, len(lines)

    def finish(self, records: list[bytes]) -> bool:
        """Waits until the copy has the totals of `records`, draws it, and returns whether it has them."""
        expected = totals(records)
        with self._changed:
            is_correct = self._changed.wait_for(lambda: self._rows == expected, 60)
        self.draw(self._heading)
        return is_correct

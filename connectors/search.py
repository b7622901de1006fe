"""Implements `millrace connectors search`."""
from __future__ import annotations

import json
import re
import signal

from installer.console import InstallError, Parser, report, run_command
from installer.included import included_connectors
from installer.registry import Registry, add_registry_option
from installer.releases import install_name

COLUMNS = ("name", "version", "form", "support", "title")


def matches(row: dict[str, str], words: list[str]) -> bool:
    """Ignores case and punctuation, so that "Google Sheets" and "googlesheets" both find source-google-sheets."""
    def letters(text: str) -> str:
        return re.sub(r"[\W_]", "", text).casefold()

    return all(letters(word) in letters(row["name"]) or letters(word) in letters(row["title"]) for word in words)


def print_table(rows: list[dict[str, str]]) -> None:
    rows = [{column: column.upper() for column in COLUMNS}, *rows]
    widths = {column: max(len(row[column]) for row in rows) for column in COLUMNS}
    for row in rows:
        print("  ".join(row[column].ljust(widths[column]) for column in COLUMNS).rstrip())


def main() -> int:
    parser = Parser(prog="millrace connectors search", allow_abbrev=False, description=(
        "Find connectors to install, among the included ones and in Airbyte's registry."))
    parser.add_argument("text", nargs="*", help="words that the name or the title must contain (default: list all)")
    add_registry_option(parser)
    parser.add_argument("--json", action="store_true", help="print one JSON object for each connector")
    arguments = parser.parse_intermixed_args()
    registry = Registry(arguments.registry)
    rows = [{**dict.fromkeys(COLUMNS, ""), "name": name, "form": "included"} for name in included_connectors()]
    failure = None
    try:
        rows += [{"name": install_name(release), "version": release.version, "form": release.method,
                  "support": release.support, "title": release.title}
                 for _, release in sorted(registry.releases().items())]
    except InstallError as error:
        failure = error  # the included connectors are still worth listing
    found = [row for row in rows if matches(row, " ".join(arguments.text).split())]
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # exit quietly when the reader is `head`
    if arguments.json:
        for row in found:
            print(json.dumps({column: value or None for column, value in row.items()}))
    elif found:
        print_table(found)
    if failure:
        raise failure
    if not found:
        report("No connector matches.")
    return 0


if __name__ == "__main__":
    run_command(main)

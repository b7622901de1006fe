"""A destination copies the current rows of a table, including those whose records were trimmed."""

import contextlib
import json
import sqlite3
import sys

import pytest

from support import scripted_source
from support.monitoring import kinds, problems
from support.polling import until
from support.query_api import append

DESTINATION = [sys.executable, "-c", "from millrace_connectors.destination_sqlite import main; main()"]


@pytest.mark.parametrize("mode", ["append_dedup", "overwrite"])
def test_a_destination_gets_the_rows_and_then_the_changes(fresh, tmp_path, mode):
    def wait_for_copy(expected):
        def read():
            with contextlib.closing(sqlite3.connect(tmp_path / "copy.db")) as database:
                return database.execute("SELECT id, v FROM t ORDER BY id").fetchall()

        until(read, accept=lambda found: found == expected, ignoring=(sqlite3.OperationalError,), interval=0.1)

    flags = scripted_source.register(tmp_path / "types")
    (tmp_path / "types/destination-sqlite.json").write_text(json.dumps({"command": DESTINATION}))
    server = fresh(*flags).start()
    server.create("t", {"table": True, "shards": 2})
    append(server, "t", [{"id": n % 3, "v": n, "_ab_cdc_deleted_at": None} for n in range(6)], key="id")
    assert server.request("POST", "/v1/streams/t:trim", {"before": "tail"}).status == 200
    settings = {"type": "destination-sqlite", "config": {"path": str(tmp_path / "copy.db")}, "stream": "t",
                "mode": mode, "primary_key": [["id"]]}
    assert server.request("PUT", "/v1/connectors/out", settings).status == 201
    wait_for_copy([(0, 3), (1, 4), (2, 5)])

    append(server, "t", [{"id": 0, "_ab_cdc_deleted_at": "now"}, {"id": 1, "v": 9}], key="id")
    assert server.append("t", None, {"Record-Key": "2"}).status == 200
    assert server.request("POST", "/v1/connectors/out:restart").status == 200
    wait_for_copy([(1, 9)])
    assert not kinds(problems(server))

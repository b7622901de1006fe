"""Statements that occupy SQL workers, and helpers that observe the worker processes."""

import contextlib
import json
import os
import pathlib
import re
import socket

ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) "
WIDE_ROWS = ENDLESS + f"SELECT i, '{'x' * 4000}' AS text FROM n"
# One call of instr() that takes seconds on this record. SQLite cannot interrupt it.
HAYSTACK = {"hay": "a" * 680_000, "needle": "a" * 340_000 + "b"}
STUCK = "instr(hay || hay || hay || hay, needle) > 0"


def sql(server, text):
    return server.request("POST", "/v1/sql", text)


def rows(server, text):
    response = sql(server, text)
    assert response.status == 200, response
    return response.json["rows"]


def metric(server, name, **labels):
    lines = [line for line in server.get("/metrics").body.decode().splitlines() if re.match(name + "[ {]", line)]
    lines = [line for line in lines if all(f'{label}="{value}"' in line for label, value in labels.items())]
    assert lines, name
    return sum(float(line.split()[-1]) for line in lines)


def kills(server, **labels):
    return metric(server, "millrace_sql_worker_kills_total", **labels)


def proc(pid, name):
    return pathlib.Path(f"/proc/{pid}/{name}").read_text()


def stat(pid):
    """The fields of /proc/PID/stat from the third, the state."""
    return proc(pid, "stat").rpartition(")")[2].split()


def workers(server, pool):
    found = []
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            if int(stat(pid)[1]) == server.process.pid and f"sql-worker\0{pool}\0" in proc(pid, "cmdline"):
                found.append(int(pid))
    return found


def start_statement(server, text, path="/v1/sql"):
    """Sends a statement and returns its connection without reading the response."""
    connection = server.connection()
    connection.connect()
    connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
    connection.request("POST", path, text)
    return connection


def start_streaming(server, text):
    """Returns the response of a statement that has begun to produce rows. Its worker blocks until they are read."""
    response = start_statement(server, text, "/v1/sql?format=ndjson").getresponse()
    assert response.status == 200
    return response


def last_line(response):
    line = b""
    with contextlib.suppress(Exception):
        while following := response.readline():
            line = following
    return json.loads(line)

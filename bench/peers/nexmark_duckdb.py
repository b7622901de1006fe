"""Prints a line of JSON with the rows of each statement. The input is JSON with `tables` and `statements`."""
import importlib
import json
import sys

duckdb = importlib.import_module("duckdb")  # Installed in bench/.venv, where the type checker does not look.
connection = duckdb.connect(config={"autoinstall_known_extensions": False})
connection.execute("SET enable_progress_bar = false; SET integer_division = true")
request = json.load(sys.stdin)
for table, columns in request["tables"].items():
    connection.execute(f"CREATE TABLE {table} ({columns}); COPY {table} FROM '{table}.ndjson' (FORMAT json)")
for statement in request["statements"]:
    print(json.dumps([", ".join(map(str, row)) for row in connection.execute(statement).fetchall()]))

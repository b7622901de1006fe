"""Runs the statement in the first argument with DuckDB on one thread, and prints its rows and its time as JSON."""
import importlib
import json
import sys
import time

duckdb = importlib.import_module("duckdb")  # Installed in bench/.venv, where the type checker does not look.
connection = duckdb.connect(config={"threads": 1, "autoinstall_known_extensions": False})
connection.execute("SET enable_progress_bar = false")
started = time.perf_counter()
rows = connection.execute(sys.argv[1]).fetchall()
json.dump({"seconds": time.perf_counter() - started, "rows": rows}, sys.stdout)

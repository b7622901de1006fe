"""Runs the `millrace capture` example of docs/guides/tables.md against a temporary PostgreSQL server."""

import os
import pathlib
import runpy
import subprocess

ROOT = pathlib.Path(__file__).resolve().parents[3]


def main():
    postgres = runpy.run_path(str(ROOT / "connectors/tests/postgres.py"))["Server"]()
    try:
        postgres.start()
        with postgres.connect("postgres") as connection:
            connection.execute("CREATE DATABASE bakery")
        with postgres.connect("bakery") as connection:
            connection.execute("CREATE TABLE loaves (name text PRIMARY KEY)")
            connection.execute("INSERT INTO loaves VALUES ('rye'), ('oat')")
        subprocess.run(
            ["millrace", "capture", f"postgres://postgres@127.0.0.1:{postgres.port}/bakery"], check=True, timeout=120,
            env={**os.environ, "PGPASSWORD": postgres.config("bakery")["password"]})
        # The source must not keep connecting to a port that is about to be released.
        subprocess.run(["millrace", "connectors", "pause", "bakery"], check=True, timeout=120)
    finally:
        postgres.remove()


if __name__ == "__main__":
    main()

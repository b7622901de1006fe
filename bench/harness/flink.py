"""Apache Flink in one local process, which runs SQL over the files of Nexmark."""
import collections
import contextlib
import json
import os
import pathlib
import shutil
import socket
import subprocess
import sys
from typing import Self

from harness import nexmark_events, settings


def cpu_seconds(stat: pathlib.Path) -> float:
    fields = stat.read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


class Flink:
    def __init__(self, directory: pathlib.Path) -> None:
        jars = sorted((settings.BENCH / ".venv").glob("lib/*/site-packages/pyflink/lib/*.jar"))
        if not jars:
            sys.exit("Flink is not installed in bench/.venv. Run bench/deps.sh.")
        hosts = directory / "hosts"  # Replaces DNS.
        hosts.write_text(f"127.0.0.1 localhost {socket.gethostname()}\n")
        self.durable = directory / "durable"
        self.log = directory / "flink.log"
        opened = [f"--add-opens=java.base/java.{name}=ALL-UNNAMED" for name in ("lang", "util", "time", "nio")]
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                ["taskset", "-c", settings.BOTH_CORES, "java", "-Xms6g", "-Xmx6g", "-XX:+UseSerialGC",
                 "-XX:-UseDynamicNumberOfCompilerThreads", f"-Djava.io.tmpdir={directory}",
                 f"-Djdk.net.hosts.file={hosts}", *opened, "-cp", ":".join(map(str, jars)),
                 settings.BENCH / "peers/RunFlink.java", self.durable],
                stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.communicate()

    def _execute(self, command: str, statement: str) -> list[str]:
        assert self.process.stdin is not None and self.process.stdout is not None
        print(command, *statement.split(), file=self.process.stdin, flush=True)
        lines: list[str] = []
        for line in self.process.stdout:
            if line == "done\n":
                return lines
            lines.append(line.rstrip("\n"))
        raise RuntimeError(f"Flink failed on {statement}\n{self.log.read_text()[:4000]}")

    def _use(self, data: pathlib.Path) -> None:
        for table, columns in nexmark_events.COLUMNS.items():
            if table == "side":
                continue
            self._execute("define", f"DROP TABLE IF EXISTS {table}")
            self._execute("define", f"""
                CREATE TABLE {table} ({columns}, event_time AS TO_TIMESTAMP_LTZ(ts, 3),
                  WATERMARK FOR event_time AS event_time - INTERVAL '4' SECOND)
                WITH ('connector' = 'filesystem', 'path' = 'file://{data}/{table}.ndjson', 'format' = 'json')""")

    def _cpu_seconds(self) -> float:
        """Excludes the just-in-time compiler, whose cost a long-running job would amortize."""
        process = pathlib.Path(f"/proc/{self.process.pid}")
        total = cpu_seconds(process / "stat")
        for task in (process / "task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # The thread has ended.
                if "CompilerThre" in (task / "comm").read_text():
                    total -= cpu_seconds(task / "stat")
        return total

    def rows(self, query: str, data: pathlib.Path) -> collections.Counter[str]:
        """Returns the final result, with the values of each row joined by commas."""
        self._use(data)
        rows: collections.Counter[str] = collections.Counter()
        for change in self._execute("print", query):  # Such as `+I[1, text]` or `-U[1, text]`.
            rows[change[3:-1]] += 1 if change[0] == "+" else -1
        return rows

    def written_rows(self, query: str, data: pathlib.Path) -> collections.Counter[str]:
        """Like `rows`, but from the committed files of a job with checkpoints."""
        self.cost(query, data, is_durable=True)
        if not any((self.durable / "checkpoints").glob("*")):
            raise RuntimeError(f"Flink created no checkpoint directory for {query}")
        rows: collections.Counter[str] = collections.Counter()
        for part in (self.durable / "output").glob("part-*"):
            for record in map(json.loads, part.read_text().splitlines()):
                changes = [(record["before"], -1), (record["after"], 1)] if "op" in record else [(record, 1)]
                for row, count in changes:
                    if row is not None:
                        rows[", ".join(map(str, row.values()))] += count
        return rows

    def cost(self, query: str, data: pathlib.Path, is_durable: bool) -> float:
        """Returns the CPU seconds of a job that has checkpoints and writes files, or else discards its result."""
        self._use(data)
        shutil.rmtree(self.durable, ignore_errors=True)
        before = self._cpu_seconds()
        self._execute("filesystem" if is_durable else "blackhole", query)
        return self._cpu_seconds() - before

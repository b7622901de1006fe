"""A real MariaDB or MySQL server for tests, in a temporary directory and on a loopback port."""
from __future__ import annotations

import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time

import pymysql

sys.path.append(str(pathlib.Path(__file__).resolve().parents[2] / "scripts"))
from ports import held_port  # noqa: E402

USERNAME = "tester"
PASSWORD = "s3cret/pass'wörd€"
START_SECONDS_MAX = 300
STORAGE_OPTIONS = ["--innodb-buffer-pool-size=64M", "--innodb-flush-log-at-trx-commit=2", "--innodb-use-native-aio=0"]
SERVER_OPTIONS = ["--bind-address=127.0.0.1", "--skip-name-resolve", "--server-id=1", "--log-bin=binlog",
                  "--binlog-format=ROW", "--binlog-row-metadata=FULL", "--sync-binlog=0", "--performance-schema=OFF",
                  "--character-set-server=utf8mb4", "--max-allowed-packet=64M"]
# MariaDB's feedback plugin reports usage to its vendor, and MySQL's X plugin listens on a second port.
MARIADB_OPTIONS = ["--loose-feedback=OFF", "--innodb-log-file-size=32M"]
MYSQL_OPTIONS = ["--mysqlx=OFF"]


def program() -> pathlib.Path | None:
    """The path of MariaDB's server, or None if it is not installed. MYSQL_BIN selects a directory with MySQL's."""
    if os.environ.get("MYSQL_BIN"):
        return pathlib.Path(os.environ["MYSQL_BIN"]).resolve() / "mysqld"
    found = shutil.which("mariadbd", path=os.environ.get("PATH", "") + ":/usr/sbin")
    return pathlib.Path(found) if found else None


class Server:
    """One server that reads no option files. Its user `USERNAME` has all privileges."""

    def __init__(self) -> None:
        self._program = program()
        if self._program is None:
            raise FileNotFoundError("The MariaDB server is not installed. Run `make deps-test`.")
        self.is_mariadb = self._program.name == "mariadbd"
        self.directory = pathlib.Path(tempfile.mkdtemp(prefix="mysql-", dir="/tmp"))
        self.port, self._holder = held_port()
        self._process: subprocess.Popen | None = None
        self._databases = 0
        self._options = ["--no-defaults", f"--datadir={self.directory}/data", f"--tmpdir={self.directory}",
                         *STORAGE_OPTIONS, *(MARIADB_OPTIONS if self.is_mariadb else MYSQL_OPTIONS)]
        self._user = {"user": "nobody", "group": "nogroup", "extra_groups": []} if os.getuid() == 0 else {}
        if self._user and not self.is_mariadb:  # MYSQL_BIN may be in a directory that only root can enter
            self._user = {}
            self._options.append("--user=root")
        if self._user:
            shutil.chown(self.directory, "nobody", "nogroup")
        password = PASSWORD.replace("'", "''")
        script = self.directory / "init.sql"
        script.write_text("SET NAMES utf8mb4;\nSET sql_log_bin = 0;\n"
                          f"CREATE USER IF NOT EXISTS {USERNAME} IDENTIFIED BY '{password}';\n"
                          f"GRANT ALL ON *.* TO {USERNAME} WITH GRANT OPTION;\n", encoding="utf-8")
        script.chmod(0o644)
        if self.is_mariadb:
            command = ["mariadb-install-db", *self._options, "--skip-test-db", "--skip-name-resolve", "--force"]
        else:
            command = [self._program, *self._options, "--initialize-insecure"]
        assert self._spawn(command).wait() == 0, self.log()

    def start(self, *options: str) -> None:
        """Starts the server and waits until it accepts connections. `options` override the default options."""
        self._process = self._spawn([
            self._program, *self._options, *SERVER_OPTIONS, f"--port={self.port}", f"--socket={self.directory}/socket",
            f"--pid-file={self.directory}/pid", f"--init-file={self.directory}/init.sql", *options])
        deadline = time.monotonic() + START_SECONDS_MAX
        while True:
            try:
                return self.connect().close()
            except pymysql.OperationalError as error:
                assert self._process.poll() is None, self.log()
                if time.monotonic() > deadline:
                    self.stop("immediate")
                    raise TimeoutError(self.log()) from error
                time.sleep(0.05)

    def stop(self, mode: str = "fast") -> None:
        """`mode` is `fast`, or `immediate` for a crash."""
        if self._process:
            (self._process.kill if mode == "immediate" else self._process.terminate)()
            self._process.wait()

    def restart(self, mode: str = "fast") -> None:
        self.stop(mode)
        self.start()

    def remove(self) -> None:
        self.stop("immediate")
        shutil.rmtree(self.directory)
        self._holder.close()

    def create_database(self) -> str:
        """Creates an empty database and returns its name."""
        self._databases += 1
        name = f"test_{self._databases}"
        self.execute(None, f"CREATE DATABASE {name}")
        return name

    def config(self, database: str) -> dict:
        """The connection settings of a connector that uses `database`."""
        return {"host": "127.0.0.1", "port": self.port, "database": database, "username": USERNAME,
                "password": PASSWORD}

    def connect(self, database: str | None = None) -> pymysql.Connection:
        """Opens a connection that commits each statement."""
        return pymysql.connect(host="127.0.0.1", port=self.port, database=database, user=USERNAME,
                               password=PASSWORD.encode(), autocommit=True, ssl_disabled=True)

    def execute(self, database: str | None, *statements: str) -> list[tuple]:
        """Runs the statements on one new connection, and returns the rows of the last one."""
        with self.connect(database) as connection, connection.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)
            return list(cursor.fetchall())

    def log(self) -> str:
        return (self.directory / "log").read_text(errors="replace")

    def _spawn(self, command: list) -> subprocess.Popen:
        with open(self.directory / "log", "ab") as log:
            return subprocess.Popen(command, cwd=self.directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                    **self._user)

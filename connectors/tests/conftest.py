"""The fixtures of all connectors' tests."""
import sys

import mysql_server
import postgres
import pytest

sys.path.append(str(postgres.ROOT / "Tests/AcceptanceTests"))


@pytest.fixture(scope="session")
def server():
    """A PostgreSQL server for all tests; a test that stops it starts it again."""
    if postgres.binaries() is None:
        pytest.fail("The PostgreSQL server is not installed. Run `make deps-test`.", pytrace=False)
    server = postgres.Server()
    server.start()
    yield server
    server.remove()


@pytest.fixture
def database(server):
    """The name of a database of the test's own: `server.config(database)`, `server.connect(database)`."""
    return server.create_database()


@pytest.fixture(scope="session")
def mysql():
    """A MariaDB server, or MySQL from MYSQL_BIN. A test that stops or reconfigures the server must restore it."""
    server = mysql_server.Server()
    try:
        server.start()
        yield server
    finally:
        server.remove()


@pytest.fixture
def mysql_database(mysql):
    """The name of a new database, for `mysql.config`, `mysql.connect` and `mysql.execute`."""
    return mysql.create_database()

"""The fixtures of all connectors' tests."""
import postgres
import pytest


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

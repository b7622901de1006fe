"""One server for the tests that leave it as they found it, and fresh ones for those that do not."""

import contextlib
import itertools
import pathlib
import runpy
import tempfile

import pytest

from support.browser import SharedBrowser, Tab
from support.buckets import Bucket
from support.clock_steps import stepped, stepped_clock_shim  # noqa: F401
from support.connectors import PostgreSQL
from support.every_node import ON_CLUSTER, EveryNode, choose, others
from support.offline import loopback_only
from support.receiver import Hook
from support.server import ROOT, Server
from support.shims import compiled
from support.small_disks import small_disk  # noqa: F401
from support.stored import Stored

_numbers = itertools.count()
collect_ignore = others() if ON_CLUSTER else []


def pytest_configure(config):
    config.addinivalue_line("markers", "single: about one process, and not for a cluster")


def pytest_collection_modifyitems(config, items):
    if not ON_CLUSTER:
        return
    choose(config, items)
    for item in items:
        if item.get_closest_marker("single"):
            item.add_marker(pytest.mark.skip(reason="applies only to a single server"))


@pytest.fixture(scope="session")
def server(request):
    if ON_CLUSTER:
        yield request.getfixturevalue("hook_server")
        return
    with Server() as running:
        yield running
        assert running.alive, running.log_text()


@pytest.fixture(scope="session")
def hook_server():
    """A server whose webhooks may reach this machine."""
    allowed = ("--webhook-allow", "127.0.0.0/8")
    with EveryNode(*allowed) if ON_CLUSTER else Server(arguments=allowed) as running:
        yield running
        assert running.alive, running.log_text()


@pytest.fixture
def hook(hook_server):
    """Makes webhooks, each with a stream and a receiver of its own."""
    made = []

    def make(respond=lambda post: 204, **options):
        made.append(Hook(hook_server, f"hook-{next(_numbers)}", respond, **options))
        return made[-1]

    yield make
    for one in made:
        one.close()


@pytest.fixture(scope="session")
def postgres():
    """A PostgreSQL of the tests' own."""
    with contextlib.closing(PostgreSQL()) as running:
        yield running


@pytest.fixture(scope="module")
def mysql():
    """A MariaDB server, or the MySQL server that MYSQL_BIN selects."""
    database_server = runpy.run_path(str(ROOT / "connectors/tests/mysql_server.py"))["Server"]()
    try:
        database_server.start()
        yield database_server
    finally:
        database_server.remove()


@pytest.fixture(scope="session")
def shared_browser():
    """The only browser of this process. Tests use it through `chromium`."""
    with contextlib.closing(SharedBrowser()) as browser:
        yield browser


@pytest.fixture
def chromium(shared_browser):
    """Playwright's `Browser`. Every test that needs a browser depends on this fixture."""
    with shared_browser.use() as browser:
        yield browser


@pytest.fixture
def page(chromium):
    """A page of a real browser."""
    with contextlib.closing(Tab(chromium)) as one:
        yield one


@pytest.fixture
def stream(server):
    """A new stream of one shard."""
    name = f"stream-{next(_numbers)}"
    server.create(name)
    return name


@pytest.fixture
def bucket():
    """An empty prefix in an S3 bucket, behind its own fault proxy."""
    with Bucket() as made:
        yield made


@pytest.fixture
def name():
    """A name that no stream has yet."""
    return f"name-{next(_numbers)}"


@pytest.fixture
def fresh(tmp_path):
    """Makes servers over directories of their own; they are killed at the end."""
    if ON_CLUSTER:
        pytest.skip("applies only to a single server")
    made = []

    def make(*arguments, **options):
        made.append(Server(tmp_path / f"server-{len(made)}", arguments, **options))
        made[-1].directory.mkdir()
        return made[-1]

    yield make
    for one in made:
        one.close()


@pytest.fixture(scope="session")
def shims(tmp_path_factory):
    """What servers over old stores are told: that it is still that day, and that no name has an address."""
    return [compiled(name, tmp_path_factory.mktemp("shims")) for name in ("slow_clock", "numbers_only")]


@pytest.fixture
def stored(shims):
    """Unpacks what earlier releases stored; all of it is gone when the test is over. The test runs in a network
    namespace with only loopback, because some stores have an active webhook to an external host name."""
    with loopback_only(), contextlib.ExitStack() as made:

        def unpack(archive):
            folder = made.enter_context(tempfile.TemporaryDirectory(prefix="millrace-stored-"))
            return made.enter_context(contextlib.closing(Stored(archive, pathlib.Path(folder), shims)))

        yield unpack

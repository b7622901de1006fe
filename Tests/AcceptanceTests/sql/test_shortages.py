"""Views stay readable while space is short, and SQL statements leave room, workers and memory for the rest."""

import contextlib
import os
import pathlib
import shutil
import subprocess

import pytest

from sql_workers import ENDLESS, WIDE_ROWS, last_line, metric, rows, start_statement, start_streaming
from support import query_api
from support.polling import until
from support.query_api import append, create, wait_for
from support.small_disks import TMPFS, server_on

MIB = 1 << 20


@pytest.fixture
def server(small_disk):
    with contextlib.closing(server_on(small_disk)) as server:
        yield server.start()


def leave_free(server, size):
    with open(server.directory / "filler", "ab", buffering=0) as file:
        while (excess := shutil.disk_usage(server.directory).free - size) > 0:
            with contextlib.suppress(OSError):
                os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, excess)


@pytest.mark.parametrize("small_disk", [TMPFS], indirect=True)
def test_a_cascade_does_not_wait_for_its_views_on_a_full_disk(server):
    server.create("v0")
    server.create("probe")
    append(server, "v0", [{"user": "ada"}, {"user": "bob"}], key="user")
    for number in range(4):
        create(server, "views", f"v{number + 1}", f"SELECT count(*) AS n FROM v{number} GROUP BY _key")
        query_api.rows(server, f"v{number + 1}")
    until(lambda: leave_free(server, 0) or server.append("probe", {}).status == 507)
    body = {"key": "ada", "cascade": True}
    response = server.request("POST", "/v1/streams/v0:erase", body, timeout=20)
    assert response.status == 503 and "the disk is full" in response.json["detail"], response
    (server.directory / "filler").unlink()
    until(lambda: server.request("POST", "/v1/streams/v0:erase", body).status == 200)
    assert list(query_api.rows(server, "v4")) == ["bob"]


@pytest.mark.parametrize("small_disk", [TMPFS], indirect=True)
@pytest.mark.parametrize("free", [100 * MIB, 0])
def test_a_view_serves_its_rows_on_a_full_disk_and_catches_up_afterwards(server, free):
    server.create("orders")
    server.create("probe")
    create(server, "views", "totals", "SELECT user, count(*) AS n FROM orders GROUP BY user")
    append(server, "orders", [{"user": "ada"}])
    query_api.rows(server, "totals")
    assert server.request("POST", "/v1/views/totals:pause").status == 200
    append(server, "orders", [{"user": f"u{number}"} for number in range(2000)])

    def is_full():
        leave_free(server, free)
        return server.append("probe", {}).status == 507

    until(is_full)
    assert server.request("POST", "/v1/views/totals:resume").status == 200
    for _ in range(2):
        wait_for(server, "/v1/views/totals", lambda view: view["state"] == "backoff")
        response = server.get("/v1/views/totals/rows/ada?fresh=false")
        assert (response.status, response.json) == (200, {"user": "ada", "n": 1}), response
        assert response.headers["millrace-view-state"] == "backoff"
        server.kill()
        leave_free(server, free)
        server.start_unready()

    (server.directory / "filler").unlink()
    wait_for(server, "/v1/views/totals", lambda view: (view["state"], view["lag"]) == ("running", "0"))
    assert len(query_api.rows(server, "totals")) == 2001


@pytest.mark.parametrize("small_disk", [TMPFS], indirect=True)
def test_temporary_files_make_way_for_appends(server):
    sort = WIDE_ROWS.replace("FROM n)", "FROM n LIMIT 20000)") + " ORDER BY -i"
    leave_free(server, 400 * MIB)
    response = server.request("POST", "/v1/sql?format=ndjson", sort)
    assert (response.status, response.json["code"]) == (422, "sql_limit_exceeded"), response

    (server.directory / "filler").unlink()
    with contextlib.closing(start_streaming(server, sort)) as response:
        # A worker that is still running would stop by itself, and `leave_free` could take the space that it frees.
        until(lambda: metric(server, "millrace_sql_statements_paused") == 1)
        with open(server.directory / "filler", "wb") as file:
            os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(server.directory).free - 300 * MIB)
        until(lambda: metric(server, "millrace_sql_worker_kills_total", reason="disk_full") == 1)
        assert "disk is almost full" in last_line(response)["problem"]["detail"]
    assert shutil.disk_usage(server.directory).free > 350 * MIB


def test_paused_statements_do_not_block_others(fresh):
    server = fresh("--sql-statements-max", "1", "--sql-paused-statements-max", "2").start()
    with contextlib.ExitStack() as stack:
        downloads = [stack.enter_context(contextlib.closing(start_streaming(server, WIDE_ROWS))) for _ in range(2)]
        assert rows(server, "SELECT 1") == [[1]]
        stack.enter_context(contextlib.closing(start_streaming(server, WIDE_ROWS)))
        assert rows(server, "SELECT 2") == [[2]]
        assert "--sql-paused-statements-max" in last_line(downloads[0])["problem"]["detail"]
        assert metric(server, "millrace_sql_statements_paused") == 2


def test_the_largest_worker_is_killed_before_a_container_runs_out_of_memory(fresh, tmp_path):
    """The server sees a directory of ordinary files in place of its cgroup."""
    if subprocess.run(["unshare", "--mount", "true"], capture_output=True, check=False).returncode != 0:
        pytest.skip("mount namespaces are not permitted here")
    own = [line[3:] for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines() if line.startswith("0::")]
    if not own:
        pytest.skip("the kernel has no cgroup v2")
    cgroup = tmp_path / "cgroup" / own[0].lstrip("/")
    cgroup.mkdir(parents=True)
    (cgroup / "memory.max").write_text(f"{1024 * MIB}\n")
    (cgroup / "memory.current").write_text(f"{1000 * MIB}\n")
    (cgroup / "memory.stat").write_text(f"anon {500 * MIB}\ninactive_file {500 * MIB}\n")
    mount = ["sh", "-c", 'mount --bind "$0" /sys/fs/cgroup && exec "$@"', str(tmp_path / "cgroup")]
    server = fresh("--sql-timeout", "10m").start(wrap=["unshare", "--mount", *mount])
    large = ENDLESS + "SELECT length(group_concat(printf('%.100c', 'x'), '')) FROM (SELECT * FROM n LIMIT 600000)"
    assert rows(server, large) == [[60_000_000]]

    (cgroup / "memory.stat").write_text(f"anon {990 * MIB}\ninactive_file {10 * MIB}\n")
    growing = ENDLESS + "SELECT length(group_concat(printf('%.100c', 'x'))) FROM n"
    with contextlib.closing(start_statement(server, growing)) as connection:
        assert b"ran out of memory" in connection.getresponse().read()
    assert rows(server, "SELECT 1") == [[1]]

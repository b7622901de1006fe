"""The processes that run SQL: their limits, their sandbox, and what happens when they or the server die."""

import concurrent.futures
import contextlib
import io
import os
import re
import shutil
import signal
import subprocess
import tarfile

import pytest

from sql_workers import (
    ENDLESS,
    HAYSTACK,
    STUCK,
    WIDE_ROWS,
    kills,
    last_line,
    metric,
    proc,
    rows,
    sql,
    start_statement,
    start_streaming,
    stat,
    workers,
)
from support.polling import poll, until
from support.server import BINARY, PATIENCE, EventReader

SPIN = ENDLESS + "SELECT count(*) FROM n"


def sorted_rows(count):
    """A statement that sorts `count` rows of 4 kB."""
    return (
        f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {count}), "
        f"s AS MATERIALIZED (SELECT i || '{'x' * 4000}' AS text FROM n ORDER BY 1) SELECT count(text) FROM s")


def assert_problem(response, status, code, *texts):
    assert (response.status, response.json["code"]) == (status, code), response
    for text in texts:
        assert text in response.json["detail"], response


def is_running(pid):
    try:
        return stat(pid)[0] != "Z"
    except OSError:
        return False


def matches(server, where, stream="numbers"):
    response = server.read(stream, where=where)
    assert response.status == 200, response
    return [record["value"]["n"] for record in response.json["records"]]


def temporary_directories(server):
    return list((server.directory / "data/sql-temp").glob("*"))


@pytest.fixture
def start(fresh):
    """Starts a server with the streams `numbers` and `hay`."""

    def started(*arguments, wrap=()):
        server = fresh("--loops", "1", *arguments).start(wrap=wrap)
        server.create("numbers")
        server.append_lines("numbers", [{"n": n} for n in range(10)])
        server.create("hay")
        server.append("hay", HAYSTACK)
        return server

    return started


@pytest.fixture
def threads():
    with concurrent.futures.ThreadPoolExecutor(16) as pool:
        yield pool


# Statements


@pytest.mark.parametrize("statement", [SPIN, f"SELECT {STUCK} FROM hay"], ids=["loop", "single call"])
def test_a_statement_past_its_time_limit_fails_and_its_worker_is_replaced(start, statement):
    server = start("--sql-timeout", "300ms")
    assert_problem(sql(server, statement), 422, "sql_limit_exceeded", "300ms", "--sql-timeout")
    assert workers(server, "statements") == [] and temporary_directories(server) == []
    assert kills(server, pool="statements", reason="timeout") == 1
    assert metric(server, "millrace_sql_statements_total", outcome="limit_exceeded") == 1
    until(lambda: sql(server, "SELECT sum(n) FROM numbers").json.get("rows") == [[45]])


def test_memory_and_temporary_files_are_limited_for_each_statement(start):
    server = start("--sql-memory-bytes-max", "16MiB", "--sql-temp-bytes-max", "48MiB", "--sql-statements-max", "1")
    response = sql(server, "SELECT group_concat(i || hay) FROM hay, (" + ENDLESS + "SELECT i FROM n LIMIT 100)")
    assert_problem(response, 422, "sql_limit_exceeded", "16MiB", "--sql-memory-bytes-max")
    # The sort needs about 40 MB and the table about 20 MB, so only their total exceeds the limit.
    assert_problem(sql(server, sorted_rows(5000)), 422, "sql_limit_exceeded", "48MiB", "--sql-temp-bytes-max")
    # A smaller sort also spills to files, in the same worker.
    assert rows(server, sorted_rows(3000)) == [[3000]]
    assert metric(server, "millrace_sql_worker_starts_total", pool="statements") == 1


def test_temporary_files_leave_disk_space_for_streams(start, tmp_path):
    server = start("--sql-memory-bytes-max", "16MiB")
    disk = tmp_path / "disk"
    disk.mkdir()
    mounted = subprocess.run(["mount", "-t", "tmpfs", "-o", "size=20m", "tmpfs", disk], capture_output=True, text=True)
    if mounted.returncode != 0:
        pytest.skip(f"mounting tmpfs is not permitted here: {mounted.stderr.strip()}")
    try:
        (server.directory / "data/sql-temp").symlink_to(disk)
        assert_problem(sql(server, sorted_rows(10_000)), 422, "sql_limit_exceeded", "disk is almost full")
    finally:
        server.kill()
        subprocess.run(["umount", "--lazy", disk], check=True)


def test_statements_beyond_the_concurrency_limit_are_rejected_until_a_client_leaves(start):
    server = start("--sql-statements-max", "2")
    # A statement that waits for its client would give up its place, so these two keep computing.
    first, second = (start_statement(server, ENDLESS + "SELECT count(*) FROM n") for _ in range(2))
    until(lambda: metric(server, "millrace_sql_statements_running") == 2)
    response = sql(server, "SELECT 1")
    assert_problem(response, 429, "sql_busy", "--sql-statements-max")
    assert "retry-after" in response.headers
    assert matches(server, "n > 7") == [8, 9]
    first.close()
    until(lambda: kills(server, reason="cancelled") == 1)
    assert rows(server, "SELECT 1") == [[1]]
    assert metric(server, "millrace_sql_statements_total", outcome="rejected") == 1
    assert metric(server, "millrace_sql_statements_running") == 1
    second.close()


def test_a_burst_of_statements_waits_for_the_workers(start, threads):
    server = start("--sql-statements-max", "1")
    assert rows(server, "SELECT 0") == [[0]]
    burst = [threads.submit(rows, server, f"SELECT count(*) + {n} FROM numbers") for n in range(8)]
    assert [statement.result() for statement in burst] == [[[10 + n]] for n in range(8)]
    assert len(workers(server, "statements")) == 1


def test_waiting_for_a_slow_client_has_its_own_limit(start):
    server = start("--sql-timeout", "2s", "--sql-output-timeout", "3s")
    response = start_streaming(server, WIDE_ROWS)
    until(lambda: kills(server))
    assert kills(server, reason="slow_client") == 1
    assert "--sql-output-timeout" in last_line(response)["problem"]["detail"]


def test_killing_a_worker_fails_only_its_statement(start):
    server = start()
    victim = start_streaming(server, WIDE_ROWS)
    [pid] = workers(server, "statements")
    neighbour = start_streaming(server, WIDE_ROWS + " LIMIT 5000")
    os.kill(pid, signal.SIGKILL)
    assert last_line(victim)["problem"]["code"] == "sql_unavailable"
    assert last_line(neighbour)["i"] == 5000
    assert kills(server, reason="crashed") == 1 and len(temporary_directories(server)) == 1
    assert "exited unexpectedly" in server.log_text()


def test_the_death_of_an_idle_worker_fails_nothing(start):
    server = start("--sql-statements-max", "1", "--filter-workers-max", "1")
    for _ in range(5):
        assert rows(server, "SELECT count(*) FROM numbers") == [[10]]
        assert matches(server, "n = 3") == [3]
        for pid in workers(server, "statements") + workers(server, "filters"):
            os.kill(pid, signal.SIGKILL)


# Filters


def test_a_stuck_filter_fails_and_its_neighbours_succeed(start, threads):
    server = start("--filter-workers-max", "1", "--filter-timeout", "20ms")
    live = EventReader(server, "/v1/streams/numbers/records?from=earliest&live=sse&where=n%3E8")
    assert live.take(1)[0]["value"] == {"n": 9}
    # The filter is known to be cheap, so it is pipelined with the others.
    assert matches(server, STUCK) == []
    stuck = threads.submit(server.read, "hay", where=STUCK)
    while not stuck.done():
        assert list(threads.map(lambda n: matches(server, f"n = {n}"), range(4))) == [[0], [1], [2], [3]]
        concurrent.futures.wait([stuck], timeout=0.02)
    assert_problem(stuck.result(), 422, "sql_limit_exceeded", "20ms", "--filter-timeout")
    assert kills(server) == kills(server, pool="filters", reason="timeout") == 1
    server.append("numbers", {"n": 10})
    assert live.take(1)[0]["value"] == {"n": 10}


def test_expensive_filters_leave_a_worker_for_cheap_ones(start, threads):
    server = start("--filter-workers-max", "2", "--filter-timeout", "60s")
    # A filter's last batch decides whether it is cheap, and the first ones include its compilation.
    for _ in range(5):
        assert matches(server, "n = 1") == [1]
    expensive = [threads.submit(server.read, "hay", where=f"{STUCK} AND {n} < 4") for n in range(4)]
    until(lambda: metric(server, "millrace_filter_batches_queued") >= 3)
    assert matches(server, "n = 1") == [1]
    assert not any(read.done() for read in expensive)
    server.kill()


def test_a_filter_is_retried_when_its_worker_is_killed(start, threads):
    server = start("--filter-workers-max", "1")
    assert matches(server, "n = 0") == [0]
    [pid] = workers(server, "filters")
    os.kill(pid, signal.SIGSTOP)
    reads = [threads.submit(matches, server, f"n = {n}") for n in range(1, 5)]
    until(lambda: metric(server, "millrace_filter_batches_queued") >= 1)
    os.kill(pid, signal.SIGKILL)
    assert [read.result(PATIENCE) for read in reads] == [[1], [2], [3], [4]]
    assert kills(server) == 1
    assert metric(server, "millrace_filter_records_total") == 50
    assert metric(server, "millrace_filter_matches_total") == 5


def test_a_suspended_filter_worker_is_replaced_and_the_wait_does_not_fail_the_filter(start):
    server = start("--filter-workers-max", "1")
    assert matches(server, "n = 0") == [0]
    os.kill(*workers(server, "filters"), signal.SIGSTOP)
    assert matches(server, "n = 1") == [1]
    assert kills(server, reason="stalled") == 1


def test_a_batch_that_needs_more_than_the_time_limit_is_evaluated_in_parts(start):
    server = start("--filter-timeout", "10ms")
    server.create("large")
    server.append_lines("large", [{"n": n, "text": "a" * 3000} for n in range(1000)])
    where = "instr(replace(replace(replace(text, 'a', 'bb'), 'b', 'cc'), 'c', 'dd'), 'e') = n % 400"
    assert matches(server, where, "large") == [0, 400, 800]
    assert metric(server, "millrace_filter_batches_total") > 1 and kills(server) == 0


def test_a_record_that_exceeds_the_filter_memory_limit_is_reported(start):
    server = start("--filter-memory-bytes-max", "4MiB")
    server.append("hay", {"hay": "a"})
    page = server.read("hay", where="length(replace(hay, 'a', 'aaaaaaaaaaaaaaaa')) > 0").json
    assert [record["value"] for record in page["records"]] == [{"hay": "a"}]
    assert "4MiB (--filter-memory-bytes-max)" in page["skipped"][0]["message"]
    assert kills(server) == 0


# Processes


def test_workers_start_on_demand_and_exit_when_idle(start):
    server = start("--sql-idle-timeout", "200ms")
    assert metric(server, "millrace_sql_worker_starts_total") == 0
    descriptors = len(os.listdir(f"/proc/{server.process.pid}/fd"))
    for _ in range(2):
        assert rows(server, "SELECT max(n) FROM numbers") == [[9]] and matches(server, "n = 2") == [2]
        assert poll(lambda: metric(server, "millrace_sql_workers") == 0)
    assert workers(server, "statements") + workers(server, "filters") == [] and kills(server) == 0
    until(lambda: temporary_directories(server) == [])
    assert poll(lambda: len(os.listdir(f"/proc/{server.process.pid}/fd")) <= descriptors)


def test_workers_die_with_the_server_and_leave_no_files(start):
    server = start()
    assert matches(server, "n = 2") == [2]
    with contextlib.closing(start_statement(server, SPIN)):
        [spinning] = until(lambda: workers(server, "statements"))
        until(lambda: int(stat(spinning)[11]) >= 10)
        pids = [spinning, *workers(server, "filters")]
        [directory] = temporary_directories(server)
        (directory / "leftover").write_text("data")
        with tarfile.open(fileobj=io.BytesIO(server.get("/v1/backup").body)) as backup:
            assert not [name for name in backup.getnames() if "sql-temp" in name]
        server.kill()
    assert poll(lambda: not any(map(is_running, pids)))
    verified = subprocess.run([BINARY, "verify", server.directory / "data"], capture_output=True, text=True)
    assert verified.returncode == 0 and "sql-temp" not in verified.stdout, verified
    server.start()
    assert temporary_directories(server) == []
    assert rows(server, "SELECT 1") == [[1]]
    assert server.stop() == 0 and not (server.directory / "data/sql-temp").exists()


def test_workers_start_after_the_executable_was_replaced(fresh, tmp_path):
    executable = tmp_path / "millrace"
    shutil.copy(BINARY, executable)
    server = fresh("--loops", "1")
    command = server.command()
    server.command = lambda: [executable, *command[1:]]
    server.start()
    executable.unlink()
    executable.write_text("not a program")
    assert rows(server, "SELECT 1") == [[1]]


@pytest.mark.parametrize("pool", ["statements", "filters"])
def test_the_sandbox_as_the_kernel_reports_it(start, pool):
    server = start()
    assert rows(server, "SELECT 1") == [[1]] and matches(server, "n = 2") == [2]
    pid = workers(server, pool)[0]
    status, parent = (dict(re.findall(r"(\w+):\s*(.*)", proc(p, "status"))) for p in (pid, server.process.pid))
    assert (status["NoNewPrivs"], status["Seccomp"], status["Threads"]) == ("1", "2", "1")
    assert int(status["Seccomp_filters"]) == int(parent["Seccomp_filters"]) + 1
    limits = dict(re.findall(r"Max ([a-z ]+?)  +\S+ +(\S+)", proc(pid, "limits")))
    assert (limits["core file size"], limits["processes"], limits["open files"]) == ("0", "0", "128")
    assert limits["file size"] == (str(1 << 30) if pool == "statements" else "0") and limits["data size"].isdigit()
    assert proc(pid, "oom_score_adj") == "1000\n"
    nice = int(stat(server.process.pid)[16])
    assert int(stat(pid)[16]) == (min(nice + 10, 19) if pool == "statements" else nice)
    if os.geteuid() != 0:
        with pytest.raises(PermissionError):
            proc(pid, "environ")
        return
    assert re.fullmatch("(LD_LIBRARY_PATH=[^\0]*\0)?", proc(pid, "environ"))
    files = [os.readlink(f"/proc/{pid}/fd/{name}") for name in sorted(os.listdir(f"/proc/{pid}/fd"))]
    assert files[0].startswith("socket:") and files[1:] == ["/dev/null", "/dev/null"]
    expected = temporary_directories(server)[0].resolve() if pool == "statements" else "/"
    assert os.readlink(f"/proc/{pid}/cwd") == str(expected)


@pytest.mark.tools("strace")
@pytest.mark.parametrize("fault", ["error=ENOSYS", "error=ENOSYS:signal=SIGSYS"], ids=["old kernel", "old unit"])
def test_statements_run_with_a_warning_where_landlock_is_unavailable(start, fault):
    call = "landlock_create_ruleset"
    server = start(wrap=["strace", "-Df", "-o", "/dev/null", "-e", f"trace={call}", "-e", f"inject={call}:{fault}"])
    assert rows(server, "SELECT max(n) FROM numbers") == [[9]] and matches(server, "n = 2") == [2]
    assert server.log_text().count("Landlock is not available") == 1


def test_the_worker_command_is_hidden_and_refuses_to_run_by_itself():
    assert "sql-worker" not in subprocess.run([BINARY, "--help"], capture_output=True, text=True, check=True).stdout
    done = subprocess.run([BINARY, "sql-worker"], stdin=subprocess.DEVNULL, capture_output=True, text=True)
    assert done.returncode == 64 and "internal" in done.stderr

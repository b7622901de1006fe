"""Whole programs: exit, fork, multiprocessing and signals. The long suite also runs them on Python 3.7 and 3.8."""

from __future__ import annotations

import pathlib
import signal
import subprocess
import typing

import pytest
from support.server import Server

import millrace

PATIENCE = 120
PRELUDE = """
import asyncio, atexit, multiprocessing, os, signal, sys, threading, warnings
warnings.simplefilter("ignore", DeprecationWarning)  # fork in a process that has threads
url, stream = sys.argv[1:]
atexit.register(lambda: late())  # runs after the client's own exit functions
late = lambda: None
import millrace
"""
Run = typing.Callable[[str], "subprocess.CompletedProcess[str]"]


@pytest.fixture
def run(python: list[str], url: str, stream: str, tmp_path: pathlib.Path) -> Run:
    def run(text: str) -> subprocess.CompletedProcess[str]:
        (tmp_path / "program.py").write_text(PRELUDE + text, encoding="utf-8")
        # A host name must be resolved, which Python's thread pools refuse to do during exit.
        return subprocess.run(
            [*python, "program.py", url.replace("127.0.0.1", "localhost"), stream], cwd=tmp_path, text=True,
            capture_output=True, timeout=PATIENCE)

    return run


def values(url: str, stream: str) -> list[typing.Any]:
    with millrace.Client(url) as client:
        return sorted(record.value for record in client.read(stream))


def test_records_are_stored_however_the_program_ends(run: Run, url: str, stream: str) -> None:
    done = run("""
async def append(value):
    await millrace.AsyncClient(url).new_producer(stream, linger=60).append(value)
asyncio.run(append("asyncio.run"))
assert [record.value for record in millrace.Client(url).read(stream)] == ["asyncio.run"]
loop = asyncio.new_event_loop()
loop.run_until_complete(append("closed loop"))
loop.close()
millrace.Client(url).new_producer(stream, linger=60).append("collected")
producer = millrace.Client(url).new_producer(stream, linger=60)
producer.append("main")
late = lambda: producer.append("atexit")
threading.Thread(target=lambda: (threading.main_thread().join(), producer.append("thread"))).start()
""")
    assert done.returncode == 0, done.stderr
    assert values(url, stream) == ["asyncio.run", "atexit", "closed loop", "collected", "main", "thread"]


def test_a_record_that_fails_at_exit_changes_the_exit_status(run: Run) -> None:
    done = run("""
producer = millrace.Client(url).new_producer("missing", linger=60)
producer.append(1)
late = lambda: print("other exit functions still run", flush=True)
""")
    assert (done.returncode, done.stdout) == (120, "other exit functions still run\n")
    assert "1 record(s) for the stream missing failed" in done.stderr


def test_child_processes_store_their_records_or_get_an_error(run: Run, url: str, stream: str) -> None:
    done = run("""
client = millrace.Client(url)
def append(value, stream=stream):
    client.new_producer(stream, linger=60).append(value)
with client.new_producer(stream, linger=60) as producer:
    delivery = producer.append("parent")
    if os.fork() == 0:
        for call in (lambda: producer.append("never"), producer.flush, delivery.result):
            try:
                call()
                os._exit(1)
            except millrace.Closed:
                pass
        append("fork")
        sys.exit()
    assert os.wait()[1] == 0
    context = multiprocessing.get_context("fork")
    for arguments, status in ((["process"], 0), (["lost", "missing"], 120)):
        child = context.Process(target=append, args=arguments)
        child.start()
        child.join()
        assert child.exitcode == status, child.exitcode
    for _ in range(10):  # The pool's SIGTERM races with its workers' own exit.
        with context.Pool(2) as pool:
            pool.map(append, ["pool"] * 4)
""")
    assert done.returncode == 0, done.stderr
    assert values(url, stream) == ["fork", "parent", *["pool"] * 40, "process"]


def test_a_signal_handler_can_flush_while_the_program_appends(run: Run, url: str, stream: str) -> None:
    done = run("""
flushes = count = 0
def flush(*_):
    global flushes
    producer.flush()
    flushes += 1
    if flushes < 20:
        signal.setitimer(signal.ITIMER_REAL, 0.001)
signal.signal(signal.SIGALRM, flush)
with millrace.Client(url) as client, client.new_producer(stream) as producer:
    flush()
    while flushes < 20:
        producer.append(count)
        count += 1
print(count)
""")
    assert done.returncode == 0, done.stderr
    assert values(url, stream) == list(range(int(done.stdout)))


@pytest.mark.parametrize("program", ["""
def main():
    with client.new_producer(stream, linger=60) as producer:
        for number in range(10**9):
            producer.append(number)
            accepted(number)
client = millrace.Client(url)
threading.Thread(target=main).start()
while True:
    threading.Event().wait(0.1)
""", """
async def main():
    async with millrace.AsyncClient(url) as client, client.new_producer(stream, linger=60) as producer:
        for number in range(10**9):
            await producer.append(number)
            accepted(number)
asyncio.run(main())
"""], ids=["threads", "asyncio"])
def test_sigterm_stores_all_accepted_records_and_ends_the_program(
    run: Run, url: str, stream: str, program: str
) -> None:
    done = run("""
def accepted(number):
    os.write(1, b".")
    if number == 1500:
        os.kill(os.getpid(), signal.SIGTERM)
        os.kill(os.getpid(), signal.SIGTERM)  # `timeout` signals both the process and its group.
""" + program)
    assert (done.returncode, done.stderr) == (-signal.SIGTERM, "")
    stored = values(url, stream)
    assert stored == list(range(len(stored))) and len(stored) >= len(done.stdout) > 1500


def test_exit_in_a_handler_ends_the_program_and_releases_the_message(run: Run, url: str, stream: str) -> None:
    with millrace.Client(url) as client:
        client.create_subscription(stream, stream, ack_deadline="10m", backoff=["0s"])
        client.append(stream, 1)
        done = run("""
async def main():
    async def handler(message):
        sys.exit(2)
    async with millrace.AsyncClient(url) as client:
        await client.new_consumer(stream).run(handler)
try:
    asyncio.run(main())
except SystemExit as error:
    assert error.code == 2
    millrace.Client(url).new_consumer(stream).run(lambda message: sys.exit(3))
""")
        assert done.returncode == 3, done.stderr
        assert next(client.new_consumer(stream)).delivery > 2


def test_a_consumer_thread_outlives_the_main_thread(run: Run, url: str, stream: str) -> None:
    with millrace.Client(url) as client:
        client.create_subscription(stream, stream)
        client.append_many(stream, [millrace.New(number, "k") for number in range(2)])
        done = run("""
started = threading.Event()
def handler(message):
    started.set()
    threading.main_thread().join()
    if message.value == 1:
        consumer.stop()
consumer = millrace.Client(url).new_consumer(stream)
threading.Thread(target=consumer.run, args=[handler]).start()
started.wait()
""")
        assert (done.returncode, done.stderr) == (0, "")
        assert int(client.get_subscription(stream)["status"]["counts"]["acked"]) == 2


def test_ctrl_c_ends_a_program_while_the_server_is_down(python: list[str], own: Server) -> None:
    own.kill()
    text = """
import os, signal, sys, millrace
signal.signal(signal.SIGINT, signal.default_int_handler)
with millrace.Client(sys.argv[1]) as client, client.new_producer("s") as producer:
    producer.append(1)
    os.kill(os.getpid(), signal.SIGINT)
    signal.pause()
"""
    done = subprocess.run([*python, "-c", text, own.url], text=True, capture_output=True, timeout=PATIENCE)
    assert done.returncode in (1, -signal.SIGINT)
    assert "the producer was closed before" in done.stderr


def test_an_untrusted_certificate_is_rejected(python: list[str], tmp_path: pathlib.Path) -> None:
    """In aiohttp 3.8, which Python 3.7 uses, the newer way to request verification turns it off."""
    certificate, key = str(tmp_path / "certificate.pem"), str(tmp_path / "key.pem")
    subprocess.run(
        ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-subj",
         "/CN=localhost", "-keyout", key, "-out", certificate], check=True, capture_output=True)
    text = """
import asyncio, ssl, sys, millrace
async def main():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*sys.argv[1:])
    server = await asyncio.start_server(lambda reader, writer: writer.close(), "127.0.0.1", 0, ssl=context)
    async with millrace.AsyncClient("https://127.0.0.1:%d" % server.sockets[0].getsockname()[1], retry_for=0) as client:
        await client.get_cluster()
asyncio.run(main())
"""
    done = subprocess.run([*python, "-c", text, certificate, key], text=True, capture_output=True, timeout=PATIENCE)
    assert "is not trusted" in done.stderr

"""Kills a server at a chosen point of a migration.

The server cannot pass that point however busy the machine is: a single server is stopped before each sync, and a
node's writes go through a proxy.
"""

import contextlib
import os
import pathlib
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
from collections.abc import Callable

from support.polling import until
from support.server import INVARIANT_CHECKS, PATIENCE, Server
from support.stored_catalog import MARKER_PREFIX, DirectoryCatalog, Entries
from support.stored_nats import NatsStore


def kill_at_sync(server: Server, shim: pathlib.Path, is_due: Callable[[int, Entries], bool]) -> Entries:
    """Starts a single server, kills it at the first sync for which `is_due` is true, and returns its catalog.

    `is_due` receives the number of the sync, starting at 1, and the catalog. `shim` is the compiled `stop_at_sync.c`.
    """
    preloaded = f"{shim} {server.environment.get('LD_PRELOAD', '')}"
    process = _launch(server, server.command(), {"LD_PRELOAD": preloaded, "STOP_AT_SYNC_PARENT": str(os.getpid())})

    def has_stopped() -> bool:
        event = os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOHANG | os.WNOWAIT)
        assert not event or event.si_code == os.CLD_STOPPED, f"The server exited:\n{server.log_text()}"
        return event is not None

    number = 0
    while True:
        until(has_stopped, server.log_text, interval=0.002)
        number += 1
        entries = entries_after_crash(server.directory / "data")
        if is_due(number, entries):
            server.kill()
            return entries
        process.send_signal(signal.SIGCONT)


def kill_after_writes(node: Server, nats: NatsStore, count: int) -> Entries:
    """Starts a node, kills it after `count` writes of its migration, and returns the catalog."""
    with socket.create_server(("127.0.0.1", 0)) as listener, contextlib.closing(_Proxy(listener, nats, count)) as proxy:
        url = NatsStore(listener.getsockname()[1]).url
        process = _launch(node, [url if word == nats.url else word for word in node.command()], {})
        until(lambda: proxy.writes_left == 0 or process.poll() is not None, node.log_text)
        assert process.poll() is None, f"The node exited:\n{node.log_text()}"
        node.kill()
    return nats.entries()


def _launch(server: Server, command: list[str], environment: dict[str, str]) -> subprocess.Popen[bytes]:
    """Unlike `Server.start`, does not wait until the server is ready."""
    environment = {**INVARIANT_CHECKS, **server.environment, **environment}
    with server.log.open("ab") as log:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment)
    server.process = process
    return process


def entries_after_crash(data: pathlib.Path) -> Entries:
    """Returns the catalog that the next start would find. Reads a copy, so it needs no lock and no space in `data`."""
    with tempfile.TemporaryDirectory() as copy:
        for name in ("catalog.db", "catalog.db-wal"):
            with contextlib.suppress(FileNotFoundError):
                shutil.copy(data / name, copy)
        return DirectoryCatalog(pathlib.Path(copy)).entries()


class _Proxy:
    """Forwards a node's connections to NATS, and drops all that the node sends after `writes` writes of a migration."""

    def __init__(self, listener: socket.socket, nats: NatsStore, writes: int) -> None:
        self.writes_left = writes
        self._listener, self._nats = listener, nats
        self._subjects = tuple(
            f"{nats.catalog_prefix}{start}".encode() for start in ("subscriptions.", f"counters.{MARKER_PREFIX}"))
        self._lock = threading.Lock()
        self._threads = [threading.Thread(target=self._accept, daemon=True)]
        self._threads[0].start()

    def close(self) -> None:
        """Waits until NATS has read everything that was forwarded. Call this after the node has ended."""
        self._listener.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join(PATIENCE)

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                node, _ = self._listener.accept()
                self._threads.append(threading.Thread(target=self._forward, args=[node], daemon=True))
                self._threads[-1].start()

    def _forward(self, node: socket.socket) -> None:
        with node, socket.create_connection(("127.0.0.1", self._nats.port)) as nats:
            for peer in (node, nats):
                peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            responses = threading.Thread(target=self._forward_responses, args=[nats, node], daemon=True)
            responses.start()
            with contextlib.suppress(OSError), node.makefile("rb") as commands:
                for line in commands:
                    words = line.split()
                    is_publish = line.startswith((b"PUB ", b"HPUB ")) and line.endswith(b"\n")
                    payload = commands.read(int(words[-1]) + 2) if is_publish else b""
                    with self._lock:
                        if self.writes_left > 0:
                            nats.sendall(line + payload)
                            self.writes_left -= is_publish and words[1].startswith(self._subjects)
            with contextlib.suppress(OSError):
                nats.shutdown(socket.SHUT_WR)
            responses.join()

    @staticmethod
    def _forward_responses(nats: socket.socket, node: socket.socket) -> None:
        with contextlib.suppress(ConnectionResetError):
            while data := nats.recv(1 << 16):
                with contextlib.suppress(OSError):
                    node.sendall(data)

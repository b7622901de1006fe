"""Sends many requests over a few concurrent connections."""

import threading
import time


def in_parallel(server, work, count, connections=8):
    """Runs `work(connection, number)` for every number below `count`, and returns the elapsed seconds."""
    failures = []

    def run(first):
        connection = server.connection()
        try:
            for number in range(first, count, connections):
                work(connection, number)
        except Exception as error:  # Reported by the assertion below.
            failures.append(error)
        finally:
            connection.close()

    threads = [threading.Thread(target=run, args=(first,)) for first in range(connections)]
    started = time.monotonic()
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not failures, failures[0]
    return time.monotonic() - started

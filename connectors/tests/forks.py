"""Runs connectors for `host.run`, each in a fork of this process, which has their modules already.

To load them takes most of a short run's time. The tests' own process cannot be forked instead: SQLite does not allow it
while a file is open. Requests and answers are pickles on standard input and output.
"""
import functools
import os
import pathlib
import pickle
import subprocess
import sys
import traceback

from millrace_connectors import (destination_mysql, destination_postgres, destination_sqlite, source_mysql,
                                 source_postgres)

MAINS = {"destination-mysql": destination_mysql.main, "destination-postgres": destination_postgres.main,
         "destination-sqlite": destination_sqlite.main, "source-mysql": source_mysql.main,
         "source-postgres": source_postgres.main}


def become(line):
    """Does in a forked process what the command `line` does. Does not return."""
    code = 1
    try:
        os.closerange(3, os.sysconf("SC_OPEN_MAX"))
        sys.argv = line
        sys.stdin, sys.stdout, sys.stderr = [open(descriptor, mode, closefd=False)
                                             for descriptor, mode in enumerate("rww")]
        MAINS[pathlib.Path(line[0]).name]()
    except SystemExit as end:
        code = end.code or 0
    except BaseException:
        traceback.print_exc()
    finally:
        sys.stderr.flush()
        os._exit(code)


def main():
    while True:
        try:
            line, options = pickle.load(sys.stdin.buffer)
        except EOFError:
            return
        try:
            answer = subprocess.run(line, capture_output=True, preexec_fn=functools.partial(become, line),
                                    restore_signals=False, **options)
        except subprocess.TimeoutExpired as error:
            answer = error
        pickle.dump(answer, sys.stdout.buffer)
        sys.stdout.buffer.flush()


if __name__ == "__main__":
    main()

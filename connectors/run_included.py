"""Runs an included connector from the source code next to this script, without installing it.

Usage: run_included.py CONNECTOR ARGUMENT...

The default connector types use this script, so that they always have the version of the server. The packages put the
connectors' Python dependencies into the directory `libraries`. For `make run`, the interpreter's environment has them.
"""
import importlib
import sys
from pathlib import Path

if __name__ == "__main__":
    sys.path[:0] = [str(Path(__file__).resolve().with_name(name)) for name in ("src", "libraries")]
    del sys.argv[0]
    name = sys.argv[0]
    try:
        connector = importlib.import_module(f"millrace_connectors.{name.replace('-', '_')}")
    except ImportError as error:
        sys.exit(f"{name} cannot start: {error}\nInstall your system's package of the missing library, such as libpq,"
                 f" or run `millrace connectors install {name}`.")
    connector.main()

"""Helpers, C shims and scripted connectors that the Python test suites share.

Every pytest worker imports these modules during collection, so import large packages in the functions that use them.
"""

import sys

# Failed assertions in helpers show their operands. Scripts also import this package, and do not need pytest.
if pytest := sys.modules.get("pytest"):
    import pkgutil

    pytest.register_assert_rewrite(*(module.name for module in pkgutil.iter_modules(__path__, f"{__name__}.")))

"""Transport tests: the way a client connects must make no difference to what it receives.

`channel`, `http1` and `http2` are strict clients that treat a truncated response or a hang as an error. `transports`
names their configurations. `scenarios` runs seeded requests over one transport and compares the responses with `model`.

SEED selects the first seed and SEEDS the number of seeds. MILLRACE_HANG_SECONDS changes the hang limit.
"""

import pytest

pytest.register_assert_rewrite(
    *(f"{__name__}.{module}" for module in ("channel", "http1", "http2", "messages", "model", "reads", "scenarios")))

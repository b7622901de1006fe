"""The ageing test: after a year, a server is as small and as fast as after two months.

`runner` runs the tutorial's application (`shop`) and other `workloads` on a `deployment` whose `clock` leaps forward
between steps. Every step compares the results with a model. At the end of the second and the last month, `measures`
records what the server holds and does, and the test fails if a measure has grown.

To add a workload, subclass `workload.Workload` and list it in `runner`. To add a measure, record it in `measures`.
"""

import pytest

pytest.register_assert_rewrite(
    *(f"{__name__}.{module}" for module in ("deployment", "runner", "shop", "webhooks", "workloads")))

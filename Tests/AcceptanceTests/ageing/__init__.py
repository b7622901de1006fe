"""The ageing test: after a year, a server is as small and as fast as after two months.

`runner` runs the tutorial's application (`shop`) and other `workloads` on a `deployment` whose `clock` leaps forward
between steps. Every step compares the results with a model. At the end of the second and the last month, `measures`
records what the server holds and does, and the test fails if a measure has grown.

A second run has only the workloads of `absences`, whose `readers` stay away for weeks while the server restarts. They
use no optional settings, and their model allows no loss.

To add a workload, subclass `workload.Workload` and list it in `runner`. To add a measure, record it in `measures`.
"""

import pytest

pytest.register_assert_rewrite(
    *(f"{__name__}.{module}"
      for module in ("absences", "deployment", "readers", "runner", "shop", "webhooks", "workload", "workloads")))

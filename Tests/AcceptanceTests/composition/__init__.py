"""The composition test: every resource makes progress, is paused, or is listed as a problem whose action works.

`runner` builds a random `graph` of resources for two `tenants` on a `deployment`, and applies `events` while records
flow. After each round, `checks` compares every output with the `model` and resolves the listed problems.
A reader may miss only the records that the test has discarded with `force`.

To add an event, write a function in `events`. To add a kind of resource, subclass `resource.Resource`, as `producers`,
`queries`, `tables`, `declared_tables`, `consumers` and `destinations` do, and list the class in `graph`.

A second scenario, `operations`, applies an operator's `actions` to a smaller graph, which moves between `stores`. A
`snapshot` rewinds the model to a backup. `ledger` and `churn` model erasures, and changes during a backup.

SEED selects the first seed and SEEDS the number of seeds. A seed fixes the graph and the events, but not their timing.
COMPOSITION_ROUNDS changes the length of a run, and COMPOSITION_PATIENCE the seconds that a wait may take.
"""

import pytest

pytest.register_assert_rewrite(
    *(f"{__name__}.{module}"
      for module in ("actions", "checks", "churn", "client", "consumers", "declared_tables", "ledger", "model",
                     "producers", "queries", "resource", "tables", "tenants")))

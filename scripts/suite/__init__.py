"""The test runner behind scripts/tests.py: `plans` lists stages, `scheduler` runs them and `report` sums them up."""

"""Keeps the composition test out of the run against a shared cluster, because it starts its own."""

from support.every_node import ON_CLUSTER

collect_ignore_glob = ["test_*.py"] if ON_CLUSTER else []

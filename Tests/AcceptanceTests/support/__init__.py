"""Helpers, C shims and scripted connectors that the Python test suites share."""

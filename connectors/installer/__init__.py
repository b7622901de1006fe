"""Installs connector types, with only the standard library of Python 3.9 or later.

The scripts next to this package are its commands. Every installation builds a new virtual environment or pulls an
image. Replacing the type file is the only step that the server sees, so a failure leaves the earlier version in use.
"""

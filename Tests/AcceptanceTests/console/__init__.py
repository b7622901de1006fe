"""Tests of the web console in headless Chromium."""

"""The scenarios that every client passes, with this one."""

from __future__ import annotations

import pathlib
import sys

import pytest
from run import play, scenarios
from support.server import LONG, drawn_seed

PLAYER = str(pathlib.Path(__file__).with_name("player.py"))


@pytest.mark.parametrize("scenario", scenarios(LONG), ids=lambda scenario: scenario["name"])
def test_scenario(scenario: dict, python: list[str]) -> None:
    play(scenario, [*python, PLAYER], drawn_seed(), LONG and python == [sys.executable])

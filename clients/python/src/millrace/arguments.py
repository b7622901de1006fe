"""Argument checks, so that a mistake raises at the call instead of failing later in the background."""

from __future__ import annotations

import inspect
import math
import numbers
from typing import Any


def check_number(name: str, value: Any, low: float = 0, high: float = math.inf) -> None:
    if isinstance(value, bool) or not isinstance(value, numbers.Real):
        raise TypeError(f"{name} must be a number, not {type(value).__name__}")
    if not low <= float(value) <= high:
        limits = f"at least {low:,}" if high == math.inf else f"between {low:,} and {high:,}"
        raise ValueError(f"{name} must be {limits}, not {value}")


def check_integer(name: str, value: Any, low: int = 0, high: float = math.inf) -> None:
    if not isinstance(value, numbers.Integral):
        raise TypeError(f"{name} must be an int, not {type(value).__name__}")
    check_number(name, value, low, high)


def check_timeout(value: Any) -> None:
    if value is not None:
        check_number("timeout", value, -math.inf)


def check_text(name: str, value: Any) -> None:
    """Accepts a str or None."""
    if value is not None and not isinstance(value, str):
        raise TypeError(f"{name} must be a str, not {type(value).__name__}")


def check_header_value(name: str, value: Any) -> None:
    """Accepts None, or a str that can be sent in an HTTP header."""
    check_text(name, value)
    if value and not value.isprintable():
        raise ValueError(f"{name} must not contain line breaks or other control characters")


def check_function(name: str, function: Any, count: int, *, allow_async: bool = False) -> None:
    """Checks that calling `function` with `count` arguments runs its body."""
    if not callable(function):
        raise TypeError(f"{name} must be a function, not {type(function).__name__}")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"{name} must not contain `yield`, because calling a generator function does not run it")
    if inspect.iscoroutinefunction(function) and not allow_async:
        raise TypeError(f"{name} must be a plain function, not `async def`")
    try:
        signature = inspect.signature(function, follow_wrapped=False)
    except (TypeError, ValueError):
        return  # Some built-in functions have no signature.
    try:
        signature.bind(*[None] * count)
    except TypeError as error:
        raise TypeError(f"{name} must accept {count} positional argument(s): {error}") from None

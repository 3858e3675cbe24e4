"""Converts numbers of other classes, such as NumPy's, to ``int`` and ``float``."""

from __future__ import annotations

import operator
from contextlib import suppress
from math import isnan
from numbers import Integral, Real
from typing import Any


def is_foreign_number(cls: type) -> bool:
    """Return whether ``cls`` is a class of real numbers other than the built-in ones."""
    return cls not in (bool, int, float) and issubclass(cls, Real)


def plain_number(value: Any) -> Any:
    """Return the ``int`` or ``float`` that equals a foreign number, and otherwise ``value``."""
    if is_foreign_number(type(value)):
        # NumPy's timedelta64 claims to be an integer, but has no __index__.
        with suppress(TypeError, OverflowError):
            number = int(operator.index(value)) if isinstance(value, Integral) else float(value)
            if number == value or isnan(number):
                return number
    return value

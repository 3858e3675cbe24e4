"""A cache for functions of user-supplied strings, whose size is bounded in bytes and not only in
entries."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache, wraps
from typing import TypeVar

K = TypeVar("K", bound=Sequence[str])
V = TypeVar("V")

SHORT_CHARACTERS_MAX = 512
LONG_ENTRIES_MAX = 32
"""The size of the separate cache for arguments above ``SHORT_CHARACTERS_MAX``, which are rare. The
limits on specs bound their length."""


def string_cache(entries: int) -> Callable[[Callable[[K], V]], Callable[[K], V]]:
    """Like ``lru_cache(entries)``, for a function of one string or one tuple of strings."""

    def decorate(function: Callable[[K], V]) -> Callable[[K], V]:
        short, long = lru_cache(entries)(function), lru_cache(LONG_ENTRIES_MAX)(function)

        @wraps(function)
        def cached(key: K) -> V:
            length = len(key) if isinstance(key, str) else sum(map(len, key))
            return short(key) if length <= SHORT_CHARACTERS_MAX else long(key)

        return cached

    return decorate

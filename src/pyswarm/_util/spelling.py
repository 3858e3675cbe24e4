"""Finds the name to suggest for a mistyped one."""

from __future__ import annotations

from collections.abc import Iterable


def similar_names(name: str, known: Iterable[str], cutoff: float = 0.6) -> list[str]:
    """Return a few of the ``known`` names that resemble ``name``, the likeliest first.

    A name with the same letters comes first, because difflib rates two swapped letters no better
    than a wrong one.
    """
    from difflib import get_close_matches

    matches = get_close_matches(name, known, cutoff=cutoff)
    return sorted(matches, key=lambda match: sorted(match) != sorted(name))

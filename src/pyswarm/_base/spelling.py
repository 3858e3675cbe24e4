"""Finds the name to suggest for a mistyped one."""

from collections.abc import Iterable


def closest_match(name: str, known: Iterable[str], cutoff: float = 0.6) -> list[str]:
    """Return a list with the ``known`` name that resembles ``name`` most, or an empty list.

    A name with the same letters is preferred, because difflib rates two swapped letters no better
    than a wrong one.
    """
    from difflib import get_close_matches

    matches = get_close_matches(name, known, cutoff=cutoff)
    return sorted(matches, key=lambda match: sorted(match) != sorted(name))[:1]

"""Removes white space around values from files and command output.

A token, key, address or name from such a source often ends with a newline. So :func:`trimmed` is
applied wherever a user's text becomes one of these. Payloads, arguments, environments and paths
stay as they are, since white space can be part of them.
"""

from __future__ import annotations

from typing import Any, TypeVar

T = TypeVar("T")


def trimmed(given: T) -> T:
    """Strip a text, or each text of a list or tuple; anything else is returned unchanged."""
    result: Any = given
    if isinstance(given, str):
        result = given.strip()
    elif type(given) in (list, tuple):
        result = type(given)(trimmed(one) for one in given)  # type: ignore[call-arg, attr-defined]
    return result  # type: ignore[no-any-return]

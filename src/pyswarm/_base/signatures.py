"""Reads the signatures and annotations of an application's functions and classes.

``inspect`` evaluates deferred annotations, and raises ``NameError`` for a name that is imported
only under ``TYPE_CHECKING``. These functions return a forward reference for it.
"""

from __future__ import annotations

import inspect
from annotationlib import Format
from collections.abc import Callable
from typing import Any


def read_signature(function: Callable[..., object]) -> inspect.Signature:
    """Return a function's signature. Raises ``ValueError`` for a built-in that has none."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def read_annotations(cls: type) -> dict[str, Any]:
    """Return the annotations of a class, without those of its bases."""
    return inspect.get_annotations(cls, format=Format.FORWARDREF)

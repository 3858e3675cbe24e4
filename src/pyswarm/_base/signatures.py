"""Reads the signatures and annotations of an application's functions and classes.

From Python 3.14 on, ``inspect`` evaluates deferred annotations, and raises ``NameError`` for a name
that is imported only under ``TYPE_CHECKING``. These functions return a forward reference for it.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from typing import Any

_SIGNATURE_OPTIONS: dict[str, Any] = {}
_ANNOTATION_OPTIONS: dict[str, Any] = {}

if sys.version_info >= (3, 14):
    from annotationlib import Format

    _SIGNATURE_OPTIONS["annotation_format"] = _ANNOTATION_OPTIONS["format"] = Format.FORWARDREF


def read_signature(function: Callable[..., object]) -> inspect.Signature:
    """Return a function's signature. Raises ``ValueError`` for a built-in that has none."""
    return inspect.signature(function, **_SIGNATURE_OPTIONS)


def read_annotations(cls: type) -> dict[str, Any]:
    """Return the annotations of a class, without those of its bases."""
    return inspect.get_annotations(cls, **_ANNOTATION_OPTIONS)

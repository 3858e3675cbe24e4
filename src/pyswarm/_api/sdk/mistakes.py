"""Logs those warnings about a service that point to a mistake, since few programs read them all.

Unlike ``warnings.warn``, logging cannot raise an exception after the service was changed.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from functools import lru_cache

logger: logging.Logger = logging.getLogger("pyswarm.services")

_PHRASES = ("has nothing to run", "has lost its image", "not nanoseconds", "not nano-CPUs")
"""Warnings are recognized by their text, because that is all that a client receives."""


def log_mistakes(warnings: Iterable[str]) -> None:
    """Log each warning about a likely mistake, unless this process has logged it recently."""
    for warning in warnings:
        if any(phrase in warning for phrase in _PHRASES):
            _log_once(warning)


@lru_cache(1024)
def _log_once(warning: str) -> None:
    logger.warning("%s", warning)

"""Logs those warnings about a service that point to a mistake, since few programs read them all.

Unlike ``warnings.warn``, logging cannot raise an exception after the service was changed.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from functools import lru_cache

from pyswarm.model.rules.causes import warning_code

logger: logging.Logger = logging.getLogger("pyswarm.services")


def log_mistakes(warnings: Iterable[str]) -> None:
    """Log each warning about a likely mistake, unless this process has logged it recently."""
    for warning in warnings:
        if warning_code(warning) is not None:
            _log_once(warning)


@lru_cache(1024)
def _log_once(warning: str) -> None:
    logger.warning("%s", warning)

"""Logs those warnings about a service that point to a mistake, since few programs read them all.

Unlike ``warnings.warn``, logging cannot raise an exception after the service was changed.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from functools import lru_cache

from pyswarm.model.label_settings import resumption_warnings
from pyswarm.model.mistakes import Mistake
from pyswarm.model.specs import ReplicatedJob, ServiceSpec

logger: logging.Logger = logging.getLogger("pyswarm.services")


def log_mistakes(warnings: Iterable[str]) -> None:
    """Log each warning about a likely mistake, unless this process has logged it recently."""
    for warning in warnings:
        if any(phrase in warning for phrase in Mistake):
            _log_once(warning)


def log_resumption(old: ServiceSpec, new: ServiceSpec, changes: Mapping[str, object]) -> None:
    """Log that these keywords have started a job that may have been suspended, unless they say how
    many of its tasks may run."""
    if "max_concurrent" not in changes and not isinstance(changes.get("mode"), ReplicatedJob):
        for warning in resumption_warnings(old, new):
            logger.warning("%s", warning)


@lru_cache(1024)
def _log_once(warning: str) -> None:
    logger.warning("%s", warning)

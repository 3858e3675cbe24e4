"""Issues Python warnings at the application's own line."""

import inspect
import warnings
from types import FrameType

_OWN_MODULES = ("pyswarm.", "functools")  # the latter calls our cached properties


def warn_caller(text: str, category: type[Warning]) -> None:
    """Issue a warning in the frame that has called pyswarm. Without a registry, it is not limited
    to its first occurrence."""
    __tracebackhide__ = True
    frame = inspect.currentframe()
    assert frame is not None
    while frame.f_back and _module_of(frame).startswith(_OWN_MODULES):
        frame = frame.f_back
    warnings.warn_explicit(
        text, category, frame.f_code.co_filename, frame.f_lineno, _module_of(frame)
    )


def _module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", ""))

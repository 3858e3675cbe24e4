"""Issues Python warnings at the application's own line.

Many test suites turn all warnings into errors, so a new warning for an existing call would break
them. Such warnings go through :func:`warn_without_raising`.
"""

from __future__ import annotations

import inspect
import sys
import warnings
from types import FrameType
from typing import Any

Filter = tuple[Any, ...]  # an entry of `warnings.filters`, which begins with its action

_OWN_MODULES = ("pyswarm.", "functools")  # the latter calls our cached properties


def calling_frame() -> FrameType:
    """Return the frame that has called pyswarm."""
    frame = inspect.currentframe()
    assert frame is not None
    while frame.f_back and module_of(frame).startswith(_OWN_MODULES):
        frame = frame.f_back
    return frame


def module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", ""))


def warn_at(frame: FrameType, text: str, category: type[Warning]) -> None:
    """Issue a warning. Without a registry, it is not limited to its first occurrence."""
    __tracebackhide__ = True
    warnings.warn_explicit(
        text, category, frame.f_code.co_filename, frame.f_lineno, module_of(frame)
    )


def warn_without_raising(
    text: str, category: type[Warning], frame: FrameType | None = None
) -> None:
    """Issue a warning that is an error only if a filter names its class. A more general ``error``
    filter shows it instead."""
    __tracebackhide__ = True
    frame = frame or calling_frame()
    try:
        warn_at(frame, text, category)
    except category as warning:
        action, *_ = filter_naming(category, text, module_of(frame)) or ("default",)
        if action == "error":
            raise
        if action != "ignore":
            warnings.showwarning(warning, category, frame.f_code.co_filename, frame.f_lineno)


def filter_naming(category: type[Warning], text: str, module: str) -> Filter | None:
    """Return the first filter that matches a warning, and names its very class."""
    for rule in current_filters():
        _, texts, named, modules, _ = rule
        if (
            named is category
            and (texts is None or texts.match(text))
            and (modules is None or modules.match(module))
        ):
            return rule
    return None


def current_filters() -> list[Filter]:
    if getattr(sys.flags, "context_aware_warnings", False):  # the default of free-threaded builds
        from pyswarm._io.ioutil import internals  # slow to import

        if internals.is_available(internals.WARNING_FILTERS):
            return internals.context_warning_filters()
    return list(warnings.filters)

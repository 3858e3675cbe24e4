"""Removes the frames that only carry a call between threads and event loops from tracebacks.

An error such as ``NotFound`` is an answer to the application, so its reader wants to see the
application's frames. Any other exception may be a bug in pyswarm, and keeps the frames that led to
it. In Python's development mode (``-X dev``), nothing is removed.
"""

import sys
from types import TracebackType

from pyswarm.errors import Internal, SwarmError

# An application's own module may have another standard name, such as `sched` or `profile`.
_STANDARD_MODULES = {"asyncio", "concurrent", "contextlib", "functools", "threading"}
_LIBRARIES = _STANDARD_MODULES | {"pyswarm", "trio", "outcome", "attr", "msgpack"}


def _is_application(entry: TracebackType) -> bool:
    return str(entry.tb_frame.f_globals.get("__name__")).partition(".")[0] not in _LIBRARIES


def shorten_traceback(error: BaseException) -> None:
    """Keep only the application's frames and the raising frame of an ordinary error, and of the
    ordinary errors that caused it. Follow this with a bare ``raise``, which adds no frame."""
    if sys.flags.dev_mode:
        return
    seen: set[int] = set()
    link: BaseException | None = error
    while isinstance(link, SwarmError) and link.code != Internal.code and id(link) not in seen:
        seen.add(id(link))
        entry = link.__traceback__ = _next_kept(link.__traceback__)
        while entry is not None:
            entry.tb_next = _next_kept(entry.tb_next)
            entry = entry.tb_next
        link = link.__cause__ or link.__context__


def _next_kept(entry: TracebackType | None) -> TracebackType | None:
    while entry is not None and entry.tb_next is not None and not _is_application(entry):
        entry = entry.tb_next
    return entry


def callback_traceback(error: BaseException) -> TracebackType | None:
    """Return the traceback from the application's callback on, or all of it if there is none."""
    entry = _next_kept(error.__traceback__)
    if entry is None or not _is_application(entry) or sys.flags.dev_mode:
        return error.__traceback__
    return entry

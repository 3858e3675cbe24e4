"""Fails a test in virtual time when its code does something that is not reproducible from a seed.

Raising an exception is not enough, because a controller or a task would record it and try again.
Each error is therefore also reported to the owner of the virtual clock, which fails the test.

Sockets and subprocesses are noticed through Python's audit events, which both blocking and
asynchronous libraries trigger. A primitive of the wrong event loop is recognized by the exception
that it raises.
"""

import linecache
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from typing import Any

from pyswarm.errors import Unimplemented

SOCKET, SUBPROCESS = "a real socket", "a subprocess"

_AUDIT_EVENTS = {
    **dict.fromkeys(("socket.bind", "socket.connect", "socket.sendto"), SOCKET),
    **dict.fromkeys(("socket.getaddrinfo", "socket.gethostbyname"), SOCKET),
    **dict.fromkeys(("subprocess.Popen", "os.system", "os.posix_spawn", "os.fork"), SUBPROCESS),
}

_USE_ASYNCIO = (
    'run asyncio code with swarm_faults(loop="asyncio"), or with '
    "asyncio.Runner(loop_factory=VirtualEventLoop)"
)
_USE_TRIO = 'use asyncio\'s equivalent, or run the test with swarm_faults(loop="trio") or trio.run'
_UNDER_TRIO = ("needs asyncio, but this test runs under trio", _USE_ASYNCIO)
_UNDER_ASYNCIO = ("needs trio, but this test runs under asyncio", _USE_TRIO)
_OTHER_LOOP = (
    "belongs to another event loop",
    "create it inside the test, because each run has an event loop of its own",
)

_WRONG_LOOP_MESSAGES = {
    "no running event loop": _UNDER_TRIO,
    "There is no current event loop": _UNDER_TRIO,
    "'NoneType' object has no attribute 'create_future'": _UNDER_TRIO,
    "trio.run received unrecognized yield message": _UNDER_TRIO,
    "must be called from async context": _UNDER_ASYNCIO,
    "Task got bad yield": _UNDER_ASYNCIO,
    "is bound to a different event loop": _OTHER_LOOP,
    "attached to a different loop": _OTHER_LOOP,
}
"""Neither library has an exception class for these mistakes."""

_Report = Callable[[Exception], object]


class _ThisThread(threading.local):
    report: _Report | None = None


_thread = _ThisThread()
_inherited: ContextVar[list[_Report]] = ContextVar("pyswarm virtual time")
"""Passes the report function to trio's worker threads. The list is emptied at the end of the block,
because contexts may outlive it."""


@contextmanager
def deterministic(report: _Report) -> Iterator[None]:
    """Refuse real I/O in this thread and its worker threads, and pass each error to ``report``."""
    _install_audit_hook()
    previous, _thread.report = _thread.report, report
    _inherited.set(reports := [report])
    try:
        yield
    finally:
        _thread.report = previous
        reports.clear()


def is_deterministic() -> bool:
    """Return whether this thread is inside :func:`deterministic`."""
    return _thread.report is not None


def _current_report() -> _Report | None:
    return _thread.report or next(iter(_inherited.get(())), None)


def refuse_real_io(kind: str, operation: str) -> Unimplemented:
    """Report that ``operation`` uses a ``SOCKET`` or a ``SUBPROCESS``, and return the error."""
    error = Unimplemented(
        f"{operation} uses {kind}, which works in real time and cannot be repeated for a seed",
        hint="replace it with a fake in this test, or run the test in real time",
    )
    if (report := _current_report()) is not None:
        report(error)
    return error


@cache
def _install_audit_hook() -> None:
    """Python cannot remove the hook again, so only a process that uses virtual time gets it."""

    def audit(event: str, arguments: tuple[Any, ...]) -> None:
        if event in _AUDIT_EVENTS and _current_report() is not None and not _is_exempt():
            # The other arguments may hold secrets, such as a command line or an environment.
            target = {"socket.connect": 1, "socket.bind": 1, "subprocess.Popen": 0}.get(event)
            arguments_text = "" if target is None else f"({arguments[target]!r})"
            raise refuse_real_io(_AUDIT_EVENTS[event], event + arguments_text)

    sys.addaudithook(audit)


def _is_exempt() -> bool:
    """Return whether the caller is not the application: a node's data plane asks the kernel for
    free ports in virtual time too, and some libraries probe the system when they are imported."""
    for frame, _ in traceback.walk_stack(sys._getframe()):
        module, function = frame.f_globals.get("__name__", ""), frame.f_code.co_qualname
        is_import = frame.f_code.co_filename.startswith("<frozen importlib")
        if is_import or module.startswith("pyswarm._io.dataplane."):
            return True
        # On Windows, each event loop's socket pair uses TCP, and `platform.system` runs a program.
        if module == "platform" or (module == "socket" and function.endswith("socketpair")):
            return True
        if function.endswith(".run_forever") or (module.startswith("trio.") and function == "run"):
            break  # the whole loop may run during an import
    return False


def report_wrong_loop(error: BaseException) -> None:
    """In virtual time, end the test if a primitive of another event loop has caused ``error``."""
    if (report := _current_report()) is None:
        return
    for cause in _with_causes(error, set()):
        if type(cause) not in (RuntimeError, TypeError, AttributeError, DeprecationWarning):
            continue
        for message, (problem, hint) in _WRONG_LOOP_MESSAGES.items():
            if message in str(cause):
                failure = Unimplemented(f"{_describe_primitive(cause)} {problem}", hint=hint)
                failure.__cause__ = cause
                report(failure)
                return


def _with_causes(error: BaseException | None, seen: set[int]) -> Iterator[BaseException]:
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        if isinstance(error, BaseExceptionGroup):
            for member in error.exceptions:
                yield from _with_causes(member, seen)
        error = error.__cause__


def _describe_primitive(error: BaseException) -> str:
    """Return the function of asyncio or trio that the application called last, and from where."""
    name, source, location = None, "", ""
    for frame, line in traceback.walk_tb(error.__traceback__):
        package = frame.f_globals.get("__name__", "").partition(".")[0]
        if package in ("asyncio", "trio"):
            name = name or f"{package}.{frame.f_code.co_qualname}"
        elif package in ("pyswarm", "outcome"):
            name, source, location = None, "", ""
        else:
            path = frame.f_code.co_filename
            name, location = None, f" at {path}:{line}"
            source = linecache.getline(path, line).strip()
    # Awaiting a future, such as that of asyncio.gather, leaves no frame of its own.
    return (name or (f"`{source}`" if source else "an awaited object")) + location

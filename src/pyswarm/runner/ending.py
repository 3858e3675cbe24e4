"""Ends a call like any program, but without waiting for the threads and processes that it left.

Python first joins threads, then runs exit handlers, and then destroys objects, which closes files.
"""

from __future__ import annotations

import _thread
import atexit
import gc
import io
import os
import sys
import time
from collections.abc import Callable
from contextlib import suppress

JOIN_S = 0.1  # enough for idle thread pools to end

HANDLERS_S, FLUSH_S = 5.0, 1.0
"""Exit handlers and flushes have time limits, because they can wait for a thread forever."""

_timer_threads: set[int] = set()


def abandon_background_work() -> None:
    """Keep the exit that follows from waiting for threads and child processes."""
    _call_later(HANDLERS_S, flush_files, os.getpid())
    _call_later(HANDLERS_S + FLUSH_S, os._exit, 0)
    if multiprocessing := sys.modules.get("multiprocessing.process"):
        for child in multiprocessing.active_children():
            if not child.daemon:
                child.kill()
    if _has_threads():
        import signal

        # An exception ends the wait for threads, as after Ctrl-C. The two handlers run before the
        # function's own, which are therefore not interrupted.
        atexit.register(signal.signal, signal.SIGALRM, signal.SIG_IGN)
        atexit.register(signal.setitimer, signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, lambda *_: sys.exit(0))
        signal.setitimer(signal.ITIMER_REAL, JOIN_S, JOIN_S)


def flush_files(pid: int) -> None:
    """Flush all open files of the process ``pid``. This must be its last exit handler.

    Python itself misses the files that a running thread or a reference cycle holds.
    """
    if os.getpid() != pid:
        return
    if logging := sys.modules.get("logging"):
        with suppress(AttributeError):  # a shipped module has this name
            logging.shutdown()
    objects = gc.get_objects()
    buffered = (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom)
    flushes = [file.flush for file in objects if issubclass(type(file), buffered)]
    compressed = ("GzipFile", "BZ2File", "LZMAFile", "ZstdFile")
    closes = [file.close for file in objects if type(file).__name__ in compressed]
    # A compressed file is complete only when it is closed, and lies between two buffers.
    for step in (*flushes, *closes, *flushes):
        with suppress(OSError, ValueError):  # it is already closed, or its reader has gone
            step()
    if _has_threads():
        os._exit(0)  # Python would abort if one of them held the lock of stderr


def _call_later(delay_s: float, function: Callable[[int], object], argument: int) -> None:
    """Call a function in a daemon thread. Importing ``threading`` would slow down every call."""

    def run() -> None:
        started.release()
        time.sleep(delay_s)
        function(argument)

    started = _thread.allocate_lock()
    started.acquire()
    with suppress(RuntimeError):  # the task's limits allow no further thread
        _timer_threads.add(_thread.start_new_thread(run, ()))
        started.acquire()  # the thread must start before the interpreter exits


def _has_threads() -> bool:
    return len(sys._current_frames().keys() - _timer_threads) > 1

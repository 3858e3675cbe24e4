"""The progress of ``pyswarm restore`` and ``pyswarm backups``, in lines that suit a log."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

from pyswarm._api.sdk.backends.local.restoring import SILENT, Progress
from pyswarm.cli.output import print_line, wants_json

REPEAT_EVERY_S = 2.0


class _Printer(Progress):
    """Prints the beginning of each activity, and the first retry, on standard error."""

    def __init__(self) -> None:
        self._began = time.monotonic()
        self._line, self._retry_line = "Reading the backup", ""
        self._announced: set[str] = set()

    def advance(self, activity: str, done: int = 0, total: int = 0, unit: str = "") -> None:
        amount = f"{done} of {total}" if total else str(done)
        self._line = f"{activity}: {amount} {unit}" if unit else activity
        self._announce(activity)

    def retry(self, cause: str) -> None:
        self._retry_line = cause and f"Retrying, because {cause}"
        if cause:
            self._announce("Retrying")

    def _announce(self, activity: str) -> None:
        if activity not in self._announced:
            self._announced.add(activity)
            self._print()

    def repeat_until(self, end: threading.Event) -> None:
        while not end.wait(REPEAT_EVERY_S):
            self._print()

    def _print(self) -> None:
        seconds = time.monotonic() - self._began
        print_line(f"[{seconds:.0f} s] {self._retry_line or self._line}", err=True)


@contextmanager
def printed_progress() -> Iterator[Progress]:
    """Print the progress until the block ends, unless the command prints JSON. A thread repeats the
    present state, because a silent store or the rebuilding of a large state reports nothing."""
    if wants_json():
        yield SILENT
        return
    printer, end = _Printer(), threading.Event()
    thread = threading.Thread(target=printer.repeat_until, args=(end,), daemon=True)
    thread.start()
    try:
        yield printer
    finally:
        end.set()
        thread.join()

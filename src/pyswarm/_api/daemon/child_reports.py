"""Collects the log records and measurements of a node's process for the application."""

from __future__ import annotations

import io
import logging
import sys
from collections import deque
from collections.abc import Mapping
from typing import Any

from pyswarm._api.sdk.backends.child.methods import Report
from pyswarm.model.rules.limits import truncated

REPORTS_MAX = 20_000  # the queue's limit, for a busy application; the oldest reports are dropped
TEXT_CHARACTERS_MAX = 8_000  # the longest message, traceback or field
BATCH_CHARACTERS = 32_000
"""A batch ends beyond this size. It then fits into the socket's buffer, so that a paused
application does not lose its connection."""

_RECORD_FIELDS = (
    *("name", "levelno", "levelname", "pathname", "filename", "module", "lineno", "funcName"),
    *("created", "msecs", "process", "threadName", "event", "node", "fields"),
)


class Reports(logging.Handler):
    """A log handler and an observer that queue what they get. Any thread may add to the queue."""

    def __init__(self) -> None:
        super().__init__()
        self._queue: deque[Report] = deque(maxlen=REPORTS_MAX)
        self._dropped = 0

    def install(self, level: int) -> None:
        """Receive this process's log records, warnings and printed lines from now on."""
        logging.getLogger().addHandler(self)
        self.show(level)
        logging.captureWarnings(True)
        output = logging.getLogger("pyswarm.output")
        sys.stdout, sys.stderr = (
            _LoggingStream(output, logging.INFO),
            _LoggingStream(output, logging.WARNING),
        )

    def show(self, level: int) -> None:
        """Set the log level to ``level``, but never above INFO, which other clients may need."""
        root = logging.getLogger()
        if root.level != (wanted := min(level, logging.INFO)):
            root.setLevel(wanted)

    def emit(self, record: logging.LogRecord) -> None:
        try:
            fields = {key: vars(record)[key] for key in _RECORD_FIELDS if key in vars(record)}
            fields["msg"] = record.getMessage()
            if record.exc_info:
                text = logging.Formatter().formatException(record.exc_info)
                # Keep the end of the traceback, which names the exception.
                fields["exc_text"] = text[-TEXT_CHARACTERS_MAX:]
            self._add("log", fields)
        except Exception:
            self.handleError(record)

    def event(self, name: str, fields: Mapping[str, object]) -> None:
        self._add("event", name, fields)

    def count(self, name: str, value: float = 1.0) -> None:
        self._add("count", name, value)

    def observe(self, name: str, value: float) -> None:
        self._add("observe", name, value)

    def _add(self, kind: str, *arguments: object) -> None:
        self._dropped += len(self._queue) == REPORTS_MAX
        self._queue.append((kind, tuple(map(_plain, arguments))))

    @property
    def is_empty(self) -> bool:
        """Whether the queue is empty."""
        return not self._queue

    def take(self) -> list[Report]:
        """Remove and return the oldest reports."""
        batch, size = [], 0
        while self._queue and size < BATCH_CHARACTERS:
            batch.append(report := self._queue.popleft())
            size += len(repr(report))
        if self._dropped and not self._queue:
            dropped, self._dropped = self._dropped, 0
            logging.getLogger("pyswarm.node").warning(
                "%d log records and measurements were dropped: no client took them in time", dropped
            )
        return batch


def _plain(value: Any) -> Any:
    """Return a value in the types of the control protocol; values of other types become strings."""
    if value is None or type(value) in (bool, float) or (type(value) is int and abs(value) < 2**63):
        return value
    if isinstance(value, Mapping):
        return {_plain(str(key)): _plain(content) for key, content in value.items()}
    if isinstance(value, list | tuple):
        return [_plain(item) for item in value]
    return truncated(str(value), TEXT_CHARACTERS_MAX)


class _LoggingStream(io.TextIOBase):
    """A text file that logs each line."""

    def __init__(self, logger: logging.Logger, level: int) -> None:
        self._logger = logger
        self._level = level
        self._pending = ""

    def write(self, text: str) -> int:
        *lines, pending = (self._pending + text).split("\n")
        self._pending = pending[:TEXT_CHARACTERS_MAX]
        for line in lines:
            self._logger.log(self._level, "%s", line)
        return len(text)

"""Notes that are appended to a task's status message: ``starting: waits for its health check``.

The part before the colon is the *step*, which is the message that Docker would report. Docker's
clients get only the step. The *note* tells people what keeps the task from running, or what led to
its failure. Both are stored as one string.
"""

from __future__ import annotations

STEPS_WITH_NOTES = ("starting", "started", "finished")  # the steps that can have a note


def with_note(message: str, note: str) -> str:
    """Return a message with its note replaced by ``note``. An empty ``note`` removes it."""
    step = split_note(message)[0]
    return f"{step}: {note}" if note else step


def split_note(message: str) -> tuple[str, str]:
    """Return the step and the note of a message."""
    step, colon, note = message.partition(": ")
    return (step, note) if colon and step in STEPS_WITH_NOTES else (message, "")

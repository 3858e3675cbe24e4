"""Turns the name of a task's stop signal into a number."""

import re
import signal
import sys

from pyswarm.errors import TaskRejected

_REAL_TIME = re.compile(r"RTMIN\+(\d+)|RTMAX-(\d+)")


def stop_signal(name: str) -> int:
    """Return the signal's number, by name or number; the default is SIGTERM."""
    text = name.upper().removeprefix("SIG") or "TERM"
    if text.isdecimal():
        number = int(text)
    elif sys.platform != "darwin" and (match := _REAL_TIME.fullmatch(text)):
        up, down = match.groups()
        number = signal.SIGRTMIN + int(up) if up else signal.SIGRTMAX - int(down)
    else:
        number = getattr(signal, f"SIG{text}", 0) if text.isalnum() else 0
    if not 0 < number < signal.NSIG:
        raise TaskRejected(f"invalid signal: {name}")
    return int(number)

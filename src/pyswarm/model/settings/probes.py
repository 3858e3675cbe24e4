"""Health checks that the node performs over the network, with no program in the task's image.

Their ``test`` is ``("TCP", port)`` or ``("HTTP", port, path)``. The port is the task's target port.
"""

from __future__ import annotations

import re

from pyswarm.errors import InvalidArgument, shown
from pyswarm.model.specs import Healthcheck, ServiceSpec, TaskSpec

FORMS = ("TCP", "HTTP")

_READY = re.compile(r"(tcp|http):(\d+)(/.*)?", re.IGNORECASE)
_PORT = re.compile(r"[1-9][0-9]{0,4}")
_PATH = re.compile(r"/[!-~]*")


def is_probe(check: Healthcheck | None) -> bool:
    """Return whether a health check is a TCP or HTTP probe."""
    return check is not None and bool(check.test) and check.test[0] in FORMS


def has_health_check(task: TaskSpec) -> bool:
    """Return whether the spec has a probe or a check's command. An image may have its own."""
    check = task.container.healthcheck if task.container is not None else None
    return check is not None and bool(check.test) and check.test[0] in (*FORMS, "CMD", "CMD-SHELL")


def has_probe(spec: object) -> bool:
    """Return whether ``spec`` is the spec of a service with a TCP or HTTP probe."""
    container = spec.task.container if isinstance(spec, ServiceSpec) else None
    return container is not None and is_probe(container.healthcheck)


def check_probe(check: Healthcheck) -> None:
    """Raise ``InvalidArgument`` for a probe with an invalid port or path."""
    form, *words = check.test
    if (
        len(words) != (2 if form == "HTTP" else 1)
        or not (_PORT.fullmatch(words[0]) and int(words[0]) < 2**16)
        or not all(map(_PATH.fullmatch, words[1:]))
    ):
        raise InvalidArgument(
            f"invalid probe {shown(check.test)}: expected TCP and a port, or HTTP, a port and a "
            "URL-encoded path"
        )


def parse_ready(text: object) -> Healthcheck:
    """Return the health check for ``tcp:PORT`` or ``http:PORT[/PATH]``. It notices at once when a
    task starts to listen, and gives it five minutes to do so."""
    match = _READY.fullmatch(text.strip()) if isinstance(text, str) else None
    if match is None:
        raise InvalidArgument(f'ready must be "tcp:PORT" or "http:PORT/PATH", not {shown(text)}')
    form, port, path = match[1].upper(), match[2], match[3]
    test = (form, port, path or "/") if form == "HTTP" or path else (form, port)
    check = Healthcheck(test, interval=10.0, timeout=5.0, start_period=300.0, start_interval=0.1)
    check_probe(check)
    return check

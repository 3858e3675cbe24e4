"""Reports on standard error what a command is waiting for, once it has waited a few seconds.

Every connection to a swarm has a :class:`WaitNotices`. By default the command waits for an answer.
A command that waits for something else names it with :func:`waiting_for`.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

import click

from pyswarm.cli.output import print_json, print_line, wants_json
from pyswarm.errors import SwarmError

if TYPE_CHECKING:
    from pyswarm import Status
    from pyswarm.blocking import Cluster

NOTICE_S = 3.0
NOTICES = "pyswarm.notices"
"""The key in ``Context.meta`` of the command's notices."""


def lacks_leader(status: Status) -> bool:
    """Return whether this is the status of a manager that knows of no leader."""
    return bool(status.managers) and not any(manager.is_leader for manager in status.managers)


class WaitNotices:
    """Prints each reason for waiting once, from a thread of its own."""

    def __init__(self, subject: str) -> None:
        self.subject = subject
        """What the command waits for. It is empty while the command prints its own progress."""
        self.cluster: Cluster | None = None
        self.needs_leader = True
        self._as_json = wants_json()
        self._is_done = threading.Event()
        self._printed: set[str] = set()

    @contextmanager
    def running(self) -> Iterator[WaitNotices]:
        """Watch the command for the duration of the block."""
        if (ctx := click.get_current_context(silent=True)) is not None:
            ctx.meta[NOTICES] = self
        threading.Thread(target=self._watch, daemon=True).start()
        try:
            yield self
        finally:
            self._is_done.set()

    def _watch(self) -> None:
        while not self._is_done.wait(NOTICE_S):
            # This comes first, because a daemon that hangs does not answer the question below.
            self._print(self.subject)
            cluster = self.cluster if self.needs_leader else None
            with suppress(SwarmError):
                if cluster is not None and lacks_leader(cluster.status()):
                    self._print("a leader: the swarm needs a majority of its managers")

    def _print(self, subject: str) -> None:
        if not subject or subject in self._printed or self._is_done.is_set():
            return
        self._printed.add(subject)
        if self._as_json:
            print_json({"warning": f"waiting for {subject}"}, err=True)
        else:
            print_line(f"Waiting for {subject}.", err=True)


def waiting_for(subject: str, *, needs_leader: bool = True) -> None:
    """Set what the running command waits for from now on. An empty string turns the notices off,
    for a command that prints its own progress."""
    ctx = click.get_current_context(silent=True)
    if ctx is not None and NOTICES in ctx.meta:
        notices = ctx.meta[NOTICES]
        notices.subject, notices.needs_leader = subject, needs_leader

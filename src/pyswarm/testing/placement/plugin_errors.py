"""Fails a placement test whose strategy has raised an exception.

A swarm ranks such a node last and carries on. In a test, that would make the order of the nodes
decide the result.
"""

from __future__ import annotations

from pyswarm._core.node.preview import Action, Preview
from pyswarm._io.ioutil.observe import log_event
from pyswarm.errors import exception_text
from pyswarm.scheduler import Scheduler


class CheckedPreview(Preview):
    """A preview that calls :func:`raise_plugin_errors` after each turn."""

    def turn(self, action: Action | None = None) -> None:
        super().turn(action)
        raise_plugin_errors(self.scheduler)


def raise_plugin_errors(scheduler: Scheduler) -> None:
    """Raise an exception of the strategy, or a failed assertion of a filter. A filter's other
    exceptions reject their nodes, which tests may rely on, so they are only logged."""
    __tracebackhide__ = True
    errors = scheduler._plugin_errors
    for key, error in list(errors.items()):
        kind, name, _ = key
        if kind == "strategy" or isinstance(error, AssertionError):
            note = f"The {kind} {name} raised this while the test placed its tasks."
            if note not in getattr(error, "__notes__", ()):
                error.add_note(note)
            raise error
        del errors[key]
        fields = {"plugin": f"{kind}:{name}", "error": exception_text(error), "exc": error}
        log_event("fleet", "plugin.failed", "warning", fields)

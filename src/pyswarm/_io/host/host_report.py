"""The result of checking what a node has set up on its host."""

from __future__ import annotations

import attrs


@attrs.define
class HostReport:
    """What one round of :mod:`pyswarm._runtime.host_check` has found."""

    repaired: list[str] = attrs.field(factory=list)
    """The names of the things that have been set up again."""
    problems: list[str] = attrs.field(factory=list)
    """The faults that only an administrator can remove."""
    blocked: str = ""
    """The description of a firewall that would drop a task's connections, until one has tried."""

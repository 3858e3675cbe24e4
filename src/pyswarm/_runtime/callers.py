"""Tracks on whose behalf a request is made, so that the log can record its caller.

A server sets :data:`client` in the task that serves a connection. Every request made for that
connection inherits it, however many layers lie in between.
"""

from contextvars import ContextVar
from functools import lru_cache

import attrs

from pyswarm._base.machine import Caller
from pyswarm._core.node import NodeMachine
from pyswarm.model.encoding.formats import FORMAT
from pyswarm.model.rules.limits import truncated

NAME_CHARACTERS_MAX = 255  # the longest host name; the log stores it with every request

THIS_PROGRAM = Caller(via="python")

client: ContextVar[Caller] = ContextVar("client", default=THIS_PROGRAM)
client_format: ContextVar[int] = ContextVar("client format", default=FORMAT)
"""The format of the client's release. It never sees the fields of later formats."""


def current_caller(machine: NodeMachine) -> Caller:
    """Return the caller of a request that the current task makes on this node."""
    return _on_node(client.get(), machine.node_id, machine.config.description.hostname)


@lru_cache(maxsize=64)  # most requests come from a few callers
def _on_node(caller: Caller, node_id: str, name: str) -> Caller:
    # Both names come from the operating system, so they may not be valid Unicode.
    name, user = (truncated(text, NAME_CHARACTERS_MAX) for text in (name, caller.user))
    return attrs.evolve(caller, node_id=node_id, node_name=name, user=user)

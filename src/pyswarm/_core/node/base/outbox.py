"""The outbox, which collects the effects of a node's parts in order."""

from typing import Any

from pyswarm._base.machine import Effect
from pyswarm._core.node.base.effects import Observed, Reply, SendTo
from pyswarm.errors import SwarmError
from pyswarm.model.rules.limits import Limit
from pyswarm.model.session import Assignments

TASKS_PER_STEP = 256
"""If the leader assigns more tasks than this to its own node, its agent gets them in a separate
step."""


class Outbox:
    """The effects of the step in progress. Messages to the node itself are kept in ``to_self``."""

    def __init__(self, node_id: str) -> None:
        self.node_id = node_id
        self.effects: list[Effect] = []
        self.to_self: list[Any] = []

    def add(self, effect: Effect) -> None:
        """Add an effect of any kind."""
        self.effects.append(effect)

    def send(self, node_id: str, addr: str, message: Any) -> None:
        """Send a message to a node, which may be this node."""
        if node_id == self.node_id:
            self.to_self.append(message)
        else:
            self.effects.append(SendTo(node_id, addr, message))

    def reply(self, token: int, value: Any = None, error: SwarmError | None = None) -> None:
        """Answer a local caller."""
        self.effects.append(Reply(token, value, error))

    def observe(self, event: str, level: str = "info", **fields: Any) -> None:
        """Report an event for logs and metrics."""
        self.effects.append(Observed(event, fields, level))

    def reached(self, limit: Limit) -> None:
        """Report that a limit has acted."""
        limit.reached(lambda event, level, fields: self.observe(event, level, **fields))

    def has_many_own_tasks(self) -> bool:
        """Return whether a message to this node assigns it too many tasks for the current step."""
        return any(
            isinstance(message, Assignments) and len(message.tasks) > TASKS_PER_STEP
            for message in self.to_self
        )

    def take(self) -> list[Effect]:
        """Return all effects so far, and empty the outbox."""
        effects, self.effects = self.effects, []
        return effects

"""Why an assertion has no proof, in the words of its failure."""

from __future__ import annotations

from typing import NamedTuple


class Doubt(NamedTuple):
    """The services that lack a proof, and one of the causes below."""

    services: list[str]
    cause: str


ROOM = (
    "Other tasks may take the room that is needed. To allow a proof, use a higher priority than "
    "theirs, keep them away with a taint, or add room."
)
ADDRESSES = (
    "The network {} may run out of addresses, since lost tasks keep theirs for a day. To allow a "
    "proof, give it a larger subnet."
)
TASK_FILTER = (
    "A custom filter reads other tasks, which a proof cannot follow as it can a constraint such as "
    "`services!=db`."
)
UNKNOWN_NODE = (
    "A sticky slot, a user of a local volume or a global task is bound to a node that depends on "
    "timing. To allow a proof, create that service with the fleet, before any change."
)
NO_RESTART = "The restart policy does not replace a task that is lost or stopped."
BUDGET = "The disruption budget may be used up, or allows no task to stop."
TOO_MANY_CASES = "There are too many cases to prove them all. Test fewer losses at once."
EVENNESS = "The tasks find room, but the number on each node depends on the order of events."
MIGRATION = "Whether a migration finds room, and so ends, may depend on timing."
EXISTING = "No proof covers how this change affects the tasks that were passed as `existing`."
GLOBAL_NEIGHBOURS = "No proof covers a global service with a constraint on other services."
LOWERED_LIMIT = "No proof covers a service that has more tasks on a node than its limit allows."
ORDERED = "No proof covers an update that waits for another service."
OTHER_RULES = "No proof covers an update of a mode, a policy, a limit or a constraint on services."
OVERLAP = "No proof covers runs of a job that overlap."
STAYS = "No proof covers tasks that stay on a drained node, or that exceed their replicas."
UNFINISHED = "No proof covers a fleet with an update that does not complete."

"""Enums for states and choices, with the transitions that are allowed.

``TaskState`` only moves forward. Its numbers matter because managers, agents and users compare them
with ``<`` and ``>``; the gaps leave room for new states. The names are Docker Swarm's.
"""

from __future__ import annotations

from enum import Enum, IntEnum


class Grade(IntEnum):
    """A choice that is stored as a number, and written as its name."""

    def __str__(self) -> str:
        return self.name.lower()


class Choice(Enum):
    """A choice that is stored and written as a string."""

    def __str__(self) -> str:
        return str(self.value)


class TaskState(Grade):
    """The observed state of a task (``state``), or the one it should reach (``desired_state``)."""

    NEW = 0
    PENDING = 64
    ASSIGNED = 192
    ACCEPTED = 256
    PREPARING = 320
    READY = 384
    STARTING = 448
    RUNNING = 512
    COMPLETE = 576
    SHUTDOWN = 640
    FAILED = 704
    REJECTED = 768
    REMOVE = 800
    ORPHANED = 832


DESIRED_STATES = (
    TaskState.READY,
    TaskState.RUNNING,
    TaskState.COMPLETE,
    TaskState.SHUTDOWN,
    TaskState.REMOVE,
)
"""The values that a desired state can have. Like the observed state, it only moves forward."""


class Role(Grade):
    """The role of a node. A manager is a worker too."""

    WORKER = 0
    MANAGER = 1

    @property
    def organizational_unit(self) -> str:
        """The OU in the certificate of a node with this role."""
        return f"swarm-{self}"


class Membership(Grade):
    """Whether a node was accepted into the swarm."""

    PENDING = 0
    ACCEPTED = 1


class Availability(Grade):
    """Whether a node takes new tasks (active), only keeps its own (pause), or neither (drain)."""

    ACTIVE = 0
    PAUSE = 1
    DRAIN = 2


class NodeState(Grade):
    """The state of a node, by its heartbeats."""

    UNKNOWN = 0
    DOWN = 1
    READY = 2
    DISCONNECTED = 3


class Reachability(Grade):
    """Whether the leader can reach a manager; added to answers, never stored."""

    UNKNOWN = 0
    UNREACHABLE = 1
    REACHABLE = 2


class RestartCondition(Choice):
    """The kind of end after which a task is restarted."""

    NONE = "none"
    ON_FAILURE = "on-failure"
    ANY = "any"


class FailureAction(Choice):
    """The reaction of an update to too many failed tasks."""

    PAUSE = "pause"
    CONTINUE = "continue"
    ROLLBACK = "rollback"


class UpdateOrder(Choice):
    """Whether an update stops the old task of a slot first, or starts the new one first."""

    STOP_FIRST = "stop-first"
    START_FIRST = "start-first"


class UpdateState(Choice):
    """The state of a rolling update or rollback."""

    UPDATING = "updating"
    PAUSED = "paused"
    COMPLETED = "completed"
    ROLLBACK_STARTED = "rollback_started"
    ROLLBACK_PAUSED = "rollback_paused"
    ROLLBACK_COMPLETED = "rollback_completed"

    @property
    def is_under_way(self) -> bool:
        """Whether tasks are being replaced."""
        return self in (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED)

    @property
    def is_paused(self) -> bool:
        """Whether it waits for somebody to resume it."""
        return self in (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED)

    @property
    def has_ended(self) -> bool:
        """Whether it is done."""
        return self in (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)


UPDATE_TRANSITIONS: dict[UpdateState | None, tuple[UpdateState, ...]] = {
    None: (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED),
    UpdateState.UPDATING: (UpdateState.PAUSED, UpdateState.COMPLETED, UpdateState.ROLLBACK_STARTED),
    UpdateState.ROLLBACK_STARTED: (UpdateState.ROLLBACK_COMPLETED, UpdateState.ROLLBACK_PAUSED),
    UpdateState.PAUSED: (UpdateState.UPDATING,),
    UpdateState.COMPLETED: (),
    UpdateState.ROLLBACK_PAUSED: (UpdateState.ROLLBACK_STARTED,),
    UpdateState.ROLLBACK_COMPLETED: (),
}
"""The transitions within an update. A paused one continues when somebody resumes it. A new update
of the service starts again at None, and a rollback, automatic or manual, at ROLLBACK_STARTED."""


class EndpointMode(Choice):
    """The addresses behind a service's name: one virtual IP, or those of all its tasks."""

    VIP = "vip"
    DNSRR = "dnsrr"


class PublishMode(Choice):
    """Whether a published port is open on every node, or only where a task runs."""

    INGRESS = "ingress"
    HOST = "host"


class Protocol(Choice):
    """The transport protocol of a port."""

    TCP = "tcp"
    UDP = "udp"
    SCTP = "sctp"


class MountType(Choice):
    """The kind of a mount."""

    BIND = "bind"
    VOLUME = "volume"
    TMPFS = "tmpfs"
    NPIPE = "npipe"
    CLUSTER = "cluster"
    IMAGE = "image"


class TaskOrigin(Grade):
    """Why a task was created. Restarts and failures of an update are counted by it."""

    CREATED = 0
    RESTARTED = 1
    UPDATED = 2


UNKNOWN_WORDS: dict[type[Enum], str] = {
    RestartCondition: "invalid RestartCondition: %q",
    FailureAction: "unrecognized update failure action %s",
    UpdateOrder: "unrecognized update order %s",
    EndpointMode: "invalid resolution mode: %q",
    MountType: "invalid MountType: %q",
    Role: "invalid Role: %q",
    Availability: "invalid Availability: %q",
}
"""Docker's error for a word that an enum does not have (``%q``: quoted, ``%s``: as it is)."""

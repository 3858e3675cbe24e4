"""Enums for states and choices, with the transitions that are allowed.

``TaskState`` only moves forward. Its numbers matter because managers, agents and users compare them
with ``<`` and ``>``; the gaps leave space for new states. The names are Docker Swarm's.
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
    """The observed state of a task (``state``), or the state that it should reach
    (``desired_state``)."""

    NEW = 0
    """The task has been created."""
    PENDING = 64
    """It has its addresses, and waits for a node."""
    ASSIGNED = 192
    """The scheduler has chosen its node."""
    ACCEPTED = 256
    """The node has received it."""
    PREPARING = 320
    """The node is preparing it, for example by pulling its image."""
    READY = 384
    """It is prepared, and can start."""
    STARTING = 448
    """It is starting, or waits for its first successful health check."""
    RUNNING = 512
    """It runs, and is healthy if it has a health check."""
    COMPLETE = 576
    """It ended by itself with exit code 0."""
    SHUTDOWN = 640
    """The swarm stopped it."""
    FAILED = 704
    """It ended with an error, or became unhealthy."""
    REJECTED = 768
    """The node could not run it."""
    REMOVE = 800
    """As a desired state: stop the task, and then delete it."""
    ORPHANED = 832
    """Its node was down for so long that its resources were freed."""


class Role(Grade):
    """The role of a node."""

    WORKER = 0
    """The node runs tasks."""
    MANAGER = 1
    """The node also holds the swarm's state and serves the API."""

    @property
    def organizational_unit(self) -> str:
        """The OU in the certificate of a node with this role."""
        return f"swarm-{self}"


class Membership(Grade):
    """Whether a node was accepted into the swarm."""

    PENDING = 0
    """The node has not been accepted yet."""
    ACCEPTED = 1
    """The node is a member."""


class Availability(Grade):
    """Whether a node takes tasks."""

    ACTIVE = 0
    """The node takes new tasks."""
    PAUSE = 1
    """It keeps its tasks, but takes no new tasks."""
    DRAIN = 2
    """Its tasks move to other nodes."""


class NodeState(Grade):
    """The state of a node, by its heartbeats."""

    UNKNOWN = 0
    """The leader has not heard from the node yet."""
    DOWN = 1
    """Its heartbeats have stopped, and its tasks are replaced."""
    READY = 2
    """Its heartbeats arrive."""
    DISCONNECTED = 3
    """The node has stopped cleanly, and takes no new tasks."""


class Reachability(Grade):
    """Whether the leader can reach a manager. It is added to replies, and never stored."""

    UNKNOWN = 0
    """There is no information yet."""
    UNREACHABLE = 1
    """The manager does not answer."""
    REACHABLE = 2
    """The manager answers."""


class RestartCondition(Choice):
    """When a task that has ended is replaced."""

    NONE = "none"
    """Never."""
    ON_FAILURE = "on-failure"
    """Unless it completed successfully."""
    ANY = "any"
    """Always."""


class FailureAction(Choice):
    """What an update does when too many of its tasks fail."""

    PAUSE = "pause"
    """It stops replacing tasks."""
    CONTINUE = "continue"
    """It goes on."""
    ROLLBACK = "rollback"
    """It returns the service to its previous spec."""


class UpdateOrder(Choice):
    """The order in which an update replaces a slot's task."""

    STOP_FIRST = "stop-first"
    """The old task stops before the new task starts."""
    START_FIRST = "start-first"
    """The old task stops once the new task runs."""


class SpecVerdict(Choice):
    """What is known about the tasks of a spec."""

    UNKNOWN = "unknown"
    """They have neither failed nor replaced all other tasks."""
    FAILED = "failed"
    """They ended within the monitor period, or found no node."""
    STARTED = "started"
    """They run, but not yet for the monitor period."""
    PROVEN = "proven"
    """They have run for the monitor period, or completed if they belong to a job."""

    @property
    def is_good(self) -> bool:
        """Whether the spec has worked so far."""
        return self in (SpecVerdict.STARTED, SpecVerdict.PROVEN)


class UpdateState(Choice):
    """The state of a rolling update or rollback."""

    UPDATING = "updating"
    """Tasks are being replaced."""
    PAUSED = "paused"
    """The update waits, because tasks failed or it needs approval."""
    COMPLETED = "completed"
    """All tasks have the new spec."""
    ROLLBACK_STARTED = "rollback_started"
    """Tasks are returning to the previous spec."""
    ROLLBACK_PAUSED = "rollback_paused"
    """The rollback stopped because tasks failed."""
    ROLLBACK_COMPLETED = "rollback_completed"
    """All tasks have the previous spec again."""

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
"""The transitions within an update. A paused update continues when somebody resumes it. A new
update of the service starts again at None, and a rollback, automatic or manual, at
ROLLBACK_STARTED."""


class EndpointMode(Choice):
    """What a service's name resolves to."""

    VIP = "vip"
    """One virtual IP, which balances connections over the tasks."""
    DNSRR = "dnsrr"
    """The addresses of all its tasks."""


class PublishMode(Choice):
    """Where a published port is open."""

    INGRESS = "ingress"
    """On every node, through the routing mesh."""
    HOST = "host"
    """Only on the nodes that run a task."""


class Protocol(Choice):
    """The transport protocol of a port."""

    TCP = "tcp"
    """The Transmission Control Protocol."""
    UDP = "udp"
    """The User Datagram Protocol."""
    SCTP = "sctp"
    """The Stream Control Transmission Protocol."""


class MountType(Choice):
    """The kind of a mount."""

    BIND = "bind"
    """A file or directory of the node."""
    VOLUME = "volume"
    """A volume on the node, which outlives its tasks if it has a name."""
    TMPFS = "tmpfs"
    """A directory in memory."""
    NPIPE = "npipe"
    """A Windows named pipe."""
    CLUSTER = "cluster"
    """A CSI cluster volume."""
    IMAGE = "image"
    """The files of an image."""


class TaskOrigin(Grade):
    """Why a task was created."""

    CREATED = 0
    """Its slot is new."""
    RESTARTED = 1
    """It replaces a task that ended."""
    UPDATED = 2
    """It replaces a task with an older spec."""


class EndCause(Choice):
    """Why a task ended, where its state and exit code do not tell whether to repeat it."""

    NONE = ""
    """Nothing more is known."""
    FINAL = "final"
    """The job's function has returned, so repeating the task would repeat its work."""
    INTERRUPTED = "interrupted"
    """The function returned because it was told to stop. It is repeated like a lost task."""
    DRIVER_OUTAGE = "driver-outage"
    """The task could not start, because a secret driver was unavailable."""
    LOST = "lost"
    """The task's node crashed or fell silent, without having announced a stop."""


UNKNOWN_WORDS: dict[type[Enum], str] = {
    RestartCondition: "invalid RestartCondition: {quoted}",
    FailureAction: "unrecognized update failure action {word}",
    UpdateOrder: "unrecognized update order {word}",
    EndpointMode: "invalid resolution mode: {quoted}",
    MountType: "invalid MountType: {quoted}",
    Role: "invalid Role: {quoted}",
    Availability: "invalid Availability: {quoted}",
}
"""Docker's error for a word that an enum does not have."""

"""Every kind of problem that ``cluster.health()`` reports, by its code.

The README beside this file has the checklist for a new one.
"""

from __future__ import annotations

from typing import Literal, NamedTuple

from pyswarm.model.settings.faults import CLONE_ADVICE

SWARM = "the swarm"  # the subject of the problems that concern no single node, service or object


class ProblemKind(NamedTuple):
    """How the problems with one code are treated."""

    severity: Literal["error", "warning"]
    """An error means that something fails, or is about to."""
    remedy: str = ""
    """What to do about it. It is empty if each message has its own."""
    format: int = 0
    """The storage format from which nodes report it. A manager of the previous release shows an
    unknown code as an error, which would stop a rolling upgrade."""
    hidden_as: str = ""
    """What callers with limited rights see instead, if the problem names objects or locks."""
    stops_serving: bool = False
    """Whether a manager that has it cannot answer requests, even if the swarm has a leader."""
    follows_timeout: bool = False
    """Whether a node notices it late, and therefore reports it after half the usual time."""
    is_of_network: bool = False
    """Whether its node also logs each instance as ``network.problem``."""
    is_shown_elsewhere: bool = False
    """Whether the dashboard shows it in the banner, or with its node or service."""


class Finding(NamedTuple):
    """A problem before it has a severity and a remedy."""

    code: str
    text: str
    subject: str = ""


_LOST_NODE = "restart it, or remove it if it is gone for good"
_NO_SPACE = "free some space, or repair the disk"
_WORK = "a singleton, partition or controller"

KINDS: dict[str, ProblemKind] = {
    # The swarm
    "no-leader": ProblemKind(
        "error",
        "an election is in progress; if it lasts, check the links between the managers",
        is_shown_elsewhere=True,
    ),
    "quorum-lost": ProblemKind(
        "error",
        "start or reconnect the others, and use `pyswarm swarm recover` only if they are gone for "
        "good",
    ),
    "few-voters": ProblemKind("warning", "start more replicas, or lower `managers`"),
    "state-quota": ProblemKind(
        "warning",
        "remove what is no longer needed, or raise the swarm's state quota if every manager has "
        "the memory for it",
    ),
    "stalled": ProblemKind(
        "error", "check the managers' disks and links, since a majority must store each write"
    ),
    "states-differ": ProblemKind("error"),
    "second-swarm": ProblemKind("error"),
    "backup": ProblemKind("error"),
    "backup-differs": ProblemKind("warning"),
    "superseded": ProblemKind("error", stops_serving=True),
    "certificate": ProblemKind("error"),
    "certificate-expiring": ProblemKind("warning"),
    "rotation-stuck": ProblemKind("warning"),
    # Nodes
    "node": ProblemKind("error", "see that node's log"),
    "node-down": ProblemKind("error", _LOST_NODE, is_shown_elsewhere=True),
    "manager-unreachable": ProblemKind("error", _LOST_NODE),
    "no-session": ProblemKind(
        "error",
        "check that the managers run, and that this node can reach them",
        follows_timeout=True,
    ),
    "stopped": ProblemKind("error", "fix the cause, and start the node again", stops_serving=True),
    "unresponsive": ProblemKind("error"),
    "node-cloned": ProblemKind("error", CLONE_ADVICE),
    "node-sick": ProblemKind("warning", "repair it; new tasks go to other nodes meanwhile"),
    "clock": ProblemKind("error"),
    "host": ProblemKind("error"),
    "executor": ProblemKind("error", "repair or restart the engine that runs its tasks"),
    "plugin": ProblemKind("error", "check the system behind the plug-in, and see that node's log"),
    "safeguard-off": ProblemKind("warning"),
    # Disks
    "disk": ProblemKind(
        "error",
        "free some space, or repair its disk or storage and restart it",
        stops_serving=True,
        follows_timeout=True,
    ),
    "disk-filling": ProblemKind(
        "warning", "free some space, for example by limiting logs and pruning images"
    ),
    "disk-full": ProblemKind("error", _NO_SPACE),
    "output-lost": ProblemKind("warning", _NO_SPACE),
    # Networks
    "network": ProblemKind("error", is_of_network=True),
    "link": ProblemKind("warning", is_of_network=True),
    "node-behind": ProblemKind("warning", is_of_network=True),
    "port": ProblemKind("warning", is_of_network=True),
    "subnet-overlap": ProblemKind("warning", is_of_network=True),
    "forwarding-blocked": ProblemKind("warning"),
    # Work
    "service": ProblemKind("error", "`pyswarm explain` shows the details", is_shown_elsewhere=True),
    "job-overrun": ProblemKind(
        "warning", "check its log, and bound it with `time_limit` and `restart_max_attempts`"
    ),
    "job-schedule": ProblemKind(
        "error",
        "upgrade the package tzdata on every manager, or correct the job's schedule",
        format=13,
    ),
    "task-stuck": ProblemKind(
        "error", "check the devices, file servers and engine that the task uses"
    ),
    "pull-stalled": ProblemKind(
        "warning", "check the registry; `pull_idle_timeout` gives up such pulls"
    ),
    "object-stuck": ProblemKind(
        "error",
        "see its controller's log; `pyswarm object rm --force` skips a finalizer",
        hidden_as="an object is stuck",
    ),
    "work-failing": ProblemKind(
        "error", "the log of that process has the traceback", hidden_as=f"{_WORK} keeps failing"
    ),
    "work-stuck": ProblemKind(
        "error",
        "give its calls a timeout and make the function end when it is cancelled, or restart that "
        "process",
        hidden_as=f"{_WORK} is blocked or outlasts its cancellation, or a scaling rule hangs",
    ),
    "work-unowned": ProblemKind("error", hidden_as=f"nobody runs {_WORK}"),
}

_UNKNOWN = ProblemKind("error")


def kind_of(code: str) -> ProblemKind:
    """Return the kind of a code that another node has reported, perhaps from a later release."""
    return KINDS.get(code, _UNKNOWN)

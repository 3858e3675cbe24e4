"""The operations on a host, such as joining a swarm, with their errors.

A *host* is a process that can become a node of a swarm, as dockerd is for swarm mode. Handlers of
the Engine API yield these values, and :class:`pyswarm._api.daemon.Host` performs them. The error
messages are the Docker Engine's, but outside the Engine API they name pyswarm's commands. In the
Engine API, each :class:`HostRefusal` is *service unavailable* (503), whatever its code.
"""

from __future__ import annotations

from enum import StrEnum

import attrs

from pyswarm._base.exports import exported_by
from pyswarm.errors import (
    AlreadyInSwarm as AlreadyInSwarm,
    FailedPrecondition,
    HostRefusal,
    InvalidArgument,
    JoinContinues as JoinContinues,
    LeaveRefused as LeaveRefused,
    Locked,
    NotInSwarm as NotInSwarm,
    NotLocked as NotLocked,
    WrongKey as WrongKey,
)
from pyswarm.model import SwarmSpec
from pyswarm.model.encoding.serializable import Serializable

NO_MANAGER = "This node is not a swarm manager. "
NEVER_JOINED = (
    NO_MANAGER + 'Use "docker swarm init" or "docker swarm join" to connect this node to swarm '
    "and try again."
)
WORKER = (
    NO_MANAGER + "Worker nodes can't be used to view or modify cluster state. Please run this "
    "command on a manager node or promote the current node to a manager."
)
STARTING = NO_MANAGER + "Manager is being prepared or has trouble connecting to the cluster."
LOCKED = (
    "Swarm is encrypted and needs to be unlocked before it can be used. "
    'Please use "docker swarm unlock" to unlock it.'
)
EXPIRED = "Swarm certificates have expired. This node is waiting to renew them."
ALREADY_IN_SWARM: str = AlreadyInSwarm().message.replace('"pyswarm swarm', '"docker swarm')
JOIN_TIMEOUT: str = JoinContinues().message.replace('"pyswarm status"', '"docker info"')
LEAVING_LOCKED = (
    "Swarm is encrypted and locked. Please unlock it first or use `--force` to ignore this message."
)
DATA_PATH_PORTS = (1024, 49151)  # the ports that Docker allows for the data path


def pyswarm_wording(message: str) -> str:
    """Return one of Docker's messages with pyswarm's commands, since users may not have Docker."""
    return message.replace('"docker swarm', '"pyswarm swarm').replace(
        '"docker info"', '"pyswarm status"'
    )


_DOCKER_WORDING = {
    pyswarm_wording(message): message
    for message in (NEVER_JOINED, LOCKED, ALREADY_IN_SWARM, JOIN_TIMEOUT)
}


def docker_wording(message: str) -> str:
    """Undo :func:`pyswarm_wording`, for clients of the Engine API."""
    return _DOCKER_WORDING.get(message, message)


@exported_by("pyswarm")
class HostState(StrEnum):
    """Whether a host is a node of a swarm."""

    INACTIVE = "inactive"
    """It is not in a swarm."""
    PENDING = "pending"
    """It is trying to join, or its swarm no longer knows it."""
    ACTIVE = "active"
    """It is a node."""
    ERROR = "error"
    """It was a node, but cannot run."""
    LOCKED = "locked"
    """It is a manager that needs the unlock key."""


# -- errors


class NoManager(HostRefusal, FailedPrecondition):
    """This node cannot manage the swarm: it is in none, a worker, or not ready yet."""


class SwarmLocked(HostRefusal, Locked):
    """This manager is locked."""

    def __init__(self) -> None:
        super().__init__(
            pyswarm_wording(LOCKED), hint="unlock it with the swarm's unlock key: SWMKEY-1-…"
        )


class CertificatesExpired(HostRefusal, FailedPrecondition):
    """This node's certificate expired while it was away, so no other node accepts it.
    ``cause`` is the error that has kept the node from starting, if it is not running."""

    def __init__(self, cause: FailedPrecondition | None = None) -> None:
        if cause is not None:
            super().__init__(f"This node cannot start: {cause.message}", hint=cause.hint)
            return
        hint = (
            "keep the state directory, check this host's clock, and start the managers or the "
            "swarm's external CA"
        )
        super().__init__(EXPIRED, hint=hint)


class InvalidDataPathPort(InvalidArgument):
    """The data path's port is outside :data:`DATA_PATH_PORTS`."""

    def __init__(self, port: int) -> None:
        low, high = DATA_PATH_PORTS
        super().__init__(f"Datapath port number is not in valid range ({low}-{high}) : {port}")


# -- operations


@attrs.frozen(kw_only=True)
class InitSwarm:
    """Create a swarm with this host as its first manager; returns the node's id."""

    listen_addr: str
    advertise_addr: str = ""
    data_path_addr: str = ""
    data_path_port: int = 0
    """The default, 4789, is selected by 0."""
    default_addr_pools: tuple[str, ...] = ("10.0.0.0/8",)
    subnet_size: int = 24
    force_new_cluster: bool = False
    """For a manager that lost its quorum: restart the swarm with this manager alone. Address pools
    and data path port stay as they are, as do settings that the caller did not give."""
    availability: str = "active"
    spec: SwarmSpec = SwarmSpec()
    """With ``autolock``, the unlock key protects this host's data from the start."""
    given: tuple[str, ...] = ()
    """Settings that count as given even if ``spec`` has their default: ``raft.election_tick``."""


@attrs.frozen(kw_only=True)
class JoinSwarm:
    """Join the swarm whose managers listen at ``remote_addrs``."""

    listen_addr: str
    remote_addrs: tuple[str, ...]
    token: str = attrs.field(repr=False)
    advertise_addr: str = ""
    data_path_addr: str = ""
    availability: str = "active"


@attrs.frozen
class LeaveSwarm:
    """Leave the swarm; a manager needs ``force``."""

    force: bool = False


@attrs.frozen
class UnlockSwarm:
    """Unlock this manager."""

    key: str = attrs.field(repr=False)


# -- status


@exported_by("pyswarm")
@attrs.frozen
class RemoteManager:
    """A manager that this host knows."""

    node_id: str
    addr: str


@exported_by("pyswarm")
@attrs.frozen(kw_only=True)
class HostStatus(Serializable):
    """The state of a host, as the Engine's ``info`` shows it."""

    state: HostState = HostState.INACTIVE
    node_id: str = ""
    node_addr: str = ""
    """The advertised address without its port."""
    control_available: bool = False
    """Whether this node is a manager."""
    error: str = ""
    remote_managers: tuple[RemoteManager, ...] | None = None

"""The verbs of a control socket: the methods of the public API, found by inspection.

A *target* is an object of the public API: the daemon, the cluster, a collection, a handle. Every
public coroutine function of its class is a verb, so other processes can call a new method at once.
This module lists only the methods that return streams, and the few that work in the node's own
process alone.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from typing import Any

import attrs

from pyswarm import sdk
from pyswarm.daemon.host import Host
from pyswarm.docker.api.host_operations import HostStatus, InitSwarm, JoinSwarm
from pyswarm.errors import InvalidArgument
from pyswarm.ioutil.addresses import DEFAULT_LISTEN
from pyswarm.model import Availability, SwarmSpec
from pyswarm.sdk.authority import Rotation

ROTATION = "rotation"

COLLECTIONS: dict[str, type[Any]] = {
    "services": sdk.Services,
    "tasks": sdk.Tasks,
    "nodes": sdk.Nodes,
    "networks": sdk.Networks,
    "secrets": sdk.Secrets,
    "configs": sdk.Configs,
    "stacks": sdk.Stacks,
}
HANDLES: dict[str, type[Any]] = {
    **{cls.handle.kind: cls.handle for cls in COLLECTIONS.values()},
    ROTATION: Rotation,
}
"""The classes of objects that have verbs and that verbs return, by kind. An object is made from a
member and a value; only the value is sent."""

CLUSTER, DAEMON = "cluster", "daemon"

STREAMS = {"events", "logs", "update_progress"}
"""Verbs that return a stream, without waiting."""

READING = {
    *("get", "list", "refresh", "running", "services", "tasks", "usage", "data", "diff", "export"),
    *("plan", "explain", "check", "resolve", "progress", "progress_after"),
    *("status", "state", "swarm", "node", "join_token", "unlock_key"),
    *("wait", "wait_converged", "wait_ready", "wait_stopped", "ca_rotation"),
}
"""Verbs that change nothing; a test knows the others."""

ELSEWHERE = {"autoscale", "collector", "register_driver", "resolve_images", "web"}
"""Methods that take or return functions or live objects: only the node's own process has them."""


class HostVerbs:
    """A host's verbs with plain arguments, as users call them."""

    def __init__(self, host: Host) -> None:
        self._host = host

    async def state(self) -> HostStatus:
        """Return the state: ``.state`` is inactive, pending, active, error or locked."""
        return self._host.state()

    async def init(
        self,
        *,
        listen_addr: str = DEFAULT_LISTEN,
        advertise_addr: str = "",
        data_path_addr: str = "",
        data_path_port: int = 0,
        default_addr_pools: Sequence[str] = ("10.0.0.0/8",),
        subnet_size: int = 24,
        availability: Availability | str = "active",
        autolock: bool = False,
        force_new_cluster: bool = False,
        spec: SwarmSpec | None = None,
    ) -> str:
        """Found a swarm with the daemon as its first manager; return the node's id.

        ``force_new_cluster`` restarts a swarm that lost its quorum, with this manager alone. Raises
        ``AlreadyInSwarm``, ``InvalidArgument``, ``AlreadyExists``.
        """
        if isinstance(default_addr_pools, str):
            raise InvalidArgument("default_addr_pools must be a list of CIDRs")
        chosen = spec or SwarmSpec()
        wish = InitSwarm(
            listen_addr=listen_addr,
            advertise_addr=advertise_addr,
            data_path_addr=data_path_addr,
            data_path_port=data_path_port,
            default_addr_pools=tuple(default_addr_pools),
            subnet_size=subnet_size,
            force_new_cluster=force_new_cluster,
            availability=str(availability),
            spec=attrs.evolve(chosen, autolock=autolock or chosen.autolock),
        )
        return await self._host.init(wish)

    async def join(
        self,
        remote_addrs: str | Sequence[str],
        token: str,
        *,
        listen_addr: str = DEFAULT_LISTEN,
        advertise_addr: str = "",
        data_path_addr: str = "",
        availability: Availability | str = "active",
    ) -> None:
        """Join a swarm; the token decides the daemon's role.

        Raises ``AlreadyInSwarm``, ``InvalidArgument``, the manager's refusal, and ``JoinContinues``
        if no manager answers within 20 seconds: joining then continues in the background.
        """
        remotes = (remote_addrs,) if isinstance(remote_addrs, str) else tuple(remote_addrs)
        wish = JoinSwarm(
            listen_addr=listen_addr,
            advertise_addr=advertise_addr,
            data_path_addr=data_path_addr,
            remote_addrs=remotes,
            token=token,
            availability=str(availability),
        )
        await self._host.join(wish)

    async def unlock(self, key: str) -> None:
        """Start the manager whose disk is locked. Raises ``WrongKey``, ``NotLocked``."""
        await self._host.unlock(key)

    async def leave(self, *, force: bool = False) -> None:
        """Leave the swarm; a manager needs ``force``. Raises ``NotInSwarm``, ``LeaveRefused``."""
        await self._host.leave(force=force)


def verbs_of(cls: type) -> dict[str, Callable[..., Any]]:
    """Return the verbs of a target's class, by name."""
    found: dict[str, Callable[..., Any]] = {}
    for name, function in inspect.getmembers(cls, inspect.isfunction):
        if name.startswith("_") or name in ELSEWHERE:
            continue
        if inspect.iscoroutinefunction(inspect.unwrap(function)) or name in STREAMS:
            found[name] = function
    return found

"""The methods of a daemon itself, which :class:`pyswarm.Daemon` calls over the control socket."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

import attrs

from pyswarm._api.sdk.operations import ApiObject, InProcess, reads, writes
from pyswarm._core.docker_api.host_operations import HostStatus, InitSwarm, JoinSwarm
from pyswarm._io.loops import trio_loop
from pyswarm._io.net.addresses import DEFAULT_LISTEN
from pyswarm.errors import InvalidArgument
from pyswarm.model import Availability, SwarmSpec

if TYPE_CHECKING:
    from pyswarm._api.daemon.host import Host


class HostMethods(ApiObject, target="daemon"):
    """The methods that change a daemon's membership in a swarm, or report it."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._backend = InProcess(trio_loop())

    @reads
    async def state(self) -> HostStatus:
        """Return the state: ``.state`` is inactive, pending, active, error or locked."""
        return self._host.state()

    @writes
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
        """Create a swarm with the daemon as its first manager; return the node's id.

        ``force_new_cluster`` restarts a swarm that lost its quorum, with this manager alone. Raises
        ``AlreadyInSwarm`` if the daemon is a member of a swarm, ``InvalidArgument`` for an invalid
        address, pool or setting, and ``AlreadyExists`` if the address is in use.
        """
        if isinstance(default_addr_pools, str):
            raise InvalidArgument("default_addr_pools must be a list of CIDRs")
        chosen = spec or SwarmSpec()
        request = InitSwarm(
            listen_addr=_listen_addr(listen_addr, advertise_addr),
            advertise_addr=advertise_addr,
            data_path_addr=data_path_addr,
            data_path_port=data_path_port,
            default_addr_pools=tuple(default_addr_pools),
            subnet_size=subnet_size,
            force_new_cluster=force_new_cluster,
            availability=str(availability),
            spec=attrs.evolve(chosen, autolock=autolock or chosen.autolock),
        )
        return await self._host.init(request)

    @writes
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

        Raises ``AlreadyInSwarm`` if the daemon is a member of a swarm, ``InvalidArgument`` for a
        missing or malformed address or token, the error with which a manager refuses the node, and
        ``JoinContinues`` if no manager answers within 20 seconds: joining then continues in the
        background.
        """
        remotes = (remote_addrs,) if isinstance(remote_addrs, str) else tuple(remote_addrs)
        request = JoinSwarm(
            listen_addr=_listen_addr(listen_addr, advertise_addr),
            advertise_addr=advertise_addr,
            data_path_addr=data_path_addr,
            remote_addrs=remotes,
            token=token,
            availability=str(availability),
        )
        await self._host.join(request)

    @writes
    async def unlock(self, key: str) -> None:
        """Start the manager whose disk is locked. Raises ``WrongKey`` if ``key`` does not unlock
        it, and ``NotLocked`` if it needs no key."""
        await self._host.unlock(key)

    @writes
    async def leave(self, *, force: bool = False) -> None:
        """Leave the swarm; a manager needs ``force``. Raises ``NotInSwarm`` if the daemon is not a
        member, and ``LeaveRefused`` if it needs ``force``."""
        await self._host.leave(force=force)


def _listen_addr(listen_addr: str, advertise_addr: str) -> str:
    """Replace the default listening address if the advertised address would not lead to it."""
    from pyswarm._runtime.bootstrap import listen_address_for  # clients import this module too

    if listen_addr == DEFAULT_LISTEN:
        with suppress(InvalidArgument):  # the host reports an invalid address
            return listen_address_for(advertise_addr) or listen_addr
    return listen_addr

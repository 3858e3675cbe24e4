"""The interface of custom IPAM drivers, which lease the subnets of networks from another system."""

from __future__ import annotations

from collections.abc import Awaitable, Mapping, Sequence
from typing import Protocol

import attrs

from pyswarm.errors import InvalidArgument
from pyswarm.model.labels import no_labels
from pyswarm.model.specs import IPAMConfig


@attrs.frozen
class SubnetRequest:
    """A network that needs subnets."""

    network_id: str
    """Identifies the lease. Unlike a name, an id is never used again."""
    name: str
    labels: Mapping[str, str] = no_labels
    options: Mapping[str, str] = no_labels
    """The network's IPAM options: ``--ipam-opt`` of the docker CLI."""
    requested: tuple[IPAMConfig, ...] = ()
    """The subnets that the user asked for, if any. Grant them or raise an error."""
    ipv6: bool = False


class IpamDriver(Protocol):
    """Leases subnets to the networks that name it: a value of ``Cluster.init(ipam=...)``.

    The leader calls it outside its turns, so it may do I/O. Each method may be a coroutine
    function, which runs in the application's loop, or a plain function, which runs in a thread.
    Calls are repeated after a failure or a change of leader, possibly on another manager.
    """

    def allocate(
        self, request: SubnetRequest, /
    ) -> Sequence[IPAMConfig | str] | Awaitable[Sequence[IPAMConfig | str]]:
        """Return the network's subnets, as CIDR strings or with gateway, range and reserved
        addresses. A repeated call for the same ``network_id`` must return the same subnets."""
        ...

    def release(self, network_id: str, /) -> Awaitable[None] | None:
        """Release the subnets of a removed network. An unknown id is not an error."""
        ...


def granted_subnets(answer: object, request: SubnetRequest) -> tuple[IPAMConfig, ...]:
    """Return a driver's answer as configs. Raises ``InvalidArgument`` if it is not a list of
    subnets, or lacks a requested subnet."""
    listed = answer if isinstance(answer, list | tuple) else ()
    configs = [IPAMConfig(item) if isinstance(item, str) else item for item in listed]
    if not configs or not all(
        isinstance(config, IPAMConfig) and config.subnet for config in configs
    ):
        raise InvalidArgument(f"allocate() returned {answer!r}, expected a list of subnets")
    wanted = {config.subnet: config for config in request.requested if config.subnet}
    for subnet in wanted:
        if all(config.subnet != subnet for config in configs):
            raise InvalidArgument(f"allocate() did not grant the requested subnet {subnet}")
    # A bare subnet keeps the gateway, range and reserved addresses that the user asked for.
    return tuple(
        [
            wanted.get(config.subnet, config) if config == IPAMConfig(config.subnet) else config
            for config in configs
        ]
    )

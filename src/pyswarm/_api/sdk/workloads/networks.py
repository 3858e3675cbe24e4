"""The API for networks: create, list and remove."""

from __future__ import annotations

import builtins
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, ClassVar, Unpack

import attrs

import pyswarm
from pyswarm._api.sdk import core
from pyswarm._api.sdk.backends.protocols import supports
from pyswarm._api.sdk.handles import Collection, Handle
from pyswarm._api.sdk.operations import reads, writes
from pyswarm._api.sdk.options import NetworkFilters, NetworkOptions
from pyswarm._api.sdk.ownership import S, id_of_owner, prepare_owner, with_owner
from pyswarm._base.arguments import check_type
from pyswarm._base.exports import exported_by
from pyswarm.errors import (
    DeadlineExceeded,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    SwarmError,
)
from pyswarm.model import IPAMConfig, IPAMOptions, Network, NetworkSpec
from pyswarm.model.strings import trimmed

if TYPE_CHECKING:
    from pyswarm._core.store import Store


@exported_by("pyswarm")
class NetworkHandle(Handle[Network], target="network"):
    """A network that connects the tasks of services. It cannot be changed, only removed."""

    kind = "network"
    warnings: tuple[str, ...] = ()
    """Warnings about settings that have no effect. Only the handle from ``create`` has them."""

    # The attributes of ``value``, which the handle forwards.
    spec: NetworkSpec
    version: int
    created_at: float
    updated_at: float
    ipam: tuple[IPAMConfig, ...]
    driver_state: Mapping[str, str]
    pending_delete: bool
    ipam_error: str
    is_encrypted: bool
    owner: str

    def _cells(self) -> dict[str, object]:
        return {**super()._cells(), "subnets": ", ".join(self.subnets)}

    @property
    def subnets(self) -> tuple[str, ...]:
        """The network's subnets as CIDR."""
        return tuple(config.subnet for config in self.value.ipam)

    @writes(in_any_loop=True)
    async def remove(self) -> None:
        """Remove the network. Raises ``FailedPrecondition`` while a service or task uses it."""
        await self._store_backend.request(core.requests.RemoveNetwork(self.id))


@exported_by("pyswarm")
class Networks(Collection[NetworkHandle], target="networks"):
    """The swarm's networks, available as ``cluster.networks``."""

    handle: ClassVar[type[NetworkHandle]] = NetworkHandle

    @reads(in_any_loop=True)
    async def list(
        self, *, stale: bool = False, **filters: Unpack[NetworkFilters]
    ) -> builtins.list[NetworkHandle]:
        """Return the networks that match every filter (see :class:`NetworkFilters`)."""
        return await self._list(filters, stale)

    @writes(prepare=prepare_owner, in_any_loop=True)
    async def create(
        self,
        spec: NetworkSpec | str,
        *,
        subnet: str = "",
        gateway: str = "",
        ip_range: str = "",
        owner: pyswarm.Lease | pyswarm.ObjectHandle[S] | None = None,
        **fields: Unpack[NetworkOptions],
    ) -> NetworkHandle:
        """Create a network from a spec, or from a name and fields of ``NetworkSpec``.

        Without a ``subnet``, the network gets the next free one of the pools. Raises
        ``InvalidArgument`` (bad name or CIDR, subnet in use, unknown IPAM driver),
        ``AlreadyExists`` if the name is taken, ``PoolExhausted`` if no subnet is free,
        ``FailedPrecondition`` if an IPAM driver fails, and ``DeadlineExceeded`` if it has not
        answered after 20 seconds.

        With an ``owner`` (a lease or an object), the swarm removes the network once the owner has
        ended and no service or task uses it. Raises ``NotFound`` if the owner has already ended.
        """
        spec = network_spec(spec, subnet, gateway, ip_range, fields)
        backend = with_owner(self._store_backend, id_of_owner(owner))
        network = await backend.request(core.requests.CreateNetwork(spec))
        if supports(self._backend, "own_store") and core.awaits_subnets(network):
            network = await self._backend.loop.run(self._with_subnets, network.id, spec)
        handle = self._wrap(network)
        handle.warnings = self._store_backend.ignored_settings(spec)
        return handle

    async def _with_subnets(self, network_id: str, spec: NetworkSpec) -> Network:
        """Wait for a custom IPAM driver, and remove the new network again if the driver fails."""
        failure, seconds = f"network {spec.name} got no subnet", core.REQUEST_TIMEOUT_S

        def timeout_error() -> DeadlineExceeded:
            return DeadlineExceeded(
                f"{failure} from the IPAM driver {spec.ipam.driver} within {seconds:g} s",
                hint="check the driver and that the swarm has a leader, then try again",
            )

        def has_driver_answered(store: Store) -> Network | None:
            network: Network = store.need("network", network_id)
            if network.ipam_error:
                raise FailedPrecondition(f"{failure}: {network.ipam_error}")
            return network if network.ipam else None

        try:
            await self._store_backend.barrier()
            return await self._store_backend.wait_until(
                has_driver_answered, timeout=seconds, late=timeout_error, topic=("id", network_id)
            )
        except (FailedPrecondition, DeadlineExceeded) as error:
            try:
                with suppress(NotFound):
                    await self._store_backend.request(core.requests.RemoveNetwork(network_id))
            except SwarmError as refusal:
                hint = f"remove the network before you retry; it could not be removed: {refusal}"
                raise type(error)(error.message, hint=hint) from refusal
            raise


def network_spec(
    spec: NetworkSpec | str, subnet: str, gateway: str, ip_range: str, fields: NetworkOptions
) -> NetworkSpec:
    """Return the spec that the arguments of ``create`` describe."""
    check_type("spec", spec, NetworkSpec | str, "a name or a NetworkSpec")
    if isinstance(spec, str):
        if subnet or gateway or ip_range:
            if getattr(fields.get("ipam"), "configs", ()):
                raise InvalidArgument(
                    "subnet, gateway and ip_range cannot be combined with the subnets of ipam",
                    hint="list all subnets in ipam",
                )
            subnet, gateway, ip_range = trimmed((subnet, gateway, ip_range))
            config = IPAMConfig(subnet=subnet, gateway=gateway, range=ip_range)
            fields["ipam"] = attrs.evolve(fields.get("ipam", IPAMOptions()), configs=(config,))
        spec = NetworkSpec(spec, **fields)
    elif fields or subnet or gateway or ip_range:
        raise InvalidArgument("give a spec, or a name and fields, not both")
    return attrs.evolve(spec, name=trimmed(spec.name))

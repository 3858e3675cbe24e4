"""Connects a stand-alone container to the networks that its stored ``ContainerRecord`` lists.

While the container runs, the leader gives it an attachment, with an address, on each of its overlay
networks.

A container that was created on an overlay network also has a *holder*: a helper container that owns
the network namespace (:mod:`pyswarm.executors.container.namespaces`). The holder starts first, so
the networks are ready before the container's program starts. The engine gives the holder the
container's non-overlay networks, published ports and route to the outside.

Every step is idempotent.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote

import trio

from pyswarm._api.docker_server.combined.records import ContainerRecord
from pyswarm._core.agent.context import own_addresses
from pyswarm._core.docker_api.errors import Refused, status_and_text
from pyswarm._io.dataplane.dns import ResolvFile
from pyswarm._io.docker_client.engine import (
    EngineClient,
    EngineRefusal,
    NoSuchObject,
    fields,
    items,
)
from pyswarm._runtime.node import RunningNode
from pyswarm.errors import SwarmError
from pyswarm.executors.container import networks as local_networks
from pyswarm.executors.container.mutations import delete
from pyswarm.executors.container.namespaces import Holders, network_namespace, read_network_file
from pyswarm.model import Network, TaskSpec
from pyswarm.model.objects import PREDEFINED_LABEL
from pyswarm.model.requests import SetAttachments
from pyswarm.model.session import NO_OVERLAY_LABEL
from pyswarm.model.specs import AttachmentSpec, NetworkAttachmentConfig

GATEWAY = "docker_gwbridge"
"""The engine's network through which holders reach the outside, as in Docker's swarm mode."""

ATTACH_S = 20.0  # how long a container waits for its addresses, as in Docker
POLL_S = 0.5  # the interval between checks that the node itself has an address on the network too
SHORT_ID = 12
# A shorter reference is treated as a name, since a name like "db" is also a prefix of some ids.
ID_PREFIX_MIN = 4

HOSTS_LINE_SUFFIX = "\t# overlay"  # ends the lines that the node adds to a container's /etc/hosts

NO_ADDRESSES = (
    "attaching to network failed, make sure your network options are correct and check manager "
    "logs: context deadline exceeded"
)


class Wiring:
    """Connects and disconnects the stand-alone containers of one engine."""

    def __init__(self, client: EngineClient, node: Callable[[], RunningNode | None]) -> None:
        self._client = client
        self._node = node
        self._holders = Holders(client)
        self._requested: dict[str, TaskSpec] = {}  # the last request of each container
        self.created_networks: set[str] = set()  # the ids of those that can have no label
        self._creating = trio.Lock()

    def swarm_network(self, reference: str) -> Network | None:
        """Return the swarm's network with this name or id, if this node knows it."""
        if (node := self._node()) is None:
            return None
        manager = node.machine.manager
        known = list(manager.store.networks() if manager else node.machine.agent.networks)
        known = [network for network in known if PREDEFINED_LABEL not in network.spec.labels]
        named = [network for network in known if network.spec.name == reference]
        is_prefix = len(reference) >= ID_PREFIX_MIN
        by_id = [network for network in known if is_prefix and network.id.startswith(reference)]
        return next(iter(named or by_id), None)

    async def resolve(self, reference: str) -> tuple[str, bool]:
        """Return a network's name, and whether it is an overlay network. A worker knows only the
        networks that it uses, so it assumes that an unknown network is an overlay network, which
        the leader then looks up."""
        network = self.swarm_network(reference)
        if network is not None and network.is_node_local:
            if not network.spec.attachable:
                raise Refused(403, f"network {network.spec.name} not manually attachable")
            async with self._creating:
                await local_networks.ensure_network(self._client, network, self.created_networks)
            return network.spec.name, False
        with suppress(NoSuchObject):
            details = await self._client.ask("GET", f"/networks/{quote(reference, safe='')}")
            name = str(fields(details).get("Name"))
            if name == reference or (network is None and len(reference) >= ID_PREFIX_MIN):
                return name, False
        return reference if network is None else network.spec.name, self._node() is not None

    # -- setting up

    async def set_up(self, record: ContainerRecord, details: Mapping[str, Any]) -> None:
        """Set up the networks of the container that the engine describes as ``details``. A
        container without a holder gets its interfaces only once it is running."""
        overlays: dict[str, Mapping[str, Any]] = {}
        engine_networks: dict[str, Mapping[str, Any]] = {}
        for reference, settings in record.endpoints.items():
            name, is_overlay = await self.resolve(reference) if record.holder else (reference, True)
            (overlays if is_overlay else engine_networks)[name] = settings
        names = str(details["Name"]).lstrip("/"), record.config.get("Hostname") or ""
        networks = await self._attach(record.id, overlays, names)
        namespace_owner = details
        if record.holder:
            endpoints = {
                name: _with_names(name, endpoint, details)
                for name, endpoint in engine_networks.items()
            }
            if not engine_networks and not all(network.spec.internal for network in networks):
                endpoints[GATEWAY] = {}
            namespace_owner = await self._run_holder(record, details, endpoints)
        if (node := self._node()) is None or not fields(namespace_owner, "State").get("Pid"):
            return
        ids = {
            name: endpoint["NetworkID"]
            for name, endpoint in _endpoints(namespace_owner).items()
            if name in engine_networks
        }
        record.network_ids = ids | {network.spec.name: network.id for network in networks}
        is_internal = bool(record.holder) and not engine_networks
        with network_namespace(namespace_owner) as namespace:
            resolv_conf = read_network_file(namespace_owner, "ResolvConfPath")
            await node.attachments.connect(
                record.id, namespace, resolv_conf, has_other_networks=not is_internal
            )
        addresses = [
            address for task in node.attachments.of(record.id) for address in own_addresses(task)
        ]
        _write_hosts(namespace_owner, fields(details, "Config"), addresses)

    async def _attach(
        self, container_id: str, overlays: local_networks.Endpoints, names: Sequence[str]
    ) -> Sequence[Network]:
        """Have the leader attach a container to exactly these networks, and return them."""
        if (node := self._node()) is None:
            if overlays:
                raise Refused(404, f"network {next(iter(overlays))} not found")
            return ()
        if overlays and not node.overlay.is_on:
            missing_support = node.machine.agent.description.engine_labels.get(NO_OVERLAY_LABEL)
            reason = missing_support or "this node has no overlay networking"
            raise Refused(501, f"Could not attach to network {next(iter(overlays))}: {reason}")
        configs = [_config(name, settings, names) for name, settings in overlays.items()]
        spec = TaskSpec(attachment=AttachmentSpec(container_id), networks=tuple(configs))
        last_requested = self._requested.get(container_id, TaskSpec(attachment=spec.attachment))
        if last_requested != spec or _attached_networks(node, container_id, overlays) is None:
            self._requested[container_id] = TaskSpec()  # the outcome is unknown until it answers
            try:
                await node.request(SetAttachments(node.machine.node_id, spec))
            except SwarmError as error:
                raise _refusal(error, overlays) from None
            self._requested[container_id] = spec
        with trio.move_on_after(ATTACH_S):
            while (networks := _attached_networks(node, container_id, overlays)) is None:
                with trio.move_on_after(POLL_S):
                    await node.attachments.wait_changed()
            return networks
        raise Refused(500, NO_ADDRESSES)

    async def _run_holder(
        self,
        record: ContainerRecord,
        details: Mapping[str, Any],
        endpoints: local_networks.Endpoints,
    ) -> Mapping[str, Any]:
        """Run the holder on exactly these networks of the engine, and return its description."""
        path = f"/containers/{record.holder}/json"
        try:
            holder = await self._client.ask("GET", path)
        except NoSuchObject:
            holder = None
        if not fields(holder, "State").get("Running"):
            if fields(details, "State").get("Pid"):
                return {}  # a new holder would not share the running container's namespace
            if holder is None:
                await self.create_holder(record, fields(details, "Config"), endpoints)
            else:
                await self._provide_gateway(_endpoints(holder))
            holder = await self._holders.start(record.holder)
        current = _endpoints(holder)
        if current.keys() == endpoints.keys():
            return fields(holder)
        await self._provide_gateway(endpoints)
        missing = {name: endpoint for name, endpoint in endpoints.items() if name not in current}
        await local_networks.connect(self._client, record.holder, missing)
        for name in [name for name in current if name not in endpoints]:
            body = {"Container": record.holder}
            await self._client.ask("POST", f"/networks/{quote(name)}/disconnect", None, body)
        return fields(await self._client.ask("GET", path))

    async def create_holder(
        self,
        record: ContainerRecord,
        config: Mapping[str, Any],
        endpoints: local_networks.Endpoints,
    ) -> None:
        """Create the holder of a container with this ``Config``."""
        await self._provide_gateway(endpoints)
        settings = {
            **record.config,
            "Hostname": record.config.get("Hostname") or record.id[:SHORT_ID],
            "ExposedPorts": {
                **fields(config, "ExposedPorts"),
                **fields(record.config, "ExposedPorts"),
            },
            "HostConfig": record.host_config,
        }
        if self._client.is_podman and not record.host_config.get("DnsSearch"):
            # Podman would add its own domain, with which some resolvers never try the bare name.
            search = list(ResolvFile().read().search) or ["."]
            settings["HostConfig"] = {**record.host_config, "DnsSearch": search}
        await self._holders.create(record.token, {}, settings, endpoints or {GATEWAY: {}})

    async def _provide_gateway(self, endpoints: local_networks.Endpoints) -> None:
        if endpoints and GATEWAY not in endpoints:
            return
        async with self._creating:
            if not await local_networks.find_network(self._client, GATEWAY):
                body: dict[str, Any] = {"Name": GATEWAY, "Driver": "bridge", "CheckDuplicate": True}
                if not self._client.is_podman:  # containers meet only on their own networks
                    body["Options"] = {"com.docker.network.bridge.enable_icc": "false"}
                await self._client.ask("POST", "/networks/create", None, body)

    # -- tearing down

    async def tear_down(self, record: ContainerRecord, *, is_removed: bool) -> None:
        """Release the ports and addresses of a container that does not run."""
        if (node := self._node()) is not None:
            await node.attachments.disconnect(record.id)
        if record.holder and self._client.is_podman and not is_removed:
            # Podman cannot remove a holder while its container exists.
            with suppress(EngineRefusal):
                await self._client.ask("POST", f"/containers/{record.holder}/stop", {"t": 0})
        elif record.holder:
            await delete(self._client, record.holder)
        await self._attach(record.id, {}, ())
        self._requested.pop(record.id, None)


def _endpoints(details: Mapping[str, Any] | None) -> Mapping[str, Any]:
    return fields(details, "NetworkSettings", "Networks")


def _attached_networks(
    node: RunningNode, container_id: str, references: Iterable[str]
) -> Sequence[Network] | None:
    """Return the networks that a container is attached to; None unless they match ``references``
    exactly."""
    ids = [
        network.network_id
        for task in node.attachments.of(container_id)
        for network in task.networks
    ]
    networks = [network for network in node.machine.agent.networks if network.id in ids]
    referenced_ids = [
        next((network.id for network in networks if network.spec.name == reference), None)
        or next((network.id for network in networks if network.id.startswith(reference)), None)
        for reference in references
    ]
    return networks if set(referenced_ids) == set(ids) else None


def _config(
    network: str, settings: Mapping[str, Any], names: Sequence[str]
) -> NetworkAttachmentConfig:
    aliases = dict.fromkeys([alias for alias in (*names, *items(settings.get("Aliases"))) if alias])
    fixed = [fields(settings, "IPAMConfig").get(key) for key in ("IPv4Address", "IPv6Address")]
    return NetworkAttachmentConfig(
        network, tuple(aliases), tuple([address for address in fixed if address])
    )


def _with_names(
    network: str, settings: Mapping[str, Any], details: Mapping[str, Any]
) -> Mapping[str, Any]:
    """Return the holder's endpoint settings for one of the engine's networks. The container's name
    and short id are added as aliases, so that other containers can resolve them."""
    if network == "bridge":
        return settings  # the default network does not support aliases
    names = str(details["Name"]).lstrip("/"), str(details["Id"])[:SHORT_ID]
    return {**settings, "Aliases": [*items(settings.get("Aliases")), *names]}


def _refusal(error: SwarmError, overlays: Iterable[str]) -> Refused:
    _, text = status_and_text(error, relayed=True)
    named = [name for name in overlays if f"network {name} " in f"{text} "]
    if names := ", ".join(named or overlays):
        return Refused(500, f"Could not attach to network {names}: {text}")
    return Refused(500, f"Could not detach from the swarm's networks: {text}")


def _write_hosts(
    owner: Mapping[str, Any], config: Mapping[str, Any], addresses: Sequence[str]
) -> None:
    """Make the container's host name resolve to its overlay addresses, and not to its address on
    the gateway network."""
    if any(mount.get("Destination") == "/etc/hosts" for mount in items(owner.get("Mounts"))):
        return  # the user has mounted a file there, which must not be changed
    text = read_network_file(owner, "HostsPath")
    gateway_address = fields(owner, "NetworkSettings", "Networks", GATEWAY).get("IPAddress")
    lines = [
        line
        for line in text.splitlines()
        if not line.endswith(HOSTS_LINE_SUFFIX) and line.split()[:1] != [gateway_address]
    ]
    name = config.get("Hostname")
    lines += [f"{address}\t{name}{HOSTS_LINE_SUFFIX}" for address in addresses]
    if text and (new := "\n".join(lines) + "\n") != text:
        # The file is written in place, because the container has it mounted.
        with (
            suppress(OSError),
            Path(owner["HostsPath"]).open("r+", errors="surrogateescape") as file,
        ):
            file.write(new)
            file.truncate()

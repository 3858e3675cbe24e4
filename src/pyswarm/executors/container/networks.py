"""Manages the engine networks that implement the swarm's node-local networks, such as bridges.

As in Docker, a node creates such a network when its first container needs it, and removes it after
the last one. It has the name of the swarm's network, and a label with that network's id.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import quote
from weakref import WeakValueDictionary

import trio

from pyswarm._core.agent import TaskContext
from pyswarm._io.docker_client.engine import EngineClient, EngineRefusal, NoSuchObject, fields
from pyswarm.model.objects import PREDEFINED_LABEL, Network

logger: logging.Logger = logging.getLogger("pyswarm.executor")

NETWORK_LABEL = "org.pyswarm.network.id"
CREATED_LABEL = "org.pyswarm.network.created"
"""A container's label with the engine's ids of the networks that its node has created with
``config_from``. Such a network can have no label itself."""

PREDEFINED_NETWORKS = frozenset(("bridge", "host", "none", "podman"))

Endpoints = Mapping[str, Mapping[str, Any]]
"""The ``EndpointSettings`` of a container, by the name of each network."""


class LocalNetworks:
    """The node-local networks of one executor's tasks."""

    def __init__(self, client: EngineClient) -> None:
        self._client = client
        self._by_task: dict[str, list[str]] = {}  # the names of each task's networks
        self._locks: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()  # by network
        self._created: set[str] = set()  # the ids for CREATED_LABEL

    def adopt(self, task_id: str, details: Mapping[str, Any]) -> None:
        """Note the networks of a container from before a restart of the node."""
        self._by_task[task_id] = list(fields(details, "NetworkSettings", "Networks"))
        self._created.update(fields(details, "Config", "Labels").get(CREATED_LABEL, "").split())

    def labels(self) -> dict[str, str]:
        """Return the labels from which :meth:`adopt` learns which networks were created here."""
        return {CREATED_LABEL: " ".join(sorted(self._created))} if self._created else {}

    async def ensure(self, task: TaskContext) -> Endpoints:
        """Create the task's node-local networks, and return its container's endpoints there."""
        self._by_task[task.id] = [network.spec.name for network in task.local_networks]
        aliases = {network.network_id: list(network.aliases) for network in task.task.networks}
        for network in task.local_networks:
            async with self._locks.setdefault(network.spec.name, trio.Lock()):
                await ensure_network(self._client, network, self._created)
        return {
            network.spec.name: {} if _is_predefined(network) else {"Aliases": aliases[network.id]}
            for network in task.local_networks
        }

    async def release(self, task_id: str) -> None:
        """Remove the networks that only this task used."""
        for name in set(self._by_task.get(task_id, ())) - PREDEFINED_NETWORKS:
            async with self._locks.setdefault(name, trio.Lock()):
                self._by_task[task_id].remove(name)
                if not any(name in names for names in self._by_task.values()):
                    await remove(self._client, name, self._created)
        self._by_task.pop(task_id, None)


async def find_network(client: EngineClient, name: str) -> Mapping[str, Any]:
    """Return the engine's network with exactly this name; empty if there is none."""
    with suppress(NoSuchObject):
        existing = fields(await client.ask("GET", f"/networks/{quote(name, safe='')}"))
        if existing.get("Name") == name:  # the engine also finds networks by a prefix of their id
            return existing
    return {}


async def ensure_network(client: EngineClient, network: Network, created: set[str]) -> None:
    """Create the engine's network for a node-local network of the swarm, unless it exists. If it
    can have no label, add its id to ``created``."""
    if _is_predefined(network):
        return
    existing = await find_network(client, network.spec.name)
    if existing and fields(existing, "Labels").get(NETWORK_LABEL, network.id) == network.id:
        return
    if existing:  # it was left by an earlier network of the same name
        await client.ask("DELETE", f"/networks/{existing['Id']}")
    new = await client.ask("POST", "/networks/create", None, _create_body(network))
    if network.spec.config_from:
        created.add(new["Id"])


async def remove(client: EngineClient, name: str, created: set[str]) -> None:
    """Remove a network if :func:`ensure_network` has created it, and no container uses it."""
    try:
        existing = await find_network(client, name)
        if NETWORK_LABEL in fields(existing, "Labels") or existing.get("Id") in created:
            await client.ask("DELETE", f"/networks/{existing['Id']}")
            created.discard(existing["Id"])
    except EngineRefusal as refusal:
        if refusal.status >= 500:
            logger.warning("the engine keeps the network %s: %s", name, refusal.message)


def with_first_endpoint(body: dict[str, Any], endpoints: Endpoints) -> None:
    """Put the first endpoint into a new container's body. Older engines accept only one."""
    for name, settings in list(endpoints.items())[:1]:
        body["HostConfig"]["NetworkMode"] = name
        body["NetworkingConfig"] = {"EndpointsConfig": {name: settings}}


async def connect(client: EngineClient, container_id: str, endpoints: Endpoints) -> None:
    """Connect a container to networks of the engine."""
    for name, settings in endpoints.items():
        body = {"Container": container_id, "EndpointConfig": settings}
        await client.ask("POST", f"/networks/{quote(name, safe='')}/connect", None, body)


def remaining_endpoints(endpoints: Endpoints) -> Endpoints:
    """Return the endpoints that :func:`with_first_endpoint` leaves out."""
    return dict(list(endpoints.items())[1:])


def _is_predefined(network: Network) -> bool:
    return PREDEFINED_LABEL in network.spec.labels


def _create_body(network: Network) -> dict[str, Any]:
    spec = network.spec
    body = {"Name": spec.name, "Driver": spec.driver, "CheckDuplicate": True}
    if spec.config_from:  # the engine refuses all other settings, even labels
        return {**body, "ConfigFrom": {"Network": spec.config_from}}
    configs = [
        {"Subnet": config.subnet, "IPRange": config.range, "Gateway": config.gateway}
        | {"AuxiliaryAddresses": dict(config.reserved)}
        for config in spec.ipam.configs
    ]
    return {
        **body,
        "Options": dict(spec.driver_options),
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "EnableIPv6": spec.ipv6,
        "IPAM": {"Config": [{k: v for k, v in config.items() if v} for config in configs]},
        "Labels": {**spec.labels, NETWORK_LABEL: network.id},
    }

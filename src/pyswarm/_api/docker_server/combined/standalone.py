"""Stand-alone containers on attachable overlay networks.

The relay tells :class:`StandaloneContainers` when a client creates, starts, connects or disconnects
a container. The engine itself stops, restarts and removes containers, so a background task compares
them with their records. Events only tell it when to look.
"""

import json
import logging
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import aclosing, asynccontextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote
from weakref import WeakValueDictionary

import trio

from pyswarm._api.docker_server.combined.records import ContainerRecord, ContainerRecords
from pyswarm._api.docker_server.combined.wiring import Wiring
from pyswarm._api.docker_server.engine_events import engine_events
from pyswarm._api.docker_server.translation import SEVERAL_NETWORKS_SINCE
from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.networks import NO_CONNECT, NO_DISCONNECT
from pyswarm._io.docker_client.engine import EngineClient, NoSuchObject, fields, items
from pyswarm._runtime.node import RunningNode
from pyswarm.errors import SwarmError
from pyswarm.executors.container.mutations import delete
from pyswarm.executors.container.ownership import RUNNING, TASK_LABEL

logger: logging.Logger = logging.getLogger("pyswarm.api")

MOVED_CONFIG = ("Hostname", "Domainname", "ExposedPorts", "MacAddress")
MOVED_HOST_CONFIG = (
    *("NetworkMode", "PortBindings", "PublishAllPorts", "ExtraHosts", "Links"),
    *("Dns", "DnsSearch", "DnsOptions"),
)
"""The settings that belong to a network namespace, and so to the holder."""

ENGINE_MODES = ("", "default", "bridge", "host", "none")
EVENTS = {
    "type": ["container", "network"],
    "event": ["start", "die", "died", "destroy", "remove", "rename", "connect", "disconnect"],
}

# The interval between reconciliations when no event arrives. Each one also retries failures.
CHECK_S = 3.0
RELEASE_S = 10.0  # how long a request waits for ended containers to release their networks

# Sends a container's create request to the engine, and returns the response.
Create = Callable[[dict[str, Any]], Awaitable[dict[str, Any]]]


class StandaloneContainers:
    """The stand-alone containers of one engine that use overlay networks."""

    def __init__(
        self, client: EngineClient, node: Callable[[], RunningNode | None], state_dir: Path
    ) -> None:
        self.client = client
        self.node = node
        self.records: ContainerRecords = ContainerRecords(state_dir)
        self.wiring: Wiring = Wiring(client, node)
        self._locks: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()
        # Each container's state at its last reconciliation.
        self._reconciled_states: dict[str, object] = {}
        self._errors: dict[str, str] = {}
        self._changed = trio.Event()

    # -- requests

    async def create(self, config: dict[str, Any], create: Create) -> dict[str, Any] | None:
        """Create a container on overlay networks; return None if it uses none."""
        host = dict(fields(config, "HostConfig"))
        mode = str(host.get("NetworkMode") or "")
        requested = dict(fields(config, "NetworkingConfig", "EndpointsConfig"))
        if mode not in ENGINE_MODES or (mode == "bridge" and requested):
            requested = {mode: None, **requested}
        is_shared = mode in ("host", "none") or ":" in mode
        if is_shared or self.node() is None or requested.keys() <= {*ENGINE_MODES}:
            return None
        record, warnings = ContainerRecord("", token=secrets.token_hex(12)), list[str]()
        has_overlay = False
        for reference, settings in requested.items():
            is_default = reference == "default"
            name, is_overlay = await self.wiring.resolve("bridge" if is_default else reference)
            record.endpoints[name] = _validate_endpoint(settings) or record.endpoints.get(name, {})
            if is_overlay:
                has_overlay = True
                warnings += _ignored_setting_warnings(name, fields(settings))
            elif fields(settings).get("MacAddress") and not self.client.is_podman:
                await self.client.version()
                if self.client.api < SEVERAL_NETWORKS_SINCE:
                    warnings.append(f"MacAddress has no effect on {name} before Docker 25")
        if not has_overlay:
            return None
        record.config = {name: config[name] for name in MOVED_CONFIG if config.get(name)}
        record.host_config = {name: host.pop(name) for name in MOVED_HOST_CONFIG if name in host}
        body = {name: value for name, value in config.items() if name not in MOVED_CONFIG}
        body |= {"HostConfig": {**host, "NetworkMode": f"container:{record.holder}"}}
        body.pop("NetworkingConfig", None)
        with trio.CancelScope(shield=True):
            created = await self._create(record, body, create)
        return {**created, "Warnings": [*items(created.get("Warnings")), *warnings]}

    async def _create(
        self, record: ContainerRecord, body: dict[str, Any], create: Create
    ) -> dict[str, Any]:
        try:
            # Podman requires the holder to exist when the container is created, and does not give
            # the container the holder's host name.
            if self.client.is_podman:
                await self.wiring.create_holder(record, {}, {})
                body["Hostname"] = record.config.get("Hostname", "")
            created = await create(body)
            record.id = created["Id"]
            self.records.all[record.id] = record
            await self.records.save()
        except SwarmError:
            self.records.all.pop(record.id, None)
            for container in filter(None, (record.id, record.holder)):
                await delete(self.client, container)
            raise
        return created

    @asynccontextmanager
    async def starting(self, reference: str) -> AsyncIterator[None]:
        """Provide a container with its networks while the engine starts it within the block."""
        details = await self._inspect(reference) if self.records.all else None
        if details is not None:
            # This container may need the ports or addresses of containers that have just ended.
            await self.release_ended(but=details["Id"])
        if details is None or (record := self.records.all.get(details["Id"])) is None:
            yield
            return
        async with self._lock_for_change(record.id):
            try:
                await self._set_up_networks(record, details)
            except SwarmError:
                is_new = fields(details, "State").get("Status") not in RUNNING
                if is_new and fields(details, "HostConfig").get("AutoRemove"):
                    await delete(self.client, record.id)  # the client waits for this
                raise
            yield
            if not record.holder:
                await self._reconcile_logged(record.id)

    async def connect(self, reference: str, request: Mapping[str, Any]) -> bool:
        """Connect a container to a network; return False if the engine can do so alone."""
        details = await self._inspect(str(request.get("Container") or ""))
        if details is None:
            return False
        name, is_overlay = await self.wiring.resolve(reference)
        async with self._lock_for_change(details["Id"]):
            record = self.records.all.get(details["Id"]) or ContainerRecord(details["Id"])
            if not is_overlay and not record.holder:
                return False
            mode = str(fields(details, "HostConfig").get("NetworkMode"))
            if TASK_LABEL in fields(details, "Config", "Labels"):
                raise Refused(403, NO_CONNECT)
            if not record.holder and (mode in ("host", "none") or ":" in mode):
                raise Refused(400, f"a container with the network mode {mode} cannot be connected")
            if name in record.endpoints and fields(details, "State").get("Running"):
                container_name = str(details["Name"]).lstrip("/")
                raise Refused(409, f"{container_name} is already attached to network {name}")
            settings = _validate_endpoint(request.get("EndpointConfig"))
            for warning in _ignored_setting_warnings(name, settings) if is_overlay else ():
                logger.warning("container %s: %s", details["Name"], warning)
            await self._change(record, {**record.endpoints, name: settings})
        return True

    async def disconnect(self, reference: str, request: Mapping[str, Any]) -> bool:
        """Disconnect a container from a network; return False if the engine can do so alone."""
        details = await self._inspect(str(request.get("Container") or ""))
        if details is None:
            return False
        name, is_overlay = await self.wiring.resolve(reference)
        async with self._lock_for_change(details["Id"]):
            record = self.records.all.get(details["Id"]) or ContainerRecord(details["Id"])
            remaining = {
                network: endpoint
                for network, endpoint in record.endpoints.items()
                if network not in (name, reference)
            }
            if remaining != record.endpoints:
                await self._change(record, remaining)
                return True
            if not record.holder and not (is_overlay and self.wiring.swarm_network(name)):
                return False
            if TASK_LABEL in fields(details, "Config", "Labels"):
                raise Refused(403, NO_DISCONNECT)
            raise Refused(500, f"container {record.id} is not connected to network {name}")

    async def _change(self, record: ContainerRecord, endpoints: dict[str, dict[str, Any]]) -> None:
        """Change a container's networks; after an error it keeps its old networks."""
        before, record.endpoints = record.endpoints, endpoints
        self.records.all[record.id] = record
        try:
            await self._reconcile(record.id)
            await self.records.save()
        except BaseException:
            record.endpoints = before
            raise

    @asynccontextmanager
    async def _lock_for_change(self, container_id: str) -> AsyncIterator[None]:
        """Hold the container's lock, and have the background task check it afterwards."""
        async with self._locks.setdefault(container_id, trio.Lock()):
            try:
                yield
            finally:
                self._mark_changed(container_id)

    async def _inspect(self, reference: str) -> Mapping[str, Any] | None:
        with suppress(NoSuchObject):
            if reference:
                return fields(await self.client.ask("GET", f"/containers/{quote(reference)}/json"))
        return None

    # -- in the background

    async def run(self) -> None:
        """Keep the containers' networks in line with their state, until cancelled."""
        async with trio.open_nursery() as nursery:
            is_listening = False
            while True:
                if self.records.all and not is_listening:
                    is_listening = True
                    nursery.start_soon(self._listen)
                self._changed = trio.Event()
                with suppress(SwarmError):  # the executor reports an engine that does not answer
                    await self._reconcile_changed(lambda container_id, state: True)
                with trio.move_on_after(CHECK_S):
                    await self._changed.wait()

    async def release_ended(self, *, but: str = "") -> None:
        """Release the networks of the containers that have just ended."""
        with trio.move_on_after(RELEASE_S), suppress(SwarmError):
            await self._reconcile_changed(
                lambda id, state: id != but and state not in (*RUNNING, "created")
            )

    async def _listen(self) -> None:
        while True:
            with suppress(SwarmError):
                events = engine_events(self.client, {"filters": json.dumps(EVENTS)})
                async with aclosing(events):
                    async for event in events:
                        actor = fields(event, "Actor")
                        self._mark_changed(str(actor.get("ID")))
                        self._mark_changed(str(fields(actor, "Attributes").get("container")))
            await trio.sleep(CHECK_S)

    def _mark_changed(self, container_id: str) -> None:
        if container_id in self.records.all:
            self._reconciled_states.pop(container_id, None)
            self._changed.set()

    async def _reconcile_changed(self, is_chosen: Callable[[str, str], bool]) -> None:
        """Reconcile the chosen containers whose state or attachments have changed."""
        node = self.node()
        ids = [
            *dict.fromkeys([*self.records.all, *(node.attachments.containers() if node else ())])
        ]
        if not ids:
            return
        query = {"all": True, "filters": {"id": ids}}
        rows = {
            row["Id"]: row for row in items(await self.client.ask("GET", "/containers/json", query))
        }
        async with trio.open_nursery() as nursery:
            for container_id in ids:
                row = rows.get(container_id, {})
                if is_chosen(container_id, str(row.get("State"))):
                    nursery.start_soon(self._reconcile_if_changed, container_id, row)

    async def _reconcile_if_changed(self, container_id: str, row: Mapping[str, Any]) -> None:
        def state() -> object:
            node = self.node()
            tasks = [task.id for task in node.attachments.of(container_id)] if node else None
            # The exit code changes when the engine fails to restart a container.
            code = row.get("State") == "exited" and str(row.get("Status")).partition(")")[0]
            return row.get("State"), code, node, tasks

        if self._reconciled_states.get(container_id) == state():
            return
        async with self._locks.setdefault(container_id, trio.Lock()):
            if self._reconciled_states.get(container_id) == state():
                return
            # An event during the reconciliation deletes this placeholder, so that the container is
            # reconciled again.
            self._reconciled_states[container_id] = None
            is_done = await self._reconcile_logged(container_id)
            if container_id not in self.records.all:
                self._reconciled_states.pop(container_id, None)
            elif is_done and container_id in self._reconciled_states:
                self._reconciled_states[container_id] = state()

    async def _reconcile_logged(self, container_id: str) -> bool:
        """Reconcile a container, and log an error once. Return whether it succeeded."""
        try:
            await self._reconcile(container_id)
        except Exception as error:
            if self._errors.get(container_id) != str(error):
                self._errors[container_id] = str(error)
                is_bug = not isinstance(error, SwarmError)
                logger.warning("container %.12s: %s", container_id, error, exc_info=is_bug)
            return False
        self._errors.pop(container_id, None)
        return True

    async def _set_up_networks(self, record: ContainerRecord, details: Mapping[str, Any]) -> None:
        before = record.network_ids
        await self.wiring.set_up(record, details)
        if record.network_ids != before:
            await self.records.save()

    async def _reconcile(self, container_id: str) -> None:
        record = self.records.all.get(container_id) or ContainerRecord(container_id)
        details = await self._inspect(container_id)
        status = fields(details, "State").get("Status")
        if self.client.is_podman and status in ("created", "initialized"):
            return  # a client may have attached to it, and be about to start it
        if details is not None and status in RUNNING:
            if self.node() is not None:
                await self._set_up_networks(record, details)
        elif details is not None and _restart_failed_without_holder(record, details):
            await self._set_up_networks(record, details)
            await self.client.ask("POST", f"/containers/{container_id}/start")
        else:
            await self.wiring.tear_down(record, is_removed=details is None)
        is_over = details is None or not (record.holder or record.endpoints)
        if is_over and self.records.all.pop(container_id, None) is not None:
            await self.records.save()


def _restart_failed_without_holder(record: ContainerRecord, details: Mapping[str, Any]) -> bool:
    """Return whether a restarted engine has failed to apply the container's restart policy, because
    the holder was not running."""
    error = str(fields(details, "State").get("Error") or "").replace("-running", " running")
    policy = fields(details, "HostConfig", "RestartPolicy").get("Name")
    is_about_holder = record.holder in error or "non running container" in error
    return bool(record.holder) and is_about_holder and policy not in (None, "", "no")


def _validate_endpoint(settings: Any) -> dict[str, Any]:
    """Return a client's ``EndpointSettings``, which the engine may never see and check."""
    endpoint = dict(fields(settings))
    aliases, ipam = endpoint.get("Aliases") or [], endpoint.get("IPAMConfig") or {}
    if not isinstance(aliases, list) or not all(isinstance(alias, str) for alias in aliases):
        raise Refused(400, "invalid endpoint settings: Aliases must be a list of strings")
    keys = ("IPv4Address", "IPv6Address")
    if not isinstance(ipam, dict) or not all(isinstance(ipam.get(k) or "", str) for k in keys):
        raise Refused(400, "invalid endpoint settings: IPAMConfig must have addresses as strings")
    return endpoint


def _ignored_setting_warnings(network: str, settings: Mapping[str, Any]) -> list[str]:
    """Return warnings about the settings of an endpoint that overlay networks do not support."""
    names = [
        name for name in ("Links", "MacAddress", "DriverOpts", "GwPriority") if settings.get(name)
    ]
    names += ["LinkLocalIPs"] * bool(fields(settings, "IPAMConfig").get("LinkLocalIPs"))
    return [f"{name} has no effect on the overlay network {network}" for name in names]

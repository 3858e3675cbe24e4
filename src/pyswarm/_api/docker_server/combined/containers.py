"""Shows an engine's containers as Docker's swarm mode would.

The engine sees a container on overlay networks as sharing the network namespace of a helper
container, its *holder*. These views give the container its networks and ports, and leave the
holders and their image out of lists, counts and events.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from pyswarm._api.docker_server.combined.records import ContainerRecord
from pyswarm._api.docker_server.combined.standalone import StandaloneContainers
from pyswarm._api.docker_server.combined.wiring import GATEWAY
from pyswarm._core.docker_api.container_view import container_details, show_endpoint
from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.filters import Filters, strict_bool
from pyswarm._core.docker_api.local import Container
from pyswarm._io.docker_client.engine import NoSuchObject, fields, items
from pyswarm.errors import SwarmError
from pyswarm.executors.container.mutations import find
from pyswarm.executors.container.namespaces import REPOSITORY
from pyswarm.executors.container.ownership import HOLDER_LABEL, RUNNING, TASK_LABEL
from pyswarm.model import NetworkAttachment, replace

Json = dict[str, Any]

LOCAL_FILTERS = ("network", "publish", "expose", "is-task")
"""The filters that the engine cannot apply, because it lacks the data."""

FROM_SPEC = ("PortBindings", "Dns", "DnsOptions", "DnsSearch", "ExtraHosts", "Isolation")
CACHED_MAX = 4096  # the size of each cache: the ports of images, and the owners of holders

_PORTS = re.compile(r"(\d{1,5})(?:-(\d{1,5}))?(?:/(tcp|udp|sctp))?")


class ContainerViews:
    """Rewrites the engine's answers about containers."""

    def __init__(self, standalone: StandaloneContainers) -> None:
        self._client = standalone.client
        self._node = standalone.node
        self._standalone = standalone
        self._image_ports: dict[str, Sequence[str]] = {}
        self._owners: dict[str, str] = {}  # holder id → its container's id, for events

    async def holders(self) -> dict[str, Json]:
        """Return the holders as the engine lists them, by the value of their label."""
        query = {"all": True, "filters": {"label": [HOLDER_LABEL]}}
        rows = items(await self._client.ask("GET", "/containers/json", query))
        return {fields(row, "Labels")[HOLDER_LABEL]: row for row in rows}

    async def owner(self, token: str) -> str:
        """Return the id of the container whose holder has this label; "" if there is none."""
        for record in self._standalone.records.all.values():
            if record.token == token:
                return record.id
        return str(fields(await find(self._client, TASK_LABEL, token)).get("Id") or "")

    # -- lists

    async def rows(self, rows: Sequence[Json]) -> list[Json]:
        """Return the rows of a list, without holders."""
        rows = [row for row in rows if HOLDER_LABEL not in fields(row, "Labels")]
        records = self._standalone.records.all
        our_rows = [
            row for row in rows if row["Id"] in records or TASK_LABEL in fields(row, "Labels")
        ]
        holders = await self.holders() if our_rows else {}
        for row in our_rows:
            record, task_id = records.get(row["Id"]), fields(row, "Labels").get(TASK_LABEL, "")
            holder = holders.get(record.token if record is not None else task_id)
            networks = self._networks(row, holder, task_id, is_running=row["State"] in RUNNING)
            endpoints = {name: {**endpoint, "Aliases": None} for name, endpoint in networks.items()}
            row["NetworkSettings"] = {**fields(row, "NetworkSettings"), "Networks": endpoints}
            if record is not None and record.holder:
                mode = record.host_config.get("NetworkMode") or "default"
                row["HostConfig"] = {**fields(row, "HostConfig"), "NetworkMode": mode}
                row["Ports"] = items(fields(holder).get("Ports")) if row["State"] in RUNNING else []
            elif task_id:
                await self._task_row(row, task_id)
        return rows

    async def _task_row(self, row: Json, task_id: str) -> None:
        row["Mounts"] = _without_own_files(row.get("Mounts"), task_id)
        if self._uses_holder(row):
            row["HostConfig"] = {**fields(row, "HostConfig"), "NetworkMode": "default"}
            if row["State"] in RUNNING:
                exposed = await self._exposed(str(row.get("ImageID")))
                row["Ports"] = _port_rows(_ports(self._details(task_id, row["Id"]), exposed))

    async def _exposed(self, image_id: str) -> Sequence[str]:
        if image_id not in self._image_ports:
            image = None
            with suppress(NoSuchObject):
                image = await self._client.ask("GET", f"/images/{image_id}/json")
            _add_to_cache(
                self._image_ports, image_id, list(fields(image, "Config", "ExposedPorts"))
            )
        return self._image_ports.get(image_id, ())

    # -- one container

    async def details(self, inspected: Json) -> Json:
        """Return the answer to ``inspect`` for a container that is not a holder."""
        record = self._standalone.records.all.get(inspected["Id"])
        task_id = fields(inspected, "Config", "Labels").get(TASK_LABEL, "")
        if record is None and not task_id:
            return inspected
        holder = None
        kind, _, target = str(fields(inspected, "HostConfig").get("NetworkMode")).partition(":")
        is_running = fields(inspected, "State").get("Status") in RUNNING
        if kind == "container" and is_running:
            with suppress(NoSuchObject):
                holder = await self._client.ask("GET", f"/containers/{target}/json")
        networks = self._networks(inspected, holder, task_id, is_running=is_running)
        inspected["NetworkSettings"] = {
            **fields(holder or inspected, "NetworkSettings"),
            "Networks": networks,
        }
        if record is not None and record.holder:
            _restore_settings(inspected, record)
        elif task_id:
            self._task_details(inspected, task_id, is_running=is_running)
        return inspected

    def _task_details(self, inspected: Json, task_id: str, *, is_running: bool) -> None:
        config, host = inspected["Config"], inspected["HostConfig"]
        inspected["Mounts"] = _without_own_files(inspected.get("Mounts"), task_id)
        if mounts := _without_own_files(host.pop("Mounts", None), task_id):
            host["Mounts"] = mounts
        host["Binds"] = _without_own_files(host.get("Binds"), task_id) or None
        if not self._uses_holder(inspected):
            return
        details = self._details(task_id, inspected["Id"])
        host |= {name: fields(details, "HostConfig").get(name) for name in FROM_SPEC}
        host["NetworkMode"] = "default"
        for bindings in fields(host, "PortBindings").values():
            bindings[:] = [{**binding, "HostIp": ""} for binding in bindings]
        ports = _ports(details, list(fields(config, "ExposedPorts")))
        if ports:
            config["ExposedPorts"] = {name: {} for name in ports}
        inspected["NetworkSettings"]["Ports"] = ports if is_running else {}

    def _uses_holder(self, inspected: Json) -> bool:
        """Return whether a task or a container with a record is in a namespace that the node made.
        Podman's lists lack the network mode."""
        if (record := self._standalone.records.all.get(inspected["Id"])) is not None:
            return bool(record.holder)
        node, task_id = self._node(), fields(inspected, "Labels").get(TASK_LABEL, "")
        is_attached = node is not None and node.overlay.has(task_id)
        return is_attached or ":" in str(fields(inspected, "HostConfig").get("NetworkMode"))

    def _details(self, task_id: str, container_id: str) -> Json:
        """Describe a task of this node as a container; empty if the node does not have it."""
        node = self._node()
        if node is None:
            return {}
        task, status = node.machine.agent.task(task_id), node.machine.agent.status(task_id)
        if task is None or status is None:
            return {}
        task = replace(task, container_id=container_id, port_status=status.ports)
        return container_details(Container(task=task, node_id=task.node_id), {}, {})

    def _networks(
        self, inspected: Json, holder: Json | None, task_id: str, *, is_running: bool
    ) -> dict[str, Json]:
        """Return the container's endpoints on both the engine's and the swarm's networks."""
        id, node, lookup = inspected["Id"], self._node(), self._standalone.wiring.swarm_network
        record = self._standalone.records.all.get(id)
        endpoints = fields(holder or inspected, "NetworkSettings", "Networks")
        if self._uses_holder(inspected):
            # Its networks are those of the holder, without the ones that only the node uses.
            shown = [name for name in endpoints if name not in ("none", GATEWAY)] if holder else []
        else:
            shown = list(endpoints)
        networks = {name: dict(endpoints[name]) for name in shown}
        for name, endpoint in networks.items():
            if holder is not None and endpoint.get("Aliases"):
                own_names = (holder["Id"][:12], id[:12], str(inspected.get("Name")).lstrip("/"))
                endpoint["Aliases"] = [
                    *(alias for alias in endpoint["Aliases"] if alias not in own_names),
                    id[:12],
                ]
            if holder is not None and endpoint.get("DNSNames"):
                own = {
                    holder["Id"][:12]: id[:12],
                    str(holder.get("Name")).lstrip("/"): str(inspected.get("Name")).lstrip("/"),
                }
                names = (own.get(one, one) for one in endpoint["DNSNames"])
                endpoint["DNSNames"] = list(dict.fromkeys(names))
            if (network := lookup(name)) is not None and network.is_node_local:
                endpoint["NetworkID"] = network.id
        tasks = list(node.attachments.of(id)) if node is not None and is_running else []
        if (
            node is not None
            and self._uses_holder(inspected)
            and (task := node.machine.agent.task(task_id))
        ):
            tasks.append(task)
        for task in tasks:
            for attachment in task.networks:
                if attachment.addresses and (network := lookup(attachment.network_id)) is not None:
                    attached = replace(
                        attachment, aliases=(), addresses=attachment.addresses if is_running else ()
                    )
                    networks[network.spec.name] = show_endpoint(attached, task.id, id)
        hostname = record.config.get("Hostname") if record is not None else None
        ids = record.network_ids if record is not None else {}
        for reference, settings in record.endpoints.items() if record is not None else ():
            network = lookup(reference)
            name = network.spec.name if network is not None else reference
            empty_attachment = NetworkAttachment(network.id if network else ids.get(name, ""))
            endpoint = networks.setdefault(
                name, show_endpoint(empty_attachment, "", id) | {"EndpointID": ""}
            )
            aliases = [*items(settings.get("Aliases")), id[:12], hostname]
            endpoint["Aliases"] = list(dict.fromkeys(filter(None, aliases)))
            endpoint |= {key: settings[key] for key in ("Links", "DriverOpts") if settings.get(key)}
            endpoint["IPAMConfig"] = settings.get("IPAMConfig") or endpoint.get("IPAMConfig")
        return dict(sorted(networks.items()))

    # -- counts and events

    async def info(self, info: Json) -> Json:
        """Return the answer to ``/info`` without the holders and their image."""
        for holder in (await self.holders()).values():
            state = {"running": "Running", "paused": "Paused"}.get(holder["State"], "Stopped")
            for name in ("Containers", f"Containers{state}"):
                info[name] = max(info.get(name, 0) - 1, 0)
        with suppress(NoSuchObject):
            await self._client.ask("GET", f"/images/{REPOSITORY}/json")
            info["Images"] = max(info.get("Images", 0) - 1, 0)
        return info

    async def disk_usage(self, usage: Json) -> Json:
        """Return the answer to ``/system/df`` without the holders and their image."""
        if usage.get("Containers"):
            usage["Containers"] = await self.rows(usage["Containers"])
        if usage.get("Images"):
            usage["Images"] = without_holder_image(usage["Images"])
        return usage

    async def event(self, event: Mapping[str, Any]) -> Mapping[str, Any] | None:
        """Return an engine's event as clients see it; None if it is about a holder."""
        actor = fields(event, "Actor")
        attributes = fields(actor, "Attributes")
        if HOLDER_LABEL in attributes or str(attributes.get("name")).startswith(REPOSITORY):
            if event.get("Type") == "container":
                await self._owner_by_id(str(actor.get("ID")), attributes.get(HOLDER_LABEL, ""))
            return None
        if event.get("Type") != "network" or not (id := attributes.get("container")):
            return event
        owner = await self._owner_by_id(id)
        if attributes.get("name") == GATEWAY or (owner != id and attributes.get("name") == "none"):
            return None
        return {**event, "Actor": {**actor, "Attributes": {**attributes, "container": owner}}}

    async def _owner_by_id(self, id: str, token: str = "") -> str:
        """Return the owner of the holder with this id, or the id of any other container."""
        if id not in self._owners:
            with suppress(SwarmError):  # the container or the engine may be gone
                if not token:
                    inspected = await self._client.ask("GET", f"/containers/{id}/json")
                    token = fields(inspected, "Config", "Labels").get(HOLDER_LABEL, "")
                _add_to_cache(self._owners, id, await self.owner(token) if token else id)
        return self._owners.get(id, id)


def without_holder_image(images: Sequence[Json]) -> list[Json]:
    """Return a list of images without the image that holders run."""
    return [image for image in images if f"{REPOSITORY}:latest" not in items(image.get("RepoTags"))]


def row_filter(filters: Filters) -> Callable[[Json], bool]:
    """Return the test for :data:`LOCAL_FILTERS`. Raises ``Refused`` for an invalid value."""
    networks = filters.get("network", ())
    is_task = [strict_bool(word) for word in filters.get("is-task", ())]
    if None in is_task:
        raise Refused(400, f"invalid filter 'is-task=[{' '.join(filters['is-task'])}]'")
    ranges = [
        (key, *_port_range(name, text))
        for name, key in (("publish", "PublicPort"), ("expose", "PrivatePort"))
        for text in filters.get(name, ())
    ]

    def matches(row: Json) -> bool:
        has_network = any(
            name == wanted or str(endpoint.get("NetworkID")).startswith(wanted)
            for name, endpoint in fields(row, "NetworkSettings", "Networks").items()
            for wanted in networks
        )
        has_port = any(
            port.get(key) in numbers and port.get("Type") == protocol
            for port in items(row.get("Ports"))
            for key, numbers, protocol in ranges
        )
        is_kind = not is_task or (TASK_LABEL in fields(row, "Labels")) in is_task
        return is_kind and (has_network or not networks) and (has_port or not ranges)

    return matches


def _port_range(name: str, text: str) -> tuple[range, str]:
    match = _PORTS.fullmatch(text)
    if match is None:
        raise Refused(400, f"invalid filter '{name}={text}': expected PORT[-PORT][/PROTOCOL]")
    return range(int(match[1]), int(match[2] or match[1]) + 1), match[3] or "tcp"


def _restore_settings(inspected: Json, record: ContainerRecord) -> None:
    config = inspected["Config"]
    exposed = {**fields(config, "ExposedPorts"), **fields(record.config, "ExposedPorts")}
    config |= record.config | ({"ExposedPorts": exposed} if exposed else {})
    inspected["HostConfig"] |= {"NetworkMode": "default", **record.host_config}


def _without_own_files(mounts: Any, task_id: str) -> list[Any]:
    """Leave out the secrets, configs and network files, which Docker does not show as mounts."""
    own_paths = (f"/{task_id}/secrets/", f"/{task_id}/configs/")
    return [mount for mount in items(mounts) if not any(part in str(mount) for part in own_paths)]


def _ports(details: Json, exposed: Sequence[str]) -> Json:
    """Return a task's ``NetworkSettings.Ports``. The node publishes ports for IPv4 and IPv6."""
    published = {
        name: [{**binding, "HostIp": host} for binding in bindings for host in ("0.0.0.0", "::")]
        for name, bindings in fields(details, "NetworkSettings", "Ports").items()
    }
    return dict.fromkeys(exposed) | published


def _port_rows(ports: Json) -> list[Json]:
    rows: list[Json] = []
    for name, bindings in ports.items():
        number, _, protocol = name.partition("/")
        port = {"PrivatePort": int(number), "Type": protocol or "tcp"}
        public = [{"IP": b["HostIp"], "PublicPort": int(b["HostPort"])} for b in bindings or ()]
        rows += [{**binding, **port} for binding in public] or [port]
    return rows


def _add_to_cache(cache: dict[str, Any], key: Any, value: Any) -> None:
    if len(cache) >= CACHED_MAX:
        del cache[next(iter(cache))]
    cache[key] = value

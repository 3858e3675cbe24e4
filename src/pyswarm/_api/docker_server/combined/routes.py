"""The routes whose answers combine a container engine's objects with the swarm's objects."""

from __future__ import annotations

import json
import re
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, quote, unquote, urlencode

import attrs

from pyswarm._api.docker_server.combined.containers import (
    LOCAL_FILTERS,
    ContainerViews,
    row_filter,
    without_holder_image,
)
from pyswarm._api.docker_server.combined.standalone import StandaloneContainers
from pyswarm._api.docker_server.combined.wiring import GATEWAY
from pyswarm._core.docker_api.convert.networks import WITH_IPV4
from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.filters import Filters, filters_of, is_true
from pyswarm._core.docker_api.messages import EMPTY_OK, ApiVersion, HttpRequest, Response
from pyswarm._core.docker_api.networks import PREDEFINED
from pyswarm._core.docker_api.rendering import json_response
from pyswarm._core.docker_api.services import unusable_by_services
from pyswarm._core.docker_api.usage import SUMMARIES_SINCE, select_types, with_summaries
from pyswarm._core.docker_api.versions import MAX_VERSION
from pyswarm._io.docker_client.engine import EngineClient, NoSuchObject, fields, items
from pyswarm._runtime.node import RunningNode
from pyswarm.errors import Unavailable
from pyswarm.executors.container import networks as local_networks
from pyswarm.executors.container.namespaces import HOLDER_NAME
from pyswarm.executors.container.ownership import HOLDER_LABEL
from pyswarm.model.objects import PREDEFINED_LABEL

_ENGINE_ID = re.compile(r"[0-9a-f]{12,64}")

Send = Callable[[str, str, bytes], Awaitable[Response]]  # ``send(method, target, body)``


@attrs.frozen
class Exchange:
    """A client's request, with the two sides that can answer it. ``engine`` raises an exception for
    an error response, whereas ``swarm`` returns the error response."""

    method: str
    target: str
    parts: list[str]
    """The parts of the path after its version."""
    body: bytes
    engine: Send
    swarm: Send

    @property
    def query(self) -> dict[str, list[str]]:
        return parse_qs(self.target.partition("?")[2], keep_blank_values=True)

    @property
    def filters(self) -> Filters:
        query = {name: tuple(values) for name, values in self.query.items()}
        return filters_of(HttpRequest(self.method, "", MAX_VERSION, query), None)

    def has_version(self, oldest: ApiVersion) -> bool:
        """Return whether the request is of this API version or a later one. A path without a
        version is of the newest."""
        version = re.match(r"/v1\.(\d{1,4})/", self.target)
        if version is None:
            return self.target.startswith(f"/{self.parts[0]}")
        return (1, int(version[1])) >= oldest

    def json(self) -> dict[str, Any]:
        return _json_object(self.body)

    def about(self, reference: str) -> Exchange:
        """Return the same request about another object."""
        old, new = (
            f"/{self.parts[0]}/{segment}" for segment in (self.parts[1], quote(reference, safe=""))
        )
        return attrs.evolve(self, target=self.target.replace(old, new, 1))

    async def to_engine(self) -> Response:
        return await self.engine(self.method, self.target, self.body)

    async def from_engine(self) -> Any:
        return json.loads((await self.to_engine()).body)

    async def to_swarm(self) -> Response:
        return await self.swarm(self.method, self.target, self.body)


def _json_object(body: bytes) -> dict[str, Any]:
    """Parse a body; return an empty dict if it is not an object. The engine or the swarm's handler
    reports that error when it gets the request."""
    try:
        return dict(fields(json.loads(body)))
    except ValueError, RecursionError:
        return {}


def _with_ipv4_flag(network: dict[str, Any], call: Exchange) -> dict[str, Any]:
    """Set ``EnableIPv4``, which older engines lack and Podman always shows as false."""
    if not call.has_version(WITH_IPV4):
        return network
    ranges = items(fields(network, "IPAM").get("Config"))
    has_subnet = any("." in str(fields(config).get("Subnet")) for config in ranges)
    return {**network, "EnableIPv4": has_subnet or network.get("EnableIPv4", True)}


def is_combined(parts: list[str]) -> bool:
    """Return whether a path belongs to these routes."""
    match parts:
        case ["containers", "json" | "create"] | ["containers", _, "json"] | ["networks", *_]:
            return True
    return parts in (["images", "json"], ["system", "df"])


class CombinedRoutes:
    """Answers the requests for which :func:`is_combined` is true."""

    def __init__(
        self, client: EngineClient, node: Callable[[], RunningNode | None], state_dir: Path
    ) -> None:
        self._client = client
        self.standalone: StandaloneContainers = StandaloneContainers(client, node, state_dir)
        self.views: ContainerViews = ContainerViews(self.standalone)

    async def respond(self, call: Exchange) -> Response:
        """Answer a request. Raises the engine's refusals."""
        match call.method, *call.parts:
            case "GET", "containers", "json":
                return await self._list_containers(call)
            case "GET", "containers", _, "json":
                return await self._inspect_container(call)
            case "POST", "containers", "create":
                return await self._create_container(call)
            case "GET", "images", "json":
                return await self._list_images(call)
            case "GET", "system", "df":
                return await self._disk_usage(call)
            case "GET", "networks":
                return await self._list_networks(call)
            case "POST", "networks", "create":
                return await self._create_network(call)
            case "POST", "networks", "prune":
                return await self._prune_networks(call)
            case "GET", "networks", reference:
                return await self._inspect_network(call, unquote(reference))
            case "DELETE", "networks", reference:
                return await self._remove_network(call, unquote(reference))
            case "POST", "networks", reference, "connect" | "disconnect":
                return await self._connect(call, unquote(reference))
        return await call.to_engine()

    # -- containers

    async def _list_containers(self, call: Exchange) -> Response:
        query, filters = call.query, call.filters
        matches = row_filter(filters)
        engine_filters = {
            name: dict.fromkeys(values, True)
            for name, values in filters.items()
            if name not in LOCAL_FILTERS
        }
        query["filters"] = [json.dumps(engine_filters)]
        # The engine would count holders, and rows that the filters here reject, against a limit.
        limit = int(text) if (text := query.get("limit", [""])[0]).isdecimal() else 0
        if limit:
            query |= {"limit": ["-1"], "all": ["1"]}
        target = f"{call.target.partition('?')[0]}?{urlencode(query, doseq=True)}"
        rows = await self.views.rows(items(await attrs.evolve(call, target=target).from_engine()))
        return json_response([row for row in rows if matches(row)][: limit or None])

    async def _inspect_container(self, call: Exchange) -> Response:
        engine_answer = await call.from_engine()
        if token := fields(engine_answer, "Config", "Labels").get(HOLDER_LABEL):
            # Programs look for their container by the id in /proc/self/mountinfo, which is the id
            # of its holder.
            is_by_id = str(engine_answer["Id"]).startswith(call.parts[1])
            if not is_by_id or not (owner := await self.views.owner(token)):
                raise Refused(404, f"No such container: {unquote(call.parts[1])}")
            engine_answer = await call.about(owner).from_engine()
        return json_response(await self.views.details(engine_answer))

    async def _create_container(self, call: Exchange) -> Response:
        async def create(config: dict[str, Any]) -> dict[str, Any]:
            return dict(await attrs.evolve(call, body=json.dumps(config).encode()).from_engine())

        created = await self.standalone.create(call.json(), create)
        return await call.to_engine() if created is None else json_response(created, 201)

    async def _list_images(self, call: Exchange) -> Response:
        images = without_holder_image(items(await call.from_engine()))
        wants_sizes = is_true(call.query.get("shared-size", [""])[0])
        if wants_sizes and any(image.get("SharedSize") == -1 for image in images):
            # Before API 1.42, only the disk usage has these sizes.
            usage = json.loads((await call.engine("GET", "/system/df", b"")).body)
            sizes = {image["Id"]: image["SharedSize"] for image in items(usage.get("Images"))}
            images = [{**image, "SharedSize": sizes.get(image["Id"], -1)} for image in images]
        return json_response(images)

    async def _disk_usage(self, call: Exchange) -> Response:
        """Ask for the lists of older versions, so that totals can leave out the holders."""
        has_totals = call.has_version(SUMMARIES_SINCE)
        if has_totals:
            rest = call.target[call.target.index("system") :]
            call = attrs.evolve(call, target=f"/v1.{SUMMARIES_SINCE[1] - 1}/{rest}")
        usage = await self.views.disk_usage(await call.from_engine())
        usage = select_types(usage, call.query.get("type", ()))
        is_verbose = is_true(call.query.get("verbose", [""])[0])
        return json_response(with_summaries(usage, is_verbose) if has_totals else usage)

    # -- networks

    async def _list_networks(self, call: Exchange) -> Response:
        swarm_response = await call.to_swarm()
        if swarm_response.status != 200:
            return swarm_response
        engine_networks = [
            self._as_swarm_network(_with_ipv4_flag(network, call))
            for network in items(await call.from_engine())
        ]
        swarm_listing = json.loads(swarm_response.body)
        swarm = [network for network in swarm_listing if network["Scope"] == "swarm"]
        ids = {network["Id"] for network in swarm}
        scopes = call.filters.get("scope", ())
        engine_networks = [
            network
            for network in engine_networks
            if network["Id"] not in ids and (not scopes or network["Scope"] in scopes)
        ]
        return json_response([*swarm, *engine_networks])

    async def with_network_names(self, body: bytes) -> bytes:
        """Return a service's spec with names in place of the engine's ids for ``host`` and
        ``bridge``, which the swarm does not know."""
        spec, is_changed = _json_object(body), False
        networks = fields(spec, "TaskTemplate").get("Networks") or spec.get("Networks")
        for network in items(networks):
            target = str(fields(network).get("Target"))
            if _ENGINE_ID.fullmatch(target) and not self.standalone.wiring.swarm_network(target):
                try:
                    name = fields(await self._client.ask("GET", f"/networks/{target}")).get("Name")
                except NoSuchObject:
                    break  # the swarm reports the unknown network
                if name not in PREDEFINED:
                    raise unusable_by_services(str(name))
                network["Target"], is_changed = name, True
        return json.dumps(spec).encode() if is_changed else body

    def _as_swarm_network(self, engine_network: dict[str, Any]) -> dict[str, Any]:
        """If an engine network implements a node-local network of the swarm, return it with the
        swarm network's id, scope and labels. Return any other network unchanged."""
        network = self.standalone.wiring.swarm_network(engine_network["Name"])
        if (
            network is None
            or not network.is_node_local
            or network.spec.name != engine_network["Name"]
        ):
            return engine_network
        return {
            **engine_network,
            "Id": network.id,
            "Scope": "swarm",
            "Labels": dict(network.spec.labels),
        }

    async def _find_in_swarm(self, call: Exchange, reference: str) -> Mapping[str, Any]:
        """Return the swarm's network for a reference; empty if it is the engine's or unknown."""
        swarm_response = await call.swarm("GET", f"/networks/{quote(reference, safe='')}", b"")
        network = fields(json.loads(swarm_response.body))
        if swarm_response.status != 200 or network["Scope"] != "swarm":
            return {}
        is_prefix = reference not in (network["Id"], network["Name"])
        belongs_to_engine = is_prefix and await local_networks.find_network(self._client, reference)
        return {} if belongs_to_engine else network

    async def _inspect_network(self, call: Exchange, reference: str) -> Response:
        await self.standalone.release_ended()  # Compose removes only a network that looks unused
        scope = call.query.get("scope", [""])[0]
        if scope == "swarm":
            return await call.to_swarm()
        swarm_network = {} if scope else await self._find_in_swarm(call, reference)
        is_placeholder = PREDEFINED_LABEL in fields(swarm_network, "Labels")
        if is_placeholder or swarm_network.get("Driver") == "overlay":
            return await call.to_swarm()
        try:
            engine_answer = await call.about(swarm_network.get("Name", reference)).from_engine()
        except NoSuchObject:
            if swarm_network:
                return await call.to_swarm()
            raise
        endpoints = {}
        for id, endpoint in fields(engine_answer, "Containers").items():
            if not str(endpoint.get("Name")).startswith(HOLDER_NAME):
                endpoints[id] = endpoint
            elif engine_answer["Name"] != "none":
                with suppress(NoSuchObject):
                    owner = await self.views.owner(endpoint["Name"].removeprefix(HOLDER_NAME))
                    container = await self._client.ask("GET", f"/containers/{owner or id}/json")
                    endpoints[container["Id"]] = {**endpoint, "Name": container["Name"].lstrip("/")}
        network = self._as_swarm_network(_with_ipv4_flag(engine_answer, call))
        return json_response({**network, "Containers": endpoints})

    async def _create_network(self, call: Exchange) -> Response:
        body = call.json()
        name = str(body.get("Name") or "")
        conflict = Refused(409, f"network with name {name} already exists")
        if body and body.get("Driver") != "overlay" and body.get("Scope") != "swarm":
            if name and (await self._find_in_swarm(call, name)).get("Name") == name:
                raise conflict
            return await call.to_engine()
        with suppress(Unavailable):  # swarm commands work without the engine
            if name not in ("", "none") and await local_networks.find_network(self._client, name):
                raise conflict
        return await call.to_swarm()

    async def _remove_network(self, call: Exchange, reference: str) -> Response:
        await self.standalone.release_ended()
        swarm_network = await self._find_in_swarm(call, reference)
        if not swarm_network:
            return await call.to_engine()
        removed = await call.to_swarm()
        if removed.status < 300 and swarm_network["Driver"] != "overlay":
            with suppress(Unavailable):
                created = self.standalone.wiring.created_networks
                await local_networks.remove(self._client, swarm_network["Name"], created)
        return removed

    async def _prune_networks(self, call: Exchange) -> Response:
        await self.standalone.release_ended()
        deleted = items(fields(await call.from_engine()).get("NetworksDeleted"))
        # The node creates these again when it needs them.
        lookup = self.standalone.wiring.swarm_network
        names = [name for name in deleted if name != GATEWAY and lookup(name) is None]
        swarm_response = await call.to_swarm()
        if swarm_response.status != 200:
            return swarm_response
        names += items(json.loads(swarm_response.body)["NetworksDeleted"])
        return json_response({"NetworksDeleted": names or None})

    async def _connect(self, call: Exchange, reference: str) -> Response:
        is_connect = call.parts[-1] == "connect"
        change = self.standalone.connect if is_connect else self.standalone.disconnect
        if await change(reference, call.json()):
            return EMPTY_OK
        network = self.standalone.wiring.swarm_network(reference)
        if network is None:
            return await call.to_engine()
        if network.is_node_local:
            return await call.about(network.spec.name).to_engine()
        if not is_connect:  # it may name the load balancer
            return await call.to_swarm()
        raise Refused(404, f"No such container: {call.json().get('Container') or ''}")

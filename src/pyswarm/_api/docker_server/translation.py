"""Translates relayed requests to an API version that the engine supports.

The daemon offers its own range of versions, because clients choose one version for the swarm and
for the engine alike. A request outside the engine's range is sent in the engine's nearest version.
Most routes only gain optional fields over time. This module handles the routes whose meaning has
changed, and refuses options that an older engine, or Podman, would silently ignore. A request
without a version counts as one of the daemon's newest version, as it does on Docker.
"""

import json
import math
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from ipaddress import IPv4Address
from typing import Any
from urllib.parse import parse_qsl, quote, urlencode

import trio

from pyswarm._api.docker_server.bind_mounts import submount_warnings
from pyswarm._api.docker_server.pruning import prune_request, prune_volumes
from pyswarm._api.docker_server.terminals import TerminalSizes
from pyswarm._core.docker_api.convert.networks import WITH_IPV4
from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.filters import filters_of, is_true
from pyswarm._core.docker_api.messages import ApiVersion, HttpRequest, Response
from pyswarm._core.docker_api.rendering import json_response
from pyswarm._core.docker_api.routes import request_of
from pyswarm._core.docker_api.versions import MAX_VERSION, MIN_VERSION, format_version
from pyswarm._core.docker_api.volumes import ANONYMOUS, PRUNE_NAMED_SINCE, prunes_named
from pyswarm._io.docker_client.engine import EngineClient, fields, items
from pyswarm.errors import SwarmError

VERSIONS_CACHED_S = 60.0  # the engine may be upgraded while the daemon runs

_VERSION_PREFIX = re.compile(r"/v1\.\d{1,4}/")
_OTHER_API = re.compile(r"/v\d|/libpod/")  # Podman's native API has versions such as /v4.3.1

SEVERAL_NETWORKS_SINCE: ApiVersion = (1, 44)
UNIQUE_NETWORK_NAMES_SINCE: ApiVersion = (1, 44)
SEVERAL_PLATFORMS_SINCE: ApiVersion = (1, 52)
IMPORTED_ARCHITECTURE_SINCE: ApiVersion = (1, 42)
WEBSOCKET_STREAMS_SINCE: ApiVersion = (1, 42)
CONSOLE_SIZE_SINCE: ApiVersion = (1, 42)
RECURSIVE_READ_ONLY_SINCE: ApiVersion = (1, 44)
AFTER_MAX_VERSION: ApiVersion = (1, MAX_VERSION[1] + 1)


def _endpoint_fields(path: str) -> dict[str, ApiVersion]:
    return {
        f"{path}.DriverOpts.com.docker.network.endpoint.sysctls": (1, 46),
        f"{path}.DriverOpts.com.docker.network.endpoint.ifname": (1, 48),
        f"{path}.GwPriority": (1, 48),
    }


FIELDS_SINCE: Mapping[tuple[str, str], Mapping[str, ApiVersion]] = {
    ("containers", "create"): {
        "HostConfig.Annotations": (1, 43),
        "Healthcheck.StartInterval": (1, 44),
        "HostConfig.Mounts.BindOptions.ReadOnlyForceRecursive": (1, 44),
        "HostConfig.Mounts.VolumeOptions.Subpath": (1, 45),
        "HostConfig.Mounts.TmpfsOptions.Options": (1, 46),
        "HostConfig.Mounts.ImageOptions.Subpath": (1, 48),
        "HostConfig.Umask": AFTER_MAX_VERSION,
        **_endpoint_fields("NetworkingConfig.EndpointsConfig.*"),
    },
    ("networks", "connect"): _endpoint_fields("EndpointConfig"),
    ("networks", "create"): {
        "Options.com.docker.network.bridge.gateway_mode_ipv4": (1, 46),
        "Options.com.docker.network.bridge.gateway_mode_ipv6": (1, 46),
        "Options.com.docker.network.bridge.trusted_host_interfaces": (1, 50),
        "Options.com.docker.network.bridge.firewalld_zone": AFTER_MAX_VERSION,
        "Options.ipvlan_flag": (1, 42),
        "Options.com.docker.network.host_ipv6": (1, 44),
        "Options.com.docker.network.advertise_addr_nmsgs": (1, 48),
        "Options.com.docker.network.advertise_addr_ms": (1, 48),
        "Options.com.docker.network.enable_ipv4": WITH_IPV4,
        "EnableIPv4": WITH_IPV4,
    },
    ("volumes", "create"): {"ClusterVolumeSpec": (1, 42)},
}
"""Fields of a body that older engines ignore, by the first and last part of the path.

``CreateMountpoint`` is not listed, because an older engine itself rejects a missing source.
"""

EMPTY_VALUES: tuple[object, ...] = (None, False, "", [], {})
DEFAULT_VALUES: Mapping[str, tuple[object, ...]] = {
    "EnableIPv4": (None, True),
    "HostConfig.Umask": (None,),
    "Options.ipvlan_flag": (*EMPTY_VALUES, "bridge"),
    "Options.com.docker.network.bridge.firewalld_zone": (*EMPTY_VALUES, "docker"),
    "Options.com.docker.network.enable_ipv4": (*EMPTY_VALUES, "true", "1"),
    "Options.com.docker.network.bridge.gateway_mode_ipv4": (*EMPTY_VALUES, "nat"),
}
"""Values that request what older engines do anyway. For other fields, these are the empty ones."""

PARAMETERS_SINCE: Mapping[tuple[str, str, str], ApiVersion] = {
    ("containers", "stop", "signal"): (1, 42),
    ("containers", "restart", "signal"): (1, 42),
    ("images", "push", "platform"): (1, 46),
    ("images", "get", "platform"): (1, 48),
    ("images", "load", "platform"): (1, 48),
    ("images", "history", "platform"): (1, 48),
    ("images", "json", "platform"): (1, 49),
    ("images", "", "platforms"): (1, 50),
    ("build", "prune", "reserved-space"): (1, 48),
    ("build", "prune", "max-used-space"): (1, 48),
    ("build", "prune", "min-free-space"): (1, 48),
}
"""Query parameters that older engines ignore, by the first and last part ("": any) of the path.

``manifests`` is not listed: ``docker images`` sends it by default, and the newest Docker also omits
the manifests unless it has a multi-platform image store.
"""

PODMAN_FEATURES: ApiVersion = (1, 41)
KNOWN_TO_PODMAN = ("HostConfig.Annotations",)
"""Podman ignores all other options after that version, whichever version it reports."""


class VersionTranslator:
    """Adapts requests to the versions of one engine."""

    def __init__(self, client: EngineClient) -> None:
        self._client = client
        self._terminals = TerminalSizes(client)
        self._oldest, self._newest = MIN_VERSION, MAX_VERSION
        self._expires = -math.inf

    async def refresh(self) -> None:
        """Ask the engine for its versions, unless they are known. Raises ``Unavailable``."""
        if trio.current_time() < self._expires:
            return
        self._client.forget_version()
        answer = fields(await self._client.ask("GET", "/version"))
        self._oldest = _parse_version(answer.get("MinAPIVersion"), MIN_VERSION)
        self._newest = _parse_version(answer.get("ApiVersion"), MAX_VERSION)
        self._expires = trio.current_time() + VERSIONS_CACHED_S

    def forget(self) -> None:
        """Ask for the versions again before the next request: the engine may be restarting."""
        self._expires = -math.inf

    async def target(self, target: str) -> str:
        """Return a request's target for the engine. Raises ``Refused`` and ``Unavailable``."""
        request = _parse_request(target)
        if request is None:
            return target
        await self.refresh()
        self._check_parameters(request)
        version = min(max(request.version, self._oldest), self._newest)
        if version == request.version or not _VERSION_PREFIX.match(target):
            return target
        path, _, query = target[target.index("/", 1) :].partition("?")
        if request.path == "/volumes/prune":
            query = _prune_query(request, query, version)
        return f"/v{format_version(version)}{path}" + (f"?{query}" if query else "")

    def needs_body(self, target: str) -> bool:
        """Return whether a POST must be checked or rewritten by :meth:`respond`."""
        request = _parse_request(target)
        if request is None:
            return False
        if request.path == "/volumes/prune":
            return self._newest < PRUNE_NAMED_SINCE <= request.version
        if re.fullmatch("/containers/[^/]+/exec", request.path):
            return self._lacks(request, CONSOLE_SIZE_SINCE)
        if request.path == "/networks/create" and request.version < WITH_IPV4:
            return True
        if request.path not in ("/containers/create", "/networks/create", "/volumes/create"):
            return False
        return self._is_too_new(request)

    def _is_too_new(self, request: HttpRequest) -> bool:
        return request.version > (PODMAN_FEATURES if self._client.is_podman else self._newest)

    def _lacks(self, request: HttpRequest, since: ApiVersion) -> bool:
        """Return whether the request's version has a feature that the engine lacks."""
        return since <= request.version and (self._client.is_podman or self._newest < since)

    async def discards_input(self, target: str) -> bool:
        """Return whether the engine would attach a WebSocket to standard input although the client
        did not ask for it. Raises ``Refused`` if discarding the input cannot make up for that."""
        request = _parse_request(target)
        if request is None or not self._lacks(request, WEBSOCKET_STREAMS_SINCE):
            return False
        if not (route := re.fullmatch("(/containers/[^/]+)/attach/ws", request.path)):
            return False
        # Clients that name no version may rely on the engine's default, which is all streams.
        default = "" if _VERSION_PREFIX.match(target) else "1"
        if not all(is_true(request.param(name, default)) for name in ("stdout", "stderr")):
            self._check_option("attaching to only some streams", WEBSOCKET_STREAMS_SINCE)
        if is_true(request.param("stdin", default)):
            return False
        config = fields(await self._client.ask("GET", f"{quote(route[1])}/json"), "Config")
        if config.get("OpenStdin") and config.get("StdinOnce") and not config.get("Tty"):
            # The engine would close the container's input when this client disconnects.
            self._check_option("attaching without stdin=1 to StdinOnce", WEBSOCKET_STREAMS_SINCE)
        return True

    async def complete(self, target: str, body: bytes) -> None:
        """Do what the engine has left out of a successful POST, before the client is answered."""
        request = _parse_request(target)
        if request is None or not self._lacks(request, CONSOLE_SIZE_SINCE):
            return
        match request.path.strip("/").split("/"):
            case "containers", name, "start" | "restart":
                await self._terminals.resize_container(name)
            case "exec", id, "start":
                options = None
                with suppress(ValueError, RecursionError):  # the engine has accepted this body
                    options = json.loads(body)
                await self._terminals.resize_exec(id, options)

    async def check_fields(self, target: str, config: Mapping[str, Any]) -> None:
        """Raise ``Refused`` if the engine would ignore a field of a request's body."""
        if (request := _parse_request(target)) is None:
            return
        parts = request.path.strip("/").split("/")
        for name, since in FIELDS_SINCE.get((parts[0], parts[-1]), {}).items():
            defaults = DEFAULT_VALUES.get(name, EMPTY_VALUES)
            if any(value not in defaults for value in _values_at(config, name)):
                await self.refresh()
                if self._is_too_new(request):
                    self._check_option(name, since)
                if name == "EnableIPv4" and request.version < since:  # even a new engine drops it
                    used, needed = format_version(request.version), format_version(since)
                    raise Refused(
                        400, f"{name} requires API version {needed}, but the request uses {used}"
                    )
        if parts[-1] == "connect" and request.version >= SEVERAL_NETWORKS_SINCE:
            for endpoint in _values_at(config, "EndpointConfig"):
                await self._check_mac_address(endpoint)

    async def _check_mac_address(self, endpoint: Any) -> None:
        """Raise ``Refused`` if the engine would connect an endpoint without its MAC address."""
        accepted = (*EMPTY_VALUES, _generated_mac_address(endpoint))
        if any(address not in accepted for address in _values_at(endpoint, "MacAddress")):
            await self.refresh()
            if not self._client.is_podman:
                self._check_option("MacAddress on a second network", SEVERAL_NETWORKS_SINCE)

    async def respond(self, target: str, body: bytes) -> Response:
        """Answer a POST for which :meth:`needs_body` is true. Raises the engine's refusal."""
        request = request_of("POST", target, {}, body)
        if request.path == "/volumes/prune":
            return await prune_volumes(self._client, prune_request(target, body))
        try:
            config = json.loads(body)
        except (ValueError, RecursionError) as problem:
            raise Refused(400, f"invalid JSON: {problem}") from None
        if not isinstance(config, dict):
            raise Refused(400, "invalid JSON: expected an object")
        await self.check_fields(target, config)
        if request.path == "/containers/create":
            query = target.partition("?")[2]
            path = request.path + (f"?{query}" if query else "")
            created = await self._create(path, config)
            self._terminals.remember(created["Id"], config)
            if self._lacks(request, RECURSIVE_READ_ONLY_SINCE):
                is_local = bool(self._client.address.socket)
                warnings = await submount_warnings(fields(config, "HostConfig"), is_local=is_local)
                created["Warnings"] = [*items(created.get("Warnings")), *warnings]
            return json_response(created, 201)
        if request.path == "/networks/create" and request.version >= UNIQUE_NETWORK_NAMES_SINCE:
            body = json.dumps({**config, "CheckDuplicate": True}).encode()
        response = Response(*await self._client.forward("POST", await self.target(target), body))
        if request.path.endswith("/exec") and response.status == 201:
            self._terminals.remember(json.loads(response.body)["Id"], config)
        return response

    async def _create(self, path: str, config: dict[str, Any]) -> Any:
        """Create a container. Older engines accept only one network at creation, so further
        networks are connected afterwards."""
        others = dict(fields(config, "NetworkingConfig", "EndpointsConfig"))
        if self._newest >= SEVERAL_NETWORKS_SINCE or not others:
            return await self._client.ask("POST", path, None, config)
        mode = str(fields(config, "HostConfig").get("NetworkMode"))
        first = mode if mode in others else next(iter(others))
        endpoint = others.pop(first)
        for other in others.values():
            await self._check_mac_address(other)
        config["NetworkingConfig"] = {"EndpointsConfig": {first: endpoint}}
        if address := fields(endpoint).get("MacAddress"):
            config["MacAddress"] = address
        created = await self._client.ask("POST", path, None, config)
        try:
            for name, endpoint in others.items():
                connection = {"Container": created["Id"], "EndpointConfig": endpoint}
                await self._client.ask("POST", f"/networks/{quote(name)}/connect", None, connection)
        except SwarmError:
            await self._client.ask("DELETE", f"/containers/{created['Id']}", {"v": True})
            raise
        return created

    def _check_parameters(self, request: HttpRequest) -> None:
        parts = request.path.strip("/").split("/")
        for (first, last, name), since in PARAMETERS_SINCE.items():
            is_route = parts[0] == first and last in ("", parts[-1])
            is_given = request.param(name) not in ("", "0")
            if is_route and is_given and since <= request.version:
                self._check_option(name, since)
        if parts[0] != "images" or self._client.is_podman or not self._is_too_new(request):
            return
        if len(request.query.get("platform", ())) > 1:
            self._check_option("a second platform", SEVERAL_PLATFORMS_SINCE)
        if request.param("fromSrc") and "/" in request.param("platform"):
            self._check_option("an imported image's platform", IMPORTED_ARCHITECTURE_SINCE)

    def _check_option(self, name: str, since: ApiVersion) -> None:
        """Raise ``Refused`` if the engine would ignore an option."""
        if self._client.is_podman and name not in KNOWN_TO_PODMAN:
            raise Refused(400, f"{name} is not supported by Podman: omit the option")
        if self._newest < since:
            required = f"API version {format_version(since)}"
            if since == AFTER_MAX_VERSION:
                required = f"an API version after {format_version(MAX_VERSION)}"
            raise Refused(
                400,
                f"{name} requires {required}, but the container engine's API version is "
                f"{format_version(self._newest)}: upgrade the engine, or omit the option",
            )


def _parse_request(target: str) -> HttpRequest | None:
    """Parse a target. With a version that the daemon lacks, the engine gets it unchanged."""
    if _OTHER_API.match(target) and not _VERSION_PREFIX.match(target):
        return None
    try:
        return request_of("GET", target, {})
    except Refused:
        return None


def _prune_query(request: HttpRequest, query: str, version: ApiVersion) -> str:
    """Keep the meaning of ``volumes/prune``: older versions also remove named volumes."""
    if (request.version < PRUNE_NAMED_SINCE) == (version < PRUNE_NAMED_SINCE):
        return query
    filters = dict(filters_of(request, None))
    filters.pop("all", None)
    if request.version < PRUNE_NAMED_SINCE:
        filters["all"] = ("true",)
    elif not prunes_named(request):
        filters["label"] = (*filters.get("label", ()), ANONYMOUS)
    flags = {name: dict.fromkeys(values, True) for name, values in filters.items()}
    return urlencode({**dict(parse_qsl(query)), "filters": json.dumps(flags)})


def _values_at(value: Any, path: str) -> Iterator[Any]:
    """Look up a dotted path, in which ``*`` is any key. The last key may itself contain dots."""
    path = path.lower()  # engines ignore the letter case of field names
    key, _, rest = path.partition(".")
    for item in value if isinstance(value, list) else [value]:
        for name, entry in fields(item).items():
            if name.lower() == path:
                yield entry
            elif key in ("*", name.lower()):
                yield from _values_at(entry, rest)


def _generated_mac_address(endpoint: Any) -> str:
    """Return the MAC address that an older Docker derives from an endpoint's IP address. Tools that
    recreate a container send it back with the inspected endpoint, without having chosen it."""
    try:
        return "02:42:" + IPv4Address(str(fields(endpoint).get("IPAddress"))).packed.hex(":")
    except ValueError:
        return ""


def _parse_version(text: Any, default: ApiVersion) -> ApiVersion:
    major, _, minor = str(text).partition(".")
    return (int(major), int(minor)) if major.isdecimal() and minor.isdecimal() else default

"""Routing: finds the handler of a request in the tables ``ROUTES`` of the resources' modules.

In a pattern, ``{name}`` matches one part of the path and ``{name...}`` any number of them, as in
image names. Routes of the Engine API that a node without containers cannot support answer 501 with
an explanation. Everything else, wrong methods included, is 404 ``page not found``, as in Docker.
``OPTIONS`` has an empty answer for every path.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from functools import lru_cache
from types import MappingProxyType
from typing import NamedTuple
from urllib.parse import parse_qs, unquote

from pyswarm._core.docker_api import (
    containers,
    distribution,
    execs,
    images,
    logs,
    networks,
    nodes,
    payloads,
    plugins,
    services,
    swarm,
    system,
    tasks,
    usage,
    volumes,
)
from pyswarm._core.docker_api.errors import TASKS_ONLY, Refused
from pyswarm._core.docker_api.messages import (
    ApiVersion,
    Conversation,
    Handler,
    HttpRequest,
    Response,
    Route,
)
from pyswarm._core.docker_api.versions import MAX_VERSION, parse_supported_version

TABLES: tuple[tuple[Route, ...], ...] = (
    system.ROUTES,
    swarm.ROUTES,
    nodes.ROUTES,
    services.ROUTES,
    tasks.ROUTES,
    payloads.ROUTES,
    networks.ROUTES,
    distribution.ROUTES,
    logs.ROUTES,
    containers.ROUTES,
    execs.ROUTES,
    images.ROUTES,
    volumes.ROUTES,
    plugins.ROUTES,
    usage.ROUTES,
)

UNSUPPORTED_RESOURCES = frozenset(
    {
        *("build", "checkpoints", "commit", "containers", "exec", "grpc", "images"),
        *("plugins", "session", "volumes"),
    }
)
"""The first parts of all other paths in the Engine API."""

QUERY_FIELDS_MAX = 100  # requests of the API have a dozen at most
CACHED_TARGETS_MAX = 256
CACHED_TARGET_LENGTH_MAX = 256
"""The number of parsed targets to cache, and the most characters of each. Clients mostly repeat the
same ones."""

PAGE_NOT_FOUND = "page not found"
_VERSIONED = re.compile(r"/v(\d{1,4})\.(\d{1,4})(/.*)?")
PARAMETER = re.compile(r"\{(\w+)(\.\.\.)?\}")  # a parameter in a pattern


class Match(NamedTuple):
    """A route, and the parts of the path that are the handler's arguments."""

    handler: Handler
    params: tuple[str, ...]


class Router:
    """The tables of routes, indexed for fast search."""

    def __init__(self, tables: Iterable[Iterable[Route]]) -> None:
        self._exact: dict[tuple[str, str], Route] = {}
        self._patterns: dict[tuple[str, str], list[tuple[re.Pattern[str], Route]]] = {}
        for table in tables:
            for route in table:
                self._add(route)

    def _add(self, route: Route) -> None:
        if "{" not in route.pattern:
            assert (route.method, route.pattern) not in self._exact, f"two routes {route.pattern}"
            self._exact[route.method, route.pattern] = route
            return
        regex, end = "", 0
        for parameter in PARAMETER.finditer(route.pattern):
            regex += re.escape(route.pattern[end : parameter.start()])
            regex += "(.+)" if parameter[2] else "([^/]+)"
            end = parameter.end()
        expression = re.compile(regex + re.escape(route.pattern[end:]))
        patterns = self._patterns.setdefault((route.method, _first_segment(route.pattern)), [])
        patterns.append((expression, route))

    def find(self, method: str, path: str, version: ApiVersion) -> Match:
        """Find the route for ``path``, which has no version prefix and query."""
        if method == "OPTIONS":
            return Match(options, ())
        exact = self._exact.get((method, path))
        if exact is not None and exact.since <= version:
            return Match(exact.handler, ())
        for pattern, route in self._patterns.get((method, _first_segment(path)), ()):
            match = pattern.fullmatch(path)
            if match is not None and route.since <= version:
                return Match(route.handler, match.groups())
        if _first_segment(path) in UNSUPPORTED_RESOURCES:
            raise Refused(501, f"{method} {path}: {TASKS_ONLY}")
        raise Refused(404, PAGE_NOT_FOUND)


def options(request: HttpRequest) -> Conversation:
    """Answer ``OPTIONS`` without CORS headers, so that browsers refuse all requests from other
    origins."""
    yield from ()
    return Response(200, content_type="")


def _first_segment(path: str) -> str:
    return path[1:].partition("/")[0]


def request_of(
    method: str, target: str, headers: Mapping[str, str], body: bytes = b""
) -> HttpRequest:
    """Create a request: split off version and query, and decode the path.

    Raises ``Refused`` for an unsupported version, or a query with too many fields.
    """
    parse = _parse_target_cached if len(target) <= CACHED_TARGET_LENGTH_MAX else _parse_target
    path, version, query = parse(target)
    return HttpRequest(method, path, version, query, headers, body)


def _parse_target(target: str) -> tuple[str, ApiVersion, Mapping[str, tuple[str, ...]]]:
    """Split a target into path, version and query."""
    path, _, text = target.partition("?")
    if not path.startswith("/") and "://" in path:  # the absolute form, for proxies
        path = "/" + path.partition("://")[2].partition("/")[2]
    match = _VERSIONED.fullmatch(path)
    version = MAX_VERSION
    if match is not None:
        version, path = parse_supported_version(match[1], match[2]), match[3] or "/"
    if "%" in path:
        path = unquote(path)
    return path, version, MappingProxyType(_query(text))


_parse_target_cached = lru_cache(CACHED_TARGETS_MAX)(_parse_target)


def _query(text: str) -> dict[str, tuple[str, ...]]:
    if not text:
        return {}
    try:
        parsed = parse_qs(text, keep_blank_values=True, max_num_fields=QUERY_FIELDS_MAX)
    except ValueError:
        raise Refused(400, f"more than {QUERY_FIELDS_MAX} query parameters") from None
    return {name: tuple(values) for name, values in parsed.items()}


ROUTER = Router(TABLES)


def route(request: HttpRequest) -> Match:
    """Find the handler. Raises ``Refused`` if there is none."""
    return ROUTER.find(request.method, request.path, request.version)

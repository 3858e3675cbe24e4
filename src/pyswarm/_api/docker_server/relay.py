"""Serves a container engine and its swarm mode on one socket.

Requests about swarm mode are answered here. A few requests are about both (``info``, ``events`` and
the routes of :mod:`.combined.routes`), and get one merged answer. All other requests are for the
engine. For these, the client's connection is *joined* to a connection to the engine: bytes are
copied in both directions, so every protocol between client and engine works, including future ones.
Examples are ``build``, ``exec -it``, ``logs -f`` and ``load``.

A joined connection ends with its answer, since the next request may not be for the engine.
"""

import json
import logging
import re
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, aclosing
from functools import partial
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit

import attrs
import h11
import trio

from pyswarm._api.docker_server import podman
from pyswarm._api.docker_server.combined.routes import CombinedRoutes, Exchange, is_combined
from pyswarm._api.docker_server.engine_events import engine_events
from pyswarm._api.docker_server.translation import VersionTranslator
from pyswarm._core.docker_api.errors import answer_to, failure
from pyswarm._core.docker_api.events import record_prefix
from pyswarm._core.docker_api.messages import Response
from pyswarm._core.docker_api.rendering import json_response
from pyswarm._core.docker_api.versions import MAX_VERSION, MIN_VERSION, format_version
from pyswarm._io.docker_client.engine import EngineClient, EngineRefusal, fields, items
from pyswarm._io.failures.errorgroups import run_alongside
from pyswarm._io.net.httpserver import CHUNK_BYTES, Respond, Stream, Streaming
from pyswarm.errors import SwarmError, Unavailable

logger: logging.Logger = logging.getLogger("pyswarm.api")

SWARM_RESOURCES = ("swarm", "nodes", "services", "tasks", "secrets", "configs")
MERGED_RESOURCES = ("_ping", "version", "info", "events")
"""The first part of a path, after its version."""

HOP_BY_HOP = (b"connection", b"keep-alive")
QUEUED_EVENTS_MAX = 1000  # events that wait for a slow client
KEPT_BODY_BYTES = 4096  # enough for the options that start an exec instance
_SUCCESS = re.compile(rb"HTTP/1\.[01] (101|2)")
_Put = Callable[[bytes], Awaitable[None]]


def path_parts(target: str) -> list[str]:
    """Return the parts of a request's path, without ``/v1.41``."""
    parts = [part for part in urlsplit(target).path.split("/") if part]
    has_version = parts and parts[0][:1] == "v" and parts[0][1:2].isdigit()
    return parts[1:] if has_version else parts


class EngineRelay:
    """Divides requests between the engine and ``respond``, which answers for the swarm."""

    def __init__(
        self,
        client: EngineClient,
        respond: Respond,
        combined: CombinedRoutes,
        refuses: Callable[[Mapping[str, str]], bool] = lambda headers: False,
    ) -> None:
        self._client = client
        self._respond = respond
        self._combined = combined
        self._refuses = refuses
        self.translator: VersionTranslator = VersionTranslator(client)

    def is_theirs(self, target: str) -> bool:
        """Return whether a request's connection is handed to the engine, with its body unread."""
        parts = path_parts(target)
        if is_combined(parts) or (self._client.is_podman and podman.needs_body(parts)):
            return False
        return self._concerns_engine(target) and not self.translator.needs_body(target)

    def _concerns_engine(self, target: str) -> bool:
        """Return whether the engine owns the resource of a request, rather than the swarm."""
        kind = (path_parts(target) or [""])[0]
        # Podman cannot look up an image's digest in a registry.
        if kind == "distribution" and self._client.is_podman:
            return False
        return kind not in ("", *SWARM_RESOURCES, *MERGED_RESOURCES)

    # -- requests for the engine alone

    async def join(self, request: h11.Request, client: h11.Connection, stream: Stream) -> None:
        """Have the engine answer ``request``, whose body ``client`` still reads from ``stream``."""
        headers = {name.decode().lower(): text.decode("latin-1") for name, text in request.headers}
        if self._refuses(headers):
            await _send_response(stream, failure(403, "this may come from a web page"))
            return
        async with AsyncExitStack() as starting:
            try:
                target = await self._adapt(request.method.decode(), request.target.decode())
                if isinstance(target, Response):
                    await _send_response(stream, target)
                    return
                discards_input = await self.translator.discards_input(target)
                target = await self.translator.target(target)
                if name := self._started_container(request.method, target):
                    await starting.enter_async_context(self._combined.standalone.starting(name))
                engine = await self._client.address.dial()
            except SwarmError as error:
                self.translator.forget()
                await _send_response(stream, _error_response(error))
                return
            adapted = h11.Request(method=request.method, target=target, headers=request.headers)
            body = bytearray()
            forward = partial(_forward_request, body=body, discards_input=discards_input)
            async with engine, trio.open_nursery() as nursery:
                nursery.start_soon(forward, adapted, client, stream, engine, nursery.cancel_scope)
                try:
                    data = await self._receive_first_bytes(engine)
                    await starting.aclose()  # the container has its networks before the answer
                    if request.method == b"POST" and _SUCCESS.match(data):
                        await self.translator.complete(request.target.decode(), bytes(body))
                    while data:
                        await stream.send_all(data)
                        data = bytes(await engine.receive_some(CHUNK_BYTES))
                except Unavailable as error:
                    await _send_response(stream, answer_to(error))
                except trio.BrokenResourceError, trio.ClosedResourceError:
                    pass  # the client or the engine has gone
                nursery.cancel_scope.cancel()

    async def _adapt(self, method: str, target: str, body: bytes = b"") -> Response | str:
        """Return the target for this kind of engine, or the answer to give in its place."""
        await self.translator.refresh()
        if not self._client.is_podman:
            return target
        return await podman.adapt(self._client, method, target, path_parts(target), body)

    def _started_container(self, method: bytes, target: str) -> str:
        """Return the container whose networks a request needs; "" if there is none. Podman sets a
        container up as soon as a client attaches to it."""
        actions = ("start", "restart", "attach") if self._client.is_podman else ("start", "restart")
        match path_parts(target):
            case "containers", name, action if method == b"POST" and action in actions:
                return unquote(name)
        return ""

    async def _receive_first_bytes(self, engine: trio.abc.ReceiveStream) -> bytes:
        """Return the engine's first bytes, however long they take, as long as it answers other
        requests. Raises ``Unavailable`` if it hangs."""
        async with run_alongside(self._client.watch):
            return bytes(await engine.receive_some(CHUNK_BYTES))

    # -- requests for the swarm, or for both

    async def respond(
        self, method: str, target: str, headers: Mapping[str, str], body: bytes
    ) -> Response | Streaming:
        """Answer a request whose connection is not joined to the engine."""

        async def swarm(method: str, target: str, body: bytes) -> Response:
            answer = await self._respond(method, target, headers, body)
            assert isinstance(answer, Response)
            return answer

        parts = path_parts(target)
        try:
            if is_combined(parts):
                exchange = Exchange(method, target, parts, body, self._engine_response, swarm)
                if method == "POST" and parts != ["networks", "create"]:
                    # Endpoints that move to a holder never pass through `_engine_response`.
                    await self.translator.check_fields(target, exchange.json())
                return await self._combined.respond(exchange)
            if self._concerns_engine(target):
                return await self._engine_response(method, target, body)
            if method == "POST" and parts[:1] == ["services"]:
                body = await self._combined.with_network_names(body)
            swarm_answer = await self._respond(method, target, headers, body)
            if isinstance(swarm_answer, Streaming):
                return swarm_answer if parts != ["events"] else self._events(swarm_answer, target)
            if (method, parts, swarm_answer.status) == ("GET", ["info"], 200):
                return json_response(await self._info(json.loads(swarm_answer.body)))
            if (method, parts, swarm_answer.status) == ("GET", ["version"], 200):
                return json_response(_with_own_versions(await self._client.ask("GET", "/version")))
            return swarm_answer
        except SwarmError as error:
            return _error_response(error)

    async def _info(self, swarm_answer: dict[str, Any]) -> dict[str, Any]:
        """Return the engine's answer with the swarm's part; without the engine, the node's own
        answer."""
        try:
            engine_info = await self._combined.views.info(await self._client.ask("GET", "/info"))
            return {**engine_info, "Swarm": swarm_answer["Swarm"]}
        except Unavailable as error:
            return {**swarm_answer, "Warnings": [f"WARNING: {error.message}"]}

    async def _engine_response(self, method: str, target: str, body: bytes) -> Response:
        """Return the engine's whole answer to a request. Raises its refusal."""
        try:
            adapted = await self._adapt(method, target, body)
            if isinstance(adapted, Response):
                return adapted
            if method == "POST" and self.translator.needs_body(adapted):
                return await self.translator.respond(adapted, body)
            target = await self.translator.target(adapted)
            return Response(*await self._client.forward(method, target, body))
        except Unavailable:
            self.translator.forget()
            raise

    def _events(self, swarm_answer: Streaming, target: str) -> Streaming:
        """Merge the events of the swarm and of the engine, each as soon as it is known."""

        async def swarm(put: _Put) -> None:
            async with aclosing(swarm_answer.items) as commits:  # type: ignore[type-var]
                async for commit in commits:
                    if data := swarm_answer.head.encode(commit):
                        await put(data)

        async def engine(put: _Put) -> None:
            # The swarm's handler has validated the first value of each parameter, so use that.
            query = parse_qs(urlsplit(target).query, keep_blank_values=True)
            first_values = {name: values[0] for name, values in query.items() if values[0]}
            events = engine_events(self._client, first_values)
            prefix = record_prefix(swarm_answer.head.content_type)
            async with aclosing(events):
                async for event in events:
                    if (rewritten := await self._combined.views.event(event)) is not None:
                        await put(prefix + json.dumps(rewritten).encode() + b"\n")

        return Streaming(attrs.evolve(swarm_answer.head, encode=bytes), _merged(swarm, engine))


async def _merged(*sources: Callable[[_Put], Awaitable[None]]) -> AsyncGenerator[bytes]:
    """Yield what the sources put out, until all of them have ended."""

    async def run(source: Callable[[_Put], Awaitable[None]]) -> None:
        try:
            await source(sending.send)
        except Exception as error:
            logger.warning("events: %s", error)

    async def run_all() -> None:
        with scope, sending:
            async with trio.open_nursery() as nursery:
                for source in sources:
                    nursery.start_soon(run, source)

    sending, receiving = trio.open_memory_channel[bytes](QUEUED_EVENTS_MAX)
    scope = trio.CancelScope()
    trio.lowlevel.spawn_system_task(run_all)  # a generator must not yield inside a nursery
    try:
        async for data in receiving:
            yield data
    finally:
        scope.cancel()


async def _send_response(stream: Stream, answer: Response) -> None:
    head = f"HTTP/1.1 {answer.status} \r\nContent-Type: application/json\r\n"
    size = f"Content-Length: {len(answer.body)}\r\nConnection: close\r\n\r\n"
    await stream.send_all(head.encode() + size.encode() + answer.body)


async def _forward_request(
    request: h11.Request,
    client: h11.Connection,
    stream: Stream,
    engine: trio.abc.HalfCloseableStream,
    scope: trio.CancelScope,
    *,
    body: bytearray,
    discards_input: bool,
) -> None:
    """Pass the client's request to the engine as it arrives; cancel ``scope`` when the client has
    gone. The start of the request's body is copied to ``body``. With ``discards_input``, the engine
    gets nothing that the client sends after an upgrade."""
    engine_http = h11.Connection(h11.CLIENT)
    upgrades = any(name == b"upgrade" for name, _ in request.headers)
    headers = request.headers.raw_items()
    if not upgrades:
        headers = [pair for pair in headers if pair[0].lower() not in HOP_BY_HOP]
        headers.append((b"Connection", b"close"))
    forwarded = h11.Request(method=request.method, target=request.target, headers=headers)
    try:
        await engine.send_all(engine_http.send(forwarded) or b"")
        while True:
            event = client.next_event()
            if event is h11.NEED_DATA:
                client.receive_data(await stream.receive_some(CHUNK_BYTES))
                continue
            if not isinstance(event, (h11.Data, h11.EndOfMessage)):
                break
            if isinstance(event, h11.Data):
                body += event.data[: KEPT_BODY_BYTES - len(body)]
            await engine.send_all(engine_http.send(event) or b"")
            if isinstance(event, h11.EndOfMessage):
                break
        if upgrades and not discards_input and (buffered := client.trailing_data[0]):
            await engine.send_all(buffered)
        while data := await stream.receive_some(CHUNK_BYTES):
            if upgrades and not discards_input:
                await engine.send_all(data)
        if upgrades:
            await engine.send_eof()
            return
    except trio.BrokenResourceError, trio.ClosedResourceError, h11.RemoteProtocolError:
        if not stream.has_gone():
            return  # the engine has read enough, and may still answer
    scope.cancel()


def _error_response(error: SwarmError) -> Response:
    if isinstance(error, EngineRefusal):
        return failure(error.status, error.message)
    return answer_to(error)


def _with_own_versions(engine: dict[str, Any]) -> dict[str, Any]:
    """Return the engine's answer to ``/version`` with the API versions that the daemon offers."""
    versions = {
        "ApiVersion": format_version(MAX_VERSION),
        "MinAPIVersion": format_version(MIN_VERSION),
    }
    for component in items(engine.get("Components")):
        if component.get("Name") == "Engine":  # the docker CLI shows these details
            component["Details"] = {**fields(component, "Details"), **versions}
    return {**engine, **versions}

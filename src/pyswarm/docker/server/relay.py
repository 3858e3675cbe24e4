"""Serves a container engine and its swarm mode on one socket.

Requests about swarm mode are answered here. A few requests are about both (``info``, ``events``,
networks), and get one merged answer. All others are for the engine: its connection is joined to the
client's, byte by byte, so that whatever the two agree on works, now and in later versions:
``build``, ``exec -it``, ``logs -f``, ``load``.

A joined connection ends with its answer, since the next request may not be for the engine.
"""

from __future__ import annotations

import json
import logging
import time
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import aclosing
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import attrs
import h11
import trio

from pyswarm.docker.api.errors import answer_to, failure
from pyswarm.docker.api.messages import Response
from pyswarm.docker.api.versions import MAX_VERSION, MIN_VERSION, version_text
from pyswarm.docker.client.engine import EngineClient, EngineRefusal, fields, items
from pyswarm.docker.server.translation import Translator
from pyswarm.errors import SwarmError, Unavailable
from pyswarm.ioutil.errorgroups import beside
from pyswarm.ioutil.httpserver import CHUNK_BYTES, Respond, Stream, Streaming

logger: logging.Logger = logging.getLogger("pyswarm.api")

SWARM = ("swarm", "nodes", "services", "tasks", "secrets", "configs")
BOTH = ("_ping", "version", "info", "events", "networks")
"""The first part of a path, after its version."""

MERGED_MAX = 1000  # events that wait for a slow client


def subject(target: str) -> list[str]:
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
        refuses: Callable[[Mapping[str, str]], bool] = lambda headers: False,
    ) -> None:
        self._client = client
        self._respond = respond
        self._refuses = refuses
        self.translator: Translator = Translator(client)

    def is_theirs(self, target: str) -> bool:
        """Return whether a request's connection is joined to the engine's."""
        return self._is_for_engine(target) and not self.translator.needs_body(target)

    def _is_for_engine(self, target: str) -> bool:
        kind = (subject(target) or [""])[0]
        if kind == "distribution" and self._client.is_podman:  # it cannot ask for a digest
            return False
        return kind not in ("", *SWARM, *BOTH)

    # -- joined

    async def join(self, request: h11.Request, client: h11.Connection, stream: Stream) -> None:
        """Have the engine answer ``request``, whose body ``client`` still reads from ``stream``."""
        named = {name.decode().lower(): text.decode("latin-1") for name, text in request.headers}
        if self._refuses(named):
            await _refuse(stream, failure(403, "this may come from a web page"))
            return
        try:
            target = await self.translator.target(request.target.decode())
            engine = await self._client.address.dial()
        except SwarmError as error:
            self.translator.forget()
            await _refuse(stream, answer_to(error))
            return
        request = h11.Request(method=request.method, target=target, headers=request.headers)
        async with engine, trio.open_nursery() as nursery:
            nursery.start_soon(_ask, request, client, stream, engine, nursery.cancel_scope)
            try:
                data = await self._first(engine)
                while data:
                    await stream.send_all(data)
                    data = bytes(await engine.receive_some(CHUNK_BYTES))
            except Unavailable as error:
                await _refuse(stream, answer_to(error))
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                pass  # the client or the engine has gone
            nursery.cancel_scope.cancel()

    async def _first(self, engine: trio.abc.ReceiveStream) -> bytes:
        """Return the engine's first bytes, however long they take, as long as it answers other
        requests. Raises ``Unavailable`` if it hangs."""
        async with beside(self._client.watch):
            return bytes(await engine.receive_some(CHUNK_BYTES))

    # -- about both

    async def respond(
        self, method: str, target: str, headers: Mapping[str, str], body: bytes
    ) -> Response | Streaming:
        """Answer a request whose connection is not joined to the engine's."""
        kind, *rest = subject(target) or [""]
        try:
            if self.translator.needs_body(target):
                return await self.translator.respond(method, target, body)
            if self._is_for_engine(target) or (
                kind == "networks" and _is_theirs(method, rest, body)
            ):
                return await self._theirs(method, target, body)
            own = await self._respond(method, target, headers, body)
            if isinstance(own, Streaming):
                return own if kind != "events" else self._events(own, target)
            return await self._both(own, method, kind, rest, target)
        except EngineRefusal as refusal:
            return failure(refusal.status, refusal.message)
        except SwarmError as error:
            return answer_to(error)

    async def _both(
        self, own: Response, method: str, kind: str, rest: list[str], target: str
    ) -> Response:
        """Return the swarm's answer with the engine's part added."""
        match kind, method, rest:
            case "info", "GET", [] if own.status == 200:
                return _json(await self._info(json.loads(own.body)))
            case "version", "GET", []:
                return _json(_with_own_versions(await self._client.ask("GET", "/version")))
            case "networks", "GET", [] if own.status == 200:
                theirs = json.loads((await self._theirs(method, target, b"")).body)
                swarm = [one for one in json.loads(own.body) if one.get("Scope") == "swarm"]
                return _json([*swarm, *items(theirs)])
            case "networks", "GET" | "DELETE", [_] if own.status == 404:
                return await self._theirs(method, target, b"")
        return own

    async def _info(self, own: dict[str, Any]) -> dict[str, Any]:
        """Return the engine's answer with the swarm's part; without the engine, the node's own
        answer."""
        try:
            return {**await self._client.ask("GET", "/info"), "Swarm": own["Swarm"]}
        except Unavailable as error:
            return {**own, "Warnings": [f"WARNING: {error.message}"]}

    async def _theirs(self, method: str, target: str, body: bytes) -> Response:
        """Return the engine's answer to a small request."""
        path, query = "/" + "/".join(subject(target)), urlsplit(target).query
        said = json.loads(body) if body.strip() else None
        answer = await self._client.ask(method, path + (f"?{query}" if query else ""), None, said)
        return Response(204) if answer is None and method != "GET" else _json(answer)

    def _events(self, own: Streaming, target: str) -> Streaming:
        """Merge the events of the swarm and of the engine, each as soon as it is known."""

        async def swarm() -> None:
            async for item in own.items:
                if data := own.head.encode(item):
                    await merged.put(data)

        async def engine() -> None:
            news = engine_events(self._client, dict(parse_qsl(urlsplit(target).query)))
            async with aclosing(news):
                async for event in news:
                    await merged.put(json.dumps(event).encode() + b"\n")

        merged = _Merged(swarm, engine)
        return Streaming(attrs.evolve(own.head, encode=bytes), merged)


class _Merged:
    """An asynchronous iterator over what several tasks put into it, until all have ended."""

    def __init__(self, *sources: Callable[[], Awaitable[None]]) -> None:
        self._sources = sources
        self._send, self._receive = trio.open_memory_channel[bytes](MERGED_MAX)
        self._scopes: list[trio.CancelScope] = []
        self._left = len(sources)

    async def put(self, data: bytes) -> None:
        await self._send.send(data)

    def __aiter__(self) -> _Merged:
        return self

    async def __anext__(self) -> bytes:
        if not self._scopes:
            for source in self._sources:
                self._scopes.append(trio.CancelScope())
                trio.lowlevel.spawn_system_task(self._run, source, self._scopes[-1])
        try:
            return await self._receive.receive()
        except trio.EndOfChannel:
            raise StopAsyncIteration from None

    async def _run(self, source: Callable[[], Awaitable[None]], scope: trio.CancelScope) -> None:
        with scope:
            try:
                await source()
            except Exception as error:
                logger.warning("events: %s", error)
        self._left -= 1
        if not self._left:
            self._send.close()

    async def aclose(self) -> None:
        for scope in self._scopes:
            scope.cancel()
        await trio.lowlevel.checkpoint()


async def _refuse(stream: Stream, answer: Response) -> None:
    head = f"HTTP/1.1 {answer.status} Refused\r\nContent-Type: application/json\r\n"
    size = f"Content-Length: {len(answer.body)}\r\nConnection: close\r\n\r\n"
    await stream.send_all(head.encode() + size.encode() + answer.body)


async def _ask(
    request: h11.Request,
    client: h11.Connection,
    stream: Stream,
    engine: trio.abc.HalfCloseableStream,
    scope: trio.CancelScope,
) -> None:
    """Pass the client's request to the engine as it arrives; cancel ``scope`` when the client has
    gone."""
    theirs = h11.Connection(h11.CLIENT)
    upgrades = any(name == b"upgrade" for name, _ in request.headers)
    headers = [pair for pair in request.headers.raw_items() if upgrades or not _is_hop(pair[0])]
    if not upgrades:
        headers.append((b"Connection", b"close"))
    ask = h11.Request(method=request.method, target=request.target, headers=headers)
    try:
        await engine.send_all(theirs.send(ask) or b"")
        while True:
            event = client.next_event()
            if event is h11.NEED_DATA:
                client.receive_data(await stream.receive_some(CHUNK_BYTES))
                continue
            if not isinstance(event, (h11.Data, h11.EndOfMessage)):
                break
            await engine.send_all(theirs.send(event) or b"")
            if isinstance(event, h11.EndOfMessage):
                break
        if upgrades and (ahead := client.trailing_data[0]):
            await engine.send_all(ahead)
        while data := await stream.receive_some(CHUNK_BYTES):
            if upgrades:
                await engine.send_all(data)
        if upgrades:
            await engine.send_eof()
            return
    except (trio.BrokenResourceError, trio.ClosedResourceError, h11.RemoteProtocolError):
        if not stream.has_gone():
            return  # the engine has read enough, and may still answer
    scope.cancel()


def _is_hop(name: bytes) -> bool:
    return name.lower() in (b"connection", b"keep-alive")


def _is_theirs(method: str, rest: list[str], body: bytes) -> bool:
    """Return whether a change is about one of the engine's own networks, or about its
    containers."""
    if method != "POST":
        return False
    if rest != ["create"]:
        return True
    try:
        requested = fields(json.loads(body))
    except ValueError:
        return False
    return requested.get("Driver") != "overlay" and requested.get("Scope") != "swarm"


def _json(value: Any) -> Response:
    return Response(200, json.dumps(value).encode())


def _with_own_versions(engine: dict[str, Any]) -> dict[str, Any]:
    """Return the engine's answer to ``/version`` with the API versions that the daemon offers."""
    own = {"ApiVersion": version_text(MAX_VERSION), "MinAPIVersion": version_text(MIN_VERSION)}
    for component in items(engine.get("Components")):
        if component.get("Name") == "Engine":  # the docker CLI shows these details
            component["Details"] = {**fields(component, "Details"), **own}
    return {**engine, **own}


RETRY_S = 0.5

KNOWN_MAX = 1000  # events remembered to skip repeated ones: more than engines send in a second


async def engine_events(
    client: EngineClient, query: Mapping[str, str]
) -> AsyncGenerator[Mapping[str, Any], None]:
    """Yield the events for ``query``, which is that of ``GET /events``, until its ``until``.

    The stream outlasts a restart of the engine. After a break it asks for the events since the last
    one, and skips those that it has already yielded, recognised by their content.
    """
    asked, began = dict(query), 0 if "since" in query else time.time_ns()
    before, last = 0, began
    known: deque[Mapping[str, Any]] = deque(maxlen=KNOWN_MAX)
    while True:
        try:
            async with client.open("GET", "/events", asked) as reply:
                async for event in reply.values():
                    at = int(event.get("timeNano") or 0)
                    if at <= before and (at < began or event in known):
                        continue
                    known.append(event)
                    last = max(last, at)
                    yield event
            if "until" in query:
                return
        except Unavailable:
            pass  # it may come back
        if last:
            before, asked["since"] = last, str(last // 1_000_000_000)
        await trio.sleep(RETRY_S)

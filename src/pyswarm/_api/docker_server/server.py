"""Serves the Engine API: runs the handlers, and performs the operations that they ask for.

A handler of :mod:`pyswarm._core.docker_api` is a generator. :class:`Engine` drives it: each value
that it yields becomes an operation of the host or of its node, whose result is sent into the
generator, or whose error is raised there; the handler's return value is the answer. This module
decides nothing about the API. The host's node runs in the same loop.
"""

import logging
import socket
import ssl
from collections import UserDict
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from functools import cached_property, partial
from pathlib import Path
from typing import Any, Protocol

import trio

from pyswarm._api import sdk
from pyswarm._api.docker_server.feed import follow_commits
from pyswarm._api.docker_server.hostinfo import read_host_info
from pyswarm._api.docker_server.local import LocalNode
from pyswarm._api.docker_server.read_only import read_only
from pyswarm._api.sdk.admin.autolock import unlock_key
from pyswarm._api.sdk.admin.swarm import replace_settings
from pyswarm._api.sdk.backends.local.status import managers_of
from pyswarm._api.sdk.backends.paused_reads import begin_on_view
from pyswarm._api.sdk.streams import Stream
from pyswarm._api.sdk.workloads.logs import LogOptions, TaskLine, read_logs
from pyswarm._api.sdk.workloads.pinning import seal_credentials
from pyswarm._base.env import Clock
from pyswarm._base.version import __version__
from pyswarm._core.agent import Executor
from pyswarm._core.docker_api import operations
from pyswarm._core.docker_api.errors import answer_to, failure
from pyswarm._core.docker_api.host_operations import (
    HostStatus,
    InitSwarm,
    JoinSwarm,
    LeaveSwarm,
    UnlockSwarm,
)
from pyswarm._core.docker_api.messages import Conversation, Response, Streamed
from pyswarm._core.docker_api.rendering import RenderCache
from pyswarm._core.docker_api.routes import request_of, route
from pyswarm._core.docker_api.versions import MAX_VERSION, format_version
from pyswarm._core.node.manager import NO_LEADER
from pyswarm._core.orchestrator.task import Outdated
from pyswarm._io.clock import SystemClock
from pyswarm._io.failures.outcomes import TrackedWrites
from pyswarm._io.net.httpserver import CONNECTIONS_MAX, Headers, HttpServer, Respond, Streaming
from pyswarm._io.net.listener import (
    ConnectionPlaces,
    ListenAddress,
    SocketStream,
    accept_all,
    listening,
    names_loopback,
    parse_address,
)
from pyswarm._io.net.tls_server import TlsAcceptor, TlsStream
from pyswarm._io.observe import limit_observer
from pyswarm._io.registry.resolver import ImageResolver, LoginResolver
from pyswarm._runtime import callers
from pyswarm._runtime.log_broker import BATCH_LINES_MAX
from pyswarm._runtime.node import RunningNode
from pyswarm.errors import HostRefusal, NotFound, SwarmError, Unavailable
from pyswarm.executors.api_socket import ApiSockets, offer_sockets
from pyswarm.model import NodeDescription
from pyswarm.model.images import ImageReference, ResolvedImage
from pyswarm.model.rules.causes import is_refused_token
from pyswarm.model.rules.limits import Limit, Observe
from pyswarm.model.settings.references import with_container

logger: logging.Logger = logging.getLogger("pyswarm.api")

CONNECTIONS = Limit("connections to the Engine API", CONNECTIONS_MAX, "close idle connections")
"""Further clients wait, as they would for a busy engine. Read-only addresses count apart."""


class NodeHostConfig(Protocol):
    """The host's configuration, as the Engine reads it."""

    @property
    def state_dir(self) -> Path: ...


class NodeHost(Protocol):
    """A process that may be a node: :class:`pyswarm._api.daemon.Host`, which explains the methods.
    That package imports this one."""

    @property
    def config(self) -> NodeHostConfig: ...

    def state(self) -> HostStatus: ...

    def member(self) -> sdk.Member: ...

    def node(self) -> sdk.Member | None: ...

    def executor(self) -> Executor: ...

    def describe(self) -> NodeDescription: ...

    async def init(self, request: InitSwarm, /) -> str: ...

    async def join(self, request: JoinSwarm, /) -> None: ...

    async def unlock(self, key: str, /) -> None: ...

    async def leave(self, *, force: bool = False) -> None: ...


class Engine:
    """Answers requests by driving their handlers."""

    def __init__(
        self, host: NodeHost, *, images: ImageResolver | None = None, clock: Clock | None = None
    ) -> None:
        self.host = host
        self.images = images
        self.clock: Clock = clock or SystemClock()
        self._rendered = RenderCache()
        self._local = LocalNode(host.node, host.executor, self.clock)
        self._sources: dict[type, Callable[[Any], AsyncIterator[Any]]] = {
            operations.FollowCommits: partial(follow_commits, host.member, self.clock),
            operations.ReadLogs: self._read_logs,
            operations.ReadLocalLogs: self._local.lines,
            operations.WatchUsage: self._local.usage,
            operations.WaitForExit: self._local.end,
            operations.RunExec: self._local.execs.run,
        }

    async def respond(
        self, method: str, target: str, headers: Mapping[str, str], body: bytes
    ) -> Response | Streaming:
        """Return the answer to one request."""
        try:
            request = request_of(method, target, headers, body)
            handler, params = route(request)
        except SwarmError as error:
            return answer_to(error)
        answer = await self.converse(handler(request, *params))
        if isinstance(answer, Response):
            return answer
        items = self._sources[type(answer.source)](answer.source)
        return Streaming(answer, items, getattr(items, "feed", None))

    async def converse(self, conversation: Conversation) -> Response | Streamed:
        """Perform the operations that a handler yields, until it returns. An error that it does not
        catch becomes the response, with the RPC prefix if it came from the managers."""
        relayed: SwarmError | None = None
        try:
            with TrackedWrites():
                operation = next(conversation)
                while True:
                    try:
                        value = await self._perform(operation)
                    except _LocalError as local_error:
                        operation = conversation.throw(local_error.error)
                    except SwarmError as error:
                        if _is_relayed(operation, error):
                            relayed = error
                        operation = conversation.throw(error)
                    else:
                        operation = conversation.send(value)
        except StopIteration as end:
            answer: Response | Streamed = end.value
            return answer
        except SwarmError as error:
            return answer_to(error, relayed=error is relayed)

    async def _perform(self, operation: object) -> Any:
        """Perform one operation, and return its result."""
        host = self.host
        match operation:
            case operations.Read():
                return await self._read(operation)
            case operations.ReadInSteps():
                return await self._read_in_steps(operation)
            case operations.Submit():
                # The node runs in this event loop, so it can be called directly.
                return await host.member().node.request(operation.body)
            case operations.SealPayload():
                return await host.member().seal(operation.data)
            case operations.OpenSealed():
                await trio.lowlevel.checkpoint()  # a list opens every config
                return await host.member().open_sealed(operation.sealed)
            case operations.CheckDriver():
                return host.member().node.drivers.check(operation.name)
            case operations.PrepareSpec(spec=spec):
                if operation.auth and spec.task.container is not None:
                    spec = with_container(spec, registry_auth=operation.auth)
                return await seal_credentials(host.member(), spec, operation.current)
            case operations.ListWarnings(spec=spec):
                member = host.member()
                return await member.loop.evaluate(lambda: member.ignored_settings(spec))
            case operations.ChangeSwarm():
                return await replace_settings(
                    host.member(),
                    operation.version,
                    operation.spec,
                    rotate_worker_token=operation.rotate_worker_token,
                    rotate_manager_token=operation.rotate_manager_token,
                    rotate_unlock_key=operation.rotate_unlock_key,
                )
            case operations.ShowUnlockKey():
                return await unlock_key(host.member())
            case operations.ResolveImage():
                return await self._resolve_image(operation)
            case operations.LogIn():
                if not isinstance(self.images, LoginResolver):
                    raise Unavailable("this node has no image resolver")
                return await self.images.login(operation.server, operation.auth)
            case operations.ShowHostStatus():
                return host.state()
            case operations.ShowHostInfo():
                root = host.config.state_dir
                host_info = read_host_info(host.describe(), root, __version__, self.clock)
                return self._local.with_counts(host_info)
            case InitSwarm():
                return await host.init(operation)
            case JoinSwarm():
                return await host.join(operation)
            case LeaveSwarm(force):
                return await host.leave(force=force)
            case UnlockSwarm(key):
                return await host.unlock(key)
        if isinstance(operation, operations.LocalOperation):
            return await self._local.answer(operation)
        raise AssertionError(f"unknown operation {type(operation).__name__}")

    # -- operations of the swarm

    async def _read(self, operation: operations.Read) -> Any:
        member = self.host.member()
        node = member.node
        store = node.store if operation.stale else await node.barrier()
        live = self._live_state(member)
        try:
            return operation.query(store, live)
        except SwarmError as error:
            raise _LocalError(error) from None

    async def _read_in_steps(self, operation: operations.ReadInSteps) -> Any:
        member = self.host.member()
        store = member.node.store if operation.stale else await member.node.barrier()
        try:
            begun = begin_on_view(
                lambda view: operation.query(view, self._live_state(member)), store
            )
            return await begun.result(member.loop, member.pacer)
        except SwarmError as error:
            raise _LocalError(error) from None

    def _live_state(self, member: sdk.Member) -> operations.LiveState:
        manager = member.node.machine.manager
        leader = manager.leader if manager is not None else None
        leader_id = leader.node_id if leader is not None else ""
        return operations.LiveState(
            node_id=member.node_id,
            leader_id=leader_id,
            no_leader="" if leader_id else f"rpc error: code = Unknown desc = {NO_LEADER}",
            reachability=_Reachability(member),
            outdated=Outdated,
            rendered=self._rendered,
        )

    def _read_logs(self, operation: operations.ReadLogs) -> AsyncIterator[Any]:
        request = operation.options
        options: LogOptions = {
            "follow": request.follow,
            "tail": request.tail,
            "since": request.since,
            "stdout": request.stdout,
            "stderr": request.stderr,
        }
        lines = read_logs(self.host.member(), operation.tasks, options, task_id=operation.task_id)
        return _log_batches(lines)

    # -- operations of the host

    async def _resolve_image(self, operation: operations.ResolveImage) -> ResolvedImage:
        image = ImageReference.parse(operation.image)
        if self._local.defines_image(operation.image):
            raise NotFound(
                f"{operation.image} names a program of this node, and not a registry's image"
            )
        if self.images is None:
            raise Unavailable("this node has no image resolver")
        return await self.images.resolve(image, operation.auth)


async def _log_batches(lines: Stream[TaskLine]) -> AsyncGenerator[Any]:
    async with lines:
        try:
            while batch := await lines.take(BATCH_LINES_MAX):
                yield batch
        except SwarmError as error:
            yield [operations.LogsMissing(error.message)]


class _LocalError(Exception):
    """An error of a query: this node's own, not one of the managers."""

    def __init__(self, error: SwarmError) -> None:
        super().__init__(error)
        self.error = error


def _is_relayed(operation: Any, error: SwarmError) -> bool:
    """Return whether the managers raised an error. Other errors are the host's own, except a
    refused token."""
    if isinstance(operation, operations.HostOperation):
        return isinstance(operation, JoinSwarm) and is_refused_token(error)
    is_local = isinstance(
        operation, operations.ResolveImage | operations.LogIn | operations.LocalOperation
    ) or isinstance(error, HostRefusal)
    return not is_local


class _Reachability(UserDict[str, str]):
    """The managers' reachability by node id, looked up on first use."""

    def __init__(self, member: sdk.Member) -> None:
        self._member = member

    @cached_property
    def data(self) -> dict[str, str]:  # type: ignore[override]
        return {manager.node_id: manager.reachability for manager in managers_of(self._member.node)}


# -- serving


def default_headers() -> Headers:
    """Return the headers of every answer."""
    return (
        ("Api-Version", format_version(MAX_VERSION)),
        ("Docker-Experimental", "false"),
        ("Ostype", "linux"),
        ("Server", f"Docker/{__version__} (linux)"),
    )


NO_BROWSERS = "requests that a web page may have made are not answered over TCP"


def may_be_from_browser(headers: Mapping[str, str], *, tls: bool = False) -> bool:
    """Return whether a web page may have sent this request. Over TLS any ``Host`` is allowed,
    because a browser checks the name against the server's certificate."""
    return "origin" in headers or not (tls or names_loopback(headers.get("host", "")))


def refuse_browsers(respond: Respond, *, tls: bool = False) -> Respond:
    """Refuse requests of web pages.

    A page in a browser on this host can reach a loopback address, under a name of its own (the
    ``Host`` header shows it) or across origins (the ``Origin`` header shows it).
    """

    async def guarded(
        method: str, target: str, headers: Mapping[str, str], body: bytes
    ) -> Response | Streaming:
        if may_be_from_browser(headers, tls=tls):
            return failure(403, NO_BROWSERS)
        return await respond(method, target, headers, body)

    return guarded


async def serve(
    host: NodeHost,
    addresses: Sequence[str],
    *,
    images: ImageResolver | None = None,
    beside: str = "",
    read_only_addresses: Sequence[str] = (),
    tls: ssl.SSLContext | None = None,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve the Engine API at ``addresses`` (``unix:///path.sock``, ``tcp://127.0.0.1:2375``) until
    cancelled; started once it listens everywhere. ``images`` resolves images' tags. The engine at
    the address ``beside`` answers requests that are not about swarm mode.
    ``read_only_addresses`` serve only lists, inspection and events. With ``tls``, which must
    require client certificates, TCP addresses use TLS and need not be loopback addresses.

    Raises ``InvalidArgument``, ``AlreadyExists`` and ``Unavailable`` for bad addresses.
    """
    has_tls = tls is not None
    endpoints = [parse_address(address, tls=has_tls) for address in addresses]
    read_only_endpoints = [parse_address(address, tls=has_tls) for address in read_only_addresses]
    engine = Engine(host, images=images)
    common_headers, clock = default_headers(), engine.clock.realtime
    respond: Respond = engine.respond
    relay = remote_relay = combined = None
    is_local_engine = False
    if beside:
        from pyswarm._api.docker_server.combined.routes import CombinedRoutes
        from pyswarm._api.docker_server.relay import EngineRelay
        from pyswarm._io.docker_client import EngineClient, find_engine

        client = EngineClient(find_engine(beside))
        combined = CombinedRoutes(client, partial(_running_node, host), host.config.state_dir)
        relay = EngineRelay(client, respond, combined)
        remote_relay = EngineRelay(
            client, respond, combined, refuses=partial(may_be_from_browser, tls=has_tls)
        )
        # One relay may create an exec instance that the other starts, with a remembered size.
        remote_relay.translator = relay.translator
        respond = relay.respond
        is_local_engine = bool(client.address.socket)
        await relay.translator.refresh()
    new_server = partial(HttpServer, headers=common_headers, clock=clock)
    guard, reads = partial(refuse_browsers, tls=has_tls), read_only(respond)
    local, remote = new_server(respond, relay=relay), new_server(guard(respond), relay=remote_relay)
    # Each kind has its own limit, so that read-only clients cannot lock operators out.
    acceptors = partial(_acceptors, tls=tls, observe=limit_observer("daemon", host.node))
    accept = acceptors(endpoints, local, remote)
    accept += acceptors(read_only_endpoints, new_server(reads), new_server(guard(reads)))
    for_tasks = ApiSockets(
        _first_path(endpoints), _first_path(read_only_endpoints), is_local_engine
    )
    if beside and not is_local_engine:
        for_tasks = ApiSockets()  # containers on another host cannot mount this host's sockets
    async with listening([*endpoints, *read_only_endpoints]) as sockets:
        with offer_sockets(for_tasks):
            async with trio.open_nursery() as nursery:
                for sock, accept_clients in zip(sockets, accept, strict=True):
                    nursery.start_soon(accept_clients, sock)
                if combined is not None:
                    nursery.start_soon(combined.standalone.run)
                task_status.started()


def _running_node(host: NodeHost) -> RunningNode | None:
    member = host.node()
    return member.node if member is not None and member.node.halted is None else None


def _first_path(endpoints: Sequence[ListenAddress]) -> str:
    return next((endpoint.path for endpoint in endpoints if endpoint.path), "")


def _acceptors(
    endpoints: Sequence[ListenAddress],
    unix: HttpServer,
    tcp: HttpServer,
    tls: ssl.SSLContext | None,
    observe: Observe,
) -> list[Callable[[socket.socket], Awaitable[None]]]:
    """Return the function that serves each endpoint's socket. They share a connection limit."""
    over_unix, over_tcp = partial(_serve_client, unix), partial(_serve_client, tcp)
    if tls is not None:
        assert tls.verify_mode is ssl.CERT_REQUIRED
        over_tcp = partial(TlsAcceptor(tls, CONNECTIONS.maximum).serve, over_tcp)
    accept = partial(accept_all, places=ConnectionPlaces(CONNECTIONS, observe))
    return [
        partial(accept, serve=over_unix if endpoint.path else over_tcp) for endpoint in endpoints
    ]


async def _serve_client(server: HttpServer, stream: SocketStream | TlsStream) -> None:
    callers.client.set(stream.caller("engine-api"))
    await server.serve(stream)

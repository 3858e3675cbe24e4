"""Serves the dashboard, its feed and the metrics over HTTP, read-only.

The dashboard is served below a secret path: the token is a part of the address, so that links,
events and scrapes work without cookies and headers. Beyond loopback it uses TLS; on loopback,
``/metrics`` needs no token. Pages of other sites in the same browser cannot read it. The ``Host``
header must be an IP address or the dashboard's own host name, which prevents DNS rebinding, and
responses have no CORS headers.
"""

from __future__ import annotations

from base64 import urlsafe_b64encode
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from functools import cache, partial
from hmac import compare_digest
from importlib.resources import files
from ipaddress import ip_address
from os.path import splitext
from socket import gethostname, socket
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qs, unquote, urlsplit

import attrs
import trio

from pyswarm._api.sdk.admin.dashboard import Dashboard as Dashboard
from pyswarm._api.sdk.backends.protocols import has_node
from pyswarm._api.sdk.deadlines import limited_block
from pyswarm._api.sdk.tracing import Untraced
from pyswarm._api.sdk.workloads.logs import TaskLine
from pyswarm._api.sdk.workloads.services import ServiceHandle
from pyswarm._api.web.certificate import ServerCertificate
from pyswarm._api.web.details import service_details, task_details, what_if
from pyswarm._api.web.feed import Feed, FindCluster, message
from pyswarm._api.web.lists import table
from pyswarm._base.env import system_entropy
from pyswarm._base.machine import Caller
from pyswarm._base.steps import SERVICE_COST
from pyswarm._core.docker_api.errors import answer_to, failure
from pyswarm._core.docker_api.messages import Response, Streamed
from pyswarm._core.docker_api.rendering import document
from pyswarm._io.clock import SystemClock
from pyswarm._io.host.paths import absolute_path
from pyswarm._io.host.platforms import require_unix
from pyswarm._io.loops.startable import Startable
from pyswarm._io.net.addresses import HostPort, advertise_address, is_ip, is_loopback, split
from pyswarm._io.net.httpserver import HttpServer, Streaming
from pyswarm._io.net.listener import (
    ConnectionPlaces,
    ListenAddress,
    SocketStream,
    accept_all,
    listening,
)
from pyswarm._io.net.tls_server import TlsAcceptor
from pyswarm._io.observe import ObservingNode, limit_observer
from pyswarm._runtime import callers
from pyswarm.errors import (
    FailedPrecondition,
    InvalidArgument,
    Locked,
    PermissionDenied,
    SwarmError,
    Unavailable,
    Unimplemented,
)
from pyswarm.model import NodeState
from pyswarm.model.rules.limits import Limit, Observe

if TYPE_CHECKING:
    from pyswarm import Cluster

DEFAULT_PORT = 8090
CONNECTIONS = Limit("connections to the dashboard", 1024, "close idle connections")
VIEWS = Limit("live views of the dashboard", 256, "close some of its tabs")
"""A feed or a log keeps its connection. The other connections remain for pages and scrapes."""
VIEWER = Caller(via="dashboard")  # its followers of logs get a share of their own
QUERIES_MAX = 2  # the most explanations and plans that are computed at once
LOG_LINES = 200  # lines of a log that are shown at first
LOG_LINES_MIN = 10  # the fewest lines of each task in a service's combined log
TOKEN_BYTES = 24
NEEDS_TOKEN = (
    "not found: the dashboard's address contains a token; open the `url` that cluster.web() has "
    "returned, or the one in the file page-address of a daemon's state directory"
)

CONTENT_SECURITY_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)
HEADERS = (
    ("Content-Security-Policy", CONTENT_SECURITY_POLICY),
    ("X-Content-Type-Options", "nosniff"),
    ("Referrer-Policy", "no-referrer"),
    ("Cross-Origin-Resource-Policy", "same-origin"),
    ("Cross-Origin-Opener-Policy", "same-origin"),
    ("Cache-Control", "no-store"),
)
CONTENT_TYPES = {
    ".html": "text/html",
    ".css": "text/css",
    ".js": "text/javascript",
    ".svg": "image/svg+xml",
}


class WebServer:
    """Answers the HTTP requests of one dashboard."""

    def __init__(
        self, find: FindCluster, token: str, host: str = "", *, has_open_metrics: bool = False
    ) -> None:
        self._has_open_metrics = has_open_metrics
        self._find_cluster = find
        self._token = token
        self._host = host
        self._query_limiter = trio.CapacityLimiter(QUERIES_MAX)
        self._views = 0
        self.feed: Feed = Feed(find)
        self.observe: Observe = limit_observer("dashboard", self._find_node)

    def _find_node(self) -> ObservingNode | None:
        with suppress(SwarmError):  # a daemon's node is not a manager
            if has_node(backend := self._find_cluster()._backend):
                return backend
        return None

    async def respond(
        self, method: str, target: str, headers: Mapping[str, str], body: bytes
    ) -> Response | Streaming:
        """Return the answer to one request."""
        if method not in ("GET", "HEAD"):
            return failure(405, "the dashboard is read-only")
        if not self._is_own_name(headers.get("host", "")):
            return failure(403, f"the dashboard is not served as {headers.get('host', '')!r}")
        url = urlsplit(target)
        path = self._strip_token(url.path)
        if path is None:
            return failure(404, NEEDS_TOKEN)
        try:
            return await self._route(path, parse_qs(url.query))
        except SwarmError as error:
            return answer_to(error)

    def _strip_token(self, path: str) -> str | None:
        if path == "/metrics" and self._has_open_metrics:
            return "metrics"
        token, slash, rest = path[1:].partition("/")
        if not slash or not compare_digest(token.encode(), self._token.encode()):
            return None
        return rest

    def _is_own_name(self, host: str) -> bool:
        """Whether a ``Host`` header names this server. A foreign name that resolves to its address
        (DNS rebinding) would let another site read the dashboard."""
        try:
            name = urlsplit(f"//{host}").hostname or ""
        except ValueError:
            return False
        return is_ip(name) or name in ("localhost", self._host)

    async def _route(self, path: str, query: Mapping[str, Sequence[str]]) -> Response | Streaming:
        head, _, id = path.partition("/")
        match head:
            case "feed":
                return self._view(self.feed.watch)
            case "metrics":
                return await self._metrics()
            case "log" | "service-log":
                return self._view(partial(self._log, unquote(id), of_service=head != "log"))
            case "task" | "service" | "list" | "whatif":
                async with self._query_limiter:
                    return await self._answer_query(head, unquote(id), query)
        if (file := _static_files().get(path or "index.html")) is None:
            return failure(404, f"there is no page {path!r}")
        return file

    def _view(self, open_events: Callable[[], AsyncGenerator[bytes]]) -> Streaming:
        """Return a stream of server-sent events. Beyond the limit, it only gives the reason."""

        async def events() -> AsyncIterator[bytes]:
            if self._views >= VIEWS.maximum:
                VIEWS.reached(self.observe)
                yield message("end", {"reason": str(VIEWS.exhausted("this server"))})
                return
            self._views += 1
            try:
                async with aclosing(open_events()) as opened:
                    async for event in opened:
                        yield event
            finally:
                self._views -= 1

        head = Streamed(None, encode=lambda data: data, content_type="text/event-stream")
        return Streaming(head, events())

    async def _answer_query(
        self, query_kind: str, id: str, query: Mapping[str, Sequence[str]]
    ) -> Response:
        cluster, stale = self._find_cluster(), self.feed.is_stale
        if query_kind == "task":
            result = await task_details(cluster, id, self.feed.history, stale=stale)
        elif query_kind == "service":
            result = await service_details(cluster, id, self.feed.history, stale=stale)
        elif query_kind == "list":
            result = await table(cluster, id, " ".join(query.get("search", ())), stale=stale)
        else:
            result = await what_if(cluster, query)
        return Response(200, document(result))

    async def _metrics(self) -> Response:
        try:
            from pyswarm._api.web.metrics import CONTENT_TYPE, exposition, fetch_contents
        except ModuleNotFoundError:
            text = "metrics need another package: pip install prometheus-client"
            raise Unimplemented(text) from None
        cluster = self._find_cluster()
        status = await cluster.status()
        contents = await fetch_contents(cluster, status)
        size = (
            0
            if contents is None
            else len(contents.tasks) + SERVICE_COST * (len(contents.nodes) + len(contents.services))
        )
        render = partial(exposition, status, contents, [*cluster._controllers])
        return Response(200, await cluster._backend.compute(size, render), CONTENT_TYPE)

    async def _log(self, id: str, *, of_service: bool) -> AsyncGenerator[bytes]:
        """Yield the log of a task or service as server-sent events. The last event gives the reason
        if lines are missing."""
        try:
            cluster, tail = self._find_cluster(), LOG_LINES
            handle = await (cluster.services if of_service else cluster.tasks).get(id)
            if isinstance(handle, ServiceHandle):
                tail = max(LOG_LINES // (len(await handle.tasks()) or 1), LOG_LINES_MIN)
            elif handle.node_id:
                node = await cluster.nodes.get(handle.node_id, default=None)
                if node is not None and node.state is NodeState.DOWN:
                    raise Unavailable(f"No log: {node.name} is down")
            async with handle.logs(follow=True, tail=tail) as lines:
                while (batch := await lines.take(LOG_LINES)) is not None:
                    yield message("lines", [_log_row(line) for line in batch])
        except SwarmError as error:
            yield message("end", {"reason": str(error)})
        else:
            yield message("end", {"reason": ""})


def _log_row(line: TaskLine) -> dict[str, Any]:
    slot = line.task_name.rpartition(".")[0].rpartition(".")[2]  # a node id in a global service
    return {"at": line.time, "slot": slot, "from": line.stream, "text": line.text}


@cache
def _static_files() -> dict[str, Response]:
    """Return the static files of the dashboard by name. All of them are in one directory."""
    return {
        file.name: Response(200, file.read_bytes(), f"{content_type}; charset=utf-8")
        for file in (files("pyswarm._api.web") / "page").iterdir()
        if (content_type := CONTENT_TYPES.get(splitext(file.name)[1]))
    }


# -- serving


@attrs.frozen(kw_only=True)
class WebOptions:
    """The address and certificate of a dashboard."""

    address: HostPort
    token: str = attrs.field(repr=False)
    certificate: tuple[str, str] | None = None
    """The paths of the PEM files with the certificate chain and its key. If None, a self-signed
    certificate is used."""


def options(
    address: str, *, token: str | None = None, certificate: tuple[Any, Any] | None = None
) -> WebOptions:
    """Return checked options. Raises ``InvalidArgument``.

    ``address`` is ``host:port``; port 0 is any free one. A random token is created unless one is
    given.
    """
    require_unix("the dashboard")
    try:
        host_port = split(address, DEFAULT_PORT)
        if host_port.host == "localhost":
            host_port = attrs.evolve(host_port, host="127.0.0.1")
        ip_address(host_port.host)
    except InvalidArgument, ValueError:
        raise InvalidArgument(
            f"cannot serve the dashboard at {address!r}",
            hint="expected an IP address and a port, such as 127.0.0.1:8090",
        ) from None
    if token is None:
        token = urlsafe_b64encode(system_entropy(TOKEN_BYTES)).decode()
    if len(token) < TOKEN_BYTES:
        raise InvalidArgument(
            f"a token of {len(token)} characters can be guessed", hint=f"{TOKEN_BYTES} or more"
        )
    files = None
    if certificate is not None:
        cert = absolute_path(certificate[0], "the certificate")
        files = str(cert), str(absolute_path(certificate[1], "the key"))
    return WebOptions(address=host_port, token=token, certificate=files)


def dashboard_block(
    cluster: Cluster, address: str, token: str | None, certificate: tuple[Any, Any] | None
) -> Startable[Dashboard]:
    """Return the block for a call of ``cluster.web``."""
    if certificate is not None:
        cert, key = certificate
        certificate = absolute_path(cert, "the certificate"), absolute_path(key, "the key")

    @asynccontextmanager
    async def serving() -> AsyncIterator[Dashboard]:
        where = options(address, token=token, certificate=certificate)
        if token is None:
            # A worker, a credential, a Docker swarm and a manager of 1.5 keep the random one. So
            # does the client of a node that is down or locked, whose page then says that.
            with suppress(FailedPrecondition, Locked, PermissionDenied, Unavailable, Unimplemented):
                where = attrs.evolve(where, token=await cluster._dashboard_token() or where.token)
        async with served(lambda: cluster, where) as dashboard:
            yield dashboard

    return limited_block(cluster._backend, "Dashboard", Untraced(serving()))


@asynccontextmanager
async def served(find: FindCluster, where: WebOptions) -> AsyncIterator[Dashboard]:
    """Serve the dashboard for the duration of the block.

    Raises ``AlreadyExists`` if the address is taken, ``Unavailable`` if it cannot be used, and
    ``InvalidArgument`` for an unusable certificate.
    """
    host_port = where.address
    name = _public_host(host_port)
    uses_tls = not is_loopback(host_port) or where.certificate is not None
    web = WebServer(find, where.token, name, has_open_metrics=is_loopback(host_port))
    server = HttpServer(web.respond, HEADERS, clock=SystemClock().realtime)
    serve: Callable[[SocketStream], Any] = server.serve
    if uses_tls:
        serve = _over_tls(server, ServerCertificate(where.certificate, name))
    async with (
        listening([ListenAddress(host=host_port.host, port=host_port.port)]) as (sock,),
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(web.feed.run)
        nursery.start_soon(_accept_viewers, sock, serve, web.observe)
        port = sock.getsockname()[1]
        scheme = "https" if uses_tls else "http"
        yield Dashboard(f"{scheme}://{HostPort(name, port)}/{where.token}/")
        nursery.cancel_scope.cancel()


async def _accept_viewers(
    sock: socket, serve: Callable[[SocketStream], Any], observe: Observe
) -> None:
    callers.client.set(VIEWER)
    await accept_all(sock, serve, ConnectionPlaces(CONNECTIONS, observe))


def _over_tls(server: HttpServer, certificate: ServerCertificate) -> Callable[[SocketStream], Any]:
    acceptor = TlsAcceptor(certificate.context(), CONNECTIONS.maximum)

    async def serve(stream: SocketStream) -> None:
        acceptor.context = certificate.context()
        await acceptor.serve(server.serve, stream)

    return serve


def _public_host(host_port: HostPort) -> str:
    """Return the address or name by which browsers reach a dashboard that is served at
    ``host_port``."""
    try:
        return advertise_address(None, host_port).host
    except InvalidArgument:
        return gethostname()  # the host has several addresses, or none

"""A client of the Docker Engine API, for engines and for the managers of Docker's swarms.

Each request has its own connection (``net.httpclient``), which costs less than a tenth of a
millisecond on a Unix socket. Over ssh it takes up to a second, so connections may be reused.

Engines differ in how they report an empty value: ``null``, an empty list, or no field at all.
:func:`items` and :func:`fields` read all three alike.
"""

import json
from collections.abc import AsyncIterable, AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any
from urllib.parse import urlencode

import trio

from pyswarm._io.clock import monotonic
from pyswarm._io.docker_client.addresses import EngineAddress
from pyswarm._io.docker_client.ssh import CONNECT_TIMEOUT_S
from pyswarm._io.failures.errorgroups import run_alongside
from pyswarm._io.failures.outcomes import with_unknown_outcome
from pyswarm._io.net.httpclient import HttpReply, exchange
from pyswarm.errors import NotFound, SwarmError, Unavailable

VERSION = (1, 47)
"""The newest API version that this client uses. An older engine gets requests in its own
version."""

# The version of Docker and Podman in 2019; older engines cannot mount what tasks need.
OLDEST = (1, 40)

ANSWER_BYTES_MAX = 64 * 1024 * 1024
"""The size limit of an answer that is read as a whole: a list of about ten thousand containers."""

ANSWER_TIMEOUT_S = 60.0
"""The timeout of an answer that is not a stream. Engines lock a container while they stop or remove
it."""

PING_AFTER_S = 5.0  # the engine is pinged after this long without any answer
PING_TIMEOUT_S = 10.0  # a ping costs an engine almost nothing
LOGIN_TIMEOUT_S = CONNECT_TIMEOUT_S + PING_TIMEOUT_S

PROCESS_JUST_EXITED = "/cgroup: no such process"
"""The end of Podman 4.3's error if a container exits while it is being inspected (Podman issue
16383). The next request succeeds."""


class EngineRefusal(SwarmError):
    """The engine refused a request, for the reason in the message. ``status`` is the HTTP
    status."""

    code = "failed_precondition"

    def __init__(self, message: str, status: int) -> None:
        super().__init__(message)
        self.status = status


class NoSuchObject(EngineRefusal, NotFound):
    """There is no such container, image or volume."""

    code = "not_found"


def has_timed_out(error: BaseException | None) -> bool:
    """Return whether one request has hung, although the engine answers others."""
    return error is not None and (
        isinstance(error, RequestTimeout) or has_timed_out(error.__cause__)
    )


class RequestTimeout(Exception):
    """The cause of the errors that :func:`has_timed_out` recognizes."""


HANG_HINT = "its containers keep running; restart the engine if this persists"

TLS_HINT = (
    "set DOCKER_TLS_VERIFY=1, and DOCKER_CERT_PATH to a directory with ca.pem, cert.pem and key.pem"
)

IDLE_CONNECTION_S = 10.0
"""How long an idle connection is kept. A connection that was idle for longer may have broken, which
would fail a request."""

Version = tuple[int, ...]


class EngineClient:
    """A client of the engine at ``address``. It uses the engine's newest API version up to
    ``newest`` (None: without a limit), and refuses an engine that is older than ``oldest``.

    With ``keeps``, connections that are slow to open serve several requests; the caller must then
    end them with :meth:`aclose`.
    """

    def __init__(
        self,
        address: EngineAddress,
        *,
        oldest: Version = OLDEST,
        newest: Version | None = VERSION,
        keeps: bool = False,
    ) -> None:
        self.address = address
        self._reuses_connections = keeps and address.is_slow
        self._idle_connections: list[tuple[float, trio.abc.HalfCloseableStream]] = []
        self._oldest, self._newest = oldest, newest
        self._version = ""
        self._announced_version = ""  # the newest that the engine knows, as its last answer said
        self._last_response_at = 0.0
        self.is_podman: bool = False
        self.podman_release: tuple[int, ...] = ()
        self.lacks: tuple[str, ...] = ()
        """The resource limits that the engine cannot set. It is known once the engine has been
        described."""
        self.has_selinux: bool = False
        """Whether the engine confines containers with SELinux. It is known once the engine has been
        described."""
        self.has_local_volumes: bool = False
        """Whether this process and the engine are root on one host. It is known once the engine has
        been described."""
        self.data_directory: str = ""
        """Where an engine on this host keeps images and logs, once it has been described."""
        self.api: tuple[int, ...] = ()
        """The API version as numbers; like ``is_podman``, it is known after the first answer."""

    async def version(self) -> str:
        """Return the API version that both sides know, as ``/v1.41``. It is requested again when an
        answer shows that the engine has another version.

        Raises ``Unavailable`` if the engine is too old, or if the peer is no engine.
        """
        if not self._version:
            async with self._open("GET", "/_ping", b"", {}) as reply:
                await reply.read(ANSWER_BYTES_MAX)
                header = reply.headers.get("api-version", "")
            engine_version = _parse_version(header)
            if reply.status == 400 and self.address.certificates is None:
                raise Unavailable(f"the engine at {self.address} requires TLS", hint=TLS_HINT)
            if reply.status != 200 or engine_version < self._oldest:
                problem = f"speaks version {header} of it" if engine_version else "does not"
                wanted = ".".join(map(str, self._oldest))
                raise Unavailable(
                    f"what listens at {self.address} should speak the Docker Engine API, "
                    f"{wanted} or newer, and {problem}"
                )
            self.is_podman = "libpod-api-version" in reply.headers
            release = reply.headers.get("libpod-api-version", "").partition("-")[0]
            self.podman_release = _parse_version(release)
            self.api = engine_version if self._newest is None else min(engine_version, self._newest)
            self._version = "/v" + ".".join(map(str, self.api))
        return self._version

    async def ping(self) -> None:
        """Raise ``Unavailable`` if the engine does not answer, though it may accept connections."""
        with trio.move_on_after(PING_TIMEOUT_S):
            async with self._open("GET", "/_ping", b"", {}):
                return
        raise Unavailable(
            f"the engine at {self.address} does not answer",
            hint=HANG_HINT,
        )

    async def watch(self) -> None:
        """Ping the engine whenever it has been silent for a while, until :meth:`ping` raises."""
        while True:
            await trio.sleep(PING_AFTER_S)
            if monotonic() - self._last_response_at > PING_AFTER_S:
                await self.ping()

    def forget_version(self) -> None:
        """Ask for the version again: another engine may have replaced this one."""
        self._version = ""

    async def ask(
        self,
        method: str,
        path: str,
        query: Mapping[str, Any] | None = None,
        body: Any = None,
        *,
        headers: Mapping[str, str] | None = None,
        timeout_s: float = ANSWER_TIMEOUT_S,
    ) -> Any:
        """Send a request and return the answer as a value, or ``None`` if its body is empty.

        Raises :class:`EngineRefusal` (:class:`NoSuchObject` for 404), and ``Unavailable`` if no
        answer comes in time.
        """
        with trio.move_on_after(timeout_s):
            async with (
                run_alongside(self.watch),
                self.open(method, path, query, body, headers=headers) as reply,
            ):
                content = await reply.read(ANSWER_BYTES_MAX)
            try:
                return json.loads(content) if content.strip() else None
            except ValueError:
                return content.decode("utf-8", "replace")
        message = f"the engine did not answer within {timeout_s:g} s: {method} {path}"
        raise Unavailable(message) from RequestTimeout()

    @asynccontextmanager
    async def open(
        self,
        method: str,
        path: str,
        query: Mapping[str, Any] | None = None,
        body: Any = None,
        *,
        headers: Mapping[str, str] | None = None,
    ) -> AsyncIterator[HttpReply]:
        """Send a request and yield the answer, whose body is read as it arrives. ``body`` is a JSON
        value, or an archive as bytes, whole or in parts. Raises as :meth:`ask` does."""
        for may_retry in (method == "GET", False):
            target, data, request_headers = await self._request(path, query, body, headers)
            async with self._open(method, target, data, request_headers) as reply:
                try:
                    await _raise_for_status(reply)
                except EngineRefusal as refusal:
                    # A write is left to its caller, since its body depends on the version.
                    is_outdated = refusal.status == 400 and not target.startswith(
                        await self.version()
                    )
                    if may_retry and (is_outdated or refusal.message.endswith(PROCESS_JUST_EXITED)):
                        continue
                    raise
                yield reply
            return

    async def forward(self, method: str, target: str, body: bytes) -> tuple[int, bytes, str]:
        """Send another client's request unchanged, and return the answer's status, body and content
        type. It may take as long as the engine answers other requests. Raises as :meth:`ask` does.
        """
        headers = {"Content-Type": "application/json"} if body else {}
        async with run_alongside(self.watch), self._open(method, target, body, headers) as reply:
            await _raise_for_status(reply)
            data = await reply.read(ANSWER_BYTES_MAX)
        return reply.status, data, reply.headers.get("content-type", "")

    async def take_over(
        self, path: str, query: Mapping[str, Any] | None = None, body: Any = None
    ) -> tuple[trio.abc.HalfCloseableStream, bytes]:
        """Send a POST that turns the connection into a plain stream of bytes. Return the stream,
        which the caller must close, and the bytes of it that have already arrived."""
        upgrade = {"Connection": "Upgrade", "Upgrade": "tcp"}
        target, data, request_headers = await self._request(path, query, body, upgrade)
        stream = await self.address.dial()
        try:
            reply = await self._exchange(stream, "POST", target, data, request_headers)
            if reply.status != 101:
                await _raise_for_status(reply)
                # An engine may ignore the upgrade and answer as usual.
                raise Unavailable(f"the engine did not upgrade the connection: {reply.status}")
            return stream, reply.trailing_data
        except BaseException:
            await trio.aclose_forcefully(stream)
            raise

    async def _request(
        self,
        path: str,
        query: Mapping[str, Any] | None,
        body: Any,
        headers: Mapping[str, str] | None,
    ) -> tuple[str, bytes | AsyncIterable[bytes], dict[str, str]]:
        """Return the target, the body and the headers."""
        target = await self.version() + path
        parameters = {
            name: _query_value(value) for name, value in (query or {}).items() if value is not None
        }
        if parameters:
            target += "?" + urlencode(parameters)
        request_headers = dict(headers or {})
        if isinstance(body, (bytes, AsyncIterable)):
            request_headers.setdefault("Content-Type", "application/x-tar")
            return target, body, request_headers
        if body is None:
            return target, b"", request_headers
        request_headers.setdefault("Content-Type", "application/json")
        return target, json.dumps(body).encode(), request_headers

    @asynccontextmanager
    async def _open(
        self,
        method: str,
        target: str,
        body: bytes | AsyncIterable[bytes],
        headers: Mapping[str, str],
    ) -> AsyncIterator[HttpReply]:
        stream = await self._take_idle_connection() or await self.address.dial()
        reply = None
        try:
            reply = await self._exchange(stream, method, target, body, headers)
            yield reply
        except Unavailable as error:
            if method not in ("GET", "HEAD"):
                with_unknown_outcome(error)  # the engine may have received the request
            raise
        finally:
            if self._reuses_connections and reply is not None and reply.is_complete:
                self._idle_connections.append((trio.current_time(), stream))
            else:
                await trio.aclose_forcefully(stream)

    async def _take_idle_connection(self) -> trio.abc.HalfCloseableStream | None:
        while (
            self._idle_connections
            and self._idle_connections[0][0] < trio.current_time() - IDLE_CONNECTION_S
        ):
            await trio.aclose_forcefully(self._idle_connections.pop(0)[1])
        return self._idle_connections.pop()[1] if self._idle_connections else None

    async def connect(self) -> None:
        """Open a connection for the next request if that is slow, so that a timeout for the answer
        does not include it. Raises ``Unavailable``."""
        if not self._reuses_connections:
            return
        if (stream := await self._take_idle_connection()) is not None:
            self._idle_connections.append((trio.current_time(), stream))
            return
        with trio.move_on_after(LOGIN_TIMEOUT_S):  # only an answer shows that ssh has logged in
            async with self._open("GET", "/_ping", b"", {}) as reply:
                await reply.read(ANSWER_BYTES_MAX)
            return
        raise Unavailable(
            f"the engine at {self.address} does not answer within {LOGIN_TIMEOUT_S:g} s",
            hint="check that ssh logs in without a prompt, and that `docker version` works there",
        )

    async def aclose(self) -> None:
        """Close the idle connections."""
        while self._idle_connections:
            await trio.aclose_forcefully(self._idle_connections.pop()[1])

    async def _exchange(
        self,
        stream: trio.abc.Stream,
        method: str,
        target: str,
        body: bytes | AsyncIterable[bytes],
        headers: Mapping[str, str],
    ) -> HttpReply:
        keep_alive = {"Connection": "keep-alive"} if self._reuses_connections else {}
        request_headers = {"Host": "docker", **keep_alive, **headers}
        peer = f"the engine at {self.address}"
        reply = await exchange(stream, method, target, request_headers, body, peer=peer)
        self._last_response_at = monotonic()
        announced = reply.headers.get("api-version", self._announced_version)
        if announced != self._announced_version:  # the engine was upgraded or downgraded
            self._announced_version = announced
            self.forget_version()
        return reply


async def _raise_for_status(reply: HttpReply) -> None:
    if reply.status < 400:
        return
    content = await reply.read(ANSWER_BYTES_MAX)
    try:
        message = str(json.loads(content)["message"])
    except ValueError, LookupError, TypeError:
        message = content.decode("utf-8", "replace").strip()[:500] or f"status {reply.status}"
    error_class = NoSuchObject if reply.status == 404 else EngineRefusal
    raise error_class(message, reply.status)


def streamed_error(message: Mapping[str, Any]) -> str:
    """Return the error in one message of a pull or an import, whose status is 200 in any case."""
    return str(fields(message, "errorDetail").get("message") or message.get("error") or "")


def _query_value(value: Any) -> str:
    """Return a value as engines, which are written in Go, expect it in a query."""
    if isinstance(value, bool):
        return "true" if value else "false"
    return json.dumps(value) if isinstance(value, (dict, list)) else str(value)


def _parse_version(version: str) -> tuple[int, ...]:
    parts = version.split(".")
    return tuple(map(int, parts)) if all(part.isdecimal() for part in parts) else ()


def items(value: Any) -> Sequence[Any]:
    """Return a list from an engine's answer, which has ``null`` or no field for an empty list."""
    return value if isinstance(value, list) else ()


def fields(value: Any, *path: str) -> Mapping[str, Any]:
    """Return an object within an engine's answer; empty if there is none."""
    for name in path:
        value = value.get(name) if isinstance(value, dict) else None
    return value if isinstance(value, dict) else {}

"""Resolves host names, and connects to a host by its name.

The system's resolver has its own timeouts, and may wait 5 seconds for each name server that is
down. A lookup is therefore never part of a connection's timeout, and an answer that comes late is
not discarded.
"""

from __future__ import annotations

import math
import socket
from collections.abc import Iterable, Sequence

import attrs
import trio

from pyswarm._io.net.addresses import is_ip

STAGGER_S = 0.25  # how long one attempt runs before the next address is tried too (RFC 8305)
PATIENCE_S = 1.0
"""How long a caller waits for a lookup if it can also continue without the answer. A working name
server answers well within this time."""

UNKNOWN_NAME = "no such host"
NO_ADDRESS = "the name exists, but has no address"
TEMPORARY_FAILURE = "temporary failure in name resolution: no name server gave an answer"
PENDING = "no name server has answered yet"

_REASONS = {
    getattr(socket, code): reason
    for code, reason in {
        "EAI_NODATA": NO_ADDRESS,  # some systems define it as EAI_NONAME, or not at all
        "EAI_ADDRFAMILY": NO_ADDRESS,
        "EAI_NONAME": UNKNOWN_NAME,
        "EAI_AGAIN": TEMPORARY_FAILURE,
    }.items()
    if hasattr(socket, code)
}


class LookupFailed(OSError):
    """A name could not be resolved. The message says why, without the name."""


def look_up(name: str) -> tuple[str, ...]:
    """Return the IP addresses of a host, those of IPv4 first. This blocks.

    Raises ``LookupFailed``.
    """
    if is_ip(name):
        return (name,)
    try:
        found = socket.getaddrinfo(name, None, socket.AF_UNSPEC, socket.SOCK_STREAM)
    except UnicodeError:
        raise LookupFailed(UNKNOWN_NAME) from None
    except OSError as error:
        reason = _REASONS.get(error.errno) if isinstance(error, socket.gaierror) else None
        raise LookupFailed(reason or f"the lookup failed: {error.strerror or error}") from None
    if not found:
        raise LookupFailed(NO_ADDRESS)
    hosts = dict.fromkeys(str(info[4][0]) for info in found)
    return tuple(sorted(hosts, key=lambda host: ":" in host))


async def resolve(name: str) -> tuple[str, ...]:
    """Call :func:`look_up` in a thread."""
    if is_ip(name):
        return (name,)
    # With the default limiter, lookups that hang would delay the threads that write to disk.
    return await trio.to_thread.run_sync(
        look_up, name, abandon_on_cancel=True, limiter=trio.CapacityLimiter(1)
    )


@attrs.frozen
class Answer:
    """What is known about a name."""

    hosts: tuple[str, ...] = ()
    """The addresses from the last lookup that succeeded."""
    failure: str = PENDING
    """Why the last lookup failed, or "" if it succeeded."""

    @property
    def is_pending(self) -> bool:
        """Whether the first lookup is still in progress."""
        return self.failure is PENDING


class Resolver:
    """Resolves the same names repeatedly, and keeps their last addresses while lookups fail."""

    def __init__(self) -> None:
        self._answers: dict[str, Answer] = {}
        self._running: dict[str, trio.Event] = {}

    async def answers(self, names: Iterable[str], wait_s: float = math.inf) -> dict[str, Answer]:
        """Look up the names concurrently, and return what is known after at most ``wait_s``.

        A lookup that takes longer continues, and a later call returns its result.
        """
        lookups = {name: self._start(name) for name in names}
        with trio.move_on_after(wait_s):
            for finished in lookups.values():
                await finished.wait()
        return {name: self._answers.get(name, Answer()) for name in lookups}

    async def hosts(self, name: str) -> tuple[str, ...]:
        """Return the addresses of one host, or its last ones if the lookup is slow or fails.

        Raises ``LookupFailed`` if there are none.
        """
        if is_ip(name):
            return (name,)
        is_known = self._answers.get(name, Answer()).hosts
        answer = (await self.answers([name], PATIENCE_S if is_known else math.inf))[name]
        if not answer.hosts:
            raise LookupFailed(answer.failure)
        return answer.hosts

    def _start(self, name: str) -> trio.Event:
        if name not in self._running:
            self._running[name] = trio.Event()
            trio.lowlevel.spawn_system_task(self._refresh, name)
        return self._running[name]

    async def _refresh(self, name: str) -> None:
        try:
            self._answers[name] = Answer(await resolve(name), "")
        except (LookupFailed, RuntimeError) as error:  # RuntimeError: no thread can be started
            self._answers[name] = Answer(self._answers.get(name, Answer()).hosts, str(error))
        finally:
            self._running.pop(name).set()


async def connect_any(hosts: Sequence[str], port: int) -> trio.SocketStream:
    """Connect to the first of a host's IP addresses that answers. Raises ``OSError``.

    Unlike ``trio.open_tcp_stream`` with a name, this keeps the given order, so that nodes on a
    dual-stack network agree on IPv4.
    """
    if len(hosts) == 1:
        return await trio.open_tcp_stream(hosts[0], port)
    streams: list[trio.SocketStream] = []
    errors: list[OSError] = []

    async def attempt(host: str, failed: trio.Event) -> None:
        try:
            streams.append(await trio.open_tcp_stream(host, port))
            nursery.cancel_scope.cancel()
        except OSError as error:
            errors.append(error)
            failed.set()

    try:
        async with trio.open_nursery() as nursery:
            for host in hosts:
                nursery.start_soon(attempt, host, failed := trio.Event())
                with trio.move_on_after(STAGGER_S):
                    await failed.wait()
        if not streams:
            raise errors[0]
        return streams.pop(0)
    finally:
        for stream in streams:
            stream.socket.close()

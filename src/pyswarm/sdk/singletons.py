"""Singletons: a function that runs in only one process at a time, under a lock.

Every process that enters the block waits for the lock, and the lock's holder calls the function.
After an exception, the holder releases the lock and backs off, so that the function moves away from
a faulty node.
"""

from __future__ import annotations

import inspect
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from subprocess import CalledProcessError
from typing import TYPE_CHECKING, Any

import trio

from pyswarm._util.backoff import backoff
from pyswarm._util.exports import exported_by
from pyswarm.errors import (
    FailedPrecondition,
    InvalidArgument,
    PermissionDenied,
    SwarmError,
    Unavailable,
    exception_text,
    shown,
)
from pyswarm.ioutil.errorgroups import run_alongside
from pyswarm.ioutil.observe import log_event
from pyswarm.sdk.callbacks import Callback
from pyswarm.sdk.leased_command import LeasedCommand, checked_command
from pyswarm.sdk.locks import Lease, hold_lock, unfenced_locks
from pyswarm.sdk.operations import ApiObject

if TYPE_CHECKING:
    from pyswarm import Cluster

BACKOFF_FIRST_S = 0.1
BACKOFF_MAX_S = 30.0
"""The longest pause after a failure. A run that lasts this long resets the back-off."""

STANDBY_S = 1.0
"""How often a node that cannot take locks, such as a worker, tries again."""


@exported_by("pyswarm")
class Singleton(ApiObject):
    """The state of a singleton in this process, as :meth:`Cluster.singleton` returns it."""

    _rank, _limit, _partitions = 0, 1, 0  # the options of its lock

    def __init__(
        self, cluster: Cluster, name: str, run: Callable[[Lease], Any], ttl: float
    ) -> None:
        self._backend = cluster._backend
        self._cluster = cluster
        self._run = run
        self._ttl = ttl
        self._lease: Lease | None = None
        self.name = name
        self.failures: int = 0
        """How often the function has raised an exception in this process."""
        self.last_error: Exception | None = None
        """The last exception of the function in this process."""

    @property
    def is_active(self) -> bool:
        """Whether this process currently holds the lock and runs the function."""
        lease = self._lease
        return lease is not None and lease.is_held

    async def _check_grant(self) -> None:
        """Refuse a limited caller that could never take the lock, before its block begins."""
        if self._backend.is_limited:
            with suppress(Unavailable):  # it stands by, and is checked when a manager is back
                await unfenced_locks(self._cluster)._check_grant(self.name, self._ttl)

    async def _serve(self) -> None:
        """Compete for the lock and run the function, until cancelled. Closing the cluster cancels
        the function before the node stops, so that it can clean up under its lease."""
        with self._cluster._candidates.tracking():
            await self._compete()

    async def _compete(self) -> None:
        retries, standby_reason = 0, ""
        while True:
            self._lease, began = None, 0.0
            try:
                block = hold_lock(
                    self._cluster,
                    self.name,
                    self._ttl,
                    None,
                    limit=self._limit,
                    rank=self._rank,
                    partitions=self._partitions,
                    reports_errors=True,
                )
                async with block as self._lease:
                    began, standby_reason = trio.current_time(), ""
                    self._log("singleton.started", "info", token=self._lease.token)
                    await self._run(self._lease)  # a controller returns in order to yield the lock
            except Exception as error:
                if self._lease is None:
                    standby_reason = await self._stand_by(error, standby_reason)
                elif not self._lease._is_lost:
                    retries = 0 if trio.current_time() - began >= BACKOFF_MAX_S else retries
                    await self._back_off(error, backoff(BACKOFF_FIRST_S, BACKOFF_MAX_S, retries))
                    retries += 1

    async def _back_off(self, error: Exception, pause: float, **fields: object) -> None:
        self.failures, self.last_error = self.failures + 1, error
        text = exception_text(error)
        self._log("singleton.failed", "error", **fields, error=text, retry_s=pause, exc=error)
        await trio.sleep(pause)

    async def _stand_by(self, error: Exception, last_logged_reason: str) -> str:
        """Log why the lock could not be requested, pause, and return that reason. Raises ``error``
        if a later attempt cannot succeed either."""
        if isinstance(error, InvalidArgument | PermissionDenied) or not isinstance(
            error, SwarmError
        ):
            raise error
        if self._backend.has_stopped or self._cluster._closed.is_set():
            await trio.sleep_forever()  # the application gets this error from its own calls
        if error.message != last_logged_reason:
            is_worker = isinstance(error, FailedPrecondition) and "format" not in error.details
            level = "info" if is_worker else "warning"
            self._log("singleton.standby", level, reason=error.message)
        await trio.sleep(STANDBY_S)
        return error.message

    def _log(self, event: str, level: str, **fields: object) -> None:
        log_event(self._backend.log_name, event, level, {"singleton": self.name, **fields})

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name} {'active' if self.is_active else 'standby'}>"


def check_function(function: object, need: str) -> None:
    """Raise ``InvalidArgument`` unless ``function`` can be called."""
    if not callable(function):
        raise InvalidArgument(
            f"{need}, not {shown(function)}", hint="pass the function itself, without calling it"
        )


def check_arguments(function: Callable[..., object], count: int, need: str) -> None:
    """Raise ``InvalidArgument`` if ``function`` cannot be called with ``count`` arguments."""
    check_function(function, need)
    try:
        signature = inspect.signature(function, follow_wrapped=False)
    except (TypeError, ValueError):  # some built-in functions have no signature
        return
    try:
        signature.bind(*[None] * count)
    except TypeError as error:
        raise InvalidArgument(f"{need}: {error}") from None


def work_of(
    function: Callable[[Lease], Any] | None, command: Sequence[str | os.PathLike[str]] | None
) -> Callable[[Lease], Awaitable[object]]:
    """Check the arguments of :meth:`Cluster.singleton`, and return what its holder runs."""
    if command is None:
        check_function(function, "a singleton needs a command, or a function that takes the lease")
        assert function is not None
        return lambda lease: Callback(lease._ended, lease.ttl).run(function, lease)
    if function is not None:
        raise InvalidArgument("a singleton takes either a function or a command, not both")
    arguments = checked_command(command)

    async def run(lease: Lease) -> None:
        if code := await LeasedCommand(lease, arguments).run():
            raise CalledProcessError(code, arguments[0])  # the others may hold a secret

    return run


@asynccontextmanager
async def singleton(
    cluster: Cluster, name: str, work: Callable[[Lease], Awaitable[object]], ttl: float
) -> AsyncIterator[Singleton]:
    """Take part in a singleton during this block; see :meth:`Cluster.singleton`."""

    async def run(lease: Lease) -> None:
        await work(lease)
        await trio.sleep_forever()  # the work is done, and no other node repeats it

    candidate = Singleton(cluster, name, run, ttl)
    await candidate._check_grant()
    async with run_alongside(candidate._serve):
        yield candidate

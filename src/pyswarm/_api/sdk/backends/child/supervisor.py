"""Keeps a node's process running for the duration of a block, and uses the node as a client.

The client that acquires the lock in the rendezvous directory
(:mod:`pyswarm._api.control.rendezvous`) starts the process, which inherits the lock. When the
process dies, the lock is free again and one of the clients restarts the node, while calls wait. The
rendezvous directory is the state directory with ``shared=True``, and a temporary one otherwise.
"""

from __future__ import annotations

import logging
import math
import os
import secrets
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

import trio

from pyswarm._api.control import rendezvous
from pyswarm._api.control.client import Connection
from pyswarm._api.control.shared_options import SharedOptions
from pyswarm._api.sdk.backends import support
from pyswarm._api.sdk.backends.child.description import NodeLaunch, pack
from pyswarm._api.sdk.backends.child.launch import ChildProcess, ends_container, server_pid
from pyswarm._api.sdk.backends.child.methods import SOCKET, ProcessMethods, Updates
from pyswarm._api.sdk.backends.protocols import Operation, Target
from pyswarm._api.sdk.backends.remote import RemoteBackend
from pyswarm._base.backoff import backoffs
from pyswarm._io.clock import simulated_clock
from pyswarm._io.failures.errorgroups import run_alongside
from pyswarm._io.host.interpreter import KEYWORD_HINT, checked_python, find_interpreter
from pyswarm._io.host.paths import checked_path, make_directory
from pyswarm._io.host.temporary import TemporaryDirectory
from pyswarm._io.loops import AsyncioLoop, is_unattended, user_loop
from pyswarm._io.loops.waiter import checked_timeout
from pyswarm._io.observe import SafeObserver, log_event, logger
from pyswarm.errors import (
    FailedPrecondition,
    InvalidArgument,
    SwarmError,
    Unavailable,
    decode_error,
)

SUCCESSOR_WAIT_S = 3.0
"""How long the last worker in a container waits for a new one before it stops the node. It cannot
leave that to the node's process, which would be killed together with the server."""

STOP_S = 300.0  # how long a block's end waits for the node, whose tasks have grace periods
STABLE_S = 30.0  # a process that has run for this long is restarted without a pause


class ChildBackend(RemoteBackend):
    """A remote backend whose node runs in a process that the application has started."""

    unsupported: ClassVar[support.Unsupported] = support.CHILD
    ends_streams: ClassVar[bool] = True
    health_timeout_s: ClassVar[float | None] = 1.5  # a readiness probe needs a quick answer

    def __init__(self, connection: Connection, refresh: Callable[[], Awaitable[None]]) -> None:
        super().__init__(connection)
        self._refresh = refresh
        self._has_crashed = False  # the process outlasts `crash()`, and stays connected

    @property
    def has_stopped(self) -> bool:
        return self._has_crashed or super().has_stopped

    async def call(
        self, operation: Operation, target: Target, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Any:
        result = await super().call(operation, target, args, kwargs)
        if target._target == "cluster" and operation.kind == "writes":
            self._has_crashed |= operation.name == "crash"
            await self._refresh()  # it may have changed the unlock key, which a restart needs
        return result


class ProcessSupervisor:
    """The process for one call of a constructor of ``Cluster``.

    Raises ``InvalidArgument`` for an argument that cannot be passed to another process.
    """

    def __init__(
        self, constructor: str, arguments: Mapping[str, Any], shared: SharedOptions | None
    ) -> None:
        options = dict(arguments)
        options.pop("own_thread", None)
        self._python = checked_python(options.pop("python", None))
        self._name: str = options.get("name") or "node"
        observer = options.pop("observer", None)
        self._observer = None if observer is None else SafeObserver(observer, self._name)
        state_dir = options.get("state_dir")
        if isinstance(state_dir, str | os.PathLike):
            options["state_dir"] = checked_path(state_dir, "state_dir")
        self._shared = shared
        timeout = options.get("timeout")
        self._timeout = math.inf if timeout is None else checked_timeout(timeout)
        self._constructor = constructor
        self._arguments, self._module_path = pack(options)
        self._cwd = "/"
        with suppress(OSError):  # it may have been removed
            self._cwd = os.getcwd()
        self._id = secrets.token_hex(16)
        self._server_pid = 0
        self._unlock_key: str | None = None
        self._child: ChildProcess | None = None
        self._process_connection: Connection | None = None
        self._is_leaving = False

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[ChildBackend]:
        """Use the node for the duration of the block. Raises the errors of starting it."""
        if simulated_clock() is not None:
            raise InvalidArgument(
                "own_process=True needs real time, but this event loop has a simulated clock",
                hint="run the node in this process in tests with virtual time",
            )
        self._connection = Connection(repeats_calls=True)
        self._supervision_ended = trio.Event()
        supervising = trio.CancelScope(shield=True)  # a cancelled block stops its node cleanly too
        with ExitStack() as stack:
            self._directory = self._open_directory(stack)
            path = str(self._directory / rendezvous.SOCKET)
            async with run_alongside(partial(self._supervise, supervising)):
                try:
                    async with run_alongside(partial(self._keep_connected, path)):
                        await self._connection.established.wait()
                        with closing(self._connection):  # so that streams end instead of failing
                            yield ChildBackend(self._connection, self._refresh)
                finally:
                    with trio.move_on_after(STOP_S, shield=True):
                        await self._leave()
                    supervising.cancel()

    def _open_directory(self, stack: ExitStack) -> Path:
        try:
            if (shared := self._shared) is not None:
                self._server_pid = shared.server_pid = server_pid()
                make_directory(shared.directory, sync=True)
                return shared.directory
            temporary = TemporaryDirectory(Path(tempfile.gettempdir()).absolute())
            stack.callback(temporary.close)
            make_directory(private := temporary.ensure() / "node")
            return private
        except OSError as problem:
            raise _start_error(problem) from None

    # -- the node's socket

    async def _keep_connected(self, path: str) -> None:
        connection, deadline = self._connection, trio.current_time() + self._timeout
        with closing(connection):
            while True:
                if self._has_joined:
                    with suppress(Unavailable):
                        await connection.run_at(path)
                        deadline = trio.current_time() + rendezvous.TAKEOVER_S
                if trio.current_time() >= deadline:
                    if connection.established.is_set():
                        connection.fail_calls()
                    # If this client started the process, the process reports the timeout.
                    elif self._child is None:
                        raise rendezvous.not_started(self._directory, self._timeout)
                await trio.sleep(rendezvous.RETRY_S)

    # -- the process

    async def _supervise(self, scope: trio.CancelScope) -> None:
        """Monitor the node's process, and start one whenever none is running."""
        path = str(self._directory / SOCKET)
        pauses = backoffs(rendezvous.RESTART_FIRST_S, rendezvous.RESTART_MAX_S)
        may_restart_at_once = True
        with scope, ExitStack() as stack:
            stack.callback(self._supervision_ended.set)
            while not self._is_leaving:
                began = trio.current_time()
                try:
                    died = await self._run_once(path)
                except SwarmError as error:
                    if "is_replaced" in error.details:
                        await self._pause(rendezvous.RETRY_S)
                        continue
                    # Without a retry, the application would keep running with a cluster that never
                    # works.
                    may_retry = is_unattended.get() or isinstance(error, Unavailable)
                    if self._is_leaving or not (self._is_in_service and may_retry):
                        raise
                    fields = {"error": str(error), "retry_s": (pause := next(pauses))}
                    log_event(self._name, "process.failed", "error", fields)
                    await self._pause(pause)
                    continue
                if trio.current_time() - began >= STABLE_S:
                    pauses = backoffs(rendezvous.RESTART_FIRST_S, rendezvous.RESTART_MAX_S)
                    may_restart_at_once = True
                if not died:
                    await self._pause(rendezvous.RETRY_S)
                elif may_restart_at_once:
                    may_restart_at_once = False
                else:
                    await self._pause(next(pauses))

    @property
    def _has_joined(self) -> bool:
        return self._shared is None or self._shared.has_joined

    @property
    def _is_in_service(self) -> bool:
        return self._connection.established.is_set()

    async def _pause(self, seconds: float) -> None:
        if not self._is_leaving:
            await trio.sleep(seconds)

    async def _run_once(self, path: str) -> bool:
        """Start a process unless one is running, and monitor it until it ends. Return whether a
        process that this client started has died. Raises the error with which the node ended."""
        python = find_interpreter(self._python)
        try:
            child = self._child = ChildProcess.start(
                python, self._module_path, self._directory, self._cwd, self._shared
            )
        except OSError as problem:
            if problem.filename == python.path:
                raise FailedPrecondition(
                    f"the interpreter {python.path} cannot be started: {problem.strerror}",
                    hint=KEYWORD_HINT,
                ) from None
            raise _start_error(problem) from None
        if child is None:
            if not self._has_joined:  # as a client, it would keep the other node running
                return False
            was_connected, error = await self._attach(path)
            # If another client failed to start the node, this one next tries with its own options.
            is_outdated = error is not None and self._shared and self._shared.is_outdated()
            if error is not None and self._is_in_service and not is_outdated:
                raise error
            if was_connected and error is None and not self._is_leaving:
                log_event(self._name, "process.ended", "warning", {})
            return False
        try:
            await child.send(self._launch())
            while True:  # the process listens only once its imports have finished
                _, error = await self._attach(path)
                if error is not None or self._is_leaving or child.has_exited:
                    break
                await trio.sleep(rendezvous.RETRY_S)
            await child.wait()
        finally:
            child.close()
            self._child = None
        if error is not None:
            raise error
        if self._is_leaving:
            return False
        if not self._is_in_service:
            hint = "" if python.is_own else f"check that {python.path} has pyswarm installed"
            raise Unavailable(f"the node's process {child.describe_exit()}", hint=hint)
        fields = {"pid": child.pid, "reason": child.describe_exit()}
        log_event(self._name, "process.ended", "warning", fields)
        return True

    def _launch(self) -> NodeLaunch:
        return NodeLaunch(
            constructor=self._constructor,
            arguments=self._arguments,
            has_observer=self._observer is not None,
            directory=str(self._directory),
            is_temporary=self._shared is None,
            uses_asyncio=isinstance(user_loop(), AsyncioLoop),
            client=self._id,
            log_level=logger.getEffectiveLevel(),
            is_restart=self._is_in_service,
            unlock_key=self._unlock_key,
        )

    async def _attach(self, path: str) -> tuple[bool, SwarmError | None]:
        """Stay connected to the process until it ends. Return whether it answered, and its
        error."""
        connection = self._process_connection = Connection()
        methods, failure = ProcessMethods(RemoteBackend(connection)), None

        async def run() -> None:
            with closing(connection), suppress(Unavailable):
                await connection.run_at(path)

        async with run_alongside(run), trio.open_nursery() as nursery:
            nursery.start_soon(self._receive_updates, methods, connection)
            with suppress(Unavailable):
                failure = await methods._attach(self._id, self._server_pid)
        connection.close()
        return connection.established.is_set(), None if failure is None else decode_error(failure)

    async def _receive_updates(self, methods: ProcessMethods, connection: Connection) -> None:
        known = 0
        with suppress(Unavailable):
            while (
                updates := await methods._updates(known, logger.getEffectiveLevel())
            ) is not None:
                if updates[0] != known and connection.node_info is not None:
                    self._connection.node_info = connection.node_info
                known = updates[0]
                self._apply_updates(updates)

    async def _refresh(self) -> None:
        """Fetch the process's pending updates without waiting for its next interval."""
        if (connection := self._process_connection) is not None:
            with suppress(Unavailable):
                methods = ProcessMethods(RemoteBackend(connection))
                if (updates := await methods._updates(-1, logger.getEffectiveLevel())) is not None:
                    self._apply_updates(updates)

    def _apply_updates(self, updates: Updates) -> None:
        number, unlock_key, reports = updates
        if number:  # it is 0 until the node runs
            self._unlock_key = unlock_key
        for kind, arguments in reports:
            if kind == "log":
                record = logging.makeLogRecord(arguments[0])
                if (target := logging.getLogger(record.name)).isEnabledFor(record.levelno):
                    target.handle(record)
            elif self._observer is not None:
                getattr(self._observer, kind)(*arguments)

    async def _leave(self) -> None:
        """Stop being a client. If the node stops as a result, wait until it has."""
        self._is_leaving = True
        connection = self._process_connection
        if connection is not None and connection.established.is_set() and not connection.is_closed:
            wait_s: float | None = 0.0
            if self._server_pid:
                wait_s = SUCCESSOR_WAIT_S if ends_container(self._server_pid) else None
            with suppress(Unavailable):
                if not await ProcessMethods(RemoteBackend(connection))._release(self._id, wait_s):
                    return
        elif self._child is None:
            return
        elif connection is None or not connection.established.is_set():
            self._child.kill()  # it starts no node until its first client has connected
        await self._supervision_ended.wait()


def _start_error(problem: OSError) -> SwarmError:
    is_permanent = isinstance(problem, PermissionError | NotADirectoryError | FileExistsError)
    error_class = FailedPrecondition if is_permanent else Unavailable
    return error_class(f"the node's process cannot be started: {problem}")

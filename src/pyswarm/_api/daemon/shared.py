"""Lets several processes of one host share a node: ``shared=True``.

The process that holds the lock file in the state directory runs the node and serves a control
socket beside it. Every process, that one included, is a client of the socket, so all of them behave
alike and a ``Cluster`` does not change when its process takes over. A client that loses its
connection tries to get the lock, connects again, and repeats the calls that had no answer.

Reconnecting clients are served as soon as the node runs, so that they can read its state without a
quorum. A new client has to wait until the node is ready, just as it would if it started a node
itself.
"""

from __future__ import annotations

import math
import os
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path

import attrs
import trio

from pyswarm._api import sdk
from pyswarm._api.control import rendezvous
from pyswarm._api.control.client import Connection
from pyswarm._api.control.server import SOCKET_CLIENTS, ControlServer, MakeCluster
from pyswarm._api.control.shared_options import FILE as OPTIONS_FILE, SharedOptions
from pyswarm._api.sdk.backends.local.constructors import StartPlan
from pyswarm._api.sdk.backends.remote import RemoteBackend
from pyswarm._base.backoff import backoffs
from pyswarm._io.failures.errorgroups import plain_errors, run_alongside
from pyswarm._io.host.private_paths import hide_from_tasks
from pyswarm._io.host.temporary import unlock_file
from pyswarm._io.loops import is_unattended
from pyswarm._io.net.listener import ConnectionPlaces, ListenAddress, accept_all, listening
from pyswarm._io.observe import log_event
from pyswarm._runtime.bootstrap import PreparedNode
from pyswarm._runtime.commit_hint import wait_replayed
from pyswarm.errors import AlreadyExists, DirectoryInUse, Unavailable
from pyswarm.storage.directory import lock_file
from pyswarm.storage.errors import disk_errors
from pyswarm.storage.files import SystemFiles

RELEASE_S = 2.0  # a dying process does not release its locks and ports all at once


@attrs.frozen
class SharedNode:
    """The steps to start the node, in whichever process holds the lock."""

    plan: StartPlan
    make_cluster: MakeCluster
    options: SharedOptions

    @property
    def directory(self) -> Path:
        return self.options.directory

    @asynccontextmanager
    async def connected(self, timeout: float | None = None) -> AsyncIterator[RemoteBackend]:
        """Use the node for the duration of the block, and run it whenever no other process does.

        Raises the errors of starting the node, and ``Unavailable`` if the process that holds the
        lock has not started it within ``timeout`` seconds.
        """
        with disk_errors(f"the state directory {self.directory}"):
            SystemFiles().make_directory(self.directory)
        connection = Connection(repeats_calls=True)
        path = str(self.directory / rendezvous.SOCKET)
        async with run_alongside(partial(self._keep_connected, connection, path, timeout)):
            await connection.established.wait()
            yield RemoteBackend(connection)

    async def _keep_connected(
        self, connection: Connection, path: str, timeout: float | None
    ) -> None:
        deadline = math.inf if timeout is None else trio.current_time() + timeout
        owning = trio.Semaphore(1)  # taken while this process runs the node
        pauses = backoffs(rendezvous.RESTART_FIRST_S, rendezvous.RESTART_MAX_S)

        async def run_node(lock: ExitStack, is_takeover: bool) -> None:
            try:
                with lock, plain_errors():
                    await self._serve(path, is_takeover)
            except Exception as error:
                # A failed takeover is retried where possible. Otherwise the application would keep
                # running with a permanently broken `Cluster`.
                if not is_takeover or not (is_unattended.get() or isinstance(error, Unavailable)):
                    raise
                fields = {"error": str(error), "retry_s": (pause := next(pauses)), "exc": error}
                log_event(self._name, "shared.takeover-failed", "error", fields)
                await trio.sleep(pause)  # another process may succeed meanwhile
            owning.release()

        with closing(connection):
            async with trio.open_nursery() as nursery:
                while True:
                    if owning.value and (lock := self._try_lock()) is not None:
                        owning.acquire_nowait()
                        nursery.start_soon(run_node, lock, connection.established.is_set())
                    if self.options.has_joined:
                        with suppress(Unavailable):
                            await connection.run_at(path)
                            deadline = trio.current_time() + rendezvous.TAKEOVER_S
                    if trio.current_time() >= deadline:
                        if connection.established.is_set():
                            connection.fail_calls()
                        elif owning.value:
                            raise rendezvous.not_started(self.directory, timeout or 0.0)
                    await trio.sleep(rendezvous.RETRY_S)

    @property
    def _name(self) -> str:
        return self.plan.settings.name or "shared"

    def _try_lock(self) -> ExitStack | None:
        """Take the lock file and return what releases it, or None to leave it to another."""
        with ExitStack() as stack, disk_errors(f"the state directory {self.directory}"):
            try:
                stack.callback(unlock_file, lock_file(self.directory / rendezvous.LOCK))
            except DirectoryInUse:
                self.options.note_running()
                return None
            if not self.options.may_start():
                return None
            for name in (rendezvous.LOCK, OPTIONS_FILE):
                stack.enter_context(hide_from_tasks(self.directory / name))
            return stack.pop_all()

    async def _serve(self, path: str, is_takeover: bool) -> None:
        fields = {"pid": os.getpid(), "takeover": is_takeover}
        log_event(self._name, "shared.serving", "info", fields)
        steps = self.plan.takeover if is_takeover else self.plan.first
        await serve_node(path, self.plan.settings, steps, self.make_cluster)


async def serve_node(
    path: str,
    settings: sdk.Settings,
    steps: tuple[sdk.Prepare, sdk.Wait],
    make_cluster: MakeCluster,
    on_running: Callable[[sdk.Member], object] = lambda _: None,
) -> None:
    """Run a node, and serve it on the socket at ``path``, until cancelled."""
    prepare, wait = steps
    # The socket is created first, since a path must exist before it can be hidden from tasks.
    async with (
        listening([ListenAddress(path=path)], mode=rendezvous.SOCKET_MODE) as (sock,),
        sdk.running(settings, partial(_prepare, prepare), sdk.at_once) as member,
    ):
        await wait_replayed(member.node)
        on_running(member)
        control = ControlServer(_RunningNode(member), make_cluster, is_for_application=True)
        control.accepts_new_clients = False
        places = ConnectionPlaces(SOCKET_CLIENTS, member.node.observe)
        async with run_alongside(partial(accept_all, sock, control.serve, places)):
            await wait(member)
            control.accepts_new_clients = True
            await trio.sleep_forever()


async def _prepare(prepare: sdk.Prepare) -> PreparedNode:
    """Call ``prepare``, repeatedly while the previous process may still hold its resources."""
    deadline = trio.current_time() + RELEASE_S
    while trio.current_time() < deadline:
        with suppress(DirectoryInUse, AlreadyExists):
            return await prepare()
        await trio.sleep(rendezvous.RETRY_S)
    return await prepare()


@attrs.frozen
class _RunningNode:
    """Presents a node to the control socket as a daemon's host does."""

    _member: sdk.Member

    def node(self) -> sdk.Member:
        return self._member

    def member(self) -> sdk.Member:
        return self._member

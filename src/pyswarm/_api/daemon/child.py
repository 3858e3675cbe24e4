"""The program in a node's own process (``own_process=True``).

It reads a constructor's arguments from standard input, and serves the node in the same way as with
``shared=True``. It exits when its last client disconnects. :mod:`pyswarm._api.sdk.backends.child`
is the other side.
"""

from __future__ import annotations

import asyncio
import faulthandler
import math
import os
import pickle
import select
import signal
import sys
import threading
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

import trio

from pyswarm._api.control import rendezvous
from pyswarm._api.control.server import SOCKET_CLIENTS, ControlServer, MakeCluster
from pyswarm._api.control.shared_options import FILE as OPTIONS_FILE, is_replacement_wanted
from pyswarm._api.daemon.child_reports import Reports
from pyswarm._api.daemon.shared import serve_node
from pyswarm._api.sdk.backends.child.description import NodeLaunch, unpack
from pyswarm._api.sdk.backends.child.methods import OUTPUT, SOCKET, ProcessMethods, Updates
from pyswarm._api.sdk.backends.local import constructors
from pyswarm._api.sdk.backends.local.member import Member
from pyswarm._api.sdk.operations import InProcess
from pyswarm._core.agent.abilities import RestoresTasks
from pyswarm._io.clock import OWN_PROCESS_HINT, LagMonitor
from pyswarm._io.failures.errorgroups import plain_errors, run_alongside
from pyswarm._io.host import fork, procfs
from pyswarm._io.host.private_paths import hide_from_tasks
from pyswarm._io.host.temporary import remove_tree
from pyswarm._io.loops import is_unattended, run_under_trio, trio_loop
from pyswarm._io.net.listener import (
    ConnectionPlaces,
    ListenAddress,
    SocketStream,
    accept_all,
    listening,
)
from pyswarm._io.observe import limit_observer, log_event
from pyswarm.errors import Internal, InvalidArgument, SwarmError, Unavailable, encode_error

POLL_S = 0.1  # how often to look for reports, a change of the node's role, and a signal

LINGER_S = 10.0
"""How long a shared node waits for a new worker after the last one has ended, while their server
runs. A server that reloads may end all its workers before a new one has started."""

TERMINATED_S = 300.0
"""How long clients may take to leave after SIGTERM, unless a second signal follows. A service
manager sends it to all processes at once, and the application needs the node while it stops."""

ABANDONED_S = 1.5
"""How long an unshared node may take to stop after its application was killed. The application may
be restarted at once, and its new node waits only a little longer for the directory and ports."""

FINAL_REPORTS_S = 2.0  # how long clients may take to fetch the last reports


def main(make_cluster: MakeCluster) -> None:
    """Run the node that the parent process describes. ``sys.argv[1]`` is the lock's descriptor."""
    faulthandler.enable()
    LagMonitor.hint = OWN_PROCESS_HINT
    lock = fork.close_on_fork(int(sys.argv[1]))
    os.set_inheritable(lock, False)
    process = NodeProcess(pickle.load(sys.stdin.buffer), make_cluster)
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, process.terminate)
    if process.launch.uses_asyncio:  # the application's async functions then need asyncio
        asyncio.run(run_under_trio(process.run))
    else:
        trio.run(process.run)
    process.exit()


class NodeProcess:
    """A node, and the clients that keep it running."""

    def __init__(self, launch: NodeLaunch, make_cluster: MakeCluster) -> None:
        self.launch = launch
        self._make_cluster = make_cluster
        self._directory = Path(launch.directory)
        self._name = "node"
        self._reports = Reports()
        self._member: Member | None = None
        self._clients: dict[str, int] = {}  # the server's pid, by the id of each client
        self._connections = 0
        self._has_launcher_connected = False
        self._server_pid = 0  # the server's pid for the client that left last
        self._known_workers: set[int] = set()  # the server's workers when a client last connected
        self._unused_until = -math.inf  # when to stop if there is no client
        self._is_abandoned = True  # whether the client that left last was killed
        self._signals = 0  # how often the process was asked to end
        self._is_stopping = False
        self._has_stopped = False
        self._failure: dict[str, Any] | None = None
        self._role: tuple[object, ...] = ()
        self._role_number = 0
        self._unlock_key: str | None = None
        self._changed = trio.lowlevel.ParkingLot()

    def terminate(self, *_: object) -> None:
        """Handle a signal that asks the process to end."""
        self._signals += 1

    async def run(self) -> None:
        """Run the node until it fails or is no longer needed."""
        is_unattended.set(True)
        methods = ProcessMethods(InProcess(trio_loop()), self)
        serve = partial(self._serve, ControlServer(self, self._make_cluster, methods))
        places = ConnectionPlaces(SOCKET_CLIENTS, limit_observer("process", self.node))
        with ExitStack() as stack:
            shared = () if self.launch.is_temporary else (OPTIONS_FILE,)
            for name in (rendezvous.LOCK, OUTPUT, *shared):
                stack.enter_context(hide_from_tasks(self._directory / name))
            address = ListenAddress(path=str(self._directory / SOCKET))
            async with (
                listening([address], mode=rendezvous.SOCKET_MODE) as (sock,),
                run_alongside(partial(accept_all, sock, serve, places)),
                run_alongside(self._poll),
            ):
                self._reports.install(self.launch.log_level)
                while not self._has_launcher_connected and not _has_input_ended():
                    await self._wait_changed(POLL_S)
                if self._has_launcher_connected:
                    await self._run_node(str(self._directory / rendezvous.SOCKET))
                self._is_stopping = self._has_stopped = True
                self._changed.unpark_all()
                with trio.move_on_after(FINAL_REPORTS_S):
                    while self._connections:
                        await self._wait_changed()

    def exit(self) -> NoReturn:
        """End the process, even if the application's plug-ins have left threads running."""
        if self.launch.is_temporary and self._is_abandoned:
            remove_tree(self._directory.parent)
        os._exit(0)

    # -- the node

    async def _run_node(self, path: str) -> None:
        try:
            with plain_errors():
                plan = self._plan()
                self._name = plan.settings.name or self._name
                fields = {"pid": os.getpid(), "restart": self.launch.is_restart}
                log_event(self._name, "process.started", "info", fields)
                steps = plan.takeover if self.launch.is_restart else plan.first
                node = partial(
                    serve_node, path, plan.settings, steps, self._make_cluster, self._on_running
                )
                async with run_alongside(node):
                    await self._wait_unneeded()
        except SwarmError as error:
            self._failure = encode_error(error)
        except Exception as problem:
            log_event(
                self._name, "process.failed", "error", {"error": repr(problem), "exc": problem}
            )
            self._failure = encode_error(Internal(f"{type(problem).__name__}: {problem}"))

    def _plan(self) -> constructors.StartPlan:
        launch = self.launch
        name, arguments = launch.constructor, unpack(launch.arguments)
        if launch.has_observer:
            arguments["observer"] = self._reports
        if arguments.get("tune_gc") is None:
            arguments["tune_gc"] = True  # no application shares this process's collector
        has_state = any(arguments.get(key) is not None for key in ("state_dir", "storage"))
        if not has_state and name in constructors.MAY_BE_IN_MEMORY:
            executor = arguments.get("executor")
            if isinstance(executor, RestoresTasks) and executor.live_restore:
                raise InvalidArgument(
                    "live_restore=True needs a node that can restart, but its state is temporary",
                    hint="pass a state_dir, for example with Cluster.open_or_init",
                )
            # Keep the state on disk, so that it survives a restart of this process.
            arguments["state_dir"] = self._directory / "state"
        if launch.is_restart:
            return constructors.restart(name, arguments, launch.unlock_key)
        return constructors.plan(name, arguments)

    def _on_running(self, member: Member) -> None:
        self._member = member
        self._note_role()

    def node(self) -> Member | None:
        """Return the running node, for the control server."""
        return self._member

    def member(self) -> Member:
        """Refuse the node's own methods, which are served on its other socket."""
        raise Unavailable(f"this socket only supervises the node; use {rendezvous.SOCKET}")

    async def _wait_unneeded(self) -> None:
        deadline = math.inf
        while (now := trio.current_time()) < deadline and self._signals < 2:
            if self._signals:
                deadline = min(deadline, now + TERMINATED_S)
            if not self.launch.is_temporary and is_replacement_wanted(self._directory):
                log_event(self._name, "process.replaced", "info", {"pid": os.getpid()})
                reason = "the node restarts with the options of a reloaded worker"
                self._failure = encode_error(Unavailable(reason, details={"is_replaced": True}))
                break
            is_server_gone = bool(self._server_pid) and not _exists(self._server_pid)
            if not self._clients:
                is_unused = now >= self._unused_until and not self._awaits_worker()
                if is_unused or is_server_gone or self._signals:
                    break
            await self._wait_changed(POLL_S)
        self._is_stopping = True
        self._changed.unpark_all()
        # A service manager that has sent a signal waits for this process before a restart.
        is_awaited = bool(self._clients or self._signals)
        if self.launch.is_temporary and self._is_abandoned and not is_awaited:
            timer = threading.Timer(ABANDONED_S, self.exit)
            timer.daemon = True
            timer.start()

    # -- the clients

    async def _serve(self, control: ControlServer, stream: SocketStream) -> None:
        self._connections += 1
        try:
            await control.serve(stream)
        finally:
            self._connections -= 1
            self._changed.unpark_all()

    async def attach(self, client: str, server_pid: int) -> dict[str, Any] | None:
        if not self._is_stopping:
            self._clients[client], self._is_abandoned = server_pid, False
            self._known_workers = _workers_of(server_pid)
        self._has_launcher_connected |= client == self.launch.client
        self._changed.unpark_all()
        try:
            while not self._has_stopped:
                await self._wait_changed()
        finally:
            if client in self._clients and not self._has_stopped:
                self._remove(client, LINGER_S if server_pid else 0.0)
                self._is_abandoned = True
        return self._failure

    async def release(self, client: str, wait_s: float | None) -> bool:
        if client in self._clients:
            self._remove(client, LINGER_S if wait_s is None else wait_s)
        while wait_s is not None and not self._clients and not self._is_stopping:
            if trio.current_time() >= self._unused_until and self._awaits_worker():
                break
            await self._wait_changed(POLL_S)
        return self._is_stopping

    def _awaits_worker(self) -> bool:
        """Return whether the server has a new worker, which may take long to load its program."""
        return bool(_workers_of(self._server_pid) - self._known_workers)

    def _remove(self, client: str, wait_s: float) -> None:
        self._server_pid = self._clients.pop(client)
        self._unused_until = trio.current_time() + wait_s
        self._changed.unpark_all()

    async def updates(self, known: int, level: int) -> Updates | None:
        self._reports.show(level)
        self._note_role()
        while self._reports.is_empty and known == self._role_number:
            if self._has_stopped:
                return None
            await self._wait_changed()
        return self._role_number, self._unlock_key, self._reports.take()

    # -- waiting

    async def _poll(self) -> None:
        """Wake the clients periodically, so that reports travel in batches."""
        while True:
            await trio.sleep(POLL_S)
            self._note_role()
            if not self._reports.is_empty:
                self._changed.unpark_all()

    def _note_role(self) -> None:
        if (member := self._member) is None or self._is_stopping:
            return
        key = member.directory.unlock_key
        self._unlock_key = None if key is None else key.text
        role = member.is_manager, member.is_leader, member.own_node, self._unlock_key
        if role != self._role:
            self._role, self._role_number = role, self._role_number + 1
            self._changed.unpark_all()

    async def _wait_changed(self, timeout: float = math.inf) -> None:
        with trio.move_on_after(timeout):
            await self._changed.park()


def _has_input_ended() -> bool:
    """Return whether the parent has closed this process's input, to which it writes only once."""
    return bool(select.select([0], [], [], 0)[0])


def _workers_of(server_pid: int) -> set[int]:
    """Return the children in a server's process group, where ``/proc`` shows them."""
    workers = set()
    for pid in procfs.children_of(server_pid):
        with suppress(OSError):
            if procfs.is_alive(pid) and os.getpgid(pid) == os.getpgid(server_pid):
                workers.add(pid)
    return workers


def _exists(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except OSError as problem:
        return isinstance(problem, PermissionError)
    return True

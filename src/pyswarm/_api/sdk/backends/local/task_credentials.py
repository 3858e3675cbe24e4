"""Gives this node's tasks their credentials, and relays their connections to the managers.

The node makes a random secret for each task with grants, and delivers it with the task's secrets.
It then vouches for the task to a manager, which checks that the task runs on this node. So the
swarm stores no secret of a task, and neither a backup nor a manager's disk can reveal one.

A task that is not a function gets a directory with a Unix socket, which it can use from any network
namespace. Other tasks cannot see that directory. The node keeps it, with a digest of the secret, so
that a task that survives a restart of its node finds a new socket in the same place.
"""

from __future__ import annotations

import os
import secrets
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any, TypeVar

import attrs
import trio

from pyswarm._api.control.rendezvous import SOCKET
from pyswarm._core.agent import TaskContext, TaskFile
from pyswarm._io.clock import simulated_clock
from pyswarm._io.host import fork
from pyswarm._io.host.paths import is_dir, make_directory
from pyswarm._io.host.task_identity import (
    FILE_NAME,
    FILE_PATH,
    SOCKET_TARGET,
    ByteStream,
    TaskCredential,
    in_process,
)
from pyswarm._io.host.temporary import TemporaryDirectory, remove_tree, temporary_place
from pyswarm._io.loops import TrioLoop, trio_loop
from pyswarm._io.net.listener import BACKLOG, ConnectionPlaces, SocketStream, accept_all
from pyswarm._io.net.unix_sockets import socket_address
from pyswarm._runtime.node import RunningNode
from pyswarm._runtime.relay import CHUNK_BYTES, Relay, RelayStream
from pyswarm.errors import Cancelled, TaskRejected
from pyswarm.executors.field_support import Support
from pyswarm.model import Mount, MountType
from pyswarm.model.rules.limits import Limit
from pyswarm.model.session import ManagerAddress

T = TypeVar("T")

DIRECTORY = "state.sockets"  # in the state directory, where such a name is hidden from tasks

CONNECTIONS = Limit(
    "connections of a task to its node", 256, "share one connection in each process"
)
"""Further connections of one task wait. A manager refuses fewer, and says why."""
CONNECTION_PAUSE_S = 0.05  # each connection counts for at least this long, which limits their rate
GREETING_S = 10.0  # how long a task may take to send its first line

_ERRORS = (trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError, OSError)


@attrs.define
class _Task:
    """The credential of one task. Cancelling ``scope`` closes its socket and its connections."""

    id: str
    digests: set[str] = attrs.field(factory=set)
    """The digests of its secrets. A task that is prepared again may keep its first secret."""
    secret: str = attrs.field(default="", repr=False)
    scope: trio.CancelScope = attrs.field(factory=trio.CancelScope)


class TaskCredentials:
    """The credentials of one node's tasks. Use it in the node's loop."""

    def __init__(self, node: RunningNode, relay: Relay, nursery: trio.Nursery) -> None:
        self._node, self._relay, self._nursery = node, relay, nursery
        self._tasks: dict[str, _Task] = {}
        self._temporary: TemporaryDirectory | None = None
        self._root = node.disk.path and node.disk.path.absolute() / DIRECTORY
        self._connections = 0
        if self._root is not None and is_dir(self._root):
            self._resume(self._root)

    def has(self, task_id: str) -> bool:
        """Return whether the task can connect."""
        return task_id in self._tasks

    async def give(self, context: TaskContext) -> TaskContext:
        """Return the context with a credential. Raises ``TaskRejected``."""
        mount = self._socket_mount()
        root = None if mount is None else await self._directory()
        task = self._tasks.get(context.id) or _Task(context.id)
        task.secret = task.secret or secrets.token_hex(32)
        task.digests.add(_digest(task.secret))
        container, directories = context.container, []
        if mount is None or root is None:
            self._tasks[task.id] = task
            in_process[task.secret] = _InProcessLink(self, task.id, trio_loop())
        else:
            try:
                digests = root / f"{task.id}.digests"
                digests.touch(0o600)
                digests.write_text(" ".join(task.digests), encoding="ascii")
                if task.id not in self._tasks:
                    self._listen(root, task)
            except OSError as problem:
                raise TaskRejected(f"the socket for its grants cannot be made: {problem}") from None
            directories = [str(root / task.id), SOCKET_TARGET]
            mounts = (*container.mounts, attrs.evolve(mount, source=directories[0]))
            container = attrs.evolve(container, mounts=mounts)
        data = TaskCredential(task.secret, directories).encode()
        files = {**context.files, FILE_PATH: TaskFile("secret", FILE_NAME, FILE_PATH, data)}
        return attrs.evolve(context, container=container, files=files)

    def end(self, task_id: str) -> None:
        """Withdraw the credential of a task that has ended."""
        if (task := self._tasks.pop(task_id, None)) is not None:
            in_process.pop(task.secret, None)
            task.scope.cancel()
            if self._root is not None:
                _remove(self._root, task_id)

    def close(self) -> None:
        """Release everything, except the directories that surviving tasks need."""
        for task in self._tasks.values():
            in_process.pop(task.secret, None)
        if self._temporary is not None:
            self._temporary.close()

    # -- sockets

    def _socket_mount(self) -> Mount | None:
        """Return the mount of a task's socket, without its source; None for function tasks."""
        support = getattr(self._node.bridge.executor, "honours", {})
        names = ("mounts.target", "mounts.read_only")
        can_mount, can_protect = (str(support.get(name)) != str(Support.REJECTED) for name in names)
        if not can_mount or simulated_clock() is not None:
            return None
        return Mount(SOCKET_TARGET, type=MountType.BIND, read_only=can_protect)

    async def _directory(self) -> Path:
        """Return the parent of the tasks' directories, which no task can see."""
        if self._node.disk.path is None:
            executor: Any = self._node.bridge.executor
            if hasattr(executor, "_hidden_directory"):
                self._root = await executor._hidden_directory() / DIRECTORY
            else:
                self._temporary = self._temporary or TemporaryDirectory(temporary_place())
                self._root = self._temporary.ensure() / DIRECTORY
        assert self._root is not None
        make_directory(self._root, 0o711)
        return self._root

    def _resume(self, root: Path) -> None:
        """Listen again for the tasks that may have survived the node's last run."""
        known = dict(self._node.machine.agent.tasks())
        for path in root.glob("*.digests"):
            with suppress(OSError, ValueError):  # the task is restarted if it cannot connect
                if path.stem in known:
                    self._listen(root, _Task(path.stem, set(path.read_text("ascii").split())))
                else:
                    _remove(root, path.stem)

    def _listen(self, root: Path, task: _Task) -> None:
        # The socket is made elsewhere and then moved, since a task may control its own directory.
        make_directory(root / task.id, 0o711)
        (root / SOCKET).unlink(missing_ok=True)
        listener = fork.close_on_fork(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
        try:
            with socket_address(root / SOCKET) as address:
                listener.bind(address)
            os.chmod(root / SOCKET, 0o666)  # the task may run as any user
            listener.listen(BACKLOG)
            listener.setblocking(False)
            os.rename(root / SOCKET, root / task.id / SOCKET)
        except OSError:
            listener.close()
            raise
        self._tasks[task.id] = task
        self._nursery.start_soon(self._accept, task, listener)

    async def _accept(self, task: _Task, listener: socket.socket) -> None:
        with listener, task.scope:
            places = ConnectionPlaces(CONNECTIONS, self._node.observe)
            await accept_all(listener, partial(self._serve, task), places)

    async def _serve(self, task: _Task, stream: SocketStream) -> None:
        try:
            with trio.fail_after(GREETING_S):
                line = await stream.receive_some(256)  # it is sent in one piece
            secret, _, manager = line.decode("ascii", "replace").strip().partition(" ")
            if _digest(secret) not in task.digests:
                return
            if manager:
                await _splice(stream, await self._open(task.id, manager))
            else:
                await stream.send_all(" ".join(await self._managers()).encode())
        except _ERRORS:
            pass  # the task tries again
        finally:
            await stream.aclose()
            await trio.sleep(CONNECTION_PAUSE_S)

    # -- the managers

    def _known_managers(self) -> dict[str, ManagerAddress]:
        machine = self._node.machine
        known = (*machine.managers, *machine.agent.managers)
        return {manager.node_id: manager for manager in known if manager.node_id}

    async def _managers(self) -> list[str]:
        """Return the managers' ids: this node's first, and the others in turn."""
        ids, own = sorted(self._known_managers()), self._node.machine.node_id
        self._connections += 1
        first = self._connections % len(ids) if ids else 0
        return sorted([*ids[first:], *ids[:first]], key=lambda id: id != own)

    async def _open(self, task_id: str, manager_id: str) -> RelayStream:
        manager = self._known_managers().get(manager_id)
        if manager is None:
            raise trio.BrokenResourceError("it is no longer a manager")
        with trio.fail_after(GREETING_S):
            return await self._relay.open(manager, task_id)


def _digest(secret: str) -> str:
    return sha256(secret.encode()).hexdigest()


def _remove(root: Path, task_id: str) -> None:
    remove_tree(root / task_id)
    with suppress(OSError):
        (root / f"{task_id}.digests").unlink()


async def _splice(one: ByteStream, other: ByteStream) -> None:
    """Copy in both directions until either side ends."""

    async def copy(source: ByteStream, target: ByteStream) -> None:
        with suppress(*_ERRORS):
            while data := await source.receive_some(CHUNK_BYTES):
                await target.send_all(bytes(data))
        nursery.cancel_scope.cancel()

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(copy, one, other)
            await copy(other, one)
    finally:
        await other.aclose()


@attrs.frozen
class _InProcessLink:
    """The link of a function task, which may run in another event loop than its node."""

    _credentials: TaskCredentials
    _task_id: str
    _loop: TrioLoop

    async def managers(self) -> list[str]:
        return await _in_loop(self._loop, self._credentials._managers)

    async def open(self, manager: str) -> ByteStream:
        stream = await _in_loop(self._loop, self._credentials._open, self._task_id, manager)
        return _StreamInLoop(stream, self._loop)


@attrs.frozen
class _StreamInLoop:
    _stream: RelayStream
    _loop: TrioLoop

    async def receive_some(self, max_bytes: int, /) -> bytes:
        return await _in_loop(self._loop, self._stream.receive_some, max_bytes)

    async def send_all(self, data: bytes, /) -> None:
        await _in_loop(self._loop, self._stream.send_all, data)

    async def aclose(self) -> None:
        self._loop.soon(self._stream.close)


async def _in_loop(loop: TrioLoop, function: Callable[..., Awaitable[T]], *args: object) -> T:
    try:
        return await loop.run(function, *args)
    except Cancelled:
        raise trio.BrokenResourceError("the task's node has stopped") from None

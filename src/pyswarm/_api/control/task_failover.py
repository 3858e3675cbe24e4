"""Keeps a task with grants connected to a manager, through the node that runs it.

On its own socket, the task sends one line: its secret, a space and the id of a manager. The node
then relays the connection to that manager. Without an id, the node answers with the managers' ids.
"""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import ClassVar

import trio

from pyswarm._api.control.authentication import DESCRIPTION_BYTES_MAX, Description
from pyswarm._api.control.failover import Address, Failover, Replica
from pyswarm._api.control.frames import IDLE_HEARTBEAT_S, BadFrame, Frames
from pyswarm._api.control.rendezvous import SOCKET
from pyswarm._io.host import fork
from pyswarm._io.host.paths import is_socket
from pyswarm._io.host.task_identity import ByteStream, NodeLink, TaskCredential, in_process
from pyswarm._io.net.unix_sockets import connect_unix
from pyswarm.errors import PeerUnreachable, Unavailable

NODE = "its node"
NODE_S = 5.0  # how long the node may take to name the managers


class _SocketLink:
    """The link of a task that is a process or a container."""

    def __init__(self, credential: TaskCredential) -> None:
        self._credential = credential

    async def managers(self) -> list[str]:
        async with await self.open("") as stream:
            return b"".join([chunk async for chunk in stream]).decode().split()

    async def open(self, manager: str) -> trio.SocketStream:
        directories = map(Path, self._credential.directories)
        directory = next((one for one in directories if _has_socket(one)), None)
        if directory is None:
            raise FileNotFoundError("the socket of this task is missing")
        stream = await connect_unix(directory / SOCKET)
        fork.close_on_fork(stream.socket)
        try:
            await stream.send_all(f"{self._credential.secret} {manager}\n".encode())
        except BaseException:
            stream.socket.close()
            raise
        return stream


def _has_socket(directory: Path) -> bool:
    try:
        return is_socket(directory / SOCKET)
    except PermissionError:
        return False


class TaskFailover(Failover):
    """Finds the managers through the task's node."""

    _idle_heartbeat_s: ClassVar[float] = IDLE_HEARTBEAT_S
    _is_relayed: ClassVar[bool] = True

    def __init__(self, credential: TaskCredential) -> None:
        super().__init__(is_limited=True)
        self._link: NodeLink = in_process.get(credential.secret) or _SocketLink(credential)

    async def _addresses(self, managers: Sequence[str]) -> list[Address]:
        try:
            with trio.fail_after(NODE_S):
                if ids := await self._link.managers():
                    return [*ids]
            reason = "it knows no manager, or does not accept another connection of this task"
        except (OSError, trio.BrokenResourceError, trio.TooSlowError) as problem:
            reason = str(problem) or "it does not answer"
        self._reasons[NODE] = reason
        return []

    async def _dial(self, address: Address) -> Replica:
        stream: ByteStream = await self._link.open(str(address))
        frames = Frames(stream, bytes_max=DESCRIPTION_BYTES_MAX)
        try:
            with suppress(BadFrame, trio.BrokenResourceError):
                if (fields := await frames.read()) is not None:
                    return Replica(address, Description.from_fields(fields), frames)
            raise Unavailable("it cannot serve this task now")
        except BaseException:
            await frames.aclose()
            raise

    def _unreachable(self) -> PeerUnreachable:
        return PeerUnreachable(
            f"this task reaches no manager ({self._listed_reasons()})",
            hint="check that its node and the managers run, and can reach each other",
            details={"peers": sorted(self._reasons)},
        )

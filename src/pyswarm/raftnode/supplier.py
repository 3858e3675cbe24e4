"""Sends the state of a :class:`~pyswarm.raftnode.DiskMachine` to peers that ask for it.

A transfer consists of the machine's files, followed by the commands that were applied since the
copy began. Those commands wait in a file. No member therefore has to keep its log in memory for the
duration of a transfer, and a change of leaders does not affect it.

The receiver asks for one piece at a time, and repeats a request that gets no answer.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from math import inf
from tempfile import TemporaryFile
from typing import NamedTuple
from zlib import crc32

import attrs
import msgpack
import trio

from pyswarm._io.loops.waiter import RepeatingEvent
from pyswarm.errors import InvalidArgument, ResourceExhausted, exception_text
from pyswarm.raft import MemberID, Replica
from pyswarm.raft.configuration import is_count
from pyswarm.raft.message import Message
from pyswarm.raftnode.calls import log_member_event
from pyswarm.raftnode.copies import Spool, TreeReader, Workspace
from pyswarm.raftnode.diskmachine import required_by_message
from pyswarm.raftnode.diskstate import DiskState
from pyswarm.raftnode.peers import Frame, Peers
from pyswarm.raftnode.statemachine import machine_errors

PIECE_BYTES_MAX = 1024 * 1024  # both sides hold a few copies of a piece in memory
ABANDONED_SECONDS = 60.0  # a copy is removed after this time without a request
FULL_DISK_SECONDS = 30.0  # no copy begins for this long after one may have filled the disk
SPOOL_BYTES_MAX = 4 * 1024**3
"""The limit on the commands of one transfer. A peer that is slower than the group's writes would
otherwise fill its supplier's disk."""


class Request(NamedTuple):
    """The content of ``Frame.FETCH``."""

    number: int  # identifies the transfer
    position: int  # counts its pieces from 0
    size: int  # the number of bytes that the piece should have
    wanted: int  # the lowest index that is of use to the receiver


class Piece(IntEnum):
    """The kind of a ``Frame.PIECE``. A successful transfer has the first four, in this order."""

    FILES = 0
    COPIED = 1  # the files are complete; the content is the index at which the copy began
    COMMANDS = 2
    LAST_COMMANDS = 3
    WAIT = 4  # the piece is being prepared
    BEHIND = 5  # the supplier lacks the state too; the content is its `Holdings`
    FAILED = 6  # the content is the reason


@attrs.define(eq=False)
class Export:
    """A transfer to one peer."""

    address: str
    request: Request
    answer: tuple[object, ...] | None = None  # None while it is being prepared
    spool: Spool | None = None
    scope: trio.CancelScope = attrs.Factory(trio.CancelScope)
    requested: RepeatingEvent = attrs.Factory(RepeatingEvent)


def encode_piece(request: Request, kind: Piece, content: object) -> tuple[object, ...]:
    """Return the content of the frame that answers ``request``."""
    data = msgpack.packb((kind, content))
    return request.number, request.position, data, crc32(data)


class Supplier:
    """Serves one transfer at a time to each peer."""

    def __init__(
        self, disk: DiskState, replica: Replica, peers: Peers, workspace: Workspace
    ) -> None:
        self._disk, self._replica, self._peers, self._workspace = disk, replica, peers, workspace
        self._exports: dict[MemberID, Export] = {}
        self._withheld: set[MemberID] = set()
        self._copies = 0  # this includes the copies of ended exports until they are removed
        self._paused_until = -inf
        self.on_disk_space: Callable[[], None] = lambda: None
        """Called when the machine no longer waits for the removal of copies."""
        disk.on_command, disk.on_replaced = self._spool_command, self._abort_all
        disk.free_disk_space = self._free_disk_space

    def may_send(self, message: Message) -> bool:
        """Return False for a checkpoint to a member with a plain machine, which would acknowledge
        it without fetching the state."""
        if required_by_message(message) is None:
            return True
        profile = self._peers.profile_of(message.to)
        if profile is not None and profile.is_on_disk:
            return True
        if profile is not None and message.to not in self._withheld:
            self._withheld.add(message.to)
            hint = "that member cannot catch up until it runs a DiskMachine"
            log_member_event(
                self._replica.id, "state.withheld", "warning", peer=message.to, hint=hint
            )
        return False

    def on_request(
        self, nursery: trio.Nursery, id: MemberID, address: str, request: Request
    ) -> None:
        """Answer member ``id``. Raises ``InvalidArgument`` if its request is malformed."""
        if not (all(map(is_count, request)) and 0 < request.size <= PIECE_BYTES_MAX):
            raise InvalidArgument("raft: a request for the state is malformed")
        export = self._exports.get(id)
        if export is not None and export.request.number == request.number:
            if request.position == export.request.position:
                self._send(address, export.answer or encode_piece(request, Piece.WAIT, None))
                if export.answer is not None:  # it may be waiting for a slow link
                    export.scope.deadline = trio.current_time() + ABANDONED_SECONDS
            elif request.position > export.request.position:
                export.request, export.answer = request, None
                export.requested.set()
        elif request.position:
            self._send(address, encode_piece(request, Piece.FAILED, "the transfer was interrupted"))
        elif self._disk.index < request.wanted:
            holdings = self._disk.holdings(self._replica)
            self._send(address, encode_piece(request, Piece.BEHIND, holdings))
        elif id not in self._replica.configuration:
            self._send(address, encode_piece(request, Piece.FAILED, f"member {id} is unknown"))
        elif self._disk.awaits_disk_space or trio.current_time() < self._paused_until:
            self._send(address, encode_piece(request, Piece.FAILED, "its disk may be too full"))
        else:
            if export is not None:
                self._end(id, export)
            export = self._exports[id] = Export(address, request)
            self._copies += 1
            nursery.start_soon(self._serve, id, export)

    def _send(self, address: str, answer: tuple[object, ...]) -> None:
        self._peers.send(address, Frame.PIECE, answer)
        self._peers.flush()

    async def _serve(self, id: MemberID, export: Export) -> None:
        try:
            with export.scope:
                await self._answer(export, Piece.LAST_COMMANDS, await self._transfer(export))
        except Exception as error:
            self._fail(id, export, error)
        finally:
            self._end(id, export)
            self._copies -= 1
            if self._disk.awaits_disk_space and not self._copies:
                self._disk.awaits_disk_space = False
                self._paused_until = trio.current_time() + FULL_DISK_SECONDS
                self.on_disk_space()

    def _free_disk_space(self, failure: Exception) -> bool:
        """End all transfers, and return whether there are copies that will now be removed."""
        for id, export in list(self._exports.items()):
            self._fail(id, export, failure)
        return bool(self._copies)

    async def _transfer(self, export: Export) -> list[tuple[int, bytes]]:
        """Send all pieces but the last, and return its commands."""
        workspace, machine = self._workspace, self._disk.machine
        async with workspace.directory() as directory:
            with TemporaryFile(dir=directory.parent) as file:
                try:
                    async with workspace.machine_files():
                        index, spool = self._disk.index, Spool(file)
                        export.spool = spool
                        with machine_errors(machine, "snapshot_to"):
                            if callable(finish := machine.snapshot_to(directory)):
                                await workspace.run_blocking(finish)
                    reader = TreeReader(directory)
                    while parts := await workspace.run_blocking(reader.read, export.request.size):
                        await self._answer(export, Piece.FILES, parts)
                    await workspace.remove(directory)
                    await self._answer(export, Piece.COPIED, index)
                    while True:
                        commands = spool.take(export.request.size)
                        if spool.is_drained:
                            return commands
                        await self._answer(export, Piece.COMMANDS, commands)
                finally:
                    export.spool = None

    async def _answer(self, export: Export, kind: Piece, content: object) -> None:
        """Send a piece, and wait for the request for the next."""
        await trio.lowlevel.checkpoint_if_cancelled()
        export.answer = encode_piece(export.request, kind, content)
        self._send(export.address, export.answer)
        export.scope.deadline = trio.current_time() + ABANDONED_SECONDS
        await export.requested.wait()

    def _spool_command(self, index: int, command: bytes) -> None:
        for id, export in list(self._exports.items()):
            if export.spool is None:
                continue
            try:
                export.spool.add(index, command)
                if export.spool.size > SPOOL_BYTES_MAX:
                    raise ResourceExhausted("the group writes faster than the peer catches up")
            except (OSError, ResourceExhausted) as error:
                self._fail(id, export, error)

    def _abort_all(self) -> None:
        """End all transfers, because the machine is about to jump over commands."""
        for id, export in list(self._exports.items()):
            self._end(id, export)

    def _fail(self, id: MemberID, export: Export, error: Exception) -> None:
        """Report a failed transfer. This member keeps running, because a single peer could
        otherwise stop one member after another."""
        reason = exception_text(error)
        log_member_event(self._replica.id, "state.not-sent", "error", peer=id, error=reason)
        self._send(export.address, encode_piece(export.request, Piece.FAILED, ascii(reason)[1:-1]))
        self._end(id, export)

    def _end(self, id: MemberID, export: Export) -> None:
        export.scope.cancel()
        if self._exports.get(id) is export:
            del self._exports[id]

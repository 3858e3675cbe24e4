"""Fetches the state of a :class:`~pyswarm.raftnode.DiskMachine` that is behind a checkpoint.

A member acknowledges its leader's checkpoint only after it has synced the state. Otherwise a
majority could come to consist of members that have neither the commands nor their effect.
:mod:`~pyswarm.raftnode.supplier` describes the transfer.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Any
from zlib import crc32

import msgpack
import trio

from pyswarm._io.loops.waiter import RepeatingEvent, Waiter
from pyswarm.errors import MachineFailed, SwarmError, Unavailable, exception_text
from pyswarm.raft import MemberID, Replica
from pyswarm.raft.configuration import is_count
from pyswarm.raft.message import AppendEntries, InstallSnapshot, Message
from pyswarm.raftnode.calls import log_member_event, new_request_number
from pyswarm.raftnode.copies import Workspace, sync_tree, write_parts
from pyswarm.raftnode.diskmachine import required_by_message
from pyswarm.raftnode.diskstate import DiskState, Holdings, is_lost
from pyswarm.raftnode.peers import Frame, Peers
from pyswarm.raftnode.snapshots import log_memory
from pyswarm.raftnode.supplier import PIECE_BYTES_MAX, Piece, Request

PIECE_BYTES_MIN = 16 * 1024
PIECE_SECONDS = 0.3
"""Pieces grow while they arrive within this time, and shrink otherwise, so that they do not hold up
the heartbeats on a slow link."""
REPEAT_SECONDS = 1.0  # the interval between two requests for the same piece
BUSY_INTERVALS = 20
"""A request waits for this many intervals while the peer's large frames arrive. It cannot wait for
their end, because a leader may never stop sending entries."""
ATTEMPTS_MAX = 5  # the next peer is asked after this many requests without an answer
PAUSE_SECONDS = 0.5  # the pause after all peers were asked in vain
PAUSE_SECONDS_MAX = 30.0  # copies are expensive, so the pause doubles after a failed one
LOST_SECONDS = 10.0
"""How long a member keeps running after it has found that the state is lost. The others need its
answer to reach the same conclusion."""


class Download:
    """The requests of one transfer."""

    def __init__(self, peers: Peers, source: MemberID, address: str, wanted: int) -> None:
        self._peers, self._address = peers, address
        self.source = source
        self.request: Request = Request(new_request_number(), 0, PIECE_BYTES_MIN, wanted)
        self._waiter, self._attempts = Waiter(), 0
        self.is_arriving: bool = False  # the piece, or a frame before it, has made progress

    async def next_piece(self) -> tuple[int, Any]:
        """Return the kind and the content of the next piece. Raises ``Unavailable`` if the supplier
        has failed, and ``TimeoutError`` if it is silent."""
        began, request = trio.current_time(), self.request
        self._waiter, self._attempts = Waiter(), 0
        while not self._waiter.answered:
            if self._attempts == ATTEMPTS_MAX:
                raise TimeoutError("the member does not answer")
            self._attempts += 1
            self._peers.send(self._address, Frame.FETCH, request, to=self.source)
            self._peers.flush()
            for _ in range(BUSY_INTERVALS):
                self.is_arriving = False
                with trio.move_on_after(REPEAT_SECONDS):
                    await self._waiter.wait()
                if self._waiter.answered or not self.is_arriving:
                    break
                if request.position:  # this peer does answer, unlike one with a plain machine
                    self._attempts = 0
        await trio.lowlevel.checkpoint_if_cancelled()  # the machine may have failed meanwhile
        if trio.current_time() - began < PIECE_SECONDS:
            size = min(request.size * 2, PIECE_BYTES_MAX)
        else:
            size = max(request.size // 2, PIECE_BYTES_MIN)
        self.request = request._replace(position=request.position + 1, size=size)
        kind, content = self._waiter.unwrap()
        if kind == Piece.FAILED:
            raise Unavailable(str(content))
        return kind, content

    def on_piece(self, number: int, position: int, data: bytes, checksum: int) -> None:
        """Accept an intact answer to the current request."""
        if (number, position) == self.request[:2] and crc32(data) == checksum:
            kind, content = msgpack.unpackb(data, use_list=False)
            if kind == Piece.WAIT:
                self._attempts = 0
            else:
                self._waiter.answer((kind, content))


class Fetcher:
    """Decides when the state must be fetched, and fetches it. ``notify`` wakes the member, and
    ``stop`` stops it."""

    def __init__(
        self,
        disk: DiskState,
        replica: Replica,
        peers: Peers,
        workspace: Workspace,
        keep_bytes: int,
        notify: Callable[[], None],
        stop: Callable[[MachineFailed], None],
    ) -> None:
        self._disk, self._replica, self._peers, self._workspace = disk, replica, peers, workspace
        self._backlog_max = 2 * keep_bytes  # a restart alone can load 1.5 times `keep_bytes`
        self._notify, self._stop = notify, stop
        self._wanted = disk.required
        self._postponed: InstallSnapshot | None = None
        self._needed = RepeatingEvent()
        self.download: Download | None = None

    def admits(self, message: Message) -> bool:
        """Return whether the replica may handle ``message`` now. The leader repeats a message that
        is not admitted. Raises ``MachineFailed``."""
        if type(message) is AppendEntries:
            return not self._disk.is_missing or self._can_buffer(message)
        return type(message) is not InstallSnapshot or self._admits_snapshot(message)

    def _can_buffer(self, message: AppendEntries) -> bool:
        """Limit the entries that pile up in memory while the machine cannot apply them."""
        if message.commit < self._disk.required:
            return True  # no peer may be able to supply the state before this leader commits
        replica = self._replica
        backlog = log_memory(replica, replica.status().snapshot_index, replica.last_index)
        return backlog < self._backlog_max

    def _admits_snapshot(self, message: InstallSnapshot) -> bool:
        disk, required = self._disk, required_by_message(message)
        if required is None or not self._replaces_log(message):
            return True
        if disk.index >= required:
            disk.sync()
            return True
        self._wanted, self._postponed = max(required, disk.required), message
        self._needed.set()
        return False

    def _replaces_log(self, message: InstallSnapshot) -> bool:
        replica = self._replica
        if (message.epoch, message.to) != (replica.epoch, replica.id):
            return False
        entry = replica.entry(message.index)
        is_in_log = entry is not None and entry.term == message.index_term
        return message.index > replica.commit_index and not is_in_log

    async def run(self) -> None:
        """Fetch the state whenever it is needed. Raises ``MachineFailed``, and
        ``FailedPrecondition`` if no member has it."""
        while True:
            if self._disk.index < self._wanted:
                self._log("state.missing", "warning", index=self._disk.index, needs=self._wanted)
                await self._catch_up()
            # By the time that the leader repeats its checkpoint, a busy group may be too far ahead.
            message, self._postponed = self._postponed, None
            if message is not None and self.admits(message):
                self._replica.step(message)
                self._notify()
            await self._needed.wait()

    async def _catch_up(self) -> None:
        """Ask one peer after another, until the machine has reached the wanted index."""
        disk, replica, pause = self._disk, self._replica, PAUSE_SECONDS
        while not disk.has_log:  # noqa: ASYNC110
            await trio.sleep(PAUSE_SECONDS / 10)
        holdings: dict[MemberID, Holdings] = {}
        give_up_at = inf
        while disk.index < self._wanted:
            sources, has_failed = self._sources(), False
            for id, address in sources.items():
                wanted = max(self._wanted, disk.full_index)
                download = self.download = Download(self._peers, id, address, wanted)
                try:
                    if (held := await self._fetch(download)) is not None:
                        holdings[id] = held
                    else:
                        holdings.pop(id, None)
                except (Unavailable, OSError, ValueError, TypeError) as error:
                    self._log("state.not-fetched", "error", peer=id, error=exception_text(error))
                    if download.request.position:  # the peer has answered
                        has_failed = True
                        holdings.pop(id, None)
                finally:
                    self.download = None
                if disk.index >= self._wanted:
                    return
            holdings[replica.id] = disk.holdings(replica)._replace(members=tuple(sources))
            if not is_lost(self._wanted, holdings):
                holdings, give_up_at = {}, inf
            elif trio.current_time() >= give_up_at:
                raise disk.lost_error(self._wanted)
            else:
                give_up_at = min(give_up_at, trio.current_time() + LOST_SECONDS)
            pause = min(2 * pause, PAUSE_SECONDS_MAX) if has_failed else PAUSE_SECONDS
            await trio.sleep(pause)

    def _sources(self) -> dict[MemberID, str]:
        """Return the addresses of the peers, with the leader first, since it is surely running. A
        new member knows the others only from the leader's checkpoint."""
        replica, postponed = self._replica, self._postponed
        configuration = (postponed or replica).configuration
        return {
            id: address
            for id in (replica.leader, *configuration.ids)
            if id is not None and id != replica.id
            if (address := self._peers.address_of(id, configuration))
        }

    async def _fetch(self, download: Download) -> Holdings | None:
        """Carry out one transfer. If the peer lacks the state, return what it has."""
        disk, workspace = self._disk, self._workspace
        kind, content = await download.next_piece()
        if kind == Piece.BEHIND:
            applied, required, last, members = content
            return Holdings(int(applied), int(required), int(last), tuple(map(int, members)))
        async with workspace.directory() as directory:
            while kind == Piece.FILES:
                self._resign_to(download.source)
                await workspace.run_blocking(write_parts, directory, content)
                kind, content = await download.next_piece()
            if kind != Piece.COPIED or not is_count(content):
                raise ValueError("the copy is incomplete")
            await workspace.run_blocking(sync_tree, directory)
            async with workspace.machine_files():
                # Another leader's log or full snapshot may have taken the machine further.
                if disk.index < content and disk.full_index <= content:
                    self._restore(directory, content)
        while kind != Piece.LAST_COMMANDS:
            kind, content = await download.next_piece()
            for index, command in content:
                if index > max(disk.index, disk.full_index):
                    disk.apply(command, index)
        self._log("state.fetched", "info", peer=download.source, index=disk.index)
        return None

    def _restore(self, directory: Path, index: int) -> None:
        try:
            self._disk.restore_from(directory, index)
        except MachineFailed as failure:
            # The machine may hold either state. It must get no command while the copy is removed.
            self._stop(failure)
            raise
        self._notify()

    def _resign_to(self, id: MemberID) -> None:
        """Pass the leadership to a member that has the state. A member without it must be able to
        win an election, since it may have the longest log, but it accepts no proposals."""
        with suppress(SwarmError):  # this member does not lead, or the other does not vote
            self._replica.transfer_leadership(id)
            self._notify()

    def _log(self, event: str, level: str, **fields: object) -> None:
        log_member_event(self._replica.id, event, level, **fields)

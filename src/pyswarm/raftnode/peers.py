"""Encodes and sends the frames between a :class:`~pyswarm.raftnode.RaftNode` and its peers.

Frames for a peer are held until its handshake arrives.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from enum import IntEnum
from types import MappingProxyType
from typing import Any

import attrs
import msgpack
import trio

from pyswarm.errors import SwarmError
from pyswarm.raft import Configuration, DiskLost, Entry, MemberID, Replica, UpdateMember
from pyswarm.raft.message import AppendEntries, Heartbeat, HeartbeatReply, Message
from pyswarm.raft.wire import to_form
from pyswarm.raftnode.addresses import MemberAddresses, is_wildcard
from pyswarm.raftnode.handshake import FRAME_VERSION, Handshake, Handshakes, Profile
from pyswarm.raftnode.transport import HEAD_BYTES, RaftTransport, TcpTransport

IMMEDIATE_REPLY_PROPOSALS_MAX = 4
"""With at most this many proposals in progress, peers are answered at once. With more proposals, it
is faster to wait for one iteration of the loop and answer all their messages together."""

FLUSH_THRESHOLD_ENTRIES = 128
"""Pending proposals are sent once there are this many, even while more arrive, so that the
followers and the disks can start on the first entries."""

SHARED_ENTRIES_MIN = 8  # for fewer entries, packing them again is faster than sharing them


class Frame(IntEnum):
    """The kind of a frame."""

    MESSAGE = 0
    """A replica's message."""
    FORWARD = 1
    """A proposal, to the leader."""
    ANSWER = 2
    """The outcome of a forwarded proposal."""
    HANDSHAKE = 3
    """The sender's frame version, member id and storage id: see
    :mod:`~pyswarm.raftnode.handshake`."""
    REFUSAL = 4
    """Tells a member that it is refused because its disk was replaced."""
    CHANGE = 5
    """A membership change, to the leader."""
    CHANGED = 6
    """The outcome of a forwarded change."""
    FETCH = 7
    """A request for a piece of the state: see :mod:`~pyswarm.raftnode.supplier`."""
    PIECE = 8
    """The answer to that request."""


MESSAGE, _HANDSHAKE, _REFUSAL = int(Frame.MESSAGE), int(Frame.HANDSHAKE), int(Frame.REFUSAL)
"""The frame kinds as plain integers, which are faster to look up and compare than enum members."""


@attrs.define(eq=False)
class Peers:
    """The connections of one member to its peers."""

    _replica: Replica
    _transport: RaftTransport
    _addresses: MemberAddresses
    _handshakes: Handshakes
    _address: str = attrs.Factory(lambda self: self._transport.address, takes_self=True)
    _pack: Callable[[object], bytes] = attrs.Factory(lambda: msgpack.Packer().pack)
    has_unsent: bool = False

    def send(self, address: str, kind: int, content: Any, *, to: MemberID | None = None) -> None:
        """Queue a frame for the next ``flush``. If the peer's handshake has not arrived, hold the
        frame until it does. ``to`` is the id of the member at ``address``, whose handshake may have
        reported another address."""
        known_peers = self._handshakes.met
        if address in known_peers or (to is not None and to in known_peers.values()):
            self.has_unsent = True
            self._transport.send(address, self._pack((self._address, kind, content)))
        else:
            self._update_own_address()
            self._handshakes.hold(address, self._pack((self._address, kind, content)))
            self._request_handshake(address)
            if other := self._addresses.alternative(to, address):
                self._request_handshake(other)

    def _request_handshake(self, address: str) -> None:
        if self._handshakes.should_ask(address, trio.current_time()):
            self._send_handshake(address, asks=True)

    def _send_handshake(self, address: str, *, asks: bool) -> None:
        self._send_handshake_frame(address, Frame.HANDSHAKE, self._handshakes.handshake(asks=asks))

    def _send_handshake_frame(self, address: str, kind: Frame, content: Any) -> None:
        self._update_own_address()
        self.has_unsent = True
        self._transport.send(address, self._pack((self._address, kind, content)))

    def _update_own_address(self) -> None:
        """Set the address at which peers reach this member, as far as it is known by now."""
        self._address = self._transport.address
        if is_wildcard(self._address):  # a wildcard: each peer would reach itself
            replica = self._replica
            self._address = self._addresses.advertised(
                replica.id, replica.configuration, self._address
            )

    def on_lost_disks(self, ids: tuple[MemberID, ...]) -> None:
        """Refuse members whose disks are older copies. Raises ``DiskLost`` if this member is among
        them."""
        for id in ids:
            lost = DiskLost(id, is_copy=True)
            if id == self._replica.id:
                raise lost
            if address := self._addresses.address_of(id, self._replica.configuration):
                self._handshakes.refuse(address, lost)

    def address_of(self, id: MemberID | None, configuration: Configuration) -> str | None:
        """Return the address of a peer, or None if it is not known."""
        return self._addresses.address_of(id, configuration)

    def profile_of(self, id: MemberID | None) -> Profile | None:
        """Return a peer's profile. It is None before the handshake."""
        return None if id is None else self._handshakes.profiles.get(id)

    def address_changes(self) -> list[UpdateMember]:
        """Return the changes that record new addresses of members in the log."""
        replica = self._replica
        return self._addresses.address_changes(replica.id, self._address, replica.configuration)

    @property
    def refused(self) -> Mapping[str, SwarmError]:
        """The reasons for refusing peers, by address."""
        return MappingProxyType(self._handshakes.refused)

    def sender_of(self, address: str, kind: object, content: Any) -> MemberID | None:
        """Return the member that sent this frame; None for a handshake, and before the peer's
        handshake. Raises ``DiskLost`` if the peer refuses this member's disk, and
        ``InvalidArgument``."""
        id = self._handshakes.met.get(address)
        if kind == _HANDSHAKE:
            self._take_handshake(address, content)
        elif kind == _REFUSAL:
            if self._handshakes.is_ours(content):
                raise DiskLost(self._replica.id)
        elif id is not None:
            return id
        elif type(address) is str and address not in self._handshakes.refused:
            self._request_handshake(address)
        return None

    def sender_of_partial(self, head: bytearray) -> MemberID | None:
        """Return the member whose frame begins with ``head``, if that is known."""
        unpacker = msgpack.Unpacker(max_buffer_size=HEAD_BYTES)
        unpacker.feed(head)
        try:
            unpacker.read_array_header()
            return self._handshakes.met.get(unpacker.unpack())
        except ValueError, TypeError, msgpack.UnpackException:
            return None

    def _take_handshake(self, address: str, handshake: Handshake) -> None:
        """Answer a peer's handshake if it asks for an answer. Then send the frames that were held
        for the peer, unless the peer is refused."""
        handshakes = self._handshakes
        version, *_ = handshake = tuple(handshake)
        if type(version) is float and version == FRAME_VERSION and type(address) is str:
            self._send_handshake(address, asks=True)  # 1.5 begins by offering its profile this way
            return
        try:
            is_accepted = handshakes.take(address, handshake)
        except DiskLost:
            self._send_handshake_frame(address, Frame.REFUSAL, handshake[3])
            return
        if handshake[1]:
            self._send_handshake(address, asks=False)
        if is_accepted:
            self._addresses.confirm(handshake[2], address, self._replica.configuration)
            self.has_unsent = True
            for frame in handshakes.release(address):
                self._transport.send(address, frame)
        else:
            self._replica.report_dropped()

    def send_messages(self, messages: tuple[Message, ...]) -> None:
        """Send a replica's messages."""
        transport, configuration = self._transport, self._replica.configuration
        shared: tuple[Entry, ...] = ()  # most followers get the same entries: they are packed once
        packed = b""
        for message in messages:
            address = self._addresses.address_of(message.to, configuration)
            if address not in self._handshakes.met:
                if address is not None:
                    self.send(address, MESSAGE, to_form(message), to=message.to)
            elif type(message) is AppendEntries and len(message.entries) >= SHARED_ENTRIES_MIN:
                if message.entries != shared:
                    shared, packed = message.entries, self._pack(message.entries)
                transport.send(address, self._pack_append(message, packed))
            elif type(message) in (Heartbeat, HeartbeatReply) and isinstance(
                transport, TcpTransport
            ):
                transport._send_urgent(
                    address, self._pack((self._address, MESSAGE, to_form(message)))
                )
            else:
                transport.send(address, self._pack((self._address, MESSAGE, to_form(message))))
        self.has_unsent = False
        transport.flush()

    def _pack_append(self, message: AppendEntries, entries: bytes) -> bytes:
        """Return the frame of an append whose entries are already packed."""
        *head, _, commit = to_form(message)
        start = self._pack((self._address, MESSAGE, (*head, None, None)))[:-2]  # None is one byte
        return b"".join((start, entries, self._pack(commit)))

    def flush(self) -> None:
        """Send all queued frames."""
        self.has_unsent = False
        self._transport.flush()

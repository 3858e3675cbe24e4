"""The handshake between members of a Raft group, and the peers that it refuses.

A handshake contains a member's frame version, its member id and the id of its storage. Two members
exchange no other frames before the handshake. Like any frame it may be lost, so it is repeated;
meanwhile the last few frames for the peer are queued.

- A peer of *another version* is refused. It learns our version, so that both sides can report the
  cause. The first two fields of a handshake are the same in all versions.
- A member whose *disk was replaced* has forgotten its votes and acknowledgements: it may vote
  twice in a term, or deny what it has acknowledged. Members that know its former disk refuse it and
  tell it so; then it stops. The replicas themselves detect an older copy of the same disk, and a
  new disk that the others forgot when they restarted (:mod:`pyswarm.raft.starts`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import Any

from pyswarm._io.ioutil.observe import log_event
from pyswarm.errors import IncompatiblePeer, InvalidArgument, SwarmError
from pyswarm.raft import DiskLost, MemberID

FRAME_VERSION = 1  # the version of the frames; replicas' messages inside them have their own
REPEAT_SECONDS = 0.2  # the interval between two handshakes with a peer that does not answer

WAITING_FRAMES_MAX = 4
"""The number of frames that wait for a peer's handshake. Older frames have been resent since, or
are out of date."""

PEERS_MAX = 256
"""The maximum number of addresses that a member remembers. Peers report their own addresses, so
unknown peers could otherwise exhaust memory."""

Handshake = tuple[Any, ...]


class Handshakes:
    """The handshakes of one member with its peers."""

    __slots__ = ("_asked", "_disk", "_disks", "_id", "_waiting", "met", "refused")

    def __init__(self, id: MemberID, disk: bytes) -> None:
        self.refused: dict[str, SwarmError] = {}  # address → why that peer is refused
        self.met: dict[str, MemberID] = {}  # address → the member whose handshake came from there
        self._id = id
        self._disk = disk
        self._disks: dict[MemberID, bytes] = {}
        self._waiting: dict[str, deque[bytes]] = {}
        self._asked: dict[str, float] = {}

    def handshake(self, *, asks: bool) -> Handshake:
        """Return this member's handshake. ``asks`` requests the peer's handshake in return."""
        return FRAME_VERSION, asks, self._id, self._disk

    def hold(self, address: str, frame: bytes) -> None:
        """Hold ``frame`` until that peer's handshake."""
        if address not in self._waiting:
            self._waiting[address] = deque(maxlen=WAITING_FRAMES_MAX)
            _evict_oldest_if_full(self._waiting)
        self._waiting[address].append(frame)

    def release(self, address: str) -> Iterator[bytes]:
        """Return the frames that were held for the peer."""
        return iter(self._waiting.pop(address, ()))

    def should_ask(self, address: str, now: float) -> bool:
        """Return whether it is time for a (further) handshake with this peer."""
        if now - self._asked.get(address, -REPEAT_SECONDS) < REPEAT_SECONDS:
            return False
        self._asked[address] = now
        _evict_oldest_if_full(self._asked)
        return True

    def take(self, address: str, handshake: Handshake) -> bool:
        """Process a peer's handshake. Return False if the peer is refused. Raises
        ``InvalidArgument`` for a malformed handshake, and ``DiskLost`` if the peer's disk was
        replaced, which the caller must tell the peer."""
        version, is_asked = handshake[:2]
        if type(address) is not str or type(is_asked) is not bool:
            raise InvalidArgument("raft: a handshake is malformed")
        if version != FRAME_VERSION:
            self.refuse(address, IncompatiblePeer(address, version, FRAME_VERSION))
            return False
        _, _, id, disk = handshake
        if type(id) is not int or type(disk) is not bytes:
            raise InvalidArgument("raft: a handshake is malformed")
        if disk and self._disks.setdefault(id, disk) != disk:
            lost = DiskLost(id)
            self.refuse(address, lost)
            raise lost
        self.refused.pop(address, None)
        self.met[address] = id
        _evict_oldest_if_full(self.met)
        _evict_oldest_if_full(self._disks)
        return True

    def is_ours(self, disk: object) -> bool:
        """Return whether ``disk`` is the id of this member's disk."""
        return bool(self._disk) and disk == self._disk

    def refuse(self, address: str, error: SwarmError) -> None:
        """Ignore the peer at ``address`` until its next handshake."""
        self.met.pop(address, None)
        self._waiting.pop(address, None)
        previous = self.refused.get(address)
        self.refused[address] = error
        _evict_oldest_if_full(self.refused)
        if previous is None or str(previous) != str(error):
            fields = {"address": address, "error": str(error), "hint": error.hint}
            log_event(f"member-{self._id}", "peer.refused", "warning", fields)


def _evict_oldest_if_full(known: dict[Any, Any]) -> None:
    if len(known) > PEERS_MAX:
        del known[next(iter(known))]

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
- A member of *another group* is ignored, which takes a :class:`Profile` as a fifth field.
- A member whose *release is too old* is refused. Only those from before 1.1 can be recognized, by
  the missing profile. The releases from 1.1 to 1.5 send the same frames, so all of them work.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from pyswarm._io.observe import log_event
from pyswarm.errors import FailedPrecondition, IncompatiblePeer, InvalidArgument, SwarmError
from pyswarm.model.encoding.formats import unsupported_release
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


class Profile(NamedTuple):
    """What a member reports about its group and its machine."""

    epoch: int = 0
    name: str = ""  # the group's name in the storage's `Identity`, if it has one
    is_on_disk: bool = False
    members: tuple[tuple[MemberID, str], ...] = ()  # all ids and addresses that it knows


def are_strangers(ours: Profile, theirs: Profile) -> bool:
    """Return whether two members are in different groups.

    The disks of a group that release 1.0 stored may have different names. With plain machines,
    names therefore count only if the members' addresses conflict too, apart from one that was
    reused.
    """
    if ours.epoch != theirs.epoch:
        return True
    if not (ours.name and theirs.name) or ours.name == theirs.name:
        return False
    common = dict(ours.members).keys() & dict(theirs.members).keys()
    agreed = {id for id, address in ours.members if (id, address) in theirs.members}
    return (ours.is_on_disk and theirs.is_on_disk) or len(agreed) < min(len(common), 2)


class Handshakes:
    """The handshakes of one member with its peers. ``profile`` returns its current profile."""

    def __init__(self, id: MemberID, disk: bytes, profile: Callable[[], Profile] = Profile) -> None:
        self._profile = profile
        self.profiles: dict[MemberID, Profile] = {}
        self.refused: dict[str, SwarmError] = {}  # address → why that peer is refused
        self.met: dict[str, MemberID] = {}  # address → the member whose handshake came from there
        self._id = id
        self._disk = disk
        self._disks: dict[tuple[str, MemberID], bytes] = {}  # by group name and id
        self._waiting: dict[str, deque[bytes]] = {}
        self._asked: dict[str, float] = {}

    def handshake(self, *, asks: bool) -> Handshake:
        """Return this member's handshake. ``asks`` requests the peer's handshake in return."""
        return FRAME_VERSION, asks, self._id, self._disk, self._profile()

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
        _, _, id, disk, *more = handshake
        if type(id) is not int or type(disk) is not bytes:
            raise InvalidArgument("raft: a handshake is malformed")
        if not more:
            self.refuse(address, unsupported_release(f"the Raft member at {address}"))
            return False
        ours = self._profile()
        theirs = Profile(*tuple(more[0])[: len(ours)])  # it may gain fields
        if are_strangers(ours, theirs):
            self.refuse(address, _other_group_error(address, ours, theirs))
            return False
        if disk and self._disks.setdefault((theirs.name or ours.name, id), disk) != disk:
            lost = DiskLost(id)
            self.refuse(address, lost)
            raise lost
        self.refused.pop(address, None)
        self.met[address], self.profiles[id] = id, theirs
        _evict_oldest_if_full(self.profiles)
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


def _other_group_error(address: str, ours: Profile, theirs: Profile) -> FailedPrecondition:
    return FailedPrecondition(
        f"raft: {address} belongs to the group {theirs.name!r} with epoch {theirs.epoch}, and this "
        f"member to {ours.name!r} with epoch {ours.epoch}",
        hint="if both are meant to be in one group, give them the same Identity name and epoch",
    )


def _evict_oldest_if_full(known: dict[Any, Any]) -> None:
    if len(known) > PEERS_MAX:
        del known[next(iter(known))]

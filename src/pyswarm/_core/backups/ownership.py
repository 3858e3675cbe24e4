"""Decides whether a leader may write the record after a location's head.

:func:`classify` relates the head to the leader's swarm, and :data:`VERDICTS` has the decision for
each kind of head. A swarm that was superseded earlier is reinstated if its location proves to be
its own, because that verdict must then have come from another location. That does not apply to a
verdict that :func:`is_final`, since a swarm also finds its own records where its backup used to be.
"""

from collections.abc import Mapping
from enum import Enum, auto

import attrs

from pyswarm._core.backups import layout
from pyswarm._core.backups.founding import SILENCE_S
from pyswarm._core.backups.layout import Record
from pyswarm._core.backups.reader import Reader
from pyswarm._core.backups.requests import SansIOCoroutine
from pyswarm._core.node.base.history import Position, Relation, compare
from pyswarm._core.node.formation import PeerState
from pyswarm._core.node.leadership import UNUSED_COPY, UNUSED_COPY_HINT
from pyswarm.errors import DamagedBackup, FailedPrecondition, SwarmError, Unavailable, WrongSecret
from pyswarm.raft.disaster import succeeds


class Head(Enum):
    """What the newest record of a location is to a manager."""

    NONE = auto()
    OWN = auto()
    """Its swarm has written it, and the manager's history is known to contain it."""
    OWN_UNPROVEN = auto()
    """The same, but the histories cannot be compared."""
    OWN_AHEAD = auto()
    """Its swarm has written it, with entries that the manager lacks."""
    UNUSED_COPY = auto()
    """A restore has copied it from this swarm's backup, and no swarm has started from it."""
    SUCCESSOR = auto()
    """Its swarm has taken the backup over from this one."""
    RECOVERY = auto()
    """Its swarm was recovered from this one, without this manager."""
    LEFT_OUT = auto()
    """This swarm was recovered from its swarm."""
    SIBLING = auto()
    """It is from any other epoch of this swarm, which an operator has restored or forced."""
    FOREIGN = auto()
    FOREIGN_WITHOUT_DATA = auto()


class Activity(Enum):
    """What is known about the writer of another owner's head."""

    GONE = auto()
    UNKNOWN = auto()
    WRITING = auto()


class Verdict(Enum):
    """What a leader does about a head."""

    WRITE = auto()
    WAIT = auto()
    """Pause the backup, and read the head again."""
    REFUSE = auto()
    """The same, but an operator must change the location."""
    HOLD = auto()
    """Also refuse the swarm's writes, for as long as the head stays."""
    YIELD = auto()
    """Refuse the swarm's writes, and store that for later leaders."""


_WRITE, _WAIT, _REFUSE, _HOLD, _YIELD = Verdict

VERDICTS: Mapping[Head, tuple[Verdict, Verdict, Verdict]] = {  # by Activity
    Head.NONE: (_WRITE, _WRITE, _WRITE),
    Head.OWN: (_WRITE, _WRITE, _WRITE),
    Head.OWN_UNPROVEN: (_WRITE, _WRITE, _WRITE),
    Head.OWN_AHEAD: (_YIELD, _YIELD, _YIELD),
    # Writing would undo a restore, and writes that were accepted would be lost by finishing it.
    Head.UNUSED_COPY: (_HOLD, _HOLD, _HOLD),
    Head.SUCCESSOR: (_YIELD, _YIELD, _YIELD),
    Head.RECOVERY: (_YIELD, _YIELD, _YIELD),
    # Those replicas yield when they meet this swarm, so it must not yield too.
    Head.LEFT_OUT: (_WRITE, _WAIT, _WAIT),
    Head.SIBLING: (_WRITE, _WAIT, _YIELD),
    Head.FOREIGN: (_REFUSE, _REFUSE, _REFUSE),
    Head.FOREIGN_WITHOUT_DATA: (_WRITE, _WAIT, _WAIT),
}

_SUPERSEDED_BECAUSE = {
    Head.OWN_AHEAD: "the backup has writes that the managers' disks lack",
    Head.SUCCESSOR: "another swarm has taken over the backup",
    Head.RECOVERY: "the backup is that of a recovery which has left these disks out",
    Head.SIBLING: "another copy of this swarm is writing the backup",
}


class Superseded(FailedPrecondition):
    """Another swarm has taken over the backup, or the backup has writes that this swarm lacks. This
    swarm must not accept further writes."""


def classify(head: Record, swarm_id: str, position: Position, *, lacks_entry: bool) -> Head:
    """Return what ``head`` is to a manager at ``position``. ``lacks_entry`` says that the manager's
    log ends before the head's last entry, or has another term there."""
    owner = layout.owner_name(swarm_id, position.epoch)
    if not head.sequence:
        return Head.NONE
    if head.owner == owner:
        relation = compare(Position.parse(head.position), position)
        if lacks_entry or relation in (Relation.FORKED, Relation.DESCENDANT):
            return Head.OWN_AHEAD
        return Head.OWN_UNPROVEN if relation is Relation.UNKNOWN else Head.OWN
    if owner in head.former_owners:
        return Head.UNUSED_COPY if head.sequence == 1 else Head.SUCCESSOR
    if head.swarm_id != swarm_id:
        return Head.FOREIGN if head.has_data else Head.FOREIGN_WITHOUT_DATA
    other = layout.owner_epoch(head.owner)
    if succeeds(other, position.epoch):
        return Head.RECOVERY
    return Head.LEFT_OUT if succeeds(position.epoch, other) else Head.SIBLING


def has_later_writes(head: Record, survivor: PeerState) -> bool:
    """Return whether a recovery from ``survivor`` would discard writes that the backup has."""
    if head.snapshot is None or head.swarm_id != survivor.swarm_id:
        return False
    position = attrs.evolve(Position.parse(survivor.position), epoch=survivor.epoch)
    # A recovery keeps the survivor's whole log, even if it does not know it to be committed.
    if head.owner == layout.owner_name(survivor.swarm_id, survivor.epoch):
        has_forked = compare(Position.parse(head.position), position) is Relation.FORKED
        return has_forked or head.index > survivor.log_index or head.term > survivor.log_term
    kind = classify(head, survivor.swarm_id, position, lacks_entry=False)
    return kind in (Head.SUCCESSOR, Head.RECOVERY) or head.state_time > survivor.current_at


def decide(kind: Head, activity: Activity, *, is_superseded: bool) -> Verdict:
    """Return the verdict. A superseded swarm needs a proof of ownership, since a location may be
    empty only because it is mistyped or not mounted."""
    if is_superseded and kind not in (Head.OWN, Head.UNUSED_COPY):
        return Verdict.YIELD
    return VERDICTS[kind][list(Activity).index(activity)]


def is_final(kind: Head, owner: str, reader: Reader) -> SansIOCoroutine[bool]:
    """Return whether ``owner`` was superseded at a location that it has written itself. It never
    has if the first record is a restore's copy. Without that record, the safe answer is yes."""
    if kind is not Head.SUCCESSOR:
        return kind is Head.OWN_AHEAD
    try:
        return owner not in (yield from reader.read(1)).record.former_owners
    except DamagedBackup, WrongSecret:
        return True


def verdict_error(verdict: Verdict, kind: Head, activity: Activity, head: Record) -> SwarmError:
    """Return the error for a verdict other than ``WRITE``."""
    if verdict is Verdict.YIELD:
        return Superseded(_SUPERSEDED_BECAUSE.get(kind, "an earlier leader was superseded"))
    if verdict is Verdict.HOLD:
        return FailedPrecondition(UNUSED_COPY, hint=UNUSED_COPY_HINT)
    if verdict is Verdict.REFUSE:
        return FailedPrecondition(
            f"the location holds the backup of another swarm, {head.swarm_id}",
            hint="give each swarm its own backup location",
        )
    if (kind, activity) == (Head.LEFT_OUT, Activity.WRITING):
        return Unavailable(
            "the backup is paused, because replicas that the recovery has left out have written to "
            "it since",
            hint="stop them, or let them reach this replica",
        )
    return Unavailable(
        "the backup is paused until it is certain that its last writer has stopped",
        hint=f"that takes {SILENCE_S:g} s",
    )

"""Checks that managers only send votes and acknowledgements that are on their disks, and do not
lead with a full disk.

A vote that is forgotten in a crash may elect two leaders in a term; a forgotten acknowledgement may
lose committed entries (Ongaro's Raft dissertation, 3.8). So both are compared with the disk's
contents when they are sent. See :mod:`pyswarm._core.invariants.state`.
"""

from collections.abc import Iterator
from typing import Any

from pyswarm._base.machine import Effect
from pyswarm._core.invariants.state import Violation
from pyswarm._core.node import Published, SendTo
from pyswarm._core.node.base.messages import RaftPacket
from pyswarm.raft.message import AppendReply, LeaderSynced, VoteReply

NAME = "promises are on disk"


class AcknowledgedStateIsDurable:
    """A member has the entries that it acknowledges or announces, and its votes, on disk."""

    def observe(self, now: float, host: Any, effect: Effect) -> Iterator[Violation]:
        if not isinstance(effect, SendTo) or not isinstance(effect.message, RaftPacket):
            return
        message, disk = effect.message.message, host.disk
        if isinstance(message, AppendReply | LeaderSynced) and message.index > disk.last_index:
            what = f"entries up to {message.index}, has {disk.last_index}"
            if isinstance(message, LeaderSynced):
                yield Violation(NAME, f"{host.name} announces {what}")
            elif not message.rejected:
                yield Violation(NAME, f"{host.name} acknowledges {what}")
        elif isinstance(message, VoteReply) and message.granted and not message.pre:
            state = disk.hard_state
            if state.term < message.term or (state.term, state.vote) == (message.term, None):
                yield Violation(NAME, f"{host.name} votes in term {message.term}")
            elif state.term == message.term and state.vote != message.to:
                yield Violation(NAME, f"{host.name} votes twice in term {message.term}")


class FullDisksDoNotLead:
    """A manager that knows that it cannot write does not lead, and commits nothing."""

    def observe(self, now: float, host: Any, effect: Effect) -> Iterator[Violation]:
        if not isinstance(effect, Published) or host.machine.manager is None:
            return
        manager = host.machine.manager
        if manager.disk_error and manager.leadership is not None:
            yield Violation("full disks do not lead", f"{host.name}: {manager.disk_error}")

"""The Raft members of the scripts, with whole scenarios for tests that drive them from Python."""

from __future__ import annotations

from collections.abc import Iterable

from pyswarm.raft import MemberID, Ready, Replica, Role
from pyswarm.raft.message import TimeoutNow
from pyswarm.testing.raft import cluster
from pyswarm.testing.raft.script import ROUNDS_MAX


class LocalRaft(cluster.LocalRaft):
    """Members that can also run until none of them has anything to do, and remember their reads."""

    def on_ready(self, id: MemberID, ready: Ready) -> None:
        """Get each Ready that a member has taken. A test may replace this."""

    def add(self, id: MemberID) -> None:
        super().add(id)
        self.nodes[id].reads, self.nodes[id].aborted_reads = [], []

    def process_ready(self, id: MemberID) -> Ready | None:
        if (ready := super().process_ready(id)) is not None:
            self.on_ready(id, ready)
            self.nodes[id].reads += ready.reads
            self.nodes[id].aborted_reads += ready.aborted_reads
        return ready

    @property
    def leaders(self) -> list[MemberID]:
        """The members that consider themselves the leader."""
        return [id for id in self.up if self[id].role is Role.LEADER]

    def settle(self, id: MemberID) -> int:
        """Take and store the Readys of one member until there are none; return their number."""
        count = 0
        while self.process_ready(id) is not None:
            count += 1
            self.sync(id)
        return count + self.sync(id)

    def stabilize(self, *ids: MemberID) -> None:
        """Let ``ids`` (default: all) run until they have nothing more to do."""
        for _ in range(ROUNDS_MAX):
            busy = sum(self.settle(id) for id in self.up if not ids or id in ids)
            if not self.deliver(*(ids or self.nodes)) and not busy:
                self.messages = [m for m in self.messages if m.to in self.nodes]
                return
        raise AssertionError("the members did not stabilize")

    def tick_all(self, count: int = 1, ids: Iterable[MemberID] = ()) -> None:
        """Let time pass for all (or ``ids``), and stabilize after each tick."""
        for _ in range(count):
            for id in tuple(ids) or self.up:
                self[id].tick()
            self.stabilize()

    def elect(self, id: MemberID) -> Replica:
        """Make ``id`` the leader, by an election as after a leadership transfer."""
        replica = self[id]
        other = next((other for other in self.nodes if other != id), id + 1)
        if replica.role is not Role.FOLLOWER or len(replica.configuration.voters) == 1:
            replica.step_down()
            replica.campaign()
        else:
            replica.step(TimeoutNow(id, other, replica.term, replica.epoch))
        self.stabilize()
        assert replica.role is Role.LEADER, f"member {id} was not elected"
        return replica

    def propose(self, id: MemberID, *commands: bytes) -> None:
        """Propose commands, and stabilize."""
        for command in commands:
            self[id].propose(command)
        self.stabilize()

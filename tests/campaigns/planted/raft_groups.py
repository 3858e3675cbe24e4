"""Histories of a Raft group alone, on :mod:`pyswarm.testing.raft.sim` and with its checkers."""

from __future__ import annotations

from collections.abc import Callable

from campaigns.planted.table import Histories, Patch, Report
from pyswarm._core.sim.logdisk import DiskFaults
from pyswarm._core.sim.network import NetworkFaults
from pyswarm.raft import MembershipChange, Message, Role, encode
from pyswarm.testing.raft.checkers import Violation
from pyswarm.testing.raft.host import Faults, RaftHost
from pyswarm.testing.raft.sim import HEAL_MS, Simulation

WAIT_MAX_MS = 5000  # enough for several elections

HANDOVERS = Faults(
    network=NetworkFaults(delay_max_s=0.005), disk=DiskFaults(sync_max_s=0.002), transfer_ms=300
)
"""The network and the disks are fast enough for a new leader to commit a write before the lease of
the previous leader would expire."""


class Group(Simulation):
    """Three members, with no faults and no clients other than those of a script."""

    def __init__(self, seed: int) -> None:
        self.holds: Callable[[Message], bool] = lambda message: False
        """Selects the messages that are kept in ``held`` instead of being sent."""
        self.held: list[Message] = []
        self.isolates_new_leaders = False
        """Whether a leader is cut off before it sends its first entry."""
        super().__init__(seed, faults=Faults(), lease_reads=False)
        self.append_bytes = 1
        for host in self.hosts.values():
            self.crash(host)
            self.start(host)

    def transmit(self, message: Message) -> None:
        if self.holds(message):
            self.held.append(message)
        else:
            super().transmit(message)

    def elected(self, host: RaftHost) -> None:
        if self.isolates_new_leaders:
            self.network.partition([str(host.id)], [str(other.id) for other in self.others(host)])

    def others(self, host: RaftHost) -> list[RaftHost]:
        return [other for other in self.hosts.values() if other is not host]

    def wait(self, milliseconds: int) -> None:
        self.run_until(self.now + milliseconds)

    def wait_for(self, condition: Callable[[], object]) -> None:
        """Run until ``condition`` holds, or give up: with a bug, it may never hold."""
        end = self.now + WAIT_MAX_MS
        while self.now < end and not condition():
            self.wait(1)

    def elect(self) -> RaftHost:
        """Wait for the next leader, and until its first entry has spread."""
        count = self.stats.get("leader", 0)
        self.wait_for(lambda: self.stats.get("leader", 0) > count)
        leaders = [
            host for host in self.hosts.values() if host.replica and host.role is Role.LEADER
        ]
        self.wait(100)
        return max(leaders, key=lambda host: host.replica.term)

    def write(self, leader: RaftHost, count: int = 1) -> None:
        """Propose entries, one by one."""
        for _ in range(count):
            leader.replica.propose(b"entry")
            self.settle(leader)

    def change(self, leader: RaftHost, change: MembershipChange) -> None:
        leader.replica.propose_membership(change)
        self.settle(leader)
        self.wait(500)

    def cut_off(self, host: RaftHost) -> None:
        """Isolate this host, and no other."""
        self.network.heal()
        self.network.partition([str(host.id)], [str(other.id) for other in self.others(host)])

    def restart(self, host: RaftHost) -> None:
        self.crash(host)
        self.start(host)
        self.wait(100)

    def hand_over(self, message: Message) -> None:
        """Deliver a message at once."""
        self.deliver((message.from_, message.to), encode(message))

    def release(self) -> None:
        """Send the messages that were held, and hold no more."""
        self.holds = lambda message: False
        while self.held:
            self.transmit(self.held.pop(0))


def scenario(script: Callable[[Group], None]) -> Histories:
    """Turn a script into histories. After the script, the group is healed and must agree."""

    def run(seed: int) -> None:
        group = Group(seed)
        script(group)
        group.release()
        group.heal()
        group.wait(HEAL_MS)
        group.check_healed()

    return _histories(run, is_scripted=True)


def _histories(run: Callable[[int], object], *, is_scripted: bool = False) -> Histories:
    def play(seed: int, patch: Patch, report: Report) -> None:
        try:
            run(seed)
        except Violation as violation:
            report(violation)

    return Histories(play, is_scripted)


handovers = _histories(lambda seed: Simulation(seed, faults=HANDOVERS, lease_reads=True).run())
"""Random histories with frequent transfers of the leadership."""

"""Mistakes in the answers that a follower gives after one round trip: one for each condition of an
early commit, and of a read without a round of heartbeats."""

from __future__ import annotations

from typing import Any

import attrs

from campaigns.planted.raft_bugs import LACKS_AN_ENTRY, NOT_LINEARIZABLE
from campaigns.planted.raft_groups import Group, scenario
from campaigns.planted.table import Histories, Patch, Report, planted
from pyswarm._core.node.manager import Manager
from pyswarm._core.sim.network import NetworkFaults
from pyswarm.raft import AddMember, Replica, Role, early_commit, reads
from pyswarm.raft.follower import follow_commit
from pyswarm.raft.message import AppendEntries, AppendReply, VoteRequest
from pyswarm.raft.state import State
from pyswarm.testing.raft.host import RaftHost
from simulator import Faults, Simulation, simulation
from simulator.workloads.calls import CallWorkload
from support.read_workload import ReadWorkload

ONCE = -1  # a client that makes no further operation


def write_through(group: Group, follower: RaftHost, *connected: RaftHost) -> None:
    """Write through a follower, while only these hosts reach each other."""
    separate(group, follower, *connected)
    group.write_at(follower, ONCE)
    group.wait(40)


def separate(group: Group, *hosts: RaftHost) -> None:
    group.network.heal()
    rest = [str(host.id) for host in group.hosts.values() if host not in hosts]
    group.network.partition([str(host.id) for host in hosts], rest)


def add_member(group: Group, leader: RaftHost, *, voter: bool) -> RaftHost:
    leader.replica.propose_membership(AddMember(voter=voter))
    group.add_host_of(leader.replica.configuration)
    group.settle(leader)
    group.wait(500)
    return group.hosts[max(group.hosts)]


def lose_a_write(group: Group, loser: RaftHost, other: RaftHost) -> None:
    """Restart a host whose disk was full, and let it elect a leader without ``other``."""
    group.crash(loser)
    group.free_disk_space()
    group.cut_off(other)
    group.start(loser)
    group.elect()


@scenario
def the_leaders_disk_loses_a_write(group: Group) -> None:
    leader = group.elect()
    follower = group.others(leader)[0]
    leader.disk.is_full = True
    write_through(group, follower, leader)
    lose_a_write(group, leader, follower)


@planted(the_leaders_disk_loses_a_write, finds=LACKS_AN_ENTRY)
def announces_before_its_sync(patch: Patch) -> None:
    """A leader announces an entry as soon as it has sent it."""
    ready = Replica.ready

    def careless(self: Replica) -> Any:
        taken = ready(self)
        if self._s.awaited and early_commit.announce(self._s):
            self.is_idle = False
        return taken

    patch.setattr(early_commit, "is_synced", lambda *_: True)
    patch.setattr(Replica, "ready", careless)


@scenario
def the_followers_disk_loses_a_write(group: Group) -> None:
    leader = group.elect()
    follower = group.others(leader)[0]
    follower.disk.is_full = True
    write_through(group, follower, leader)
    lose_a_write(group, follower, leader)


@planted(the_followers_disk_loses_a_write, finds=LACKS_AN_ENTRY)
def commits_early_before_its_sync(patch: Patch) -> None:
    """A follower counts its copy of an entry while that is only in memory."""

    def commit(s: State) -> bool:
        if is_current := s.log.term_at(s.leader_synced) == s.term:
            follow_commit(s, s.leader_synced)
        return is_current

    patch.setattr(early_commit, "commit", commit)


@scenario
def a_learner_stays_with_a_deposed_leader(group: Group) -> None:
    leader = group.elect()
    learner = add_member(group, leader, voter=False)
    leader.tick_ms = learner.tick_ms = 5000  # they do not notice that the voters have gone
    group.wait(100)
    write_through(group, learner, leader)
    group.write_at(group.elect(), ONCE)
    group.wait(100)
    group.read_at(learner, ONCE)
    group.wait(100)
    leader.tick_ms = learner.tick_ms = 50


@planted(a_learner_stays_with_a_deposed_leader, finds=LACKS_AN_ENTRY)
def lets_a_learner_commit_early(patch: Patch) -> None:
    """A leader counts itself and any other member as two voters."""
    patch.setattr(early_commit, "is_majority_with", lambda s, id: s.configuration.quorum <= 2)


@planted(a_learner_stays_with_a_deposed_leader, finds=NOT_LINEARIZABLE)
def takes_any_request_as_proof(patch: Patch) -> None:
    """A leader answers a member's read at once, although the two are not a majority."""
    patch.setattr(reads, "is_proved_by_request", lambda s, read: read.reader is not None)


@scenario
def three_voters_become_five(group: Group) -> None:
    leader = group.elect()
    follower = group.others(leader)[0]
    write_through(group, follower, *group.others(follower))
    for _ in range(2):
        add_member(group, leader, voter=True)
    write_through(group, follower, leader)
    group.elect()


@planted(three_voters_become_five, finds=LACKS_AN_ENTRY)
def commits_early_by_an_old_membership(patch: Patch) -> None:
    """A leader decides once in its term whether it is a majority with a follower."""
    decide, decided = early_commit.is_majority_with, {}
    patch.setattr(
        early_commit,
        "is_majority_with",
        lambda s, id: decided.setdefault((s.term, id), decide(s, id)),
    )


@scenario
def a_follower_has_only_an_earlier_terms_entry(group: Group) -> None:
    """Figure 3.7 of the dissertation, with the follower in the place of the leader."""
    first = group.elect()
    group.cut_off(first)
    group.write(first)
    old_entry = first.replica.last_index
    group.isolates_new_leaders = True
    second = group.elect()
    group.isolates_new_leaders = False
    (follower,) = (host for host in group.others(first) if host is not second)
    group.holds = lambda message: (
        type(message) is AppendEntries
        and follower.replica.entry(old_entry) is not None
        and message.prev_index >= old_entry
    )
    group.cut_off(second)
    group.elect()
    group.wait(200)
    if follower.replica.leader == first.id:
        write_through(group, follower, first)
    group.held.clear()
    group.cut_off(first)
    group.release()
    group.elect()


@planted(a_follower_has_only_an_earlier_terms_entry, finds=LACKS_AN_ENTRY)
def commits_an_earlier_terms_entry_early(patch: Patch) -> None:
    """A follower counts the copies of an entry that is not from the current term."""

    def commit(s: State) -> bool:
        follow_commit(s, min(s.leader_synced, s.log.stable_index))
        return True

    patch.setattr(early_commit, "commit", commit)


@scenario
def the_next_leader_loses_its_first_entry(group: Group) -> None:
    first = group.elect()
    follower, second = group.others(first)
    group.holds = lambda message: type(message) is AppendEntries
    write_through(group, follower, first)
    group.held.clear()
    group.holds = lambda message: type(message) is VoteRequest and message.from_ == follower.id
    group.cut_off(first)
    group.wait_for(lambda: second.role is Role.LEADER)
    second.disk.is_full = True
    group.wait(100)
    lose_a_write(group, second, follower)


@planted(the_next_leader_loses_its_first_entry, finds=LACKS_AN_ENTRY)
def keeps_an_announcement_in_the_next_term(patch: Patch) -> None:
    """A follower takes what one leader has announced for the state of the next leader's disk."""
    patch.setattr(State, "forget_announcements", lambda s: None)


@scenario
def the_leader_is_read_before_it_commits(group: Group) -> None:
    leader = group.elect()
    follower = group.others(leader)[0]
    group.holds = lambda message: type(message) is AppendReply
    write_through(group, follower, leader)
    group.read_at(leader, ONCE)
    group.wait(40)


def reads_at_the_commit_index(patch: Patch) -> None:
    patch.setattr(reads, "last_visible_index", lambda s: s.log.commit_index)


@planted(the_leader_is_read_before_it_commits, finds=NOT_LINEARIZABLE)
def reads_miss_an_early_commit(patch: Patch) -> None:
    """The read index leaves out the entries that the leader has only announced."""
    reads_at_the_commit_index(patch)


def calls_over_a_slow_network(seed: int, patch: Patch, report: Report) -> None:
    patch.setitem(simulation.WORKLOADS, "calls", CallWorkload)
    faults = attrs.evolve(Faults.none(), network=NetworkFaults(slow=0.4, slow_max_s=0.1))
    history = Simulation(seed, workers=0, workload="calls", faults=faults)
    history.workload.every_s = 0.1
    patch.setattr(history, "_violated", report)
    history.run(8)


@planted(Histories(calls_over_a_slow_network, is_scripted=True), finds="acknowledged writes")
def a_swarm_reads_past_an_early_commit(patch: Patch) -> None:
    """As above, in a whole swarm."""
    reads_at_the_commit_index(patch)


def one_or_two_voters(seed: int, patch: Patch, report: Report) -> None:
    patch.setitem(simulation.WORKLOADS, "reads", ReadWorkload)
    history = Simulation(seed, managers=2, workers=0, workload="reads", faults=Faults.none())
    patch.setattr(history, "_violated", report)
    history.run(60)


@planted(Histories(one_or_two_voters), finds="acknowledged writes")
def a_demoted_leader_reads_its_own_store(patch: Patch) -> None:
    """A leader needs no read index while there is one voter, even if that is another manager."""

    def is_store_current(self: Manager) -> bool:
        return self.leadership is not None and len(self.replica.configuration.voters) == 1

    patch.setattr(Manager, "is_store_current", property(is_store_current))

"""Old disks and interrupted starts never lose an acknowledged write in silence."""

from __future__ import annotations

import pytest

from campaigns.unfair_histories import (
    InterruptedStart,
    OldDisks,
    Replacement,
    Run,
    covering,
    scenarios,
    violations,
)
from pyswarm.model.settings.replicas import ReplicaPolicy

pytestmark = pytest.mark.long


@pytest.mark.parametrize(
    "scenario",
    [
        OldDisks((3, 3, 3), True, "1", "replaced", 2, "down", "none"),
        OldDisks((3, 3, 4), True, "1", "removed", 2, "down", "none"),
        OldDisks((1, 2, 3), True, "1", "removed", 1, "down", "cut off"),
        InterruptedStart((3, 3), "0", "up", "one has the log", "lost disk"),
        InterruptedStart((3, 3), "default", "none", "one votes", "lost disk"),
    ],
    ids=str,
)
def test_the_invariants_hold(scenario) -> None:
    assert violations(scenario, 1) == []


def test_a_replica_that_is_removed_between_its_crashes_sets_nothing_aside() -> None:
    run = Run(1, ReplicaPolicy(3, 1, True, remove_after_s=2.0), has_backup=False)
    leader, *_, host = run.add(1) + run.add(3)
    for _ in range(2):
        run.write([host], "write", 1, 1.0)
        node_id = host.node_id
        run.world.crash(host)
        assert run.wait(lambda: not leader.machine.store.node(node_id), 30)  # noqa: B023
        run.replicas.restart(host)
        assert run.wait(lambda: run.have_begun([host]), 10)
    assert host.set_aside == []


def test_replicas_without_state_name_the_peer_that_has_no_leader() -> None:
    run = Run(1, ReplicaPolicy(3, 3, False), has_backup=False)
    survivor, *wiped = run.add(3)
    run.write([survivor], "write", 1, 0.5)
    for host in wiped:
        run.world.wipe(host)
    run.world.run(6.0)
    for host in wiped:
        reason = run.replicas.process_of(host)._startup.reason.message
        assert reason.endswith(f"have a swarm's state but no leader: {survivor.addr}")


def test_a_waiting_replica_names_the_cut_link_between_two_others() -> None:
    run = Run(1, ReplicaPolicy(3, 3, False), has_backup=False)
    first, middle, last = [run.replicas.add() for _ in range(3)]
    run.world.network.cut(first.name, last.name)
    run.world.run(5.0)
    reason = run.replicas.process_of(middle)._startup.reason.message
    assert f"{first.addr} has reported: waiting for these peers to answer: {last.addr}" in reason


def test_a_disk_from_before_a_recovery_does_not_continue_a_backup_that_began_after_it() -> None:
    run = Run(1, ReplicaPolicy(3, 3, False), has_backup=True)
    world, replicas = run.world, run.replicas
    replicas.backup = None
    hosts = run.add(3)
    copies = [host.disk.copy() for host in hosts]
    for host in hosts[1:]:
        world.crash(host)
    replicas.process_of(hosts[0]).recover(lambda *outcome: None)
    world.run(6.0)
    replicas.backup = run.backup
    run.write(hosts[:1], "recovered", 1, 2.0)
    world.stop(hosts[0])
    world.run(2.0)
    assert run.backed_up() == {"recovered-0"}
    for host, copy in zip(hosts, copies, strict=True):
        host.disk.restore(copy)
        replicas.restart(host)
    world.run(8.0)
    assert run.backed_up() == {"recovered-0"}


@pytest.mark.parametrize("way", ["restore", "force_new_cluster", "second attempt"])
def test_old_disks_that_form_a_quorum_do_not_undo_the_replacement_of_their_swarm(way) -> None:
    assert violations(Replacement(way, 2, "cut off"), 1) == []


def test_the_invariants_hold_for_every_pair_of_circumstances() -> None:
    chosen = enumerate(covering(list(scenarios())))
    assert {one: found for seed, one in chosen if (found := violations(one, seed))} == {}

"""Durations hold, and the swarm keeps the right date, whatever single wall clocks show."""

from __future__ import annotations

import typing

import attrs
import pytest

from pyswarm._core.node.timekeeping import CORRECT_AFTER_S, agreed_step
from pyswarm._core.store.clock_steps import time_fields
from pyswarm.errors import SwarmError
from pyswarm.model import service_spec
from pyswarm.model.objects import KINDS
from pyswarm.model.requests import AcquireLock, CreateService, ReleaseLock, RemoveService
from pyswarm.model.work import WorkRecord
from pyswarm.raft import Configuration, Member
from support.stepped_cluster import EPOCH_S, SteppedCluster

HOUR, YEAR = 3600.0, 365 * 86400.0
JOB = CreateService(service_spec("job", image="job", replicas=0))


def error_of(cluster: SteppedCluster) -> float:
    """Return how far the stamp of a new write is from the true time."""
    leader = cluster.leader().name
    made = cluster.ask(leader, CreateService(service_spec("now", image="now", replicas=0)))
    cluster.ask(leader, RemoveService(made.id))
    return made.created_at - (EPOCH_S + cluster.now)


def restart(cluster: SteppedCluster, *names: str, down_s: float = 0.0) -> None:
    for name in names:
        cluster.crash(name)
    cluster.now += down_s
    for name in names:
        cluster.start(name)
    cluster.settle()


def set_clocks(cluster: SteppedCluster, skew_s: float) -> None:
    for host in cluster.hosts.values():
        host.skew_s = skew_s


def is_applied_once(cluster: SteppedCluster) -> bool:
    leader = cluster.leader()
    error_of(cluster)  # a turn, in which old records would expire
    try:
        cluster.ask(leader.name, JOB, "the call")
    except SwarmError:
        pass
    return leader.store.by_name("service", "job") is None


def with_answered_call(managers: int) -> SteppedCluster:
    cluster = SteppedCluster.formed(managers)
    cluster.ask("m1", RemoveService(cluster.ask("m1", JOB, "the call").id))
    cluster.wait(1.5)
    return cluster


@pytest.mark.parametrize("skew_s", [-YEAR, -3 * HOUR, 3 * HOUR, YEAR])
def test_a_new_leader_continues_the_time_whatever_its_clock_shows(skew_s: float) -> None:
    cluster = with_answered_call(3)
    cluster["m2"].skew_s = skew_s
    cluster["m1"].node.manager.replica.transfer_leadership(2)
    assert cluster.new_leader(besides="m1").name == "m2"
    cluster.wait(CORRECT_AFTER_S + 3)
    assert error_of(cluster) == pytest.approx(0, abs=1)
    assert is_applied_once(cluster)
    problems = {
        one.name: one.node.manager.checks.problems(cluster.now) for one in cluster.managers()
    }
    assert [name for name, found in problems.items() if found] == ["m2"]
    assert ("ahead of" if skew_s > 0 else "behind") in problems["m2"][0]


@pytest.mark.parametrize("managers", [1, 3])
def test_the_time_catches_up_after_all_managers_were_down(managers: int) -> None:
    cluster = SteppedCluster.formed(managers)
    restart(cluster, *cluster.hosts, down_s=24 * HOUR)
    assert error_of(cluster) == pytest.approx(0, abs=1)


def test_one_wrong_clock_does_not_set_the_time_after_a_full_restart() -> None:
    cluster = SteppedCluster.formed(3)
    for wrong in cluster.hosts.values():
        set_clocks(cluster, 0.0)
        wrong.skew_s = YEAR
        restart(cluster, *cluster.hosts, down_s=HOUR)
        assert error_of(cluster) == pytest.approx(0, abs=1)


def test_clocks_that_jump_during_a_restart_end_neither_a_record_nor_a_lease() -> None:
    cluster = with_answered_call(3)
    lock = cluster.ask("m1", AcquireLock("holder", "billing", 30.0))
    set_clocks(cluster, HOUR)
    restart(cluster, *cluster.hosts)
    cluster.crash(first := cluster.leader().name)
    assert cluster.new_leader(besides=first).store.get("lock", lock.id) is not None
    assert is_applied_once(cluster)
    assert cluster.leader().store.get("lock", lock.id) is not None


@pytest.mark.parametrize("skew_s", [-3 * HOUR, 3 * HOUR])
def test_the_time_follows_the_majority_and_durations_keep_their_length(skew_s: float) -> None:
    cluster = with_answered_call(3)
    made = cluster.ask("m1", CreateService(service_spec("web", image="web", replicas=2)))
    began, token = cluster.now, cluster.ask("m1", AcquireLock("first", "billing", 60.0)).token
    set_clocks(cluster, skew_s)
    cluster.wait(CORRECT_AFTER_S + 3)
    assert error_of(cluster) == pytest.approx(skew_s, abs=1)
    store = cluster["m1"].store
    assert store.stamp - store.service(made.id).created_at == pytest.approx(
        cluster.now - began, abs=1
    )
    assert is_applied_once(cluster)
    cluster.ask("m1", ReleaseLock("first"))
    assert cluster.ask("m1", AcquireLock("second", "billing", 60.0)).token > token
    restart(cluster, "m3")  # it replays the step
    cluster.check()


def test_a_sole_manager_returns_from_a_wrong_year() -> None:
    cluster = SteppedCluster.formed(1)
    made = cluster.ask("m1", JOB)
    cluster.now += HOUR
    set_clocks(cluster, YEAR)
    restart(cluster, "m1")
    token = cluster.ask("m1", AcquireLock("first", "one", 5.0)).token
    trust = cluster["m1"].store.as_of
    set_clocks(cluster, 0.0)
    restart(cluster, "m1")
    assert error_of(cluster) == pytest.approx(0, abs=1)
    assert cluster["m1"].store.service(made.id).created_at == made.created_at
    assert cluster.ask("m1", AcquireLock("second", "other", 5.0)).token > token
    assert cluster["m1"].store.as_of > trust


def test_tokens_grow_across_a_recovery_from_a_lagging_survivor_with_a_slow_clock() -> None:
    cluster = SteppedCluster.formed(3)
    cluster.crash("m3")
    cluster.wait(10)
    token = cluster.ask("m1", AcquireLock("first", "billing", 5.0)).token
    trust = cluster["m1"].store.as_of
    cluster.crash("m1")
    cluster.crash("m2")
    cluster["m3"].skew_s = -3 * HOUR
    cluster.force_new_cluster("m3", epoch=7)
    cluster.wait_until(lambda: cluster["m3"].leads)
    assert cluster.ask("m3", AcquireLock("second", "billing", 5.0)).token > token
    assert cluster["m3"].store.as_of > trust


def test_tokens_grow_if_a_correction_of_the_time_is_lost() -> None:
    """A restore has a margin of an hour and a recovery of a day, which a correction can exceed."""
    cluster = SteppedCluster.formed(3)
    cluster.crash("m3")
    set_clocks(cluster, YEAR)
    cluster.wait(CORRECT_AFTER_S + 3)
    assert error_of(cluster) == pytest.approx(YEAR, abs=1)
    token = cluster.ask("m1", AcquireLock("first", "billing", 5.0)).token
    cluster.crash("m1")
    cluster.crash("m2")
    set_clocks(cluster, 0.0)
    cluster.force_new_cluster("m3", epoch=7)
    cluster.wait_until(lambda: cluster["m3"].leads)
    assert cluster.ask("m3", AcquireLock("second", "billing", 5.0)).token > token


def test_a_recovery_grants_tokens_above_the_wall_clock_after_a_correction() -> None:
    """A backup from before the correction may have been restored first, with such tokens."""
    cluster = SteppedCluster.formed(1)
    set_clocks(cluster, YEAR)
    cluster.wait(CORRECT_AFTER_S + 3)
    cluster.crash("m1")
    cluster.force_new_cluster("m1", epoch=7)
    cluster.wait_until(lambda: cluster["m1"].leads)
    token = cluster.ask("m1", AcquireLock("first", "billing", 5.0)).token
    assert token > (cluster.wall(cluster["m1"]) + 23 * HOUR) * 1e6


def test_a_sole_manager_that_has_lost_its_date_keeps_the_stored_times() -> None:
    cluster = SteppedCluster.formed(1)
    made = cluster.ask("m1", JOB)
    set_clocks(cluster, -EPOCH_S)
    restart(cluster, "m1")
    cluster.wait(CORRECT_AFTER_S + 3)
    assert cluster["m1"].store.service(made.id).created_at == made.created_at
    assert cluster["m1"].node.manager.checks.problems(cluster.now)


def test_rolling_restarts_do_not_prolong_the_lease_of_a_dead_holder() -> None:
    cluster = SteppedCluster.formed(3)
    lock = cluster.ask("m1", AcquireLock("dead", "billing", 20.0))
    granted_at = cluster.now
    while cluster.leader().store.get("lock", lock.id) is not None:
        assert cluster.now < granted_at + 25
        name = min(cluster.hosts.values(), key=lambda host: host.incarnation).name
        restart(cluster, name)
    assert cluster.now >= granted_at + 20


@pytest.mark.parametrize(
    ("aheads", "step"),
    [
        ({1: 900}, None),
        ({1: 900, 2: 0}, 0),
        ({1: -900, 2: 900}, 0),
        ({1: 900, 2: 60}, 60),
        ({1: -900, 2: -60}, -60),
        ({1: YEAR, 2: 60, 3: 0}, 60),
        ({1: 0, 2: 0, 4: 900, 5: 900}, 0),
    ],
)
def test_only_a_majority_of_the_voters_moves_the_time(aheads, step) -> None:
    members = tuple(Member(id, id <= 3) for id in range(1, 6))
    assert agreed_step(aheads, Configuration(members, 6)) == step


def test_every_stored_time_moves_with_a_step_of_the_clock() -> None:
    """A new field for a cluster time must be named so that ``clock_steps`` finds it."""
    other_floats = {"ttl", "scheduled_until", "certificates_until"}
    other_floats |= {"clock_steps", "clock_rewound", "token_floor", "deadline", "edit_stamp"}
    other_parts = {"spec", "previous_spec", "revoked", "demoted"}  # durations, certificates' times
    classes, missed = [(cls, True) for cls in (*KINDS.values(), WorkRecord)], []
    for cls, is_reached in classes:
        hints = typing.get_type_hints(cls)
        for name in attrs.fields_dict(cls).keys() - other_floats - other_parts:
            hint, moves = hints[name], is_reached and name in time_fields(cls)
            missed += [f"{cls.__name__}.{name}"] if hint is float and not moves else []
            classes += [(part, moves) for part in (hint, *typing.get_args(hint)) if attrs.has(part)]
    assert not missed

"""Which messages a member may send before and after a sync, including on disk failures."""

from __future__ import annotations

import pytest

from pyswarm._base.env import Rng
from pyswarm.raft import (
    Configuration,
    HardState,
    Member,
    Pipeline,
    RaftConfig,
    Ready,
    Replica,
    Role as RaftRole,
    Snapshot,
)
from pyswarm.raft.pipeline import RETRY_SECONDS
from support.lone_replica import THREE, append, entries, follower


def pipeline() -> Pipeline:
    alone = Configuration((Member(1),), next_member_id=2, epoch=7)
    replica = Replica(RaftConfig(id=1), Rng(1), bootstrap=alone)
    replica.campaign()
    while ready := replica.ready():
        replica.advance(ready)
    assert replica.role is RaftRole.LEADER
    return Pipeline(replica)


def write(number: int) -> Ready:
    return Ready(number, HardState(number))


def numbers(readies: list[Ready]) -> list[int]:
    return [ready.number for ready in readies]


def test_acknowledgements_wait_for_all_earlier_writes() -> None:
    line = pipeline()
    assert not line.take(Ready(1))
    assert numbers(line.safe()) == [1], "nothing is before it"
    assert line.take(write(2)) and not line.take(Ready(3)) and line.take(write(4))
    assert line.safe() == []
    assert numbers(line.safe(2)) == [2, 3]
    assert numbers(line.safe(4)) == [4]


def test_member_with_a_full_disk_acknowledges_nothing_and_steps_down() -> None:
    line = pipeline()
    replica = line._replica
    assert line.take(write(1)) and line.take(write(2))
    line.refused(10.0)
    line.refused(10.5)
    assert replica.role is RaftRole.FOLLOWER and not replica.may_campaign
    assert not line.take(write(3)) and not line.take(Ready(4))
    assert line.safe() == [] and line.due(10.0) == []
    assert numbers(line.due(10.0 + RETRY_SECONDS)) == [1, 2, 3]
    assert line.due(99.0) == [], "it is on its way"
    assert not line.take(write(5))
    assert numbers(line.recovered()) == [5], "the others are on their way"
    assert replica.may_campaign and line.take(write(6))
    assert numbers(line.safe(6)) == [1, 2, 3, 4, 5, 6]


def test_permanently_failed_disk_gets_no_more_writes() -> None:
    line = pipeline()
    line.take(write(1))
    line.refused(0.0, is_final=True)
    assert line.retry_at is None and line.due(99.0) == [] and not line.take(write(2))


def test_a_ready_without_any_write_bypasses_the_disk() -> None:
    pipeline, ready = Pipeline(follower()), Ready(1)
    assert pipeline.is_clear(ready)
    assert not pipeline.take(ready)
    assert pipeline.safe() == [ready]


@pytest.mark.parametrize(
    "write",
    [{"hard_state": HardState(1)}, {"entries": entries("1")}, {"snapshot": Snapshot(1, 1, THREE)}],
)
def test_a_ready_with_any_write_waits_for_the_disk(write) -> None:
    pipeline, ready = Pipeline(follower()), Ready(1, **write)
    assert not pipeline.is_clear(ready)
    assert pipeline.take(ready)
    assert pipeline.safe() == []


def test_a_sync_releases_only_the_acknowledgements_that_it_covers() -> None:
    pipeline, readies = Pipeline(member := follower("5")), []
    for index in (1, 2):
        member.step(append(index, 5, "5"))
        readies.append(member.ready())
        pipeline.take(readies[-1])
    assert pipeline.safe(readies[0].number) == readies[:1]

"""The order in which reconcilers take the work that does not fit into one turn."""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import given, settings, strategies as st

from pyswarm._base.machine import Reason
from pyswarm._core.orchestrator.backlog import Backlog
from pyswarm.model import Global, JobStatus, Replicated, ReplicatedJob, Service
from pyswarm.model.settings.policies import PRIORITY
from support.reconciler_harness import ReconcilerHarness, make_spec

STEPS = st.one_of(
    st.tuples(st.just("add"), st.lists(st.integers(0, 300), max_size=60)),
    st.tuples(st.just("discard"), st.lists(st.integers(0, 300), max_size=60)),
    st.tuples(st.just("pop"), st.lists(st.just(0), max_size=20)),
    st.tuples(st.just("first"), st.just([0])),
)


@pytest.mark.long
@settings(max_examples=100, deadline=None)
@given(st.lists(STEPS, max_size=40))
def test_backlog_behaves_like_a_sorted_set(steps: list[tuple[str, list[int]]]) -> None:
    backlog: Backlog[int] = Backlog()
    model: set[int] = set()
    for what, keys in steps:
        if what == "add":
            backlog.update(keys)
            model.update(keys)
        for key in keys:
            if what == "discard":
                backlog.discard(key)
                model.discard(key)
            elif what == "pop":
                assert backlog.pop() == (min(model) if model else None)
                model.discard(min(model, default=-1))
            elif what == "first":
                assert backlog.first() == (min(model) if model else None)
        assert list(backlog) == sorted(model)
        assert len(backlog) == len(model)
        assert (7 in backlog) is (7 in model)


class Compared(int):
    """A number that counts how often it is compared."""

    count = 0

    def __lt__(self, other: int) -> bool:
        Compared.count += 1
        return int(self) < int(other)


def test_popping_a_few_items_does_not_sort_the_rest() -> None:
    backlog: Backlog[int] = Backlog()
    backlog.update(Compared(number * 7919 % 10_007) for number in range(10_000))
    backlog.first()
    Compared.count = 0
    for turn in range(100):
        backlog.pop()
        backlog.add(Compared(20_000 + turn))
    assert Compared.count < 100 * 3 * 14, "some 14 levels, a few comparisons each"


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("mode", [Replicated(30), ReplicatedJob(30, 30), Global()])
def test_services_create_tasks_by_priority_and_name_when_turns_are_full(mode, seed):
    world = ReconcilerHarness(nodes=30, changes_max=40, twins=seed == 0, ingress=False)
    names = ["urgent", "a", "b", "c"]

    def create_all(tx):
        for name, id in zip(names, Random(seed).sample("wxyz", 4), strict=True):
            labels = {PRIORITY: "1"} if name == "urgent" else {}
            job = JobStatus() if isinstance(mode, ReplicatedJob) else None
            spec = make_spec(name, mode=mode, labels=labels)
            tx.create(Service(id, spec, spec_version=1, job_status=job), Reason("test"))

    world.turn(create_all)
    for _ in range(20):
        world.now += 0.001
        world.turn()
    created = [(task.created_at, task.service_name) for task in world.tasks()]
    newest = [max(at for at, one in created if one == name) for name in names]
    assert len(created) == 120 and newest == sorted(newest) and newest[0] < newest[-1]

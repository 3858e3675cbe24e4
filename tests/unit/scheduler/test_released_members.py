"""A scheduler still has the members that it once inherited, and its parts call their overrides."""

import copy
import pickle
from unittest.mock import patch

import pytest

from pyswarm.model import TaskState, service_spec
from pyswarm.scheduler import Policy, Scheduler, pending_task, ready_node
from pyswarm.scheduler.released import ReleasedMembers


def submit(scheduler, name, **options):
    spec = service_spec(name, image="work", reserve_cpu=1, **options)
    scheduler.upsert_task(pending_task(spec, 1))
    return [decision.new for decision in scheduler.schedule(1)]


def with_node(scheduler):
    scheduler.upsert_node(ready_node("a", cpus=1))
    return scheduler


def evicted(tasks):
    return [task.service_name for task in tasks if task.desired_state is TaskState.SHUTDOWN]


def test_the_parts_call_the_methods_that_a_subclass_overrides():
    class Protective(Scheduler):
        def can_evict(self, task):
            return task.service_name != "db" and super().can_evict(task)

        def upsert_task(self, task):
            reported.append(task)
            super().upsert_task(task)

    for name, victims in [("db", []), ("web", ["web"])]:
        scheduler, reported = with_node(Protective()), []
        submit(scheduler, name)
        assert evicted(submit(scheduler, "urgent", priority=5)) == victims == evicted(reported)


@pytest.mark.parametrize("is_on_class", [True, False])
def test_the_parts_call_a_patched_method(is_on_class):
    scheduler = plain = with_node(Scheduler())
    submit(plain, "web")
    with patch.object(Scheduler if is_on_class else plain, "can_evict", return_value=False):
        if is_on_class:
            submit(scheduler := with_node(Scheduler()), "web")
        assert evicted(submit(scheduler, "urgent", priority=5)) == []
    assert evicted(submit(plain, "more-urgent", priority=9)) == ["web"]


def test_a_released_attribute_is_the_one_that_the_parts_use():
    scheduler = with_node(Scheduler())
    (placed,) = submit(scheduler, "web")
    assert scheduler.tasks == {placed.id: placed}
    scheduler.policies = {placed.service_id: Policy(priority=9)}
    assert evicted(submit(copy.deepcopy(scheduler), "urgent", priority=5)) == []
    scheduler.policies, scheduler.may_evict = {}, False
    assert evicted(submit(scheduler, "urgent", priority=5)) == []


ATTRIBUTES = [name for name, one in vars(ReleasedMembers).items() if isinstance(one, property)]


def test_a_subclass_can_set_any_released_attribute_before_the_constructor():
    class Early(Scheduler):
        def __init__(self):
            for name in ATTRIBUTES:
                setattr(self, name, name)
            assert [getattr(self, name) for name in ATTRIBUTES] == ATTRIBUTES
            self.can_evict = lambda task: False
            super().__init__(strategy="binpack")

    scheduler = with_node(Early())
    assert scheduler.strategy.name == "binpack" and submit(scheduler, "web")[0].node_id == "a"
    assert evicted(submit(scheduler, "urgent", priority=5)) == []


def test_a_property_that_overrides_may_evict_counts():
    class Freezable(Scheduler):
        is_frozen = True

        @property
        def may_evict(self):
            return self._is_allowed and not self.is_frozen

        @may_evict.setter
        def may_evict(self, value):
            self._is_allowed = value

    submit(scheduler := with_node(Freezable()), "web")
    assert evicted(submit(scheduler, "urgent", priority=5)) == []
    scheduler.is_frozen = False
    assert evicted(submit(scheduler, "more-urgent", priority=9)) == ["web"]


def test_a_scheduler_can_be_pickled_within_one_release():
    submit(scheduler := with_node(Scheduler()), "web")
    assert evicted(submit(pickle.loads(pickle.dumps(scheduler)), "urgent", priority=5)) == ["web"]


def test_a_subclass_can_have_its_own_schedule_helper():
    class Wrapping(Scheduler):
        def schedule(self, now):
            return self._schedule(now)

        def _schedule(self, now):
            return super().schedule(now)

    assert submit(with_node(Wrapping()), "web")[0].node_id == "a"


def test_may_evict_can_be_set_and_loaded_if_a_subclass_declares_it():
    class Declaring(Scheduler):
        may_evict = True

    submit(scheduler := with_node(Declaring()), "web")
    scheduler.may_evict = False
    for one in (Declaring.load(scheduler.dump()), scheduler):
        assert evicted(submit(one, "urgent", priority=5)) == []


def test_the_reason_of_a_group_names_a_filter_that_also_rejects_the_full_nodes():
    def never(node, group):
        return False

    scheduler = Scheduler(filters=[never])
    scheduler.upsert_node(ready_node("a", cpus=0.5))
    (task,) = submit(scheduler, "web")
    (pending,) = scheduler._agenda.pending.values()
    (group,) = pending.groups.values()
    assert scheduler.reason(group, pending.verdicts) == task.err and "never" in task.err

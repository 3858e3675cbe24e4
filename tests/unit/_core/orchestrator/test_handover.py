"""The state machine of a slot's handover."""

import pytest

from pyswarm._core.orchestrator.slot import (
    TRANSITIONS,
    Handover,
    HandoverEvent,
    Slot,
    advance_handover,
    begin_handover,
)
from pyswarm._core.store import Store
from pyswarm.model import Task, TaskState, replace, service_spec
from pyswarm.testing.placement import node
from support.reconciler_harness import WHY

SPEC = service_spec("web", image="app").task
OLD = Task("old", "web", SPEC, slot=1, node_id="a", state=TaskState.RUNNING)


def slot_in(state):
    """Return a slot in this state, and its newest task."""
    starts = state in (Handover.START_FIRST, Handover.TAKE_ROOM)
    desired = TaskState.RUNNING if starts else TaskState.READY
    new = Task("new", "web", SPEC, slot=1, created_at=1.0, desired_state=desired)
    new = begin_handover(new, OLD, state)
    return Slot([stopped(OLD) if state is Handover.NONE else OLD, new]), new


def stopped(task):
    return replace(task, desired_state=TaskState.SHUTDOWN)


@pytest.mark.parametrize("state", Handover)
def test_every_event_leads_to_the_state_in_the_table_or_changes_nothing(state):
    tx = Store().begin(1, 5.0)
    tx.create(node("a"), WHY)
    slot, new = slot_in(state)
    assert slot.handover is state
    for event in HandoverEvent:
        changed = advance_handover(tx, slot, new, event)
        if (expected := TRANSITIONS[event].get(state)) is None:
            assert changed is new
            continue
        old = stopped(OLD) if expected is Handover.NONE else OLD
        assert Slot([old, changed]).handover is expected
        # A node must not go on pulling for a handover that no longer waits for the image.
        assert bool(changed.pull_node) == (expected is Handover.PULL_FIRST)

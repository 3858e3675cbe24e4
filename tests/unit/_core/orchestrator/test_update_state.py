"""The state machine of an update."""

import pytest

from pyswarm._core.orchestrator.update_state import (
    TRANSITIONS,
    Event,
    Phase,
    advance,
    awaits_approval,
    phase_of,
)
from pyswarm.model import Service, replace, service_spec

NEW = Service("id", service_spec("web", image="app", pause_after=1))


def after(service, *events):
    """Apply events in one instant, with the conditions that a deferred update has."""
    for event in events:
        service = advance(service, event, 1.0)
        if event is Event.DEFER:
            service = replace(service, ordered_after=(("other", "started", 1),))
    return service


def test_every_transition_stores_its_phase_and_every_phase_is_reached():
    reached = [NEW]
    for service in reached:
        for event in Event:
            if (expected := TRANSITIONS[event].get(phase_of(service))) is None:
                continue
            changed = after(service, event)
            assert phase_of(changed) is expected
            if expected not in map(phase_of, reached):
                reached.append(changed)
    assert len(reached) == len(Phase)


@pytest.mark.parametrize(
    ("events", "is_awaited"),
    [
        ("BEGIN HOLD RESUME", False),
        ("BEGIN HOLD RESUME FAIL REPEAT", False),
        ("BEGIN HOLD RESUME RESET BEGIN", True),
        ("BEGIN HOLD WIDEN", True),
        ("BEGIN FAIL RESUME", True),
        ("DEFER RESUME", True),
    ],
)
def test_only_resuming_a_held_update_approves_it(events, is_awaited):
    assert awaits_approval(after(NEW, *(Event[name] for name in events.split()))) is is_awaited

"""The state machine of a service's update. Only this module writes ``update_status``.

The stored status has Docker's six states, in which "paused" has three meanings. :class:`Phase`
names them, and ``TRANSITIONS`` says where each :class:`Event` leads. Handlers and reconcilers
decide when an event happens, and call :func:`advance`.

Approval is independent of the phase. An update with ``pause-after`` awaits it from its beginning,
gets it when it is resumed from HELD, and keeps it until the service gets another template.
"""

import math
from enum import Enum, auto

import attrs

from pyswarm.model.objects import Service, UpdateStatus
from pyswarm.model.replace import replace
from pyswarm.model.rules.deferred_updates import (
    is_approved,
    is_paused_for_approval,
    is_update_deferred,
)
from pyswarm.model.settings.label_settings import pause_after
from pyswarm.model.states import UpdateState


class Phase(Enum):
    """The state of an update."""

    IDLE = auto()  # no task was replaced since the last change
    DEFERRED = auto()  # it waits for its turn in an ordered deployment
    UPDATING = auto()
    HELD = auto()  # its first slots are done, and it waits for approval
    FAILED = auto()
    COMPLETED = auto()
    ROLLING_BACK = auto()
    ROLLBACK_FAILED = auto()
    ROLLED_BACK = auto()


class Event(Enum):
    """What can happen to an update."""

    RESET = auto()  # a new spec was written
    DEFER = auto()
    BEGIN = auto()
    HOLD = auto()
    WIDEN = auto()  # `pause-after` was raised
    RESUME = auto()
    FAIL = auto()
    COMPLETE = auto()
    ROLL_BACK = auto()
    REPEAT = auto()  # it starts over with the slots that are still outdated


TRANSITIONS: dict[Event, dict[Phase, Phase]] = {
    Event.RESET: dict.fromkeys(Phase, Phase.IDLE),
    Event.DEFER: {Phase.IDLE: Phase.DEFERRED, Phase.UPDATING: Phase.DEFERRED},
    Event.BEGIN: {Phase.IDLE: Phase.UPDATING, Phase.DEFERRED: Phase.UPDATING},
    Event.HOLD: {Phase.UPDATING: Phase.HELD},
    Event.WIDEN: {Phase.HELD: Phase.UPDATING},
    Event.RESUME: {
        Phase.DEFERRED: Phase.UPDATING,
        Phase.HELD: Phase.UPDATING,
        Phase.FAILED: Phase.UPDATING,
        Phase.ROLLBACK_FAILED: Phase.ROLLING_BACK,
    },
    Event.FAIL: {Phase.UPDATING: Phase.FAILED, Phase.ROLLING_BACK: Phase.ROLLBACK_FAILED},
    Event.COMPLETE: {Phase.UPDATING: Phase.COMPLETED, Phase.ROLLING_BACK: Phase.ROLLED_BACK},
    Event.ROLL_BACK: dict.fromkeys(Phase, Phase.ROLLING_BACK),
    Event.REPEAT: {
        Phase.FAILED: Phase.UPDATING,
        Phase.COMPLETED: Phase.UPDATING,
        Phase.ROLLED_BACK: Phase.ROLLING_BACK,
    },
}

# The stored state of each phase, and its default message.
_STORED = {
    Phase.DEFERRED: (UpdateState.PAUSED, ""),
    Phase.UPDATING: (UpdateState.UPDATING, "update in progress"),
    Phase.HELD: (UpdateState.PAUSED, ""),
    Phase.FAILED: (UpdateState.PAUSED, ""),
    Phase.COMPLETED: (UpdateState.COMPLETED, "update completed"),
    Phase.ROLLING_BACK: (UpdateState.ROLLBACK_STARTED, "rollback in progress"),
    Phase.ROLLBACK_FAILED: (UpdateState.ROLLBACK_PAUSED, ""),
    Phase.ROLLED_BACK: (UpdateState.ROLLBACK_COMPLETED, "rollback completed"),
}
_PHASES = {state: phase for phase, (state, _) in _STORED.items()}


def phase_of(service: Service) -> Phase:
    """Return the phase of the service's latest update."""
    if (status := service.update_status) is None:
        return Phase.IDLE
    if status.state is not UpdateState.PAUSED:
        return _PHASES[status.state]
    if is_update_deferred(service):
        return Phase.DEFERRED
    return Phase.HELD if is_paused_for_approval(status) else Phase.FAILED


def allows(service: Service, event: Event) -> bool:
    """Return whether the event can happen in the service's phase."""
    return phase_of(service) in TRANSITIONS[event]


def advance(service: Service, event: Event, now: float, message: str = "") -> Service:
    """Return the service after an event that its phase :func:`allows`."""
    before = phase_of(service)
    if (after := TRANSITIONS[event][before]) is Phase.IDLE:
        return replace(service, update_status=None)
    state, default_message = _STORED[after]
    fresh = UpdateStatus(state, message or default_message, started_at=now)
    if before is Phase.DEFERRED:
        return replace(service, update_status=fresh, ordered_after=())
    status = attrs.evolve(service.update_status or fresh, state=state, message=fresh.message)
    match event:
        case Event.ROLL_BACK:
            status = fresh
        case Event.DEFER:
            status = attrs.evolve(fresh, held_at=now)
        case Event.REPEAT:
            status = attrs.evolve(fresh, held_at=status.held_at, resumed_at=status.resumed_at)
        case Event.HOLD:
            status = attrs.evolve(status, held_at=now)
        case Event.WIDEN:
            status = attrs.evolve(status, held_at=0.0, resumed_at=now)
        case Event.RESUME:  # an approval must count even if the clock has not moved
            after_hold = math.nextafter(status.held_at, math.inf)
            status = attrs.evolve(status, resumed_at=max(now, after_hold))
        case Event.COMPLETE:
            status = attrs.evolve(status, completed_at=now, slots_done=status.slots_total)
    return replace(service, update_status=status)


def with_progress(service: Service, **counts: int | tuple[str, ...]) -> Service:
    """Return the service with new values for ``slots_total``, ``slots_done`` or ``failed``."""
    assert service.update_status is not None
    return replace(service, update_status=replace(service.update_status, **counts))


def awaits_approval(service: Service) -> bool:
    """Return whether an update of the service waits for approval, now or after its first slots.
    A deferred update is approved by its dependencies."""
    return is_update_deferred(service) or (
        phase_of(service) in (Phase.UPDATING, Phase.HELD, Phase.FAILED)
        and not is_approved(service.update_status)
        and pause_after(service.spec) > 0
    )

"""Takes back preemptions that later turns of the same call have made needless.

A task chooses its victims at its turn. A slot behind it in the queue may then free the room that it
has kept, because its next task goes to another node. Nobody has seen the call's decisions yet, so a
victim that now fits beside the waiting tasks keeps running. That does not apply if it belongs to a
gang, if a sibling was placed meanwhile, or if any rule reads the tasks on a node.
"""

from pyswarm.model.objects import Task
from pyswarm.scheduler.base.steps import Steps
from pyswarm.scheduler.matching.node import queued_on, without
from pyswarm.scheduler.matching.reservation import Holder, is_queued
from pyswarm.scheduler.placing.answers import search_work
from pyswarm.scheduler.placing.placement import Decision
from pyswarm.scheduler.placing.rewrites import Rewrites
from pyswarm.scheduler.tracking.reservations import reservation_for
from pyswarm.scheduler.tracking.state import ClusterState


def spare_needless_victims(
    state: ClusterState, rewrites: Rewrites, decisions: list[Decision]
) -> Steps[None]:
    """Remove the preemptions whose room no task needs any more from ``decisions``."""
    if state.fit.filters_read_tasks or state.shapes.on_neighbours:
        return  # a task may have been placed only because a victim is leaving
    # A sibling may have taken the victim's place under a limit of replicas.
    placed_services = {one.new.service_id: None for one in decisions if one.placed}
    spared: dict[str, None] = {}
    for victim in reversed(rewrites.preempted):  # each search took the cheapest victims left
        is_gang = state.settings.policy(victim.service_id).is_gang
        if is_gang or victim.service_id in placed_services:
            continue
        yield search_work(state.by_id[victim.node_id])
        if _is_needless(state, victim):
            state.upsert_task(victim)
            state.backoff.forget(victim)
            _hold_back_updates(state, rewrites, victim, decisions)
            spared[victim.id] = None
    if spared:
        decisions[:] = [one for one in decisions if one.new.id not in spared]
        state.agenda.retry_all()  # other tasks have counted on the victims' room and budgets


def _hold_back_updates(
    state: ClusterState, rewrites: Rewrites, victim: Task, decisions: list[Decision]
) -> None:
    """Cancel the reservations of updates that may have counted on a spared victim's room. The next
    call would be too late, because a reservation tells an update to stop its old task."""
    policy_of = state.settings.policy
    updated = {
        one.service_id: None
        for one in queued_on(state.by_id[victim.node_id])
        if policy_of(one.service_id).priority <= policy_of(victim.service_id).priority
        and state.running_predecessor(one.owner)
    }
    for service_id in updated:  # a gang reserves for all its tasks or none
        for reservation in list(state.reservations.queued.get(service_id, {}).values()):
            rewrites.rewrite(reservation.owner, decisions, reserved_on="")


def _is_needless(state: ClusterState, victim: Task) -> bool:
    """Return whether all tasks that may preempt a victim, and wait for its node, fit beside it."""
    info, policy_of = state.by_id[victim.node_id], state.settings.policy

    def is_gone(one: Holder) -> bool:
        return is_queued(one) or (one.id != victim.id and state.reservations.is_leaving(one))

    trial = without(info, is_gone)
    for reservation in queued_on(info):
        if policy_of(reservation.service_id).priority > policy_of(victim.service_id).priority:
            if not state.fit.has_room(trial, state.group_of(reservation.owner)):
                return False
            trial._put(reservation_for(reservation.owner, trial))
    return True

"""Rebalancing: any manager computes which tasks should move, and a request starts the moves.

The request only marks the tasks; ``orchestrator.moves`` moves them. Tasks that have changed since
the computation are skipped.
"""

from collections.abc import Iterator, Sequence

from pyswarm._base.machine import Reason
from pyswarm._base.steps import Steps, compute, select
from pyswarm._core.node.base.context import Context
from pyswarm._core.node.handlers.lookup import find
from pyswarm._core.orchestrator.approval import approved_service
from pyswarm._core.orchestrator.moves import is_updating
from pyswarm._core.orchestrator.place import load_scheduler_in_steps
from pyswarm._core.orchestrator.slot import forget_moves
from pyswarm._core.orchestrator.task import Outdated, is_replicated
from pyswarm._core.store import Reader, Transaction
from pyswarm.errors import InvalidArgument
from pyswarm.model import Availability, NodeState, Service, Task, TaskState, replace
from pyswarm.model.requests import MoveTasks
from pyswarm.scheduler.policy import MakeScheduler
from pyswarm.scheduler.rebalance import Move, rebalance_in_steps

MOVES_MAX = 1000  # the maximum number of moves in one request; each is one change in its turn


def plan_moves_in_steps(
    view: Reader,
    services: Sequence[str],
    max_moves: int | None,
    now: float,
    make_scheduler: MakeScheduler,
    blocked: dict[str, str] | None = None,
) -> Steps[tuple[Move, ...]]:
    """Return the moves that would balance these replicated services (by default, all of them).

    Services that are being updated stay as they are. Raises ``NotFound``, ``InvalidArgument``.
    """
    if max_moves is not None and max_moves < 1:
        raise InvalidArgument(f"max_moves must be at least 1, not {max_moves}")
    chosen = yield from compute(view.count("service"), _replicated_services, view, services)
    # Leave out waiting tasks: they would take the resources that the moves free.
    placed = [task for task in view.tasks() if task.state is not TaskState.PENDING]
    yield from load_scheduler_in_steps(scheduler := make_scheduler(), view, placed)
    at_rest = yield from select(lambda service: not is_updating(service), chosen)
    tasks = (task for service in at_rest for task in _with_current_placement(view, service))
    movable = yield from select(lambda task: _can_move(view, task), tasks)
    limit = min(max_moves or MOVES_MAX, MOVES_MAX)
    return (yield from rebalance_in_steps(scheduler, movable, now, limit, blocked))


def skipped_services(view: Reader, services: Sequence[str] = ()) -> tuple[str, ...]:
    """Return the names of the services that rebalancing leaves out for their update."""
    chosen = _replicated_services(view, services)
    return tuple(sorted({service.spec.name: None for service in chosen if is_updating(service)}))


def _replicated_services(view: Reader, names: Sequence[str]) -> list[Service]:
    """Return the named services, or else all replicated services."""
    named = [find(view, "service", name) for name in names]
    for service in named:
        if not is_replicated(service):
            raise InvalidArgument(
                f"service {service.spec.name} is not replicated: its tasks cannot move"
            )
    return named or list(filter(is_replicated, view.services()))


def _with_current_placement(view: Reader, service: Service) -> Iterator[Task]:
    """Yield a service's tasks with the placement that their successors would have. An update of
    only the placement keeps the tasks whose nodes still fit, and they carry the old spec. While
    an update is paused, a rebalance must not carry it out, so only an approved placement counts."""
    approved, status = approved_service(service, view), service.update_status
    may_apply = approved is not service or status is None or not status.state.is_paused
    outdated = Outdated(approved)
    for task in view.tasks_of_service(service.id):
        is_older = task.spec_version != service.spec_version
        if may_apply and is_older and outdated.distance(task) == Outdated.PLACEMENT:
            yield replace(task, spec=approved.spec.task, spec_version=approved.spec_version)
        else:
            yield task


def _can_move(view: Reader, task: Task) -> bool:
    """Return whether the task runs, and no other change is about to replace it."""
    node = view.node(task.node_id)
    siblings = view.tasks_of_slot(task.service_id, task.slot)
    return (
        task.state is TaskState.RUNNING
        and task.desired_state is TaskState.RUNNING
        and not task.move_to
        and node is not None
        and node.spec.availability is not Availability.DRAIN
        and node.state is not NodeState.DOWN
        and sum(other.desired_state <= TaskState.RUNNING for other in siblings) == 1
    )


def move_tasks(tx: Transaction, request: MoveTasks, context: Context) -> None:
    """Mark the tasks that can still move, each with its new node."""
    if len(request.moves) > MOVES_MAX:
        raise InvalidArgument(
            f"{len(request.moves)} moves in one request exceed the limit of {MOVES_MAX}"
        )
    for task_id, node_id in request.moves:
        task, node = tx.task(task_id), tx.node(node_id)
        if task is None or node is None or node_id == task.node_id or not _can_move(tx, task):
            continue
        service = tx.service(task.service_id)
        if service is None or not is_replicated(service):
            continue
        because = Reason("rebalance", (node.hostname,))
        forget_moves(tx, task, because)
        tx.update(replace(task, move_to=node_id), because)

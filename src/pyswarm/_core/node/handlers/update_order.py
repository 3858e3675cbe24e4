"""Detects updates whose order would keep them from ever finishing.

With start-first, a slot's new task runs beside the old task until the new task is running. If both
tasks publish the same fixed port on the host, the new task needs a node that has no old task.
Without such a node the two tasks wait for each other forever, so the user must choose stop-first.
"""

from pyswarm._core.orchestrator.global_ import needs_task_on
from pyswarm._core.orchestrator.task import is_wanted
from pyswarm._core.store import Reader
from pyswarm.errors import FailedPrecondition
from pyswarm.model import (
    Availability,
    FailureAction,
    Global,
    Service,
    ServiceSpec,
    UpdateOrder,
    replace,
)
from pyswarm.model.settings.budgets import rollback_config
from pyswarm.model.settings.host_ports import fixed_host_ports
from pyswarm.model.specs import UpdateConfig


def check_update_order(view: Reader, service: Service, spec: ServiceSpec) -> None:
    """Refuse (``FailedPrecondition``) the update of ``service`` to ``spec`` if it would never
    finish, or if the automatic rollback after its failure would never finish."""
    _check(view, service, spec, spec.update, "update")
    if spec.update is not None and spec.update.failure_action is FailureAction.ROLLBACK:
        _check(view, service, spec, rollback_config(service.spec), "rollback")


def check_rollback_order(view: Reader, service: Service, spec: ServiceSpec) -> None:
    """Refuse a manual rollback to ``spec`` if it would never finish."""
    _check(view, service, spec, rollback_config(spec), "rollback")


def _check(
    view: Reader, service: Service, spec: ServiceSpec, config: UpdateConfig | None, what: str
) -> None:
    if config is None or config.order is not UpdateOrder.START_FIRST:
        return
    if spec.task == service.spec.task and spec.endpoint == service.spec.endpoint:
        return  # no task is replaced
    held = fixed_host_ports(service.spec.endpoint)
    shared = [port for port in fixed_host_ports(spec.endpoint) if port in held]
    if not shared or not _is_stuck(view, replace(service, spec=spec)):
        return
    number, protocol = shared[0]
    raise FailedPrecondition(
        f"{what} order start-first cannot work: port {number}/{protocol} is published on the host, "
        "and every node that can take a new task runs an old one",
        hint='use the order "stop-first"',
    )


def _is_stuck(view: Reader, service: Service) -> bool:
    """Return whether every node that can run a task of the service already runs one of its
    tasks."""
    occupied_nodes = {t.node_id: None for t in view.tasks_of_service(service.id) if is_wanted(t)}
    if not occupied_nodes:
        return False
    if isinstance(service.spec.mode, Global):
        return True
    return not any(
        needs_task_on(service, node)
        and node.spec.availability is Availability.ACTIVE
        and node.id not in occupied_nodes
        for node in view.nodes()
    )

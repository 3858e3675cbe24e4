"""Updates, drains, rebalances, scaling, preemption and clean stops, all on the same services.

A workload for :class:`~pyswarm.sim.simulation.Simulation` (``workload="planned"``). The services
have budgets, limits per zone, spread preferences and priorities, and some are gangs.
:mod:`pyswarm.invariants.planned` has the rules.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any

from pyswarm.invariants.planned import check_planned_work
from pyswarm.invariants.state import Violation
from pyswarm.model import Availability, Replicated, Service, TaskState, service_spec
from pyswarm.model.draining import DRAIN_ORDER, DRAIN_PACE, FORCED, GRACEFUL
from pyswarm.model.policies import policy_of
from pyswarm.model.requests import CreateService, MoveTasks, RemoveService
from pyswarm.node.rebalancing import plan_moves
from pyswarm.sim.workloads.policies import PolicyWorkload
from pyswarm.sim.workloads.services import activations, node_update, service_update
from pyswarm.sim.world import SimulatedHost
from pyswarm.store import Commit, Store

PREFIX = "planned-"
SERVICES_MAX = 3
REPLICAS_MAX = 6
ZONES = ("a", "b", "c")
STOPPED_S = (1.0, 8.0)  # how long a node stays away after a clean stop
DRAINS: tuple[dict[str, str], ...] = (
    {},
    {DRAIN_PACE: GRACEFUL},
    {DRAIN_PACE: GRACEFUL},
    {DRAIN_PACE: FORCED},
    {DRAIN_ORDER: "start-first"},
)


class PlannedChanges(PolicyWorkload):
    """Random planned work that leaves the hosts alone, as a part of a combined history."""

    def _request_makers(self) -> tuple[Callable[[Store], Any], ...]:
        services = (*(self._create, self._update) * 3, self._scale, self._roll_back)
        return (*services, *(self._drain,) * 3, self._activate, self._label, self._rebalance)

    def _check(self, store: Store, commit: Commit) -> Iterable[Violation]:
        return check_planned_work(store, commit)

    def rewind(self, version: int, commits: Sequence[Commit]) -> None:
        """Also check the commits after ``version`` again."""
        super().rewind(version, commits)
        self._checked = min(self._checked, version)

    def mend(self, host: SimulatedHost, store: Store) -> bool:
        """End all drains, and remove the services whose lost tasks are not restarted."""
        removals = (RemoveService(s.id) for s in _own(store) if _has_no_restarts(s))
        return self._send_repairs(host, [*activations(store.nodes()), *removals])

    def _service(self, store: Store) -> Service | None:
        services = _own(store)
        return self._rng.choice(services) if services else None

    def _create(self, store: Store) -> Any:
        if len(_own(store)) >= SERVICES_MAX:
            return self._remove(store) if self._rng.chance(0.2) else None
        rng = self._rng
        self._name_count += 1
        is_gang = rng.chance(0.25)
        spec = service_spec(
            f"{PREFIX}{self._name_count}",
            image="simulated",
            command=("run", "1"),
            replicas=2 + rng.below(REPLICAS_MAX - 1),
            reserve_cpu=rng.choice((0, 0, 1, 2)),
            restart_delay=0.5,
            restart_condition="none" if is_gang and rng.chance(0.5) else "any",
            update_monitor=0.5,
            update_parallelism=rng.choice((1, 1, 2, 3)),
            update_order=rng.choice(("stop-first", "stop-first", "start-first")),
            preferences=["spread=node.labels.zone"] if rng.chance(0.5) else [],
            priority=rng.choice((0, 0, 1)),
            gang=is_gang,
            max_unavailable=rng.choice((None, None, 1, 1, "50%")),
            max_replicas_per={"zone": 1 + rng.below(3)} if rng.chance(0.4) else None,
        )
        return CreateService(spec)

    def _scale(self, store: Store) -> Any:
        service = self._service(store)
        mode = Replicated(1 + self._rng.below(REPLICAS_MAX))
        return None if service is None else service_update(service, mode=mode)

    def _label(self, store: Store) -> Any:
        node = self._rng.choice(list(store.nodes()))
        return node_update(node, labels={**node.spec.labels, "zone": self._rng.choice(ZONES)})

    def _drain(self, store: Store) -> Any:
        node = self._rng.choice(list(store.nodes()))
        zone = node.spec.labels.get("zone") or self._rng.choice(ZONES)
        labels = {"zone": zone, **self._rng.choice(DRAINS)}
        return node_update(node, availability=Availability.DRAIN, labels=labels)

    def _activate(self, store: Store) -> None:
        host = self._rng.choice(list(self._world.managers()))
        self._send_repairs(host, (r for r in activations(store.nodes()) if self._rng.chance(0.8)))

    def _rebalance(self, store: Store) -> Any:
        moves = plan_moves(store, [service.id for service in _own(store)], now=store.stamp)
        return MoveTasks(tuple((move.task_id, move.target_id) for move in moves)) if moves else None

    def unsettled(self, store: Store) -> list[str]:
        """Describe the gangs that are only partly running, and the tasks with a pending move."""
        wanted = [task for task in store.tasks() if task.desired_state <= TaskState.RUNNING]
        reasons = [f"{task.name} is to move" for task in wanted if task.move_to]
        for service in _own(store):
            slots = {t.slot for t in wanted if t.service_id == service.id and t.takes_traffic}
            if 0 < len(slots) < policy_of(service.spec).gang_size:
                reasons.append(f"whole gangs: {service.spec.name} runs only {len(slots)} tasks")
        return reasons


class PlannedWorkload(PlannedChanges):
    """Random planned work, including clean stops of workers."""

    def _request_makers(self) -> tuple[Callable[[Store], Any], ...]:
        return (*super()._request_makers(), self._stop_worker)

    def _stop_worker(self, store: Store) -> None:
        managers = list(self._world.managers())
        if workers := [host for host in self._world.up() if host not in managers]:
            host = self._rng.choice(workers)
            self._world.stop(host)
            self._world.at(self._rng.uniform(*STOPPED_S), partial(self._start_again, host))

    def _start_again(self, host: SimulatedHost, attempts: int = 10) -> None:
        if not host.is_up and host.disk.record is not None:
            self.restart(host)
        elif attempts:  # it may still be stopping
            self._world.at(STOPPED_S[1], partial(self._start_again, host, attempts - 1))


def _own(store: Store) -> list[Service]:
    return [service for service in store.services() if service.spec.name.startswith(PREFIX)]


def _has_no_restarts(service: Service) -> bool:
    policy = service.spec.task.restart
    return policy is not None and str(policy.condition) == "none"

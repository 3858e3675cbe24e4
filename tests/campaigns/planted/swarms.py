"""Histories of a whole swarm: random searches, scripted requests, and scripted platform steps.

All of them run on :class:`simulator.Simulation`, and only its checkers report violations.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any

import attrs

from campaigns.planted.table import Histories, Patch, Report
from pyswarm._core.store import Store
from pyswarm.model import Availability, Service, service_spec
from pyswarm.model.encoding.formats import FORMAT
from pyswarm.model.requests import CreateObject, CreateService, UpdateService
from simulator import Faults, Simulation, simulation
from simulator.campaign import Plan
from simulator.steps import Steps, pause
from simulator.workloads import combined
from simulator.workloads.services import node_update

SETTLE_S = 1.0  # long enough for tasks to stop, and for their successors to start
CONVERGE_MAX_S = 60.0  # enough without random faults; a swarm that is stuck uses all of it


def search(workload: str, *, managers: int = 3, workers: int = 2, seconds: float = 20) -> Histories:
    """Return random histories of a workload, under the usual faults."""
    plan = Plan(managers=managers, workers=workers, seconds=seconds, workload=workload)

    def play(seed: int, patch: Patch, report: Report) -> None:
        history = plan.simulation(seed)
        patch.setattr(history, "_violated", report)
        history.run(seconds)

    return Histories(play, plan=plan)


class Swarm:
    """The user of a simulated swarm, whose nodes have four CPUs each and are numbered from 1."""

    def __init__(self, history: Simulation) -> None:
        self.history = history
        self.world = history.world
        self.workload = history.workload
        self._options: dict[str, dict[str, Any]] = {}

    @property
    def store(self) -> Store:
        return self.world.leader().machine.store

    def service(self, name: str) -> Service:
        return self.store.by_name("service", name)

    def request(self, body: Any) -> Any:
        """Send a request to the leader, let the swarm act on it, and return the answer."""
        outcome: list[Any] = []
        self.world.request(self.world.leader(), body, lambda *answer: outcome.extend(answer))
        self.world.run(SETTLE_S)
        value, error = outcome
        if error is not None:
            raise error
        return value

    def create(self, name: str, **options: Any) -> None:
        """Create a service with the options of ``service_spec``."""
        usual = {"image": "simulated", "restart_delay": 0.1, "update_monitor": 0.5}
        self._options[name] = options if "mode" in options else usual | options
        self.request(CreateService(service_spec(name, **self._options[name])))

    def create_job(self, name: str, seconds: int, **options: Any) -> None:
        command = ("sleep", str(seconds))
        self.create(name, image="simulated", mode="replicated-job", command=command, **options)

    def update(self, name: str, **options: Any) -> None:
        """Change some of the options with which a service was created."""
        self._options[name] |= options
        service, spec = self.service(name), service_spec(name, **self._options[name])
        self.request(UpdateService(service.id, service.version, spec))

    def update_node(self, number: int, availability: str = "active", **fields: Any) -> None:
        node = self.store.node(self.world.hosts[f"node-{number}"].node_id)
        self.request(node_update(node, availability=Availability[availability.upper()], **fields))

    def kill_tasks(self) -> None:
        """End all running tasks. The placement of their successors is checked, unlike a placement
        in the same commit as the change of its service or node."""
        for host in self.world.up():
            for task_id in host.executor.running:
                self.world.kill_task(host, task_id)
        self.world.run(SETTLE_S)


def scenario(
    workload: str, *, managers: int = 1, workers: int = 0, format: int = FORMAT
) -> Callable[[Callable[[Swarm], None]], Histories]:
    """Turn a script into histories without faults or random requests. The workload contributes its
    checks, and the swarm must converge after the script."""

    def histories(script: Callable[[Swarm], None]) -> Histories:
        def play(seed: int, patch: Patch, report: Report) -> None:
            size = {"managers": managers, "workers": workers}
            history = Simulation(seed, workload=workload, faults=Faults.none(), only=(), **size)
            for host in history.world.hosts.values():
                host.format = format
            _run(history, lambda: script(Swarm(history)), patch, report)

        return Histories(play, is_scripted=True)

    return histories


def platform(
    *steps: str,
    managers: int = 3,
    parts: Collection[str] | None = None,
    seconds: float = 20.0,
    requests_every_s: float = 0.4,
    **faults: Any,
) -> Histories:
    """Return histories in which the platform of an elastic swarm takes these steps, for at most
    ``seconds``. It leaves out a step that would be unfair, and draws the details of the others.

    The workload is ``replicas``, or ``combined`` with only the given ``parts``."""

    def play(seed: int, patch: Patch, report: Report) -> None:
        patch.setattr(combined, "PARTS", {name: combined.PARTS[name] for name in parts or ()})
        history = Simulation(
            seed,
            managers=managers,
            workers=2,
            workload="replicas" if parts is None else "combined",
            faults=attrs.evolve(Faults.none(), **faults),
        )
        operator = history.workload if parts is None else history.workload.platform
        operator.every_s, replicas = requests_every_s, operator._replicas
        replicas.policy = attrs.evolve(
            replicas.policy, managers=managers, bootstrap_expect=managers, is_elastic=True
        )
        world, possible_steps, has_ended = history.world, operator._possible_steps, False

        def store_data(rng: object) -> Steps:
            """Several disasters are only fair to a swarm with data, which the parts may remove."""
            world.request(world.leader(), CreateObject("Data", "data", b""), lambda *outcome: None)
            yield from pause(world, SETTLE_S)

        def end(rng: object) -> Steps:
            nonlocal has_ended
            has_ended = True
            yield

        remaining = [store_data, *(getattr(operator, f"_{step}") for step in steps)]

        def next_step() -> list[Any]:
            while remaining:
                if (step := remaining.pop(0)) in (store_data, *possible_steps()):
                    return [step]
            return [end]

        patch.setattr(operator, "_possible_steps", next_step)
        _run(history, lambda: world.run_until(lambda: has_ended, seconds), patch, report)

    return Histories(play, is_scripted=True)


def _run(history: Simulation, script: Callable[[], object], patch: Patch, report: Report) -> None:
    patch.setattr(history, "_violated", report)
    patch.setattr(simulation, "CONVERGE_MAX_S", CONVERGE_MAX_S)
    if history.form():
        history.suffer(0.0)
        script()
        history.world.run(simulation.STORE_CHECK_S)
        history.heal()
        history.converge()

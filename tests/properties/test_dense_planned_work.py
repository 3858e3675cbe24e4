"""The simulator's planned work, applied to the reconcilers alone.

Without Raft and agents, a history has twice as many planned changes as a combined history, in a
tenth of the time. It therefore reaches rare combinations of gangs, budgets, limits and lost nodes.
"""

from contextlib import suppress
from types import SimpleNamespace

import attrs
import pytest

from pyswarm.env import Rng
from pyswarm.errors import SwarmError
from pyswarm.invariants import state
from pyswarm.invariants.planned import check_planned_work
from pyswarm.invariants.waits import check_waits
from pyswarm.model import NodeState, Resources, TaskState, replace, requests
from pyswarm.node import nodes, rebalancing, services
from pyswarm.node.context import Context
from pyswarm.orchestrator.leases import Leases
from pyswarm.sim.workloads.planned import PlannedChanges
from pyswarm.sim.workloads.services import Workload
from unit.orchestrator.harness import WHY, Program, ReconcilerHarness

STEPS = 45
HANDLERS = {
    requests.CreateService: services.create_service,
    requests.UpdateService: services.update_service,
    requests.RemoveService: services.remove_service,
    requests.UpdateNode: nodes.update_node,
    requests.MoveTasks: rebalancing.move_tasks,
}


class History(ReconcilerHarness):
    def __init__(self, seed):
        rng = self.rng = Rng(seed)
        super().__init__(2 + rng.below(4), twins=False, seed=seed, ingress=False)
        prepare, stop = rng.choice((0.05, 0.2)), rng.choice((0.05, 0.3, 1))
        self.programs["simulated"] = Program(prepare=prepare, start=0.05, stop=stop)
        self.turn(self._offer_cpus)
        self.node_ids = [node.id for node in self.store.nodes()]
        world = SimpleNamespace(
            observers=[], managers=lambda: [None], request=lambda _, body, __: self.ask(body)
        )
        self.planned, self.plain = PlannedChanges(world, rng), Workload(world, rng)

    def _offer_cpus(self, tx):
        for node in tx.nodes():
            description = attrs.evolve(node.description, resources=Resources(4 * 10**9))
            tx.update(replace(node, description=description), WHY)

    def _installed(self, commit):
        assert not [*check_planned_work(self.store, commit)]
        self.is_checked = False

    def ask(self, body):
        def work(tx):
            context = Context(Rng(self.seed).child(tx.version), Leases.rebuild(tx))
            with suppress(SwarmError):
                HANDLERS[type(body)](tx, body, context)

        if body is not None:
            self.turn(work)

    def run_and_check(self, seconds):
        self.run(seconds)
        if not self.is_checked:
            assert not state.check_view(self.store)
            assert not state.check_rebuilt_reconcilers(self.store, self.now, self._running, Rng(1))
        self.is_checked = True

    def bring_nodes_back(self):
        for node_id in self.node_ids:
            if self.store.node(node_id).state is NodeState.DOWN:
                self.node(node_id, state=NodeState.READY)

    def step(self):
        rng, plain, kind = self.rng, self.plain, self.rng.random()
        if kind < 0.72:
            self.ask(rng.choice(self.planned._request_makers())(self.store))
        elif kind < 0.84:
            makers = plain._create, plain._scale, plain._update, plain._availability, plain._remove
            self.ask(rng.choice(makers)(self.store))
        elif kind < 0.88:
            self.node(rng.choice(self.node_ids), state=NodeState.DOWN)
        elif kind < 0.95:
            self.bring_nodes_back()
        elif kind >= 0.98:
            self.rebuild()
        elif running := self.live(""):
            self.report(rng.choice(running), TaskState.FAILED, "it has failed")
        self.run_and_check(rng.random() * rng.choice((0.3, 2, 3)))

    def play(self):
        for _ in range(STEPS):
            self.step()
        self.bring_nodes_back()
        for _ in range(30):
            self.run_and_check(5)
            left = state.unconverged_services(self.store) + self.planned.unsettled(self.store)
            if not self.planned.mend(None, self.store) and not left and self._next() is None:
                break
        assert not [*left, *state.check_settled(self.store), *check_waits(self.store)]


# Each of these seeds has found a fault.
@pytest.mark.parametrize("seed", [1284, 1502, 2823, 2868, 2938])
def test_planned_work_keeps_its_rules_and_converges(seed):
    History(seed).play()

"""After the same changes, a fleet and a simulated swarm have the same tasks on each node."""

from collections import Counter

import attrs
import pytest
from hypothesis import given, settings, strategies as st

from pyswarm.model import Availability, NodeState, Replicated, UpdateConfig, UpdateOrder
from pyswarm.model.references import with_container
from pyswarm.model.requests import CreateService, RemoveService, UpdateNode, UpdateService
from pyswarm.node.preview import is_placed, unfinished_updates
from pyswarm.orchestrator.task import is_unplaced
from pyswarm.sim import Faults, Simulation
from pyswarm.testing import placement
from pyswarm.testing.strategies import fleets, services

WORKERS = ["node-2", "node-3", "node-4"]
SPECS = services(node_labels={"zone": ("a", "b")}, max_size=1).map(lambda one: one[0])
NAMES = st.sampled_from(["web", "db"])
STEPS = st.one_of(
    st.tuples(st.just("deploy"), NAMES, SPECS, st.sampled_from(UpdateOrder)),
    st.tuples(st.just("deploy"), NAMES, SPECS, st.just(UpdateOrder.STOP_FIRST)),
    st.tuples(st.just("scale"), NAMES, st.integers(0, 9)),
    st.tuples(st.just("remove"), NAMES),
    st.tuples(st.sampled_from(["drain", "lose", "restore"]), st.sampled_from(WORKERS)),
)


class Twins:
    def __init__(self):
        simulation = Simulation(1, managers=1, workers=3, faults=Faults())
        assert simulation.form()
        self.world = simulation.world
        self.store = self.world.leader().machine.store
        for name, zone in zip(WORKERS, "aab", strict=True):
            self.change_node(name, labels={"zone": zone})
        self.fleet = placement.fleet(self.store.nodes()).settled()

    def ask(self, body):
        errors = []
        self.world.request(self.world.leader(), body, lambda value, error: errors.append(error))
        assert self.world.run_until(lambda: bool(errors), 10.0) and errors == [None]

    def node(self, name):
        return self.store.nodes_by_hostname(name)[0]

    def change_node(self, name, **changes):
        node = self.node(name)
        self.ask(UpdateNode(node.id, node.version, attrs.evolve(node.spec, **changes)))

    def deploy(self, name, spec, order):
        spec = with_container(spec, image="simulated", command=("run", "1"))
        spec = attrs.evolve(spec, name=name, update=UpdateConfig(order=order))
        if (old := self.store.by_name("service", name)) is None:
            self.ask(CreateService(spec))
        elif type(old.spec.mode) is type(spec.mode) and spec != old.spec:
            self.ask(UpdateService(old.id, old.version, spec))
        else:
            return
        self.fleet = self.fleet.deploy(spec)

    def scale(self, name, replicas):
        old = self.store.by_name("service", name)
        if old and isinstance(old.spec.mode, Replicated) and old.spec.mode.replicas != replicas:
            spec = attrs.evolve(old.spec, mode=Replicated(replicas))
            self.ask(UpdateService(old.id, old.version, spec))
            self.fleet = self.fleet.scale(name, replicas)

    def remove(self, name):
        if old := self.store.by_name("service", name):
            self.ask(RemoveService(old.id))
            self.fleet = self.fleet.remove(name)

    def drain(self, name):
        self.change_node(name, availability=Availability.DRAIN)
        self.fleet = self.fleet.drain(name)

    def lose(self, name):
        if self.world.hosts[name].is_up:
            self.world.crash(self.world.hosts[name])
        assert self.world.run_until(lambda: self.node(name).state is NodeState.DOWN, 120.0)
        self.fleet = self.fleet.lose(name)

    def restore(self, name):
        if self.node(name).state is not NodeState.DOWN:
            self.change_node(name, availability=Availability.ACTIVE)
            self.fleet = self.fleet.restore(name)

    def compare(self):
        version = None
        while version != (version := self.store.version):
            self.world.run(35.0)  # longer than an update's final monitoring period
        tasks, plan = list(self.store.tasks()), self.fleet.plan
        hostnames = {node.id: node.hostname for node in self.store.nodes()}
        placed = Counter((t.service_name, hostnames[t.node_id]) for t in tasks if is_placed(t))
        planned = {(s, node): n for s in plan.services for node, n in plan.counts(s).items() if n}
        assert planned == placed
        pending = Counter((t.service_name, t.err) for t in tasks if is_unplaced(t))
        assert Counter((one.service, one.reason) for one in plan.pending) == pending
        assert self.fleet.unfinished_updates == unfinished_updates(self.store)
        self.fleet = self.fleet.settled()


def check(first, steps):
    twins = Twins()
    for name, *arguments in [("deploy", "web", first, UpdateOrder.STOP_FIRST), *steps]:
        getattr(twins, name)(*arguments)
        twins.compare()


@settings(max_examples=12, deadline=None)
@given(SPECS, st.lists(STEPS, min_size=3, max_size=6))
def test_a_fleet_ends_as_a_simulated_swarm_does(first, steps):
    check(first, steps)


@pytest.mark.long
@settings(max_examples=40, deadline=None)
@given(SPECS, st.lists(STEPS, min_size=5, max_size=10))
def test_longer_histories(first, steps):
    check(first, steps)


@settings(max_examples=20, deadline=None)
@given(fleets())
def test_generated_fleets_overcommit_no_node(fleet):
    for info in fleet.plan.scheduler.by_id.values():
        assert info.nano_cpus >= 0 and info.memory_bytes >= 0

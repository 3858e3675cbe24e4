"""Each kind of change wakes the reconcilers that it concerns.

The harness compares every turn with that of reconcilers which have just read the whole store.
"""

import pytest

from pyswarm import service_spec
from pyswarm._core.orchestrator.order import rebuild
from pyswarm._core.orchestrator.place import Placer
from pyswarm.errors import InvalidArgument
from pyswarm.model import Availability, NodeState, Role, TaskState, UpdateState, replace
from pyswarm.model.specs import Placement, RestartPolicy
from pyswarm.scheduler import Scheduler
from pyswarm.testing.placement import node
from support.reconciler_harness import WHY, Program, ReconcilerHarness


class Swarm(ReconcilerHarness):
    def __init__(self, **keys):
        super().__init__(2, ingress=False)
        self.programs["v1"] = Program(stop=30)
        self.web = self.create(service_spec("web", image="v1", **keys))
        self.run(1)

    def set(self, kind, id, **fields):
        self.turn(lambda tx: tx.update(replace(tx.get(kind, id), **fields), WHY))

    def nodes(self):
        return sorted(
            t.node_id for t in self.tasks(self.web) if t.desired_state <= TaskState.COMPLETE
        )

    def plug_in(self, make_scheduler=Scheduler, admit=None):
        self.twins = False
        self._running = [
            rebuild(cls, self.store, self.now, make_scheduler, admit) for cls in self.classes
        ]


@pytest.mark.parametrize(
    ("constraint", "fields"),
    [
        ("node.role!=manager", {"role": Role.MANAGER}),
        ("node.ip!=10.0.0.1", {"addr": "10.0.0.1"}),
        ("node.hostname!=renamed", {"description": node("renamed").description}),
    ],
)
@pytest.mark.parametrize("keys", [{}, {"mode": "global"}, {"max_unavailable": 1}])
def test_a_task_leaves_when_any_property_of_its_node_breaks_a_constraint(constraint, fields, keys):
    swarm = Swarm(constraints=[constraint], **keys)
    swarm.set("node", "n1", **fields)
    assert swarm.nodes() == ["n2"]


def test_the_nodes_of_sticky_slots_are_recorded_only_while_the_service_is_sticky():
    swarm = Swarm()
    swarm.update(swarm.web, service_spec("web", image="v1", sticky=True))
    assert swarm.service(swarm.web).slot_nodes == ("n1",)
    swarm.node("n2", availability=Availability.PAUSE)
    swarm.node("n1", availability=Availability.PAUSE)
    swarm.change(swarm.web, replicas=2)
    swarm.node("n2", availability=Availability.ACTIVE)
    assert swarm.service(swarm.web).slot_nodes == ("n1", "n2")
    swarm.change(swarm.web, labels={})
    assert swarm.service(swarm.web).slot_nodes == ()


def test_a_node_with_an_outage_goes_down_when_its_grace_period_ends():
    swarm = Swarm()
    swarm.set("node", "n1", state=NodeState.UNKNOWN, down_at=swarm.now + 10)
    swarm.set("node", "n2", state=NodeState.UNKNOWN)
    swarm.run(9)
    assert swarm.nodes() == ["n1"]
    swarm.run(1)
    assert [one.state for one in swarm.store.nodes()] == [NodeState.DOWN, NodeState.UNKNOWN]
    assert swarm.tasks()[0].state is TaskState.RUNNING


@pytest.mark.parametrize("change", ["down", "removed", "deleted"])
def test_a_successor_starts_when_its_stopping_predecessor_is_lost(change):
    swarm = Swarm()
    swarm.node("n1", availability=Availability.DRAIN)
    swarm.run(1)
    assert not swarm.live(swarm.web)
    if change == "deleted":
        swarm.turn(lambda tx: tx.delete("task", swarm.tasks()[0].id, WHY))
    else:
        swarm.node("n1", state=NodeState.DOWN) if change == "down" else swarm.forget_node("n1")
    swarm.run(1)
    assert swarm.live(swarm.web)


@pytest.mark.parametrize(
    "keys", [{"max_unavailable": 1}, {"max_unavailable": 0, "update_order": "start-first"}, {}]
)
def test_a_blocked_drain_follows_new_settings_and_ends_with_its_service(keys):
    swarm = Swarm(max_unavailable=0)
    swarm.twins = bool(keys)  # without a budget, two reconcilers can do it, with different IDs
    swarm.node("n1", availability=Availability.DRAIN)
    assert swarm.nodes() == ["n1"]
    swarm.update(swarm.web, service_spec("web", image="v1", **keys))
    assert "n2" in swarm.nodes()
    swarm.remove(swarm.web)
    assert swarm.nodes() == []


@pytest.mark.parametrize("keys", [{}, {"max_unavailable": 1}])
def test_a_task_leaves_when_the_relaxed_constraint_that_let_it_stay_is_restored(keys):
    swarm = Swarm(constraints=["node.labels.ok!=no"], update_order="start-first", **keys)
    strict = swarm.service(swarm.web).spec
    swarm.change(swarm.web, placement=Placement())
    swarm.node("n1", labels={"ok": "no"})
    assert swarm.nodes() == ["n1"]
    swarm.update(swarm.web, strict)
    swarm.run(1)
    assert swarm.nodes() == ["n2"]


@pytest.mark.parametrize("has_ended", [False, True])
def test_a_task_that_new_constraints_have_spared_is_updated_once_its_node_breaks_them(has_ended):
    swarm = Swarm(restart_condition="none")
    swarm.change(swarm.web, placement=Placement(constraints=("node.labels.ok!=no",)))
    if has_ended:
        swarm.report(swarm.tasks()[0], TaskState.FAILED)
    swarm.node("n1", labels={"ok": "no"})
    assert swarm.nodes() == ["n2"]


@pytest.mark.parametrize("mode", ["replicated", "global", "replicated-job", "global-job"])
@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_task_that_somebody_else_stops_or_deletes_is_replaced(mode, is_deleted):
    swarm = Swarm(mode=mode)
    before, id = swarm.nodes(), swarm.tasks()[0].id
    if is_deleted:
        swarm.turn(lambda tx: tx.delete("task", id, WHY))
    else:
        swarm.set("task", id, desired_state=TaskState.SHUTDOWN)
    assert swarm.nodes() == before


def test_a_global_service_enters_a_node_that_its_unwanted_neighbour_has_left():
    swarm = Swarm()
    agent = swarm.create(
        service_spec("agent", image="v2", mode="global", constraints=["services!=web"])
    )
    assert len(swarm.tasks(agent)) == 1
    swarm.turn(
        lambda tx: (
            tx.delete("task", swarm.tasks()[0].id, WHY),
            tx.delete("service", swarm.web, WHY),
        )
    )
    assert len(swarm.tasks(agent)) == 2


def test_a_global_service_enters_a_node_on_which_its_unwanted_neighbour_has_completed():
    swarm = Swarm(mode="replicated-job")
    agent = swarm.create(
        service_spec("agent", image="v2", mode="global", constraints=["services!=web"])
    )
    assert len(swarm.tasks(agent)) == 1
    swarm.report(swarm.tasks(swarm.web)[0], TaskState.COMPLETE)
    assert len(swarm.tasks(agent)) == 2


def test_a_limit_on_attempts_trims_the_history_of_every_slot():
    swarm = Swarm(replicas=2, restart_delay=0)
    for _ in range(3):
        swarm.report(swarm.tasks(slot=2)[-1], TaskState.FAILED)
        swarm.run(1)
    swarm.change(swarm.web, restart=RestartPolicy(max_attempts=1))
    assert len(swarm.tasks(slot=2)) == 2


def test_a_request_to_reschedule_reaches_the_applications_filter():
    swarm, allowed = Swarm(replicas=0), []
    swarm.plug_in(lambda: Scheduler(filters=[lambda node, group: node.id in allowed]))
    swarm.change(swarm.web, replicas=1)
    allowed.append("n2")
    assert swarm.nodes() == [""]
    swarm.set("swarm", "swarm", reschedules=1)
    assert swarm.nodes() == ["n2"]


def test_an_automatic_rollback_passes_through_admission():
    def refuse(tx, service):
        raise InvalidArgument("v1 is withdrawn")

    swarm = Swarm(update_failure_action="rollback")
    swarm.plug_in(admit=refuse)
    swarm.change(swarm.web, image="v2")
    swarm.report(swarm.tasks()[-1], TaskState.REJECTED)
    assert swarm.status(swarm.web).state is UpdateState.PAUSED
    assert "v1 is withdrawn" in swarm.status(swarm.web).message


def test_the_placer_sees_the_tasks_of_a_set_aside_service_only_if_they_hold_room():
    swarm = Swarm(replicas=3, max_replicas_per_node=1)
    assert list(map(Placer.must_see, [*swarm.tasks(), swarm.service(swarm.web)])) == [
        True,
        True,
        False,
        False,
    ]

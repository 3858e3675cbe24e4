"""Each condition under which a fleet may skip other orders of a drain's events."""

from types import SimpleNamespace

import pytest

from pyswarm import service_spec
from pyswarm._core.orchestrator.place import load_state
from pyswarm.model import Availability, TaskState
from pyswarm.model.settings.draining import DRAIN_PACE, GRACEFUL
from pyswarm.scheduler import Scheduler
from pyswarm.testing import placement as p
from pyswarm.testing.placement import timing
from pyswarm.testing.placement.fleets import _Maintenance
from support.reconciler_harness import ReconcilerHarness

pytestmark = pytest.mark.filterwarnings("ignore::pyswarm.errors.PlacementWarning")


def crowded(*others, web=None, **options):
    """Return a fleet with three tasks of web on the node a, which leave it one at a time."""
    a, b, c = (p.node(name, cpus=4, labels={"zone": name}) for name in "abc")
    spec = p.service("web", replicas=3, reserve_cpu=1, **web or {})
    return p.fleet([a], [spec], **options).settled().add(b, c).deploy(*others).settled()


def on(node, image="app:1", **keys):
    return service_spec("other", image=image, constraints=[f"node.hostname=={node}"], **keys)


def updating():
    keys = {"replicas": 2, "max_unavailable": 0}
    return crowded(on("b", **keys)).deploy(on("b", "app:2", **keys))


RULES = {
    "waiting task": lambda: crowded(on("b", mode="global", reserve_cpu=5)),
    "filter": lambda: crowded(filters=[lambda node, group: len(group.cluster.tasks_of("web")) < 9]),
    "fragmentation": lambda: crowded(strategy="least-fragmentation"),
    "gang": lambda: crowded(on("b", replicas=2, gang=True)),
    "limit per zone": lambda: crowded(web={"max_replicas_per": {"zone": 3}}),
    "update": updating,
}


def drain(fleet, *nodes):
    return fleet.drain("a", *nodes, graceful=True)._step


def test_tasks_of_one_service_that_leave_one_at_a_time_have_one_result():
    assert drain(crowded()).is_certain


def test_a_single_task_that_leaves_late_has_one_result():
    assert drain(crowded(web={"update_parallelism": 2})).is_certain


def test_a_task_of_another_service_that_leaves_at_once_adds_no_result():
    assert drain(crowded(on("a")).deploy(service_spec("other", image="app:1"))).is_certain


def test_the_drain_of_two_nodes_needs_a_search():
    assert not drain(crowded(), "b").is_certain


def test_tasks_that_leave_a_node_that_is_not_drained_need_a_search():
    fleet = crowded(web={"constraints": ["node.labels.zone!=none"], "max_unavailable": 1})
    relabelled = p.node("a", cpus=4, labels={"zone": "none"})
    assert not fleet._change(["a"], {}, lambda _: relabelled)._step.is_certain


def test_a_drain_that_preempts_needs_a_search():
    db = p.service("db", reserve_cpu=1, priority=1, constraints=["node.hostname in (a, b)"])
    other = service_spec("other", image="app:1", reserve_cpu=4)
    step = drain(crowded(on("b", reserve_cpu=4)).deploy(db, other).add(p.node("d", cpus=4)))
    assert not step.is_certain and step.evicted


@pytest.mark.parametrize("fleet", RULES.values(), ids=RULES)
def test_a_drain_needs_a_full_search_if_more_than_its_new_tasks_affects_placement(
    fleet, monkeypatch
):
    step = drain(fleet())
    assert not step.is_certain
    monkeypatch.setattr(timing, "_irrelevant_to_drain", None)
    list(step.other_outcomes())


@pytest.mark.parametrize(("priority", "also"), [(0, []), (1, ["start guarded"])])
def test_a_search_branches_only_on_events_that_can_affect_the_rest_of_a_drain(priority, also):
    def create(name, **keys):
        return world.create(service_spec(name, image="app:1", **keys))

    world = ReconcilerHarness(1, twins=False, ingress=False)
    create("web", replicas=2, priority=priority)
    create("single", update_order="start-first")
    create("agent", mode="global")
    world.run(1)
    world.node("n2")
    removed = create("removed", constraints=["node.id==n2"])
    create("guarded", constraints=["node.id==n2"], max_unavailable=1)
    create("plain", constraints=["node.id==n2"], sticky=True)
    world.remove(removed)
    world.node("n1", availability=Availability.DRAIN, labels={DRAIN_PACE: GRACEFUL})

    tasks = [task for task in world.tasks() if task.state is not task.desired_state]
    scheduler = SimpleNamespace(state=load_state(Scheduler(), world.store, ()))
    skipped = timing._irrelevant_to_drain(
        SimpleNamespace(store=world.store, scheduler=scheduler), tasks
    )
    events = [
        f"{'stop' if task.desired_state > TaskState.RUNNING else 'start'} {task.service_name}"
        for task in tasks
        if task not in skipped
    ]
    assert sorted(events) == [*also, "start web", "stop removed"]


@pytest.mark.parametrize(
    ("lacking", "drains", "is_proved"),
    [
        ([2, 1], 1, True),
        ([3, 1], 1, False),  # more tasks may wait than the drain's pace allows
        ([2, 2], 1, False),  # more may be missing afterwards than before
        ([3, 1, 2, 1], 2, False),  # every drain counts
        ([3, 1, 2, 1], 1, True),  # but earlier changes do not
        ([2, 1], 2, True),  # the first drain had only one result
    ],
)
def test_bounds_prove_drains_only_if_few_enough_tasks_may_be_missing(lacking, drains, is_proved):
    """``lacking`` has the most missing tasks after each drain and after its nodes' return."""
    stored = SimpleNamespace(spec=p.service("web", replicas=5, update_parallelism=2))
    bounds = None
    for position, count in enumerate([1, *lacking]):
        web = SimpleNamespace(stored=stored, wanted=5, least=5 - count)
        bounds = SimpleNamespace(before=bounds, services={"web": web}, lost=["a"] * (position % 2))
    maintenance = _Maintenance(crowded(), {}, missing={"web": 1})
    assert maintenance._is_proved(SimpleNamespace(bounds=lambda: bounds), drains) is is_proved

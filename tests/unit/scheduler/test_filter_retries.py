"""Custom filters are asked again when anything that they have read changes."""

from functools import partial
from random import Random
from types import SimpleNamespace

import pytest
import trio

from pyswarm import Blocked
from pyswarm.model import Service, Task, TaskState, replace
from pyswarm.scheduler import Scheduler
from pyswarm.scheduler.base import changelog
from pyswarm.testing import LocalSwarm, placement
from support.scheduler_harness import SchedulerHarness

SERVICES = ("api", "db", "web")


def beside_database(node, group):
    names = [task.service_name for task in node.tasks.values()]
    return group.service_name == "db" or "db" in names


def none_is_starting(node, group):
    return all(task.state is TaskState.RUNNING for task in node.tasks.values())


def never_alone(node, group):
    return group.service_name == "web" or 0 < node.active_tasks < 3


def in_the_zone_of_web(node, group):
    zones = [group.cluster.node(t.node_id).labels for t in group.cluster.tasks_of("web")]
    return group.service_name == "web" or node.labels in zones


def after_database_runs(node, group):
    states = [task.state for task in group.cluster.tasks_of("db")]
    return group.service_name == "db" or TaskState.RUNNING in states


def not_beside_exclusive(node, group):
    return not any(group.cluster.service_labels(task) for task in node.tasks.values())


def in_a_small_cluster(node, group):
    return len(group.cluster.nodes) < 3


def two_in_all(node, group):
    return sum(group.counts.values()) < 2


def by_age(node, group):
    return node.labels["zone"] == "ab"[int(group.task.created_at) % 2]


def by_own_labels(node, group):
    return node.labels["zone"] == "a" or bool(group.service_labels)


FILTERS = [
    *(beside_database, none_is_starting, never_alone, in_the_zone_of_web, after_database_runs),
    *(not_beside_exclusive, in_a_small_cluster, two_in_all, by_age, by_own_labels),
]


class Reference:
    """A scheduler that caches nothing. It is also the ``group.cluster`` of its filters."""

    def __init__(self, filters):
        self.filters, self.by_id, self.tasks, self.labels = filters, {}, {}, {}

    def node(self, id):
        placed = [t for t in self.tasks.values() if t.state > TaskState.PENDING]
        tasks = {task.id: task for task in placed if task.node_id == id}
        labels = self.by_id[id].spec.labels
        return SimpleNamespace(id=id, labels=labels, tasks=tasks, active_tasks=len(tasks))

    @property
    def nodes(self):
        return [self.node(id) for id in self.by_id]

    def tasks_of(self, name):
        return [t for node in self.nodes for t in node.tasks.values() if t.service_name == name]

    def service_labels(self, task):
        return self.labels.get(task.service_id, {})

    def best_node(self, task):
        used = [other.node_id for other in self.tasks_of(task.service_name)]
        group = SimpleNamespace(cluster=self, task=task, service_name=task.service_name)
        group.counts = {id: used.count(id) for id in used}
        group.service_labels = self.service_labels(task)
        nodes = [node for node in self.nodes if task.node_id in ("", node.id)]
        fitting = [node for node in nodes if all(check(node, group) for check in self.filters)]
        return min(fitting, key=lambda n: (used.count(n.id), n.active_tasks), default=None)

    def follow(self, decision):
        if decision.placed:
            best = self.best_node(decision.old)
            assert best is not None and best.id == decision.new.node_id
        self.tasks[decision.new.id] = decision.new

    def placeable(self):
        waiting = (task for task in self.tasks.values() if task.state is TaskState.PENDING)
        return [task.id for task in waiting if self.best_node(task)]


def task_of(spec, number, **fields):
    fields = {"slot": number, "state": TaskState.PENDING, "created_at": number, **fields}
    return Task(
        f"t{number}", spec.name, spec.task, service_name=spec.name, spec_version=1, **fields
    )


def change(rng, number, scheduler, reference):
    """Make the same random change in both schedulers."""
    name, node_id, tasks = rng.choice(SERVICES), f"n{rng.randrange(4)}", reference.tasks
    task = rng.choice(list(tasks.values())) if tasks else None
    kind = rng.choice([*["task", "start", "node"] * 2, "global", "end", "lose", "label", "remove"])
    if kind in ("task", "global"):
        bound = {"node_id": node_id, "slot": 0} if kind == "global" else {}
        task = tasks[f"t{number}"] = task_of(placement.service(name), number, **bound)
        scheduler.upsert_task(task)
    elif kind == "start" and task and task.state is TaskState.ASSIGNED:
        tasks[task.id] = replace(task, state=TaskState.RUNNING)
        scheduler.upsert_task(tasks[task.id])
    elif kind == "end" and task:
        scheduler.remove_task(tasks.pop(task.id).id)
    elif kind == "node":
        reference.by_id[node_id] = placement.node(node_id, labels={"zone": rng.choice("ab")})
        scheduler.upsert_node(reference.by_id[node_id])
    elif kind == "lose" and reference.by_id.pop(node_id, None):
        scheduler.remove_node(node_id)
    elif kind == "label":
        labels = reference.labels[name] = rng.choice([{}, {"exclusive": "true"}])
        scheduler.upsert_service(Service(name, placement.service(name, labels=labels)))
    elif kind == "remove" and reference.labels.pop(name, None) is not None:
        scheduler.remove_service(name)


@pytest.mark.seeds("seed", range(10))
@pytest.mark.parametrize("check", FILTERS)
def test_each_placement_is_the_references_and_no_task_waits_that_it_would_place(check, seed):
    for history in range(8):
        rng = Random(f"{seed} {history}")
        filters = [check, *rng.sample(FILTERS, history % 2)]
        scheduler, reference = Scheduler(filters=filters), Reference(filters)
        for number in range(1, 50):
            change(rng, number, scheduler, reference)
            if rng.random() < 0.3:
                continue
            for _ in range(200):
                for decision in scheduler.schedule(number, rng.choice([1, 1000])):
                    reference.follow(decision)
                if not scheduler.is_due:
                    break
            assert not scheduler.is_due
            assert reference.placeable() == []


def scheduler_with(check, *specs, cpus=1):
    scheduler = Scheduler(filters=[check])
    for name in ("n0", "n1"):
        scheduler.upsert_node(placement.node(name, cpus=cpus))
    for spec in specs:
        scheduler.upsert_service(spec)
    return scheduler


def decide(scheduler, *tasks):
    for task in tasks:
        scheduler.upsert_task(task)
    return scheduler.schedule(100)


@pytest.mark.parametrize("bound", [{}, {"node_id": "n0", "slot": 0}])
def test_a_task_that_waited_for_its_filter_comes_before_a_younger_one(bound):
    api, web = (placement.service(name, reserve_cpu=1) for name in ("api", "web"))
    scheduler = scheduler_with(beside_database)
    decide(scheduler, task_of(web, 2, **bound))
    arriving = task_of(placement.service("db"), 1, **bound), task_of(api, 3, **bound)
    assert [one.new.id for one in decide(scheduler, *arriving) if one.placed] == ["t1", "t2"]


def test_a_change_on_another_node_allows_a_preemption_and_ends_its_reservation():
    web = placement.service("web", reserve_cpu=1, priority=5, constraints=["node.id==n0"])
    batch = placement.service("batch", reserve_cpu=1)
    scheduler = scheduler_with(after_database_runs, web, batch)
    victim = task_of(batch, 1, node_id="n0", state=TaskState.RUNNING)
    assert not any(one.evicted for one in decide(scheduler, victim, task_of(web, 2)))
    db = task_of(placement.service("db"), 3, node_id="n1", state=TaskState.RUNNING)
    assert [one.new.id for one in decide(scheduler, db) if one.evicted] == [victim.id]
    scheduler.remove_task(db.id)
    assert [(one.old.reserved_on, one.new.reserved_on) for one in decide(scheduler)] == [("n0", "")]


def test_a_gang_starts_once_its_filter_accepts_it():
    gang = placement.service("api", replicas=2, gang=True)
    fleet = placement.fleet(placement.nodes(2), [gang], filters=[beside_database]).settled()
    assert fleet.missing == {"api": 2}
    assert fleet.deploy(placement.service("db")).missing == {}


@pytest.mark.parametrize(
    ("read", "is_asked_again"),
    [
        (lambda node, group: node.labels, False),
        (lambda node, group: node.active_tasks, False),
        (lambda node, group: group.slot, False),
        (lambda node, group: (node.active_tasks, node.tasks), True),
        (lambda node, group: (group.slot, group.cluster), True),
    ],
)
def test_a_tasks_new_state_concerns_only_filters_that_can_have_read_it(read, is_asked_again):
    asked, web = [], placement.service("web")
    scheduler = scheduler_with(lambda node, group: bool(asked.append(read(node, group))))
    other = task_of(web, 1, node_id="n0", state=TaskState.ASSIGNED)
    decide(scheduler, other, task_of(web, 2))
    asked.clear()
    decide(scheduler, replace(other))
    assert not asked
    decide(scheduler, replace(other, state=TaskState.RUNNING))
    assert bool(asked) == is_asked_again


@pytest.mark.parametrize("bound", [{}, {"node_id": "n0", "slot": 0}])
@pytest.mark.parametrize("first_read", ["service_name", "cluster"])
def test_a_loaded_scheduler_follows_the_labels_of_a_waiting_service(first_read, bound):
    def is_approved(node, group):
        return bool(getattr(group, first_read)) and "approved" in group.service_labels

    web = placement.service("web", labels={"team": "shop"})
    scheduler = Scheduler.load(scheduler_with(is_approved, web).dump(), filters=[is_approved])
    assert not any(one.placed for one in decide(scheduler, task_of(web, 1, **bound)))
    scheduler.upsert_service(placement.service("web", labels={"approved": "true"}))
    assert [one.placed for one in decide(scheduler)] == [True]


def after_open_database(node, group):
    labels = map(group.cluster.service_labels, group.cluster.tasks_of("db"))
    return group.service_name == "db" or {} in labels


def test_a_global_task_follows_the_placement_of_another_service():
    db, web = placement.service("db"), placement.service("web")
    scheduler = scheduler_with(after_open_database, db)
    decide(scheduler, task_of(web, 1, node_id="n1", slot=0))
    assert [one.new.node_id for one in decide(scheduler, task_of(db, 2))] == ["n0", "n1"]


def test_a_global_task_follows_the_labels_of_another_service():
    db, web = placement.service("db"), placement.service("web")
    scheduler = scheduler_with(after_open_database, db)
    decide(scheduler, task_of(db, 2))
    scheduler.upsert_service(placement.service("db", labels={"closed": "true"}))
    assert not decide(scheduler, task_of(web, 3, node_id="n1", slot=0))[0].placed
    scheduler.upsert_service(db)
    assert decide(scheduler)[0].placed


@pytest.mark.parametrize(("needed", "evicted"), [("db", []), ("api", ["t2"])])
def test_a_task_preempts_what_was_just_placed_unless_its_filter_needs_that(needed, evicted):
    def after_dependency(node, group):
        return group.service_name != "web" or bool(group.cluster.tasks_of(needed))

    fills_n0 = {"reserve_cpu": 1, "constraints": ["node.id==n0"]}
    web, db = placement.service("web", priority=5, **fills_n0), placement.service("db", **fills_n0)
    scheduler = scheduler_with(after_dependency, web, db)
    tasks = task_of(web, 1), task_of(db, 2), task_of(placement.service("api"), 3)
    assert [one.new.id for one in decide(scheduler, *tasks) if one.evicted] == evicted
    scheduler.reschedule()
    assert not any(one.evicted for one in decide(scheduler))
    fleet = placement.fleet([placement.node("n0", cpus=1)], [web], filters=[after_dependency])
    missing = fleet.settled().deploy(db, placement.service("api")).missing
    assert missing == {"db" if evicted else "web": 1}


@pytest.mark.parametrize("needs", [after_database_runs, in_the_zone_of_web])
async def test_a_wait_does_not_give_up_on_a_task_that_its_filter_will_accept(needs):
    """The filter waits for a task that is starting, or reads a node that frees no room."""

    async def work(task):
        await trio.sleep(3 if task.service_name == "db" else 3600)

    async def slow(request):
        await trio.sleep(2)
        return "payload"

    options = {"images": {"work": work}, "secret_drivers": {"slow": slow}, "filters": [needs]}
    async with LocalSwarm(1, 1, virtual_time=True, **options) as swarm:
        leader = await swarm.leader()
        create = partial(leader.services.create, image="work")
        await leader.secrets.create("key", driver="slow")
        if needs is after_database_runs:
            await create("db", secrets=["key"])
            api = await create("api")
        else:
            cpus = (await leader.nodes.get(leader.node_id)).description.resources.nano_cpus / 1e9
            fills = {"constraints": ["node.role==manager"], "reserve_cpu": cpus}
            await create("web", constraints=["node.role==worker"])
            await create("db", mode="replicated-job", **fills)
            await trio.sleep(1)
            api = await create("api", **fills)
        await api.wait_converged(timeout=10)
        assert len(await api.running()) == 1


async def test_a_wait_gives_up_if_no_task_that_ends_would_satisfy_the_filter():
    async def work(task):
        await trio.sleep_forever()

    def after_database(node, group):
        return group.service_name == "job" or after_database_runs(node, group)

    options = {"images": {"work": work}, "filters": [after_database]}
    async with LocalSwarm(1, 0, virtual_time=True, **options) as swarm:
        create = partial((await swarm.leader()).services.create, image="work")
        await create("job", mode="replicated-job")
        outcome = await (await create("api")).wait_converged(timeout=10, check=False)
        assert isinstance(outcome, Blocked) and "after_database" in outcome.reason


def test_a_gang_that_loses_its_oldest_task_is_not_blocked_by_its_own_reservations():
    gang = placement.service("db", replicas=2, reserve_cpu=1, gang=True)
    late = placement.service("api", reserve_cpu=1)
    for busy in range(3):
        scheduler = Scheduler()
        scheduler.upsert_service(gang)
        for number in range(3):
            scheduler.upsert_node(placement.node(f"n{number}", cpus=1))
        running = task_of(late, 9, node_id=f"n{busy}", state=TaskState.RUNNING)
        waiting = decide(scheduler, running, *(task_of(gang, number) for number in (1, 2, 3)))
        assert [bool(one.new.reserved_on) for one in waiting] == [True] * 3
        scheduler.remove_task("t1")
        assert [one.new.id for one in decide(scheduler) if one.placed] == ["t2", "t3"]


def test_a_filter_is_asked_again_after_more_changes_of_tasks_than_are_logged(monkeypatch):
    monkeypatch.setattr(changelog, "ENTRIES_MIN", 8)
    swarm = SchedulerHarness(filters=[none_is_starting], a=1)
    swarm.add("db", 1)
    swarm.add("web", 1)
    assert "none_is_starting" in swarm.tasks["web.1"].err
    with swarm.batch():
        for number in range(20):
            swarm.write("db.1", state=TaskState.RUNNING, message=str(number))
    assert "insufficient resources" in swarm.tasks["web.1"].err
    assert "none_is_starting" not in swarm.tasks["web.1"].err

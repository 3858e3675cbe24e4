"""A scheduler that follows changes decides like one that computes everything from the start."""

import random

import pytest

from pyswarm.model import TaskState, replace
from pyswarm.model.objects import FailedStart
from pyswarm.model.states import TaskOrigin
from pyswarm.scheduler import STRATEGIES
from pyswarm.scheduler.base import changelog
from pyswarm.scheduler.placing import answers, placement, pool_cache
from pyswarm.scheduler.ranking import pools, strategy, tree
from support.replicated_scheduler import ReplicatedScheduler
from support.scheduler_harness import SchedulerHarness, is_live, is_on_node
from support.scheduler_reference import Reference

ZONES, RACKS = "spread=node.labels.zone", "spread=node.labels.rack"
NEEDS = [
    {"reserve_memory": "2g"},
    {"generic": {"gpu": 1}},
    {"ports": ["80:80@host"]},
    {"max_replicas_per_node": 1},
    {"preferences": [ZONES]},
    {"preferences": [ZONES, RACKS]},
    {"constraints": ["node.labels.zone==a"]},
    {"constraints": ["node.hostname==n1"]},
    {"constraints": ["node.id!=n0"]},
]
NEIGHBOURS = [{"constraints": ["services==s0"]}, {"constraints": ["services!=s1"]}]
POLICIES = [
    {"priority": 1},
    {"priority": 2},
    {"priority": -1},
    {"gang": True},
    {"max_replicas_per": {"zone": 1}},
    {"affinities": {"node.labels.zone==b": 1}},
]


class History(SchedulerHarness):
    """Random changes. Each service has two of the ``features``."""

    cpus = (0, 1, 1, 2, 3)

    def __init__(self, seed, features, **options):
        super().__init__(**options)
        self.rng, self.features, self.keys = random.Random(seed), features, {}

    def play(self, changes, steps=25):
        with self.batch():
            for number in range(4):
                self.change_node(f"n{number}")
            self.create()
        for _ in range(steps):
            with self.batch():
                for change in self.rng.choices(changes.split(), k=self.rng.choice([1, 1, 2])):
                    getattr(self, change)()

    def some(self, condition):
        ids = [id for id, task in self.tasks.items() if condition(task)]
        return self.rng.sample(ids, min(len(ids), 1))

    def change_node(self, name=None):
        choice = self.rng.choice
        self.node(
            name or f"n{self.rng.randrange(5)}",
            cpus=choice([3, 4, 4]),
            memory="4g",
            generic={"gpu": 2},
            labels={"zone": choice("ab"), "rack": choice("xy")},
            availability=choice(["active"] * 5 + ["pause"]),
        )

    def lose_node(self):
        if len(self.nodes) > 2:
            self.remove_node(self.rng.choice(list(self.nodes)))

    def create(self, **keys):
        rng, name = self.rng, f"s{len(self.services)}"
        first, second = rng.sample(self.features, 2)
        self.keys[name] = {"replicas": rng.randint(1, 3), **first, **second, **keys}
        self.add(name, rng.choice(self.cpus), **self.keys[name])

    def submit(self):
        self.create(mode="replicated-job")

    def scale(self):
        for name in self.rng.choices(list(self.services), k=2):
            self.task(name)

    def pin(self):
        name = f"s{len(self.services)}"
        self.keys[name] = {}
        self.service(name, 1)
        self.task(name, slot=0, node_id=self.rng.choice(list(self.nodes)))

    def shut_down(self):
        for id in self.some(is_on_node):
            self.stop(id)

    def finish(self):
        is_ending = self.some(lambda t: is_on_node(t) and t.desired_state > TaskState.RUNNING)
        self.end(*is_ending or self.some(is_on_node))

    def delete(self):
        for id in self.some(lambda task: True):
            self.remove(id)

    def fail(self):
        for id in self.some(lambda task: is_on_node(task) and task.slot):
            for _ in range(5):
                task = self.tasks[id]
                self.task(
                    task.service_id,
                    node_id=task.node_id,
                    state=TaskState.FAILED,
                    status_at=self.now,
                )
            self.task(task.service_id)

    def wait(self):
        self.now += 200

    def resize(self):
        for id in self.some(lambda t: is_on_node(t) and is_live(t) and t.node_id in self.nodes):
            name = self.tasks[id].service_id
            self.service(name, self.rng.choice(self.cpus), **self.keys[name])
            self.update(id)

    def start_first(self):
        """Give a task a successor that may reserve its room while it is still active."""
        for id in self.some(
            lambda t: is_on_node(t) and is_live(t) and f"{t.id}+" not in self.tasks
        ):
            name = self.tasks[id].service_id
            if self.tasks[id].job_iteration is None:
                self.service(name, self.rng.choice(self.cpus), **self.keys[name])
                self.succeed(id, origin=TaskOrigin.UPDATED, replaces=id)


class ReferenceHistory(History):
    """All tasks are equally old, because the reference has no backfill for whole services."""

    cpus = (0, 0, 0, 0.5, 2)

    def task(self, name, **fields):
        super().task(name, created_at=1.0, **fields)

    def expected(self):
        reference, waiting = Reference(), None
        reference.nodes, reference.tasks = self.nodes, dict(self.tasks)
        while waiting != (waiting := reference.waiting()):
            reference.schedule(self.now)
        return reference.tasks


class Uncached:
    """A built-in strategy as a custom one, for which the scheduler scores every node."""

    def __init__(self, name):
        self.name, self.score = name, STRATEGIES[name].score


class ScanHistory(History):
    cpus = (0, 0.5, 1)

    def expected(self):
        return self.settle(self.rebuilt(strategy=Uncached(self.options["strategy"])))


@pytest.fixture(params=["ordinary caches", "tiny caches"])
def seed(request, number, monkeypatch):
    """With tiny limits, every cache is trimmed and filled again."""
    if request.param == "tiny caches":
        monkeypatch.setattr(changelog, "ENTRIES_MIN", -4)
        for module, limits in [
            (pool_cache, "POOL_ENTRIES_MIN POOLS_WANTED SHAPES_MAX NODES_PER_CLASS_MIN"),
            (placement, "SKIPPED_MAX"),
            (answers, "ANSWERS_MAX"),
            *((module, "SLACK") for module in (pools, strategy, tree)),
        ]:
            for name in limits.split():
                monkeypatch.setattr(module, name, 0)
    return f"{number} {request.param}"


CHANGES = "create create scale scale change_node lose_node shut_down finish finish delete"


def seeds(count):
    """The second half of the seeds is left to the long tests."""
    marks = [() if 2 * number < count else pytest.mark.long for number in range(count)]
    return pytest.mark.parametrize(
        "number", [pytest.param(n, marks=marks[n]) for n in range(count)]
    )


@seeds(8)
def test_placements_and_reasons_are_those_of_the_reference(seed):
    ReferenceHistory(seed, NEEDS + NEIGHBOURS + [{}] * 6).play(f"{CHANGES} pin fail wait", 16)


@seeds(3)
@pytest.mark.parametrize("name", STRATEGIES)
def test_rankings_choose_the_node_that_a_scan_would(seed, name):
    features = [*NEEDS, {"max_replicas_per": {"zone": 3}}, *[{}] * 4]
    ScanHistory(seed, features, strategy=name).play(f"{CHANGES} fail wait")


@seeds(6)
def test_ended_jobs_wake_every_task_that_they_help(seed):
    features = [{"gang": True}, {"max_replicas_per_node": 1}, *[{}] * 9]
    History(seed, features).play("submit submit create finish finish finish finish")


def play_updates_and_policies(seed):
    History(seed, NEEDS + POLICIES * 2).play(f"{CHANGES} submit pin resize resize finish")


@seeds(10)
def test_updates_and_policies_wake_every_task_that_they_help(seed):
    play_updates_and_policies(seed)


@seeds(4)
@pytest.mark.parametrize("features", [[{}, {}], NEEDS + POLICIES], ids=["plain", "policies"])
def test_changes_wake_the_tasks_that_can_take_their_predecessors_room(seed, features):
    History(seed, features).play(f"{CHANGES} change_node submit pin finish" + " start_first" * 4)


@pytest.mark.parametrize("number", [92, 507, 5029, 5093])
def test_a_new_scheduler_renews_all_reservations_after_a_slot_gives_up_its_room(number):
    play_updates_and_policies(number)


def test_a_reason_counts_the_replicas_that_were_placed_after_the_task_was_tried():
    play_updates_and_policies(194)


@seeds(2)
@pytest.mark.parametrize(
    "custom",
    [
        lambda node, group: node.labels["rack"] == "x" or group.service_name < "s2",
        lambda node, group: node.active_tasks < 2,
    ],
    ids=["labels", "load"],
)
def test_a_custom_filter_is_asked_again_when_its_answer_may_differ(seed, custom):
    History(seed, NEEDS, filters=[custom]).play(f"{CHANGES} pin")


class ReplicatedHistory(History):
    """Dumps also fall between a change and its decisions, and between the calls of a backlog."""

    def __init__(self, seed):
        rng = random.Random(seed)
        filters = [
            lambda node, group: len(node.tasks) < 3,
            lambda node, group: node.labels["rack"] == "x" or group.service_name < "s2",
            lambda node, group: node.labels["rack"] == "x" or group.slot % 2 == 0,
        ]
        super().__init__(
            seed,
            NEEDS + POLICIES * 2 + [*NEIGHBOURS, {"gang": True}] * rng.choice([0, 3]),
            strategy=rng.choice(["spread", *STRATEGIES]),
            filters=rng.sample(filters, rng.choice([0, 0, 1])),
            limit=rng.choice([1, 3, 1000, 1000]),
        )
        self.scheduler = ReplicatedScheduler(rng.randint(15, 45), seed % 2 == 0, **self.options)

    def change_health(self):
        node = self.rng.choice(list(self.nodes.values()))
        failed = () if node.failed_starts else [FailedStart(s, s, "no", 1.0, True) for s in "xy"]
        self.nodes[node.id] = replace(node, failed_starts=tuple(failed))
        self.scheduler.upsert_node(self.nodes[node.id])

    def decide(self):
        self.tasks = self.settle(self.scheduler)
        self.now += 1


@pytest.mark.seeds("first", range(0, 50, 10), others=pytest.mark.release)
def test_a_loaded_scheduler_decides_exactly_as_the_original(first):
    for number in range(first, first + 10):
        ReplicatedHistory(number).play(
            f"{CHANGES} submit pin resize resize start_first fail wait change_health change_health"
        )


def test_a_loaded_scheduler_splits_no_other_groups_because_its_caches_are_empty():
    changes = f"{CHANGES} submit pin resize resize start_first fail wait change_health"
    ReplicatedHistory(29).play(f"{changes} change_health")


def test_a_loaded_scheduler_agrees_after_a_task_without_reservations_was_placed():
    changes = f"{CHANGES} submit pin resize resize start_first fail wait change_health"
    ReplicatedHistory(1263945).play(changes, steps=12)

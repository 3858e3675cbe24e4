"""Planned work on random swarms, as seen by the task functions alone.

The observer never reads the store, so it shares no assumption with the code under test. It checks
budgets at every stop, and that a passing fleet assertion means that the swarm does the same.
"""

import random
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio

from pyswarm import CallableExecutor, service_spec
from pyswarm.errors import DeadlineExceeded, FailedPrecondition
from pyswarm.testing import LocalSwarm, placement
from pyswarm.testing.placement import drains, timing

pytestmark = pytest.mark.long

HEALTH = {"test": ["CMD", "ok"], "interval": "60s", "start_period": "60s", "start_interval": "1s"}
QUIET_S = 9  # longer than a start, a stop or a restart delay


def random_service(rng, room):
    cpus = rng.choice([1, 1, 2])
    keys = {"image": "v1", "replicas": max(min(rng.randint(1, 4), room // cpus), 1)}
    keys |= {"reserve_cpu": cpus, "update_monitor": 1, "healthcheck": HEALTH}
    for chance, more in (
        (0.7, {"max_unavailable": rng.choice([1, 1, 2])}),
        (0.2, {"update_order": "start-first"}),
        (0.15, {"update_order": "start-first", "max_unavailable": 0}),
        (0.3, {"update_parallelism": rng.choice([0, 2])}),
        (0.35, {"priority": 5}),
        (0.2, {"gang": True}),
        (0.4, {"constraints": ["node.labels.disk==ssd"]}),
        (0.15, {"max_replicas_per": {"zone": 2}}),
        (0.12, {"restart_condition": rng.choice(["none", "on-failure"])}),
    ):
        keys |= more if rng.random() < chance else {}
    return keys


def random_fleet(rng):
    while True:
        nodes = {
            f"node-{i + 1}": {
                "cpus": rng.choice([2, 3, 4]),
                "labels": {"zone": zone, "disk": "ssd"},
            }
            for i, zone in enumerate("abcab"[: rng.randint(3, 5)])
        }
        count = rng.randint(2, 3)
        room = int(sum(node["cpus"] for node in nodes.values()) * rng.uniform(0.4, 0.9) / count)
        services = {f"s{i}": random_service(rng, room) for i in range(count)}
        fleet = placement.fleet(
            [placement.node(name, **keys) for name, keys in nodes.items()],
            [service_spec(name, **keys) for name, keys in services.items()],
        ).settled()
        if not fleet.missing and not any(fleet.plan.evicted):
            return nodes, services, fleet


def passes(assertion, *arguments):
    try:
        assertion(*arguments)
    except AssertionError:
        return False
    return True


class Observer:
    def __init__(self, rng, nodes, services):
        self.rng, self.nodes, self.services = rng, nodes, services
        self.alive, self.serving, self.ready_at = {}, {}, {}
        self.problems, self.log = [], []
        self.checks_budgets, self.changed_at = False, 0

    def note(self, text):
        self.changed_at = trio.current_time()
        self.log.append(f"{self.changed_at:.2f} {text}")

    def executor(self, name):
        images = {"v1": self.serve, "v2": self.serve, "broken": self.crash}
        cpus = self.nodes[name]["cpus"]
        return CallableExecutor(images, checks={"ok": self.is_ready}, hostname=name, cpus=cpus)

    async def crash(self, task):
        return 1

    async def serve(self, task):
        name = f"{task.service_name}.{task.slot} {task.container.image} on {task.hostname}"
        self.alive[task.id] = task
        self.ready_at[task.id] = trio.current_time() + self.rng.choice([0, 2, 6])
        self.note(f"start {name}")
        try:
            await trio.sleep_forever()
        finally:
            self.note(f"stop {name}")
            del self.ready_at[task.id]
            if self.serving.pop(task.id, None) and self.checks_budgets:
                self.check_budget(task)
            with trio.CancelScope(shield=True):
                await trio.sleep(self.rng.choice([0, 1, 6]) * self.checks_budgets)
            self.alive.pop(task.id, None)
            self.note(f"end {name}")

    async def is_ready(self, task):
        is_ready = trio.current_time() >= self.ready_at.get(task.id, float("inf"))
        if is_ready and task.id not in self.serving:
            self.serving[task.id] = task
            self.note(f"ready {task.service_name}.{task.slot} on {task.hostname}")
        return is_ready

    def slots(self, service):
        return {task.slot for task in self.serving.values() if task.service_name == service}

    def missing(self):
        lacks = {name: k["replicas"] - len(self.slots(name)) for name, k in self.services.items()}
        return +Counter(lacks)

    def check_budget(self, task):
        name = task.service_name
        limit = self.services[name].get("max_unavailable", float("inf"))
        if task.slot not in self.slots(name) and self.missing()[name] > limit:
            self.problems.append(f"{name} lacks {self.missing()[name]}, with a budget of {limit}")
            self.note(self.problems[-1])

    async def rest(self):
        self.changed_at = began = trio.current_time()
        while trio.current_time() < self.changed_at + QUIET_S:
            await trio.sleep_until(self.changed_at + QUIET_S)
            assert trio.current_time() < began + 600, "the swarm does not come to rest"


@asynccontextmanager
async def observed(seed, rng, nodes, services):
    seen = Observer(rng, nodes, services)
    try:
        async with LocalSwarm(1, 0, executor=seen.executor, virtual_time=True, seed=seed) as swarm:
            cluster = await swarm.leader()
            for name, keys in nodes.items():
                if name != "node-1":
                    await swarm.join(name)
                await (await cluster.nodes.get(name)).label(**keys["labels"])
            for name, keys in services.items():
                await (await cluster.services.create(name, **keys)).wait_converged(timeout=60)
            await seen.rest()
            seen.checks_budgets = True
            yield cluster, seen
            seen.checks_budgets = False
            assert not await cluster.check()
        assert not seen.problems
    finally:
        print(nodes, *services.items(), *seen.log, sep="\n")


async def enter_maintenance(stack, cluster, seen, names, *, together):
    """Return the errors of the nodes that could not be emptied."""
    errors = []

    async def enter(name):
        seen.note(f"maintain {name}")
        try:
            await stack.enter_async_context((await cluster.nodes.get(name)).maintenance(timeout=90))
        except (DeadlineExceeded, FailedPrecondition) as error:
            assert "about to stop" not in str(error) or "stays" in str(error)
            errors.append(error)
        else:
            assert not [task for task in seen.alive.values() if task.hostname == name]

    async with trio.open_nursery() as nursery:
        for name in names:
            nursery.start_soon(enter, name) if together else await enter(name)
    return errors


def zones_of(nodes):
    zones = dict.fromkeys(keys["labels"]["zone"] for keys in nodes.values())
    return [[name for name in nodes if nodes[name]["labels"]["zone"] == zone] for zone in zones]


@pytest.fixture(autouse=True)
def short_searches(monkeypatch):
    monkeypatch.setattr(drains, "ROLLING_WORK_MAX", 12_000)
    monkeypatch.setattr(timing, "WORK_MAX", 6_000)


@pytest.mark.virtual_time
@pytest.mark.seeds("seed", range(4), others=pytest.mark.release)
async def test_zones_that_pass_assert_drains_can_be_maintained_in_turn(seed):
    rng = random.Random(seed)
    nodes, services, fleet = random_fleet(rng)
    while not passes(fleet.assert_drains, "zone"):
        nodes, services, fleet = random_fleet(rng)
    async with observed(seed, rng, nodes, services) as (cluster, seen):
        await cluster.services.create("broken", image="broken", replicas=2)
        for names in zones_of(nodes):
            async with AsyncExitStack() as stack:
                together = rng.random() < 0.4
                assert not await enter_maintenance(stack, cluster, seen, names, together=together)
                await seen.rest()
                for name, count in seen.missing().items():
                    parallelism = services[name].get("update_parallelism", 1) or count
                    assert count <= services[name].get("max_unavailable", parallelism)
            await seen.rest()
            assert not seen.missing()


@pytest.mark.virtual_time
@pytest.mark.seeds("seed", range(8), others=pytest.mark.release)
async def test_overlapping_planned_work_keeps_every_budget_and_finishes(seed):
    rng = random.Random(-seed - 1)
    nodes, services, _ = random_fleet(rng)
    images = dict.fromkeys(services, "v1")

    async def disturb():
        for _ in range(rng.randint(2, 4)):
            await trio.sleep(rng.choice([0.02, 1, 3]))
            what, name = rng.choice(["update", "rollback", "label"]), rng.choice(list(services))
            seen.note(f"{what} {name}")
            if what == "label":
                await (await cluster.nodes.get(rng.choice(list(nodes)))).label(disk="hdd")
                continue
            service, other = (
                await cluster.services.get(name),
                {"v1": "v2", "v2": "v1"}[images[name]],
            )
            await service.update(image=other)
            if what == "update":
                images[name] = other
            else:
                await trio.sleep(rng.choice([0.02, 1, 3]))
                await service.rollback()

    async with observed(seed, rng, nodes, services) as (cluster, seen):
        async with AsyncExitStack() as stack, trio.open_nursery() as nursery:
            nursery.start_soon(disturb)
            names, together = rng.choice(zones_of(nodes)), rng.random() < 0.5
            await enter_maintenance(stack, cluster, seen, names, together=together)
        await seen.rest()
        for node in await cluster.nodes.list():
            await node.label(disk="ssd")
            assert (str(node.availability), set(node.labels)) == ("active", {"zone", "disk"})
        await seen.rest()
        for name, image in images.items():
            outcome = await (await cluster.services.get(name)).wait_converged(
                timeout=30, check=False
            )
            running = {t.container.image for t in seen.alive.values() if t.service_name == name}
            is_done = running == {image} and not seen.missing()[name]
            assert is_done or outcome.reason, f"{name} neither finishes nor says why"

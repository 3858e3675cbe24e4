"""Contention for resources: queue order, kept and reserved capacity, preemption and moves."""

import random
import sys
from collections import Counter
from contextlib import asynccontextmanager

import pytest
import trio

from pyswarm import CallableExecutor, LocalSwarm, plan, service_spec
from pyswarm.executors import TaskRejected
from pyswarm.model import Mount, MountType, VolumeOptions, replace
from pyswarm.testing.placement import assert_placed, fleet, node, service


def cpus(name, amount, replicas=1, **more):
    return service(name, reserve_cpu=amount, replicas=replicas, **more)


def job(name, amount, replicas=1, **more):
    return cpus(name, amount, replicas, mode="replicated-job", **more)


def totals(made):
    return {name: sum(made.counts(name).values()) for name in made.services}


def evicted(made):
    return sorted(one.service for one in made.evicted)


# The queue


@pytest.mark.parametrize("names", ["az", "za"])
def test_after_a_loss_the_older_slot_is_served_first_whatever_its_name(names):
    nodes = [node("lost", cpus=4), node("spare", cpus=2, availability="pause")]
    services = [cpus(name, 2) for name in names]
    after = fleet(nodes, services).settled().restore("spare").lose("lost")
    assert after.missing == {names[1]: 1}
    existing = [one.task for one in plan(nodes, services).assignments]
    made = plan([node("spare", cpus=2)], services[::-1], existing=existing)
    assert [one.service for one in made.pending] == [names[1]]


def test_later_task_does_not_inherit_the_queue_position_of_an_older_sibling():
    full = fleet([node("a", cpus=2)], [cpus("old", 2), cpus("batch", 1), cpus("web", 1)]).settled()
    assert full.scale("batch", 2).remove("old").missing == {"batch": 1}


# Reservations


def test_a_large_task_reserves_the_room_of_jobs_and_explain_names_it():
    made = plan([node("a", cpus=4)], [job("first", 1), cpus("large", 4), job("later", 1)])
    assert totals(made) == {"first": 1, "large": 0, "later": 0}
    assert "it waits behind large\n" in made.explain("later")
    assert "the room on a is reserved for large" in made.explain("later")
    assert "on a, where it waits for tasks of first to end" in made.explain("large")
    assert "a has 3.0 free of 4.0" in made.explain("large")


@pytest.mark.parametrize(
    "large",
    [
        [cpus("large", 4, 2)],
        [cpus("large", 4), cpus("twin", 4)],
        [cpus("large", 4), job("twin", 4)],
        [job("large", 4), cpus("twin", 4)],
    ],
)
def test_each_large_task_of_a_service_reserves_a_node(large):
    nodes = [node("a", cpus=4), node("b", cpus=4)]
    full = fleet(nodes, [job("first", 1, 2), *large, cpus("later", 1)]).settled()
    assert "later" in full.missing
    assert full.remove("first").missing == {"later": 1}


def test_a_service_that_preempts_on_one_node_reserves_the_room_of_a_job_on_another():
    nodes = [node("a", cpus=4), node("b", cpus=4)]
    first = [cpus("low", 4), job("first", 1, priority=1)]
    existing = fleet(nodes, first[:1]).deploy(first[1]).settled().existing
    waiting = [cpus("large", 4, 2, priority=1), cpus("later", 1, priority=1)]
    made = plan(nodes, [*first, *waiting], existing=existing)
    assert totals(made) == {"low": 0, "first": 1, "large": 1, "later": 0}


def test_jobs_with_equal_needs_share_one_reservation():
    nodes = [node("a", cpus=4), node("b", cpus=4)]
    made = plan(nodes, [job("first", 1, 2), job("large", 4, 2), job("twin", 4), job("later", 1)])
    assert made.counts("later") == {"a": 0, "b": 1}


def test_later_work_gets_what_a_reservation_leaves():
    nodes = [node("a", cpus=4), node("b", cpus=4)]
    made = plan(nodes, [job("first", 1, 2), cpus("large", 4), cpus("later", 1, 6)])
    assert made.counts("later") == {"a": 0, "b": 3}


@pytest.mark.parametrize(
    "ahead",
    [
        [job("first", 1), cpus("large", 5)],
        [job("first", 1), cpus("large", 3, 2, gang=True)],
        [job("first", 1), cpus("large", 4, constraints=["node.labels.gpu==yes"])],
        [cpus("first", 1), cpus("large", 4)],
        [job("first", 1), service("agent", mode="global", reserve_cpu=1), cpus("large", 4)],
    ],
    ids=["too large", "gang too large", "constraint", "older service", "global service"],
)
def test_a_task_that_cannot_expect_room_holds_up_nobody(ahead):
    assert_placed(fleet([node("a", cpus=4)], [*ahead, cpus("later", 1)]), "later")


def test_gang_is_overtaken_only_while_an_older_service_blocks_it():
    services = [cpus("first", 1), cpus("gang", 1, 4, gang=True), cpus("second", 1)]
    waiting = (
        fleet([node("a", cpus=4)], services).settled().remove("first").deploy(cpus("third", 1))
    )
    assert waiting.missing == {"gang": 4, "third": 1}
    assert waiting.remove("second").missing == {"third": 1}


def test_a_reservation_ends_with_its_task():
    services = [job("first", 1), cpus("large", 4), cpus("later", 1)]
    assert not fleet([node("a", cpus=4)], services).settled().remove("large").missing


# Slots in a running swarm


@asynccontextmanager
async def one_worker(app, managers=1, executor=CallableExecutor):
    """A swarm in which only the worker, with four CPUs, takes tasks."""
    async with LocalSwarm(
        managers, 1, executor=lambda name: executor({"app": app}, cpus=4), virtual_time=True
    ) as swarm:
        for manager in swarm.managers:
            await manager.node.update(availability="drain")
        yield swarm


async def idle(task):
    await trio.sleep_forever()


async def running(swarm):
    services = await (await swarm.leader()).services.list()
    return {one.name: len(await one.running()) for one in services}


@pytest.mark.parametrize("need", [{"reserve_cpu": 4}, {"ports": ["7000:80@host"]}])
@pytest.mark.parametrize("mode", ["replicated", "global"])
async def test_a_slot_keeps_its_room_while_its_tasks_crash_or_are_rejected(need, mode):
    attempts = []

    class Flaky(CallableExecutor):
        async def prepare(self, task):
            attempts.append(task.service_name)
            if len(attempts) in (2, 3):
                raise TaskRejected("the image is not there yet")
            await super().prepare(task)

    async def app(task):
        await trio.sleep(5 if len(attempts) == 1 else 1e6)
        return 1

    async with one_worker(app, executor=Flaky) as swarm:
        services = (await swarm.leader()).services
        await services.create("web", image="app", mode=mode, restart_delay=2, **need)
        await services.create("queued", image="app", **need)
        await swarm.advance("1m")
        assert attempts == ["web"] * 4 and await running(swarm) == {"web": 1, "queued": 0}


async def test_a_reservation_outlasts_the_restart_of_the_job_that_it_waits_for():
    attempts = []

    async def app(task):
        attempts.append(task.service_name)
        await trio.sleep(5 if task.service_name == "job" else 1e6)
        if len(attempts) == 1:
            sys.exit(1)

    async with one_worker(app) as swarm:
        services = (await swarm.leader()).services
        await services.create("job", image="app", mode="replicated-job", reserve_cpu=1)
        await services.create("large", image="app", reserve_cpu=4)
        await services.create("later", image="app", reserve_cpu=1)
        await swarm.advance(30)
        assert attempts == ["job", "job", "large"]


async def test_a_slot_keeps_its_room_for_a_rollback_across_an_election():
    async with one_worker(idle, managers=3) as swarm:
        services = (await swarm.leader()).services
        web = await services.create("web", image="app", reserve_cpu=2, replicas=2)
        await services.create("queued", image="app", reserve_cpu=2)
        await swarm.advance(2)
        await web.update(reserve_cpu=100)
        await swarm.advance(5)
        await swarm.crash(await swarm.leader())
        await swarm.advance(10)
        cluster = await swarm.leader()
        (why,) = await cluster.explain(await cluster.services.get("queued"))
        assert why.behind == ("web",)
        await (await cluster.services.get("web")).rollback()
        await swarm.advance(30)
        assert await running(swarm) == {"web": 2, "queued": 0}


def test_a_higher_priority_takes_kept_room_only_if_there_is_no_other():
    stuck = fleet([node("a", cpus=2)], [cpus("web", 2)]).settled().deploy(cpus("web", 100))
    urgent = cpus("urgent", 2, priority=1)
    assert stuck.deploy(urgent).plan.counts("urgent") == {"a": 1}
    assert stuck.add(node("b", cpus=2)).deploy(urgent).plan.counts("urgent") == {"a": 0, "b": 1}


def test_slots_pool_their_room_when_an_update_makes_them_larger():
    web = service_spec("web", replicas=4, reserve_cpu=1, update_parallelism=0)
    larger = service_spec("web", replicas=4, reserve_cpu=2, update_parallelism=0)
    full = fleet([node("a", cpus=4)], [web, cpus("queued", 1)]).settled()
    assert totals(full.deploy(larger).plan) == {"web": 2, "queued": 0}


def test_services_can_exchange_their_nodes():
    def on(name, host):
        return cpus(name, 2, constraints=[f"node.hostname=={host}"])

    both = fleet([node("a", cpus=2), node("b", cpus=2)], [on("x", "a"), on("y", "b")]).settled()
    both.assert_rolls_out(on("x", "b"), on("y", "a"))


@pytest.mark.parametrize("order", ["stop-first", "start-first"])
@pytest.mark.parametrize("parallelism", [0, 1])
@pytest.mark.parametrize("bad", [{"reserve_cpu": 100}, {"constraints": ["node.role==manager"]}])
def test_an_update_that_fits_nowhere_stops_no_task_of_a_gang(order, parallelism, bad):
    def gang(**more):
        settings = {"update_order": order, "update_parallelism": parallelism, "reserve_cpu": 1}
        return service_spec("gang", replicas=4, gang=True, **settings | more)

    good = fleet([node("a", cpus=5)], [gang()]).settled()
    stuck = good.deploy(gang(**bad))
    assert stuck.unfinished_updates and stuck.settled().existing == good.existing
    assert not stuck.deploy(gang()).missing


@pytest.mark.parametrize("amount", [1, 100])
async def test_a_gang_stays_complete_if_an_update_follows_while_its_tasks_are_stopping(amount):
    alive, most = [], 0

    async def slow_to_stop(task):
        nonlocal most
        alive.append(task.id)
        most = max(most, len(alive))
        try:
            await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True):
                await trio.sleep(5)
            alive.remove(task.id)

    async with one_worker(slow_to_stop) as swarm:
        gang = await (await swarm.leader()).services.create(
            "gang", image="app", replicas=2, reserve_cpu=1, gang=True, update_parallelism=0
        )
        await swarm.advance(1)
        await gang.update(env_add="VERSION=2", update_failure_action="continue")
        await swarm.advance(1)
        await gang.update(env_add="VERSION=3", reserve_cpu=amount)
        await swarm.advance(30)
        versions = [task.spec.container.env for task in await gang.running()]
        assert versions == [("VERSION=3" if amount == 1 else "VERSION=2",)] * 2
        assert most == 2


def test_a_gang_on_a_full_swarm_is_updated_in_its_own_room():
    def gang(version):
        env = {"VERSION": version}
        return service_spec(
            "gang", replicas=2, reserve_cpu=2, gang=True, env=env, max_replicas_per_node=1
        )

    full = fleet([node("a", cpus=2), node("b", cpus=2)], [gang("1"), cpus("queued", 1)])
    full.assert_rolls_out(gang("2"))


# Victims


@pytest.mark.parametrize(
    ("sizes", "need", "victims"),
    [([1, 3], 1, ["1"]), ([3, 1], 1, ["1"]), ([1, 2, 4], 2, ["2"]), ([1, 2, 4], 5, ["1", "4"])],
)
def test_the_smallest_victims_that_suffice_are_chosen(sizes, need, victims):
    full = fleet([node("a", cpus=sum(sizes))], [cpus(f"s{size}", size) for size in sizes])
    made = full.settled().deploy(cpus("urgent", need, priority=1)).plan
    assert evicted(made) == [f"s{size}" for size in victims]


def test_the_smaller_victim_decides_between_nodes():
    full = fleet([node("a", cpus=4), node("b", cpus=2)], [cpus("large", 4), cpus("small", 2)])
    assert evicted(full.settled().deploy(cpus("urgent", 2, priority=1)).plan) == ["small"]


def test_a_victim_is_spared_if_a_later_one_frees_enough():
    full = fleet([node("a", cpus=4)], [cpus("small", 1), cpus("large", 3)]).settled()
    assert evicted(full.deploy(cpus("urgent", 1, 3, priority=1)).plan) == ["large"]


def test_the_room_that_a_gang_frees_on_other_nodes_counts():
    nodes = [node(name, cpus=2) for name in "abc"]
    full = fleet(nodes, [cpus("single", 2), cpus("gang", 2, 2, gang=True)]).settled()
    assert evicted(full.deploy(cpus("urgent", 2, 2, priority=1)).plan) == ["gang", "gang"]


@pytest.mark.parametrize("seed", range(20))
def test_no_victim_would_have_fitted_beside_the_tasks_that_preempt(seed):
    rng = random.Random(seed)
    nodes = [node(name, cpus=6) for name in "abc"]
    low = [
        cpus(f"s{n}", rng.randint(1, 3), rng.randint(1, 2), gang=rng.random() < 0.3)
        for n in range(9)
    ]
    existing = [one.task for one in plan(nodes, low).assignments]
    urgent = cpus("urgent", rng.randint(1, 4), rng.randint(1, 3), priority=1)
    made = plan(nodes, [urgent], existing=existing)
    assert not [one for one in made.pending if one.service == "urgent"]

    def size(task):
        return task.spec.resources.reservations.nano_cpus / 1e9

    stopped = {one.task.id for one in made.evicted}
    for victim in made.evicted:
        is_gang = "pyswarm.scheduling.gang" in victim.task.service_labels
        spared = [t for t in existing if t.id not in stopped or t.id == victim.task.id]
        used = Counter()
        for task in [*spared, *(one.task for one in made.assignments if one.service == "urgent")]:
            used[task.node_id] += size(task)
        assert is_gang or used[victim.node] > 6


# Rebalancing


def moves(nodes, spec, on):
    sample = plan(nodes, [spec]).assignments[0].task
    tasks = [replace(sample, id=f"t{n}", slot=n, node_id=at) for n, at in enumerate(on, 1)]
    return plan(nodes, [], existing=tasks).rebalance()


@pytest.mark.parametrize("seed", range(20))
def test_a_rebalance_makes_the_fewest_moves(seed):
    rng = random.Random(seed)
    on = rng.choices("abcde", weights=[5, 5, 2, 1, 0], k=rng.randint(4, 17))
    even, extra = divmod(len(on), 5)
    counts = sorted(Counter(on).values(), reverse=True)
    fewest = sum(max(count - even - (place < extra), 0) for place, count in enumerate(counts))
    assert len(moves([node(name) for name in "abcde"], service("web"), on)) == fewest


@pytest.mark.parametrize(
    ("mount", "moved"),
    [
        (Mount("/data", "data"), 0),
        (Mount("/data", "/srv", MountType.BIND), 0),
        (Mount("/data", "/srv", MountType.BIND, read_only=True), 1),
        (Mount("/data", type=MountType.TMPFS), 1),
        (Mount("/data", "data", volume=VolumeOptions(driver_options={"type": "nfs"})), 1),
        (Mount("/data", "data", volume=VolumeOptions(driver="san")), 1),
    ],
)
def test_a_rebalance_leaves_tasks_with_local_data_alone(mount, moved):
    spec = service_spec("db", image="db", mounts=[mount])
    assert len(moves([node("a"), node("b")], spec, "aa")) == moved


# Failing nodes


@pytest.mark.parametrize(
    ("strategy", "options"),
    [
        ("binpack", {}),
        ("least-fragmentation", {}),
        ("spread", {"affinities": {"node.hostname==node-1": 100}}),
    ],
)
async def test_every_ranking_avoids_a_node_on_which_the_service_keeps_failing(strategy, options):
    async def app(task):
        return 1 if task.hostname == "node-1" else await trio.sleep_forever()

    def executor(name):
        return CallableExecutor({"app": app}, hostname=name, cpus=4)

    async with LocalSwarm(1, 1, executor=executor, virtual_time=True, strategy=strategy) as swarm:
        services = (await swarm.leader()).services
        await services.create("web", image="app", reserve_cpu=1, restart_delay=1, **options)
        await swarm.advance("2m")
        assert await running(swarm) == {"web": 1}

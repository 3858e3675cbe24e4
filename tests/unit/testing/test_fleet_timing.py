"""Assertions about a fleet hold in every order of events, and a swarm can be made from a fleet."""

from collections import Counter
from itertools import count

import pytest
import trio

from pyswarm import InvalidArgument, LocalSwarm, service_spec
from pyswarm.scheduler import plan
from pyswarm.testing import placement as p
from pyswarm.testing.placement import packing, timing

pytestmark = pytest.mark.release


def after_a_slow_removal():
    """Two nodes become free one after the other. `fixed` fits on one only, and waits behind
    `free`, which takes whichever is free first."""
    services = [
        p.service("old", replicas=2, reserve_cpu=2),
        p.service("free", reserve_cpu=2),
        p.service("fixed", reserve_cpu=2, constraints=["node.hostname==b"]),
    ]
    return p.fleet([p.node("a", cpus=2), p.node("b", cpus=2)], services).settled().remove("old")


def test_an_assertion_fails_and_shows_the_order_in_which_it_does_not_hold():
    fleet = after_a_slow_removal()
    assert not fleet.missing
    p.assert_placed(fleet, "free")
    for made in (fleet, fleet.plan):
        with pytest.raises(AssertionError, match=r"depends on timing.* if old\.2 stops on b"):
            p.assert_placed(made, "fixed")


def test_the_timing_of_an_earlier_change_still_counts():
    fleet = after_a_slow_removal().settled().deploy(p.service("other"))
    with pytest.raises(AssertionError, match="depends on timing"):
        p.assert_placed(fleet, "fixed")
    p.assert_placed(fleet.add(p.node("c", cpus=2)).drain("b").restore("b"), "fixed")


def test_nodes_that_fail_together_are_noticed_in_any_order():
    nodes = [p.node(name, cpus=3, labels={"zone": zone}) for name, zone in ("a1", "b1")]
    nodes += [p.node("c", cpus=2), p.node("d", cpus=1)]
    services = [p.service("large", reserve_cpu=2), p.service("small", reserve_cpu=1)]
    fleet = p.fleet(nodes, services).settled()
    assert not fleet.lose(zone=1).missing
    with pytest.raises(AssertionError, match=r"(?s)large lacks 1.*if b is found to be down"):
        fleet.assert_survives(any_of="zone")
    fleet.assert_survives(any_of="zone", services="small")
    fleet.ignoring_timing().assert_survives(any_of="zone")


def test_a_restart_delay_may_end_between_the_losses_of_two_nodes():
    """A replacement on a failed node that is not yet noticed moves on only after its delay."""
    nodes = [p.node(f"n{number}", cpus=cpus) for number, cpus in enumerate([6, 6, 6, 4, 4, 4])]
    needs = {"a": (1, 2), "b": (2, 3), "c": (2, 1), "d": (2, 1)}
    services = [p.service(name, replicas=n, reserve_cpu=cpus) for name, (n, cpus) in needs.items()]
    fleet = p.fleet(nodes, services).settled()
    assert fleet.lose("n0").lose("n2").lose("n1").missing == {"b": 1}
    with pytest.raises(AssertionError, match=r"depends on timing.*the restart delay of \S+ ends"):
        p.assert_placed(fleet.lose("n0", "n1", "n2"), "b")


def test_a_node_may_stop_a_preempted_task_before_it_fails_too():
    nodes = [p.node("a", cpus=5), p.node("b", cpus=6), p.node("c", cpus=3)]
    replicas = {"db": 3, "api": 2, "web": 3}
    services = [p.service(name, replicas=n, reserve_cpu=1) for name, n in replicas.items()]
    filler = p.service("filler", replicas=5, reserve_cpu=1, priority=-1)
    fleet = p.fleet(nodes, [*services, filler]).settled()
    assert "api" in fleet.lose("a").lose("c").missing
    with pytest.raises(AssertionError, match=r"depends on timing.*filler\.1 stops on c"):
        p.assert_placed(fleet.lose("a", "c"), "api")


def test_a_task_may_get_room_before_a_later_loss_reserves_it():
    services = [
        p.service("api", reserve_cpu=3),
        p.service("job", mode="replicated-job", replicas=2, reserve_cpu=1),
        p.service("db", reserve_cpu=2),
        p.service("web", replicas=2, reserve_cpu=1),
    ]
    fleet = p.fleet([p.node(name, cpus=4) for name in "abc"], services).settled().lose("a", "b")
    p.assert_pending(fleet.ignoring_timing(), "job", 1)
    with pytest.raises(AssertionError, match=r"depends on timing.*if b is found to be down"):
        p.assert_pending(fleet, "job", 1)


def test_a_service_is_placed_only_after_the_preemptions_of_the_one_before():
    nodes = [p.node("a", cpus=4), p.node("b", cpus=1)]
    filler = p.service("filler", reserve_cpu=4, priority=-1)
    db, web = p.service("db", reserve_cpu=3), p.service("web", replicas=2, reserve_cpu=0.5)
    together = p.fleet(nodes, [filler, db, web])
    apart = p.fleet(nodes, [filler, db]).settled().deploy(web)
    assert together.plan.counts("web") == apart.plan.counts("web") == {"a": 1, "b": 1}


def test_an_assertion_that_was_interrupted_still_finds_the_bad_order(monkeypatch):
    apply_events = timing.OrderSearch._apply_events
    for steps in count():
        countdown = count(steps, -1)

        def interrupt(*arguments, countdown=countdown):
            if not next(countdown):
                raise KeyboardInterrupt
            apply_events(*arguments)

        monkeypatch.setattr(timing.OrderSearch, "_apply_events", interrupt)
        fleet = after_a_slow_removal()
        with pytest.raises((KeyboardInterrupt, AssertionError)) as first:
            p.assert_placed(fleet, "fixed")
        if first.type is AssertionError:
            break
        with pytest.raises(AssertionError, match=r"It happens if old\.2 stops on b"):
            p.assert_placed(fleet, "fixed")
    assert steps > 1


def test_the_weakest_point_and_the_capacity_are_those_of_the_worst_order():
    nodes = [p.node("a", cpus=3), p.node("b", cpus=3), p.node("c", cpus=2), p.node("d", cpus=1)]
    services = [p.service("large", reserve_cpu=2), p.service("small", reserve_cpu=1)]
    fleet = p.fleet(nodes, services).settled()
    assert fleet.weakest_point("large") == ("a", "b")
    assert len(fleet.ignoring_timing().weakest_point("large")) == 3
    assert fleet.lose("a", "b").capacity("large") == 0
    assert fleet.lose("a", "b").ignoring_timing().capacity("large") == 1


@pytest.mark.filterwarnings("error")
def test_an_assertion_warns_if_a_rare_order_of_many_events_may_fail(monkeypatch):
    """`fixed` loses its node only if that is the first of forty to become free."""
    monkeypatch.setattr(timing, "SAMPLING_WORK_MAX", 1_000)
    services = [
        p.service("old", replicas=40, reserve_cpu=2),
        p.service("free", reserve_cpu=2),
        p.service("fixed", reserve_cpu=2, constraints=["node.hostname==node-40"]),
    ]
    fleet = p.fleet(p.nodes(40, cpus=2), services).settled().remove("old")
    p.assert_placed(fleet, "free")
    with pytest.raises(AssertionError, match=r"(?s)^unproved.*for fixed,"):
        p.assert_placed(fleet, "fixed")
    p.assert_placed(fleet, "fixed", accept_simulated=True)
    p.assert_placed(fleet.ignoring_timing().deploy(p.service("other")).plan, "fixed")


@pytest.fixture
def zones(monkeypatch):
    """Forty nodes in four zones. No order of events is tried, so only proofs pass."""
    monkeypatch.setattr(timing, "WORK_MAX", 0)
    return [p.node(f"n{number}", cpus=4, labels={"zone": number % 4}) for number in range(40)]


def test_the_loss_of_a_zone_needs_no_search(zones):
    services = [
        p.service("agent", mode="global", reserve_cpu=0.5),
        p.service("web", replicas=60, reserve_cpu=1, preferences=["spread=node.labels.zone"]),
        p.service("db", replicas=5, reserve_cpu=1, max_replicas_per_node=1),
    ]
    fleet = p.fleet(zones, services).settled()
    fleet.assert_survives(any_of="zone")
    after = fleet.lose(zone=0)
    p.assert_placed(after, "web", 20, on={"zone": 1})
    p.assert_spread(after, "web", over="zone", within=0)
    p.assert_spread(after, "db")
    p.assert_placed(after.restore(zone=0), "agent", 40)


def test_even_spreading_proves_that_large_tasks_fit_beside_small_ones(zones):
    """Small tasks could block every node if they gathered, but no node gets more than two."""
    services = [
        p.service("large", replicas=28, reserve_cpu=2),
        p.service("small", replicas=60, reserve_cpu=1),
    ]
    fleet = p.fleet(zones, services).settled()
    fleet.assert_survives(any_of="zone")
    p.assert_placed(fleet.lose(zone=0), "large")
    with pytest.raises(AssertionError, match="expected all placed"):
        p.assert_placed(fleet.lose(zone=[0, 1, 2, 3]), "small")


def three_zones(size, cpus, **services):
    """Return a fleet whose services, given as replicas and CPUs, are spread over three zones."""
    nodes = [
        node for zone in "abc" for node in p.nodes(size, zone, cpus=cpus, labels={"zone": zone})
    ]
    spread = ["spread=node.labels.zone"]
    specs = [
        p.service(name, replicas=replicas, reserve_cpu=size, preferences=spread)
        for name, (replicas, size) in services.items()
    ]
    return p.fleet(nodes, specs).settled()


@pytest.mark.parametrize(
    ("size", "cpus", "services"),
    [
        (10, 4, {"web": (6, 2), "api": (15, 1), "worker": (15, 1), "db": (60, 0.25)}),
        (10, 8, {"web": (24, 2), "api": (24, 2), "worker": (48, 1)}),
    ],
)
def test_whole_tasks_are_proved_to_fit_where_counting_their_cpus_fails(
    monkeypatch, size, cpus, services
):
    monkeypatch.setattr(timing, "WORK_MAX", 0)
    fleet = three_zones(size, cpus, **services)
    fleet.assert_survives(any_of="zone")
    p.assert_spread(fleet.lose(zone="a"), "web", over="zone")
    monkeypatch.setattr(packing, "WORK_MAX", 0)
    with pytest.raises(AssertionError, match=r"^unproved"):
        p.assert_placed(fleet.drain(zone="a"), "web")


def test_an_update_that_keeps_its_room_takes_no_task_from_a_service_that_may_be_short(zones):
    def web(image):
        return service_spec("web", image=image, replicas=8, reserve_cpu=0.5)

    others = [
        p.service("large", replicas=30, reserve_cpu=3),
        p.service("small", replicas=20, reserve_cpu=0.5),
    ]
    after = p.fleet(zones, [web("web:1"), *others]).settled().lose(zone=0)
    assert not after.missing
    after.assert_rolls_out(web("web:2"))


def test_the_stops_on_drained_nodes_do_not_multiply_the_orders(monkeypatch):
    monkeypatch.setattr(timing, "WORK_MAX", 10_000)
    monkeypatch.setattr(packing, "WORK_MAX", 0)
    fleet = three_zones(2, 4, web=(3, 1), api=(9, 0.25), worker=(6, 0.5), db=(3, 1), cache=(6, 0.5))
    p.assert_placed(fleet.drain("a-1", "b-1"), "web")


def test_the_order_in_which_the_largest_tasks_are_lost_last_is_always_tried(monkeypatch):
    """The large task finds no room only if all twelve small ones were displaced before it."""
    monkeypatch.setattr(timing, "SAMPLING_WORK_MAX", 1)
    nodes = [p.node("a", cpus=2, labels={"rack": 1}), *p.nodes(12, "b", cpus=1, labels={"rack": 1})]
    services = [p.service("large", reserve_cpu=2), p.service("small", replicas=12, reserve_cpu=1)]
    fleet = p.fleet(nodes, services).settled().add(*p.nodes(12, "c", cpus=2))
    assert not fleet.lose(rack=1).missing
    with pytest.raises(
        AssertionError, match="large lacks 1 of its tasks\n\nThis depends on timing"
    ):
        fleet.assert_survives(any_of="rack")


def test_changes_to_a_full_fleet_need_no_search(zones):
    def web(image):
        return service_spec("web", image=image, replicas=80, reserve_cpu=2, update_parallelism=20)

    full = p.fleet(zones, [web("web:1")]).settled()
    full.assert_rolls_out(web("web:2"))
    p.assert_pending(full.drain(zone=0), "web", 20, because="insufficient resources on 30 nodes")
    assert full.lose(zone=0).capacity("web") == 60
    preempted = full.deploy(p.service("urgent", replicas=12, reserve_cpu=2, priority=1))
    p.assert_pending(preempted, "web", 12)
    preempted.assert_survives(any_of="zone", services="urgent")


def test_a_task_that_is_preempted_as_a_neighbour_does_not_return_to_its_node():
    fleet = p.fleet([p.node("a")], [p.service("batch")]).settled()
    after = fleet.deploy(p.service("db", priority=1, constraints=["services!=batch"]))
    assert after.missing == {"batch": 1} and len(after.plan.evicted) == 1


async def running(swarm):
    cluster = await swarm.leader()
    names = {node.id: node.name for node in await cluster.nodes.list()}
    services = await cluster.services.list()
    return Counter(
        [(one.name, names[task.node_id]) for one in services for task in await one.running()]
    )


def planned(fleet):
    plan = fleet.plan
    return {(s, node): n for s in plan.services for node, n in plan.counts(s).items() if n}


@pytest.mark.parametrize("strategy", ["spread", "binpack", "least-fragmentation"])
async def test_a_swarm_from_a_fleet_runs_the_same_tasks_on_the_same_nodes(strategy):
    nodes = [
        p.node("z", cpus=4, labels={"zone": "a"}, arch="arm64"),
        p.node("y", cpus=4, memory="8g", generic={"gpu": 2}, taints=["gpu"]),
        p.node("x", cpus=4, labels={"zone": "b"}),
        p.node("w", cpus=4, state="down"),
    ]
    services = [
        p.service("web", replicas=3, reserve_cpu=2, preferences=["spread=node.labels.zone"]),
        p.service("infer", replicas=3, generic={"gpu": 0.5}, tolerations=["gpu"]),
        p.service("agent", mode="global", platforms=["linux/arm64"]),
        service_spec("db", image="postgres:17", secrets=["password"], networks=["back"]),
        p.service("batch", mode="replicated-job", reserve_cpu=2),
    ]
    fleet = p.fleet(nodes, services, strategy=strategy).settled().remove("batch")
    fleet = fleet.lose("x").scale("web", 5).add(p.node("v", cpus=2)).restore("x")
    async with LocalSwarm.from_fleet(fleet, virtual_time=True, seed=7) as swarm:
        assert await running(swarm) == planned(fleet)
        await swarm.crash("z")
        await swarm.advance("1m")
        after = planned(fleet.lose("z"))
        assert {key: n for key, n in (await running(swarm)).items() if key[1] != "z"} == after


@pytest.mark.parametrize("first", ["manager", "worker"])
async def test_the_managers_of_a_fleet_are_the_only_ones_of_its_swarm(first):
    started = []

    async def app(task):
        started.append(task.hostname)
        await trio.sleep_forever()

    nodes = [p.node("a", role=first), p.node("b", role="manager")]
    fleet = p.fleet(nodes, [service_spec("web", image="app")])
    async with LocalSwarm.from_fleet(fleet, images={"app": app}, virtual_time=True) as swarm:
        assert swarm.names == ("a", "b") and len(await swarm["b"].nodes.list()) == 2
        assert len(swarm.managers) == (2 if first == "manager" else 1)
    assert started == ["a"]


def test_a_fleet_that_no_swarm_can_repeat_is_refused():
    web = p.service("web", constraints=["node.id==a"])
    with pytest.raises(InvalidArgument, match="other IDs"):
        LocalSwarm.from_fleet(p.fleet([p.node("a")], [web]))
    headless = p.fleet([p.node("a", role="manager"), p.node("b")]).settled().lose("a")
    with pytest.raises(InvalidArgument, match="lose their quorum: 0 of 1 manager "):
        LocalSwarm.from_fleet(headless.restore("a"))
    existing = p.fleet([p.node("a")], [p.service("web")]).settled().existing
    with pytest.raises(InvalidArgument, match="existing tasks"):
        LocalSwarm.from_fleet(p.fleet([p.node("a")], existing=existing))


def running_in_a_swarm(fleet, name, seed):
    async def main():
        async with LocalSwarm.from_fleet(fleet, virtual_time=True, seed=seed) as swarm:
            return len(await (await (await swarm.leader()).services.get(name)).running())

    return trio.run(main)


@pytest.mark.seeds("seed", range(3, 6), others=pytest.mark.release)
def test_a_global_service_is_updated_in_the_order_of_the_host_names(seed):
    """If b were updated first, `free` would take the room that only `fixed` needs."""
    services = [
        p.service("agent", mode="global", reserve_cpu=2),
        p.service("free", reserve_cpu=1),
        p.service("fixed", reserve_cpu=1, constraints=["node.hostname==b"]),
    ]
    fleet = p.fleet([p.node("b", cpus=2), p.node("a", cpus=2)], services).settled()
    fleet = fleet.deploy(p.service("agent", mode="global", reserve_cpu=1))
    p.assert_placed(fleet, "fixed")
    assert running_in_a_swarm(fleet, "fixed", seed) == 1


@pytest.mark.parametrize(("priority", "winner"), [(0, "metrics"), (10, "logs")])
def test_global_services_compete_alike_in_a_plan_a_fleet_and_a_swarm(priority, winner):
    nodes = [p.node("a", cpus=2)]
    services = [
        p.service("metrics", mode="global", reserve_cpu=2),
        p.service("logs", mode="global", reserve_cpu=1, priority=priority),
    ]
    p.assert_placed(plan(nodes, services), winner)
    for fleet in (p.fleet(nodes, services), p.fleet(nodes).settled().deploy(*services)):
        p.assert_placed(fleet, winner)
    assert running_in_a_swarm(p.fleet(nodes, services), winner, seed=0) == 1


@pytest.mark.parametrize("seed", range(4))
def test_a_swarm_starts_from_a_fleet_that_lists_a_worker_before_its_managers(seed):
    fleet = p.fleet([p.node("app"), *p.nodes(3, "manager", role="manager")], [p.service("web")])
    assert running_in_a_swarm(fleet, "web", seed) == 1


@pytest.mark.parametrize("max_concurrent", [1, 2])
def test_a_job_that_restarts_no_task_does_not_survive_the_loss_of_one(max_concurrent):
    options = {"replicas": 2, "max_concurrent": max_concurrent, "restart_condition": "none"}
    job = service_spec("job", image="work", mode="replicated-job", **options)
    fleet = p.fleet(p.nodes(3), [job]).settled()
    assert not fleet.missing
    with pytest.raises(AssertionError, match="after the loss of node-1, job lacks 1 of its tasks"):
        fleet.assert_survives()
    after = fleet.lose("node-1")
    assert after.missing == {"job": 1}
    with pytest.raises(AssertionError, match="without any loss, job lacks 1 of its tasks"):
        after.settled().assert_survives()

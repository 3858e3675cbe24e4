"""Priorities, taints and anti-affinity let a fleet prove its assertions, but only if they hold."""

import pytest

from pyswarm import service_spec
from pyswarm.scheduler import parse_plan
from pyswarm.testing import placement as p
from pyswarm.testing.placement import drains, survival, timing

ZONES = ["spread=node.labels.zone"]
ON_MEMORY = ["node.labels.type==memory"]


@pytest.fixture
def only_proofs(monkeypatch):
    monkeypatch.setattr(timing, "WORK_MAX", 0)
    monkeypatch.setattr(drains, "ROLLING_WORK_MAX", 0)
    monkeypatch.setattr("pyswarm.testing.placement.fleets.PROVED_DRAINS_MAX", 1)


def zones(memory_nodes=2, **keys):
    """Three zones of five nodes, of which the first are special."""
    return [
        p.node(f"{zone}{i}", cpus=8, labels={"zone": zone, "type": "memory"}, **keys)
        if i < memory_nodes
        else p.node(f"{zone}{i}", cpus=8, labels={"zone": zone})
        for zone in "abc"
        for i in range(5)
    ]


def database(name="db", constraints=ON_MEMORY, **keys):
    keys = {"replicas": 3, "reserve_cpu": 4, "max_replicas_per_node": 1, **keys}
    return p.service(name, constraints=constraints, preferences=ZONES, **keys)


def apps(**keys):
    return [p.service(name, replicas=12, reserve_cpu=1, **keys) for name in ("web", "api")]


def test_an_even_spread_proves_the_drains_of_all_zones_in_a_row(monkeypatch):
    monkeypatch.setattr(drains.RollingSearch, "step", None)
    p.fleet(zones(), [database(), *apps()]).assert_drains(any_of="zone")


def test_a_priority_proves_the_drain_of_a_zone(only_proofs):
    with pytest.raises(
        AssertionError, match=r"(?s)^unproved.*no proof for db, .*priority.*taint.*accept_sim"
    ):
        p.fleet(zones(), [database(), *apps()]).assert_drains(any_of="zone")
    p.fleet(zones(), [database(priority=1), *apps()]).assert_drains(any_of="zone")


def test_a_priority_proves_nothing_against_a_budget_unless_one_victim_is_enough(only_proofs):
    def drain(cpus, budget):
        services = [database(priority=1, reserve_cpu=cpus), *apps(max_unavailable=budget)]
        p.fleet(zones(), services).assert_drains(any_of="zone")

    drain(cpus=1, budget=1)
    with pytest.raises(AssertionError, match=r"(?s)^unproved.*no proof for db,"):
        drain(cpus=4, budget=1)


def test_a_lost_task_exceeds_a_budget_although_the_node_that_it_has_reserved_is_lost_too():
    sizes = {"a": 6, "b": 6, "c": 3, "d": 8}
    nodes = [
        {"name": n, "cpus": cpus, "labels": {"rack": 1} if n in "bd" else {}}
        for n, cpus in sizes.items()
    ]
    services = [
        {"name": "db", "reserve_cpu": 1, "priority": 1},
        {
            "name": "api",
            "replicas": 3,
            "reserve_cpu": 3,
            "priority": 2,
            "constraints": ["services!=db"],
        },
        {"name": "web", "replicas": 2, "reserve_cpu": 2, "max_unavailable": 1},
    ]
    hosts = {"db": "b", "api": "add", "web": "ac"}
    existing = [{"service": name, "node": node} for name in hosts for node in hosts[name]]
    fleet_of(nodes, services, existing).assert_survives("rack", services="api")


def test_a_priority_proves_an_update(only_proofs):
    def roll_out(priority):
        keys = {"replicas": 3, "reserve_cpu": 4, "constraints": ON_MEMORY, "priority": priority}
        db = [service_spec("db", image=i, update_order="start-first", **keys) for i in "ab"]
        others = [service_spec("web", image=i, replicas=24, reserve_cpu=1) for i in "ab"]
        p.fleet(zones(), [db[0], others[0]]).assert_rolls_out(db[1], others[1])

    roll_out(priority=1)
    with pytest.raises(AssertionError, match=r"(?s)^unproved.*no proof for db,"):
        roll_out(priority=0)


def test_a_taint_proves_losses_and_drains(only_proofs):
    fleet = p.fleet(zones(taints=["db"]), [database(tolerations=["db"]), *apps()])
    fleet.assert_survives(any_of="zone")
    fleet.assert_drains(any_of="zone")


def test_anti_affinity_and_devices_do_not_spoil_a_proof(only_proofs):
    other = database("other", ["services!=db"], reserve_cpu=1)
    model = p.service("model", replicas=4, reserve_cpu=0.5, generic={"gpu": 1})
    services = [database(constraints=[], reserve_cpu=1), other, model, apps()[0]]
    fleet = p.fleet(zones(generic={"gpu": 2}), services)
    fleet.assert_survives(any_of="zone")
    fleet.assert_drains(any_of="zone")


def test_two_losses_from_a_full_fleet_are_proved_despite_anti_affinity_and_a_filter(monkeypatch):
    monkeypatch.setattr(survival.Losses, "_decide_loss", None)  # no case is simulated
    services = [
        p.service("db", reserve_cpu=1),
        p.service("large", replicas=2, reserve_cpu=3, constraints=["services!=db"]),
        p.service("small", replicas=14, reserve_cpu=1),
    ]
    filters = [lambda node, group: node.name != "node-9"]
    p.fleet(p.nodes(9, cpus=5), services, filters=filters).assert_survives(count=2)


def not_beside_db(node, group):
    return group.service_name != "web" or all(t.service_name != "db" for t in node.tasks.values())


def test_a_filter_weakens_the_proof_only_for_the_services_for_which_it_reads_tasks(only_proofs):
    fleet = p.fleet(zones(), [database(priority=1), *apps()], filters=[not_beside_db]).settled()
    fleet.assert_survives()
    fleet.assert_survives(any_of="zone", services=["db", "api"])
    with pytest.raises(
        AssertionError, match=r"(?s)^unproved.*no proof for web, .*reads other tasks"
    ):
        fleet.assert_drains(any_of="zone")


def fleet_of(nodes, services, existing):
    given = parse_plan({"nodes": nodes, "services": services, "existing": existing})
    return p.fleet(given.nodes, given.services, existing=given.existing)


def not_in_the_zone_of_db(node, group):
    taken = [task.node_id[0] for task in group.cluster.tasks_of("db")]
    return group.service_name != "web" or node.id[0] not in taken


@pytest.mark.parametrize(("rule", "spare"), [(not_beside_db, 1), (not_in_the_zone_of_db, 3)])
def test_a_displaced_task_can_change_the_answer_of_a_filter(rule, spare):
    nodes = [p.node(name, labels={"rack": 1}) for name in "ab"]
    fleet = p.fleet(
        [*nodes, *p.nodes(spare, "c")], [p.service("db"), p.service("web")], filters=[rule]
    )
    with pytest.raises(AssertionError, match="web lacks 1"):
        fleet.assert_survives(any_of="rack")


def test_a_filter_may_refuse_an_updated_task_the_room_that_its_slot_has_kept(only_proofs):
    old, new = (service_spec("web", image=image, replicas=4, reserve_cpu=1) for image in "ab")
    fleet = p.fleet(p.nodes(2, cpus=2), [old], filters=[not_beside_db])
    fleet.assert_rolls_out(new, accept_simulated=True)
    with pytest.raises(AssertionError, match=r"(?s)^unproved.*no proof for web,"):
        fleet.assert_rolls_out(new)


def test_a_task_with_two_devices_uses_up_two():
    nodes = [p.node("a", generic={"gpu": 6})]
    fleet = p.fleet(nodes, [p.service("model", replicas=3, generic={"gpu": 2})]).settled()
    with pytest.raises(AssertionError, match="loss of a, model lacks 1"):
        fleet.add(p.node("b", generic={"gpu": 4})).assert_survives()


def beside_x(node, group):
    return group.service_name != "y" or any(t.service_name == "x" for t in node.tasks.values())


@pytest.mark.parametrize(
    ("of_x", "of_y", "filters"),
    [(["services!=q"], ["services!=q"], []), ([], ["services==x"], []), ([], [], [beside_x])],
)
def test_two_tasks_that_may_share_a_node_can_take_the_room_of_a_third(of_x, of_y, filters):
    services = [
        p.service("x", replicas=2, reserve_cpu=1, constraints=of_x),
        p.service("y", reserve_cpu=1, constraints=of_y),
        p.service("z", reserve_cpu=3),
        p.service("idle", replicas=3, constraints=["node.hostname==b"]),
    ]
    fleet = p.fleet([p.node("a", cpus=5), p.node("b", cpus=2)], services, filters=filters).settled()
    with pytest.raises(AssertionError, match="loss of a, z lacks 1"):
        fleet.add(p.node("c", cpus=4)).assert_survives()


@pytest.mark.parametrize(
    ("first", "lacking"),
    [
        ({"reserve_cpu": 1}, "second"),  # it takes the larger node
        ({"reserve_cpu": 1, "priority": 1}, "agent"),  # and is ahead of a global service there
    ],
)
def test_tasks_need_not_return_to_their_own_nodes_of_a_zone(first, lacking):
    nodes = [{"name": n, "cpus": cpus, "labels": {"zone": 1}} for n, cpus in (("a", 2), ("b", 1))]
    other = {"name": lacking, "reserve_cpu": 2, "constraints": ["node.hostname==a"]}
    other["mode"] = "global" if lacking == "agent" else "replicated"
    fleet = fleet_of(
        nodes, [{"name": "first", **first}, other], [{"service": "first", "node": "b"}]
    )
    with pytest.raises(AssertionError, match=f"after the maintenance of zone=1, {lacking} lacks"):
        fleet.assert_drains(any_of="zone")


def test_a_taint_does_not_remove_the_tasks_that_were_there_before():
    tainted = {"cpus": 2, "taints": ["db"], "labels": {"type": "memory"}}
    db = {"name": "db", "reserve_cpu": 2, "tolerations": ["db"], "constraints": ON_MEMORY}
    fleet = fleet_of(
        [
            {"name": "a", **tainted},
            {"name": "b", **tainted},
            {"name": "c", "cpus": 4},
            {"name": "d", "cpus": 4},
        ],
        [db | {"update_order": "start-first"}, {"name": "web", "reserve_cpu": 1}],
        [{"service": "web", "node": "b"}],
    )
    with pytest.raises(AssertionError, match="a cannot be emptied: db"):
        fleet.assert_drains()


def test_a_drain_preempts_nothing_of_a_service_with_a_budget_of_zero():
    nodes = [{"name": name, "cpus": 1, "labels": {"type": "memory"}} for name in "ab"]
    nodes += [{"name": name, "cpus": 4} for name in "cd"]
    keys = {"reserve_cpu": 1, "update_order": "start-first"}
    db = {"name": "db", "priority": 1, "constraints": ON_MEMORY, **keys}
    web = {"name": "web", "max_unavailable": 0, **keys}
    with pytest.raises(AssertionError, match="a cannot be emptied: db"):
        fleet_of(nodes, [db, web], [{"service": "web", "node": "b"}]).assert_drains()


def test_a_drain_fails_if_a_waiting_job_reserves_the_room():
    nodes = [p.node("a", cpus=7, labels={"rack": 1}), p.node("b", cpus=5), p.node("c", cpus=3)]
    web = p.service("web", replicas=2, reserve_cpu=1, update_order="start-first")
    job = p.service("job", mode="replicated-job", replicas=3, reserve_cpu=3, priority=1)
    fleet = p.fleet(nodes[:1], [web]).settled().add(*nodes[1:]).deploy(job)
    with pytest.raises(AssertionError, match=r"(?s)cannot be emptied: web.*reserved for job"):
        fleet.assert_drains(any_of="rack")


def test_a_drain_fails_if_it_preempts_a_sticky_task():
    nodes = [p.node(name, cpus=2) for name in "ab"]
    services = [
        p.service("db", reserve_cpu=2, priority=1),
        p.service("s", reserve_cpu=2, sticky=True),
    ]
    with pytest.raises(AssertionError, match="after the maintenance of a, s lacks 1"):
        p.fleet(nodes, services).assert_drains()


def test_a_drain_fails_if_a_sticky_task_cannot_return_without_its_neighbour():
    services = [p.service("cache"), p.service("s", sticky=True, constraints=["services==cache"])]
    with pytest.raises(AssertionError, match="after the maintenance of node-1, s lacks 1"):
        p.fleet(p.nodes(2), services).assert_drains()


def test_a_drain_fails_if_sticky_tasks_exceed_their_limit():
    sticky = {"name": "s", "replicas": 2, "sticky": True, "max_replicas_per_node": 1}
    existing = [{"service": "s", "node": "a", "count": 2}]
    fleet = fleet_of([{"name": "a"}, {"name": "b"}], [sticky | {"update_parallelism": 2}], existing)
    with pytest.raises(AssertionError, match="after the maintenance of a, s lacks 1"):
        fleet.assert_drains()


def test_simulated_losses_and_releases_count_only_on_request(only_proofs):
    def web(image, replicas=12):
        return service_spec("web", image=image, replicas=replicas, reserve_cpu=1)

    def is_quiet(node, group):
        return len(group.cluster.tasks_of("web")) < 99 and node.active_tasks < 2

    fleet = p.fleet(zones(), [web("web:1")], filters=[is_quiet]).settled()
    for assertion, argument in (fleet.assert_survives, "zone"), (fleet.assert_rolls_out, web("b")):
        with pytest.raises(
            AssertionError, match=r"(?s)^unproved.*no proof for web, .*`accept_simulated=True`"
        ):
            assertion(argument)
        assertion(argument, accept_simulated=True)
    with pytest.raises(AssertionError, match="web lacks 1"):
        fleet.scale("web", 21).assert_survives("zone", accept_simulated=True)


def test_accepting_simulated_orders_skips_no_case(monkeypatch):
    monkeypatch.setattr(survival, "ASSERTION_WORK_MAX", 0)
    last = p.service("last", constraints=["node.hostname==node-4"])
    with pytest.raises(AssertionError, match="after the loss of node-4, last lacks 1"):
        p.fleet(p.nodes(4), [last]).assert_survives(accept_simulated=True)


def test_all_drains_are_previewed_before_any_search(monkeypatch):
    monkeypatch.setattr(drains.RollingSearch, "step", None)
    last = p.service("last", constraints=["node.hostname==node-3"], update_order="start-first")
    filters = [lambda node, group: node.active_tasks < 9]
    fleet = p.fleet(p.nodes(3), [p.service("web", replicas=6), last], filters=filters)
    with pytest.raises(AssertionError, match="node-3 cannot be emptied"):
        fleet.assert_drains()

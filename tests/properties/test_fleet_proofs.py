"""The proofs about priorities, taints, neighbours, filters and jobs agree with the search.

The fleets are small, and their tasks start on random nodes, so that they gather as no strategy
would place them. Some are on nodes that no longer admit them.
"""

import random
from collections import Counter
from contextlib import suppress
from itertools import combinations

import pytest

from pyswarm import service_spec
from pyswarm._core.node.queries.preview import is_placed, missing_tasks, unfinished_updates
from pyswarm._core.orchestrator.diagnosis import runs_nowhere
from pyswarm.scheduler import parse_plan
from pyswarm.testing import placement as p
from pyswarm.testing.placement import drains, timing
from pyswarm.testing.placement.balance import are_complete
from pyswarm.testing.placement.few_losses import FewLosses
from pyswarm.testing.placement.fleets import _Maintenance
from pyswarm.testing.placement.survival import failure_domains

pytestmark = pytest.mark.filterwarnings("ignore::pyswarm.errors.PlacementWarning")

NAMES = ["db", "api", "web", "batch"]


def not_on_the_first_node(node, group):
    return group.service_name != "api" or node.name != "n0"


def not_beside_db(node, group):
    return group.service_name != "api" or all(t.service_name != "db" for t in node.tasks.values())


def only_beside_web(node, group):
    return group.service_name != "db" or any(t.service_name == "web" for t in node.tasks.values())


def on_quiet_nodes(node, group):
    return group.service_name != "web" or node.active_tasks < 2


def not_in_a_zone_of_db(node, group):
    if group.service_name != "api":
        return True
    others = (group.cluster.node(task.node_id) for task in group.cluster.tasks_of("db"))
    return all(other.labels["zone"] != node.labels["zone"] for other in others)


FILTERS = [
    not_on_the_first_node,
    not_beside_db,
    only_beside_web,
    on_quiet_nodes,
    not_in_a_zone_of_db,
]


def random_service(rng, name):
    other = rng.choice([one for one in NAMES if one != name])
    keys = {
        "replicas": rng.randint(1, 3),
        "reserve_cpu": rng.choice([1, 1, 2, 3]),
        "constraints": [],
    }
    for chance, more in (
        (0.4, {"priority": rng.choice([1, 2, 2, -1])}),
        (0.25, {"max_unavailable": rng.choice([1, 1, 2])}),
        (0.25, {"max_replicas_per_node": rng.choice([1, 1, 2])}),
        (0.3, {"update_parallelism": rng.choice([0, 2])}),
        (0.2, {"update_order": "start-first"}),
        (0.3, {"preferences": ["spread=node.labels.zone"]}),
        (0.5, {"tolerations": ["special"]}),
        (0.15, {"generic": {"gpu": rng.choice([1, 1, 2, 0.6])}}),
        (0.06, {"max_replicas_per": {"zone": rng.choice([1, 2])}}),
        (0.05, {"gang": True}),
    ):
        keys |= more if rng.random() < chance else {}
    for chance, rule in (
        (0.3, "node.labels.disk==ssd"),
        (0.2, f"services!={other}"),
        (0.04, f"services=={other}"),
    ):
        keys["constraints"] += [rule] * (rng.random() < chance)
    if (kind := rng.random()) < 0.1:
        kept = ("priority", "tolerations", "constraints")
        return {"mode": "global", "reserve_cpu": 1} | {k: v for k, v in keys.items() if k in kept}
    if kind < 0.25:
        kept = {k: v for k, v in keys.items() if not k.startswith(("update", "max_unavailable"))}
        return kept | {"mode": "replicated-job"}
    return keys | {"sticky": kind > 0.92}


def random_fleet(rng):
    """Return a fleet that lacks no task, and the keywords of its services."""
    while True:
        nodes = [
            {
                "name": f"n{number}",
                "cpus": rng.choice([3, 4, 6, 8]),
                "generic": {"gpu": 2} if rng.random() < 0.7 else {},
                "labels": {"zone": "abc"[number % 3], "disk": rng.choice(["ssd", "ssd", "hdd"])},
                "taints": ["special"] * (rng.random() < 0.2),
                "availability": "pause" if rng.random() < 0.03 else "active",
            }
            for number in range(rng.randint(3, 6))
        ]
        services = {name: random_service(rng, name) for name in NAMES[: rng.randint(2, 4)]}
        free, existing = {node["name"]: node["cpus"] - 1 for node in nodes}, []
        for name, keys in services.items() if rng.random() < 0.6 else ():
            for node in rng.choices(list(free), k=keys["replicas"]) if "sticky" in keys else ():
                if free[node] >= keys["reserve_cpu"] and "generic" not in keys:
                    free[node] -= keys["reserve_cpu"]
                    existing.append({"service": name, "node": node})
        listed = [{"name": name, **keys} for name, keys in services.items()]
        given = parse_plan({"nodes": nodes, "services": listed, "existing": existing})
        fleet = p.fleet(
            given.nodes,
            [service_spec(name, image="app:1", **keys) for name, keys in services.items()],
            existing=given.existing,
            filters=[rng.choice(FILTERS)] * (rng.random() < 0.3),
            strategy=rng.choice(["spread", "spread", "binpack"]),
        ).settled()
        if not fleet.missing:
            return fleet, services


@pytest.fixture(autouse=True)
def short_searches(monkeypatch):
    monkeypatch.setattr(drains, "ROLLING_WORK_MAX", 12_000)
    monkeypatch.setattr(timing, "WORK_MAX", 4_000)


def every_result(step):
    stores = [step.take_preview().store]
    with suppress(timing.TooManyOrders):
        stores.extend(outcome.store for outcome in step.other_outcomes())
    return stores


def check_drains(seed):
    """Maintain the domains that have a proof, in a random order. Return whether there were any."""
    fleet, _ = random_fleet(rng := random.Random(seed))
    domains = failure_domains(fleet._preview.store, rng.choice(["node", "zone"]))
    proved = [
        name for name, lacks in drains.unproved_drains(fleet._step, domains).items() if not lacks
    ]
    maintenance = _Maintenance(fleet, {node.id: node for node in fleet.nodes}, {})
    rng.shuffle(proved)
    for name in proved:
        maintenance._preview({name: domains[name]})
    if proved:
        maintenance._preview(rolling := {name: domains[name] for name in proved})
        maintenance._search(rolling)
    return bool(proved)


def check_bounds(step):
    if step.is_certain or (bounds := step.bounds()) is None:
        return False
    for store in every_result(step):
        assert not unfinished_updates(store)
        for name, one in bounds.services.items():
            placed = sum(map(is_placed, store.tasks_of_service(name)))
            assert one.least <= placed <= one.most, name
            assert placed == one.wanted or not are_complete(bounds, [name]), name
    return True


def check_losses(seed):
    fleet, _ = random_fleet(rng := random.Random(seed))
    lost = rng.choice(list(combinations([node.id for node in fleet.nodes], 2)))
    bounds = fleet._step.bounds()
    if is_proved := bounds and (bounds.survives(lost) or FewLosses(bounds).survives(lost)):
        for store in every_result(fleet.lose(*lost)._step):
            running = (
                s for s in store.services() if not runs_nowhere(s, store.tasks_of_service(s.id))
            )
            assert not missing_tasks(store, running)
    return check_bounds(fleet.lose(*lost)._step) or bool(is_proved)


def check_drains_in_a_row(seed):
    """Search the orders of a rolling maintenance of all zones that the bounds prove."""
    rng, is_proved = random.Random(seed), False
    while not is_proved:
        after, _ = random_fleet(rng)
        zones = failure_domains(after._preview.store, "zone")
        maintenance = _Maintenance(after, {node.id: node for node in after.nodes}, {})
        with suppress(AssertionError):
            for name, ids in zones.items():
                after = maintenance._maintain(after.settled(), name, [ids])
            is_proved = maintenance._is_proved(after._step, len(zones))
    maintenance._preview(zones)
    maintenance._search(zones)
    return True


def crowded_fleet(rng):
    """Return a fleet whose services have several tasks on the node n0."""
    names, specs, existing, used = [f"n{i}" for i in range(4)], [], [], Counter()
    for name in NAMES[: rng.randint(1, 3)]:
        hosts = ["n0"] * rng.choice([1, 2, 2, 3, 4]) + rng.choices(names[1:], k=rng.randint(0, 3))
        keys = {"replicas": len(hosts), "reserve_cpu": rng.choice([1, 1, 2])}
        for chance, more in (
            (0.6, {"preferences": ["spread=node.labels.zone"]}),
            (0.3, {"update_parallelism": 2}),
            (0.4, {"update_order": "start-first"}),
            (0.3, {"max_unavailable": rng.choice([1, 1, 2])}),
            (0.25, {"priority": 1}),
            (0.05, {"max_replicas_per": {"zone": len(hosts)}}),
            (0.04, {"gang": True}),
        ):
            keys |= more if rng.random() < chance else {}
        specs.append(service_spec(name, image="app:1", **keys))
        existing += [{"service": name, "node": host} for host in hosts]
        used.update(hosts * keys["reserve_cpu"])
    free = rng.choice([[1, 2, 3], [3, 4, 6], [12]])
    nodes = [
        {"name": n, "cpus": used[n] + rng.choice(free), "labels": {"zone": rng.choice("ab")}}
        for n in names
    ]
    listed = [{"name": spec.name, "replicas": spec.mode.replicas} for spec in specs]
    given = parse_plan({"nodes": nodes, "services": listed, "existing": existing})
    filters = [rng.choice(FILTERS)] * (rng.random() < 0.15)
    strategy = rng.choice(["spread"] * 4 + ["binpack", "least-fragmentation"])
    return p.fleet(given.nodes, specs, existing=given.existing, filters=filters, strategy=strategy)


def check_one_drain(seed):
    """Compare the results of a drain with those of a search that takes no shortcut."""

    def results():
        step = fleet.drain("n0", graceful=True)._step
        placed = (filter(is_placed, store.tasks()) for store in every_result(step))
        places = {frozenset((t.service_id, t.slot, t.node_id) for t in each) for each in placed}
        return places, step.is_certain or step._search.is_complete

    fleet = crowded_fleet(random.Random(seed)).settled()
    found, is_complete = results()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("pyswarm.testing.placement.history.may_depend_on_timing", lambda *_: True)
        patch.setattr(timing, "_only_places_tasks", lambda _: False)
        patch.setattr(timing, "_can_affect_placement", lambda *_: True)
        assert not is_complete or results()[0] <= found
    return is_complete


def check_release(seed):
    fleet, services = random_fleet(rng := random.Random(seed))
    specs = []
    for name in rng.sample(list(services), rng.choice([1, 2, 2])):
        keys = services[name] | ({"reserve_cpu": rng.randint(1, 4)} if rng.random() < 0.5 else {})
        specs.append(service_spec(name, image="app:2", **keys))
    if rng.random() < 0.2:
        specs.append(service_spec("new", image="new", **random_service(rng, "new")))
    return check_bounds(fleet.deploy(*specs)._step)


@pytest.mark.parametrize(
    ("check", "seed"),
    [
        (check_drains, 18),  # the waiting tasks do not fit on the returning nodes
        (check_drains, 40),  # an unwanted neighbour blocks a node
        (check_drains, 46),  # a victim waits, although it had no task on the drained nodes
        (check_one_drain, 9),  # the further tasks of two services compete for the nodes
        (check_one_drain, 36),  # two further tasks of a service leave together or one by one
        (check_losses, 3333),  # a victim has more tasks in a zone than its limit allows
        (check_release, 189),  # the previous run of a job still holds its room
        (check_release, 415),  # an update finds no room despite its priority
    ],
)
def test_nothing_false_is_proved_in_a_known_difficult_case(check, seed):
    check(seed)


@pytest.mark.long
@pytest.mark.parametrize(
    "check", [check_drains, check_drains_in_a_row, check_one_drain, check_losses, check_release]
)
@pytest.mark.seeds("seed", range(8), others=pytest.mark.release)
def test_what_is_proved_holds_in_every_order(check, seed):
    assert sum(check(10 * seed + offset) for offset in range(10))

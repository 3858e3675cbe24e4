"""What fleets prove about all orders of events agrees with trying every order on small fleets."""

import random
from contextlib import suppress
from itertools import combinations, permutations

import pytest

from pyswarm import service_spec
from pyswarm._core.node.queries.preview import is_placed, missing_tasks, unfinished_updates
from pyswarm._core.orchestrator.diagnosis import runs_nowhere
from pyswarm.testing import placement as p
from pyswarm.testing.placement import timing
from pyswarm.testing.placement.balance import are_complete, balance_of

pytestmark = pytest.mark.long

NAMES = ["api", "batch", "cache", "db"]
STICKY = ({"sticky": True}, {"mounts": ["data:/data"]})


def random_spec(rng, name, is_global):
    """Return a service whose needs are random; its policies depend only on ``rng`` and its name."""
    policies = random.Random(f"{rng.policy_seed} {name}")
    rare = lambda: policies.random() < 0.12  # noqa: E731
    neighbour = policies.choice([one for one in NAMES if one != name])
    constraints = ["node.labels.zone!=c"] * rare()
    constraints += [f"services{policies.choice(['!=', '=='])}{neighbour}"] * rare()
    mode = {"mode": "global"} if is_global else {"replicas": rng.randint(1, 4)}
    ports = ["80:80/tcp@host"] * rare()
    order = "start-first" if policies.random() < 0.3 and not ports else "stop-first"
    needs = policies if rng.random() < 0.6 else rng
    return service_spec(
        name,
        image=f"app:{rng.randrange(3)}",
        reserve_cpu=needs.choice([1, 1, 2, 3]) / (1 + is_global),
        reserve_memory=needs.choice(["1g", "1g", "3g"]),
        generic={"gpu": policies.choice([0.4, 0.7, 1])} if rare() else {},
        ports=ports,
        constraints=constraints,
        preferences=["spread=node.labels.zone"] * (policies.random() < 0.4),
        max_replicas_per_node=0 if is_global else policies.choice([0, 0, 0, 1, 2]),
        priority=policies.choice([0, 0, 0, 1]),
        gang=rare() and not is_global,
        **STICKY[len(name) != 3] if rare() and not is_global else {},
        restart_condition="none" if policies.random() < 0.05 else "any",
        update_order=order,
        update_parallelism=policies.choice([1, 2]),
        **mode,
    )


def histories(seed):
    """Yield a small fleet, tight or roomy, after each of some random changes."""
    rng = random.Random(seed)
    rng.policy_seed = seed
    sizes = rng.choice([[3, 4], [4, 6], [8, 12]])

    def node(name):
        labels = {"zone": rng.choice("abc")}
        return p.node(name, cpus=rng.choice(sizes), memory="12g", generic={"gpu": 2}, labels=labels)

    def spec(name):
        return random_spec(rng, name, is_global=name == "cache" and seed % 3 == 0)

    nodes = [node(f"n{number}") for number in range(5)]
    strategy = rng.choice(["spread", "spread", "binpack", "least-fragmentation"])
    fleet = p.fleet(nodes, map(spec, rng.sample(NAMES, 3)), strategy=strategy).settled()
    for step in range(3):
        some = rng.sample([one.id for one in fleet.nodes], rng.choice([1, 2, 2]))
        name = rng.choice([one.name for one in fleet.services])
        match rng.randrange(10):
            case 0 | 1 | 2:
                fleet = fleet.lose(*some)
            case 3:
                fleet = rng.choice([fleet.drain, fleet.drain, fleet.pause])(*some)
            case 4:
                fleet = fleet.restore(*some).add(node(f"x{step}"), node(f"y{step}"))
            case 5 if name != "cache":
                fleet = fleet.scale(name, rng.randint(0, 6))
            case 6 if len(fleet.services) > 1:
                fleet = fleet.remove(name)
            case _:
                fleet = fleet.deploy(*map(spec, rng.sample(NAMES, rng.choice([1, 1, 2]))))
        yield fleet


def round_histories(seed):
    """Yield a fleet of equal nodes that is nearly full after a change. Only the way in which
    ``spread`` places its tasks can prove that they fit."""
    rng = random.Random(seed)
    count, cpus = rng.choice([5, 6, 7]), rng.choice([4, 6, 8])
    nodes = [p.node(f"n{n}", cpus=cpus, labels={"zone": "abc"[n % 3]}) for n in range(count)]
    names = rng.sample(NAMES, rng.choice([2, 3]))

    def spec(name):
        size = rng.choice([1, 1, 2, 3, 4])
        share = (count - 2) * cpus * rng.uniform(0.7, 1) / len(names)
        return p.service(
            name,
            replicas=max(round(share / size), 1),
            reserve_cpu=size,
            preferences=["spread=node.labels.zone"] * (rng.random() < 0.5),
            priority=int(rng.random() < 0.1),
        )

    fleet = p.fleet(nodes, map(spec, names)).settled()
    first, second, third = rng.sample([node.id for node in nodes], 3)
    yield (fleet := rng.choice([fleet.lose, fleet.drain])(first, second))
    yield rng.choice([fleet.restore(first).lose(third), fleet.deploy(spec(names[0]))])


def every_result(step):
    """Return the swarm after each order, or after as many as the search can try."""
    stores = [step.take_preview().store]
    with suppress(timing.TooManyOrders):
        for outcome in step.other_outcomes():
            stores.append(outcome.store)
    return stores


@pytest.fixture(autouse=True)
def short_searches(monkeypatch):
    monkeypatch.setattr(timing, "WORK_MAX", 8_000)


def check_bounds(seed, histories=histories):
    for fleet in histories(seed):
        step = fleet._step
        if step.is_certain or (bounds := step.bounds()) is None:
            continue
        ids = [node.id for node in fleet.nodes]
        zones = [{n.id for n in fleet.nodes if n.spec.labels["zone"] == zone} for zone in "abc"]
        parts = [set(ids), *zones, *({id} for id in ids)]
        counts = {s: [balance_of(bounds).count(s, part) for part in parts] for s in bounds.services}
        for store in every_result(step):
            assert not unfinished_updates(store)
            for name, one in bounds.services.items():
                placed = [task.node_id for task in store.tasks_of_service(name) if is_placed(task)]
                assert one.least <= len(placed) <= one.most, name
                assert len(placed) == one.wanted or not are_complete(bounds, [name]), name
                assert without_room(store).get(name, 0) == one.wanted - len(placed), name
                for part, (least, most) in zip(parts, counts[name], strict=True):
                    assert least <= sum(id in part for id in placed) <= most, (name, part)


def without_room(store):
    """The proofs are about room. The assertions check separately that a global service runs."""
    among = [
        one for one in store.services() if not runs_nowhere(one, store.tasks_of_service(one.id))
    ]
    return missing_tasks(store, among)


def check_losses(seed):
    fleet = next(histories(seed)).settled()
    if (bounds := fleet._step.bounds()) is None:
        return
    proved = [lost for lost in combinations(sorted(bounds.valid), 2) if bounds.survives(lost)]
    for lost in proved[:3]:
        assert not any(map(without_room, every_result(fleet.lose(*lost)._step))), lost


def check_search(seed, monkeypatch):
    """Compare the search with one that merges no states and skips no event."""
    *_, fleet = histories(seed)
    found = every_result(fleet._step)
    if not fleet._step.is_certain and not fleet._step._search.is_complete:
        return
    with monkeypatch.context() as patch:
        patch.setattr("pyswarm.testing.placement.history.may_depend_on_timing", lambda *_: True)
        patch.setattr(timing, "_can_affect_placement", lambda *_: True)
        patch.setattr(timing.OrderSearch, "_is_new", lambda *_: True)
        *_, again = histories(seed)
        tried = every_result(again._step)
    assert set(map(places, tried)) <= set(map(places, found))


def check_separate_changes(seed):
    """Two nodes that are lost or drained together may also be noticed long after each other."""
    rng = random.Random(seed)
    nodes = [p.node(name, cpus=rng.randint(3, 6)) for name in "abc"]
    services = [
        p.service(
            name,
            mode=rng.choice(["replicated", "replicated", "replicated-job"]),
            replicas=rng.randint(1, 3),
            reserve_cpu=rng.choice([1, 1, 2, 3]),
            priority=rng.choice([0, 0, -1]),
        )
        for name in NAMES
    ]
    fleet, change = p.fleet(nodes, services).settled(), rng.choice([p.Fleet.lose, p.Fleet.drain])
    step = change(fleet, "a", "b")._step
    found = set(map(places, every_result(step)))
    if step.is_certain or step._search.is_complete:
        for first, second in permutations("ab"):
            separately = change(change(fleet, first), second)._step
            assert set(map(places, every_result(separately))) <= found


def places(store):
    return tuple(sorted((t.service_id, t.node_id) for t in store.tasks() if is_placed(t)))


@pytest.mark.seeds("seed", range(6), others=pytest.mark.release)
def test_bounds_hold_in_every_order(seed):
    check_bounds(seed)


@pytest.mark.seeds("seed", range(6, 40), others=pytest.mark.release)
def test_bounds_and_proved_losses_hold_in_every_order(seed):
    check_bounds(seed)
    check_losses(seed)


@pytest.mark.parametrize("seed", [12, 21, 25, 30, 38, 43, 45, 46, 62, 169, 181, 208])
def test_proofs_from_even_spreading_hold_in_every_order(seed):
    check_bounds(seed, round_histories)


@pytest.mark.seeds("seed", range(8), others=pytest.mark.release)
def test_the_search_skips_no_result(seed, monkeypatch):
    check_search(seed, monkeypatch)


@pytest.mark.parametrize("seed", [*range(6), 50, 103, 177, 227])
def test_the_search_includes_changes_that_are_noticed_separately(seed):
    check_separate_changes(seed)

"""Any number of updates keeps what the strategy aims for, and keeps tasks with their volumes."""

from collections import Counter

import pytest
from hypothesis import example, given, settings, strategies as st

from pyswarm import service_spec
from pyswarm.scheduler import Weighted
from pyswarm.testing import placement

pytestmark = pytest.mark.long

UPDATES = st.lists(
    st.tuples(st.sampled_from(["start-first", "stop-first"]), st.integers(0, 3)),
    min_size=1,
    max_size=6,
)
RULES = st.sampled_from(
    [
        {},
        {"reserve_cpu": 1},
        {"reserve_cpu": 1, "gang": True},
        {"max_replicas_per_node": 30},
        {"affinities": {"node.labels.zone==a": 1}},
        {"preferences": ["spread=node.labels.zone"]},
    ]
)


def placements(nodes, updates, strategy, cpus=64, others=0, **keywords):
    """Yield the node of each slot, at first and after each update."""
    hosts = [placement.node(f"n{n}", cpus=cpus, labels={"zone": "a"}) for n in range(nodes)]
    fleet = placement.fleet(hosts, [], strategy=strategy)
    for version, (order, parallelism) in enumerate([("stop-first", 1), *updates]):
        update = {"update_order": order, "update_parallelism": parallelism}
        fleet = fleet.deploy(service_spec("web", image=f"web:{version}", **update, **keywords))
        rows = [row for row in fleet.plan.assignments if row.service == "web"]
        assert len(rows) == keywords["replicas"]
        yield {row.slot: row.node for row in rows}
        other = placement.service("other", replicas=others, constraints=["node.hostname==n0"])
        fleet = fleet.settled().deploy(other).settled()


@settings(max_examples=60)
@given(st.integers(2, 5), st.integers(2, 9), UPDATES, RULES, st.integers(0, 3), st.booleans())
def test_spread_replicas_stay_even(nodes, replicas, updates, rules, others, is_wrapped):
    strategy = Weighted(("spread", 1)) if is_wrapped else "spread"
    for slots in placements(nodes, updates, strategy, others=others, replicas=replicas, **rules):
        counts = [Counter(slots.values())[f"n{n}"] for n in range(nodes)]
        assert max(counts) - min(counts) <= 1


# As in Swarm, only a delay keeps a start-first batch from beginning while the old tasks of the
# previous one are still stopping.
@pytest.mark.parametrize(("delay", "start_first_batches"), [(60, 1), (0, 2)])
@settings(max_examples=40)
@given(st.sampled_from(["binpack", "least-fragmentation"]), st.integers(2, 12), UPDATES)
@example(strategy="binpack", replicas=5, updates=[("start-first", 2)])
def test_packed_replicas_use_only_the_nodes_that_old_and_new_tasks_need(
    delay, start_first_batches, strategy, replicas, updates
):
    batches = {"stop-first": 1, "start-first": start_first_batches}
    overlap = max(batches[order] * parallelism or replicas for order, parallelism in updates)
    keywords = {"replicas": replicas, "reserve_cpu": 1, "update_delay": delay}
    for slots in placements(8, updates, strategy, cpus=4, **keywords):
        assert len(set(slots.values())) <= -(-(replicas + overlap) // 4)


@settings(max_examples=40)
@given(
    st.sampled_from(["spread", "binpack", "least-fragmentation"]), st.integers(1, 5), UPDATES, RULES
)
def test_each_slot_stays_with_its_volume(strategy, replicas, updates, rules):
    keywords = {"replicas": replicas, "mounts": ["data:/data"], **rules}
    first, *later = placements(3, updates, strategy, others=3, **keywords)
    assert later == [first] * len(updates)

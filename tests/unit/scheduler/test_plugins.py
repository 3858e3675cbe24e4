"""Custom filters and strategies: what they see, how often they are asked, and how they fail."""

from __future__ import annotations

import pytest
import trio
from hypothesis import given, strategies as st

from pyswarm import Blocked, CallableExecutor, Cluster, Converged, InvalidArgument, plan
from pyswarm.scheduler import Weighted, explain
from pyswarm.testing.placement import node, nodes, service
from pyswarm.testing.placement.plugin_errors import raise_plugin_errors


def priced(*prices):
    return [node(f"n{i}", labels={"price": price}) for i, price in enumerate(prices)]


class Cheapest:
    name = "cheapest"

    def score(self, node, group):
        return float(node.labels["price"])


def test_a_filter_on_labels_is_asked_once_for_each_node():
    asked = []

    def cheap(node, group):
        asked.append(node.name)
        return node.labels["price"] == "1"

    made = plan(priced("1", "2", "1"), [service(f"s{i}") for i in range(10)], filters=[cheap])
    assert {one.node for one in made.assignments} == {"n0", "n2"}
    assert asked == ["n0", "n1", "n2"]


def test_services_that_wait_for_room_share_the_answers_of_a_filter_on_labels():
    asked = []

    def cheap(node, group):
        asked.append(node.name)
        return node.labels["price"] == group.service_labels["price"]

    small = [node(f"n{i}", cpus=1, labels={"price": price}) for i, price in enumerate("221")]
    prices = "13" * 10
    large = [service(f"s{i}", reserve_cpu=2, labels={"price": p}) for i, p in enumerate(prices)]
    made = plan(small, large, filters=[cheap])
    named = {one.task.service_name for one in made.pending if "cheap" in one.task.err}
    assert named == {f"s{i}" for i, price in enumerate(prices) if price == "3"}
    assert len(asked) < len(large)


def test_a_strategy_is_not_asked_once_its_group_has_no_task_left():
    class BySlot:
        name = "by slot"

        def score(self, node, group):
            return abs(node.index + 1 - group.slot)

    made = plan(nodes(3), [service("web", replicas=3)], strategy=BySlot())
    assert [one.node for one in made.assignments] == list(made.nodes)
    raise_plugin_errors(made.scheduler.state)


FILTERS = [
    lambda node, group: node.labels["price"] != "0",
    lambda node, group: node.labels["price"] != "1" or group.service_name != "s1",
    lambda node, group: node.labels["price"] != "2" or group.service_labels["team"] == "0",
    lambda node, group: node.labels["price"] != "3" or node.active_tasks < 2,
]


@given(
    st.lists(st.sampled_from("0123"), min_size=1, max_size=6),
    st.lists(st.integers(1, 4), min_size=1, max_size=4),
    st.sets(st.integers(0, 3)),
    st.sampled_from(["spread", "binpack"]),
)
def test_reusing_answers_changes_no_placement(prices, replicas, chosen, strategy):
    specs = [
        service(f"s{i}", replicas=count, labels={"team": str(i % 2)})
        for i, count in enumerate(replicas)
    ]
    filters = [FILTERS[i] for i in sorted(chosen)]
    uncached = [lambda node, group: group.slot > 0, *filters]
    one, other = (
        plan(priced(*prices), specs, strategy=strategy, filters=f) for f in (filters, uncached)
    )
    assert [one.counts(spec.name) for spec in specs] == [other.counts(spec.name) for spec in specs]


def test_a_filter_sees_the_slot_and_one_slot_without_a_node_holds_up_no_other():
    def own_node(node, group):
        return node.name == f"n{group.slot}"

    made = plan([node("n3"), node("n2")], [service("db", replicas=3)], filters=[own_node])
    assert {one.slot: one.node for one in made.assignments} == {2: "n2", 3: "n3"}
    assert [one.reason for one in made.pending] == [
        "no suitable node (rejected by filter own_node on 2 nodes)"
    ]


def test_a_filter_sees_tasks_that_were_just_placed_on_other_nodes():
    def one_per_price(node, group):
        others = group.cluster.tasks_of(group.service_name)
        return all(group.cluster.node(one.node_id).labels != node.labels for one in others)

    made = plan(priced("1", "1", "2"), [service("web", replicas=3)], filters=[one_per_price])
    assert made.counts("web") == {"n0": 1, "n1": 0, "n2": 1}


@pytest.mark.parametrize(
    ("answer", "says"),
    [(lambda: 1 / 0, "ZeroDivisionError"), (lambda: None, "None"), (lambda: float("nan"), "nan")],
)
def test_a_failure_affects_one_node_and_is_explained(answer, says):
    def fragile(node, group):
        return answer() if node.name == "n0" else node.name == "never"

    made = plan(priced("1", "2"), [service("web")], filters=[fragile])
    assert "filter fragile failed on n0" in made.explain("web") and says in made.explain("web")

    class Fragile:
        name = "fragile"

        def score(self, node, group):
            return (answer() if node.name == "n0" else 5,)

    made = plan(priced("1", "2"), [service("web")], strategy=Fragile())
    assert made.counts("web") == {"n0": 0, "n1": 1}
    (error,) = explain(made.scheduler, made.assignments[0].task).errors
    assert error.startswith("strategy fragile failed on n0") and says in error


def test_a_node_whose_score_contains_neither_a_number_nor_text_ranks_last():
    class ByPrice:
        name = "by price"

        def score(self, node, group):
            return (0, {"price": 1} if node.name == "n0" else 2)

    made = plan(priced("1", "2"), [service("web")], strategy=ByPrice())
    assert made.counts("web") == {"n0": 0, "n1": 1}
    (error,) = explain(made.scheduler, made.assignments[0].task).errors
    assert "failed on n0" in error and "contains a dict" in error


@pytest.mark.parametrize("name", ["a", "b", "c"])
def test_plugins_can_tell_nodes_apart_that_differ_only_in_their_names(name):
    class ByName:
        name = "by name"

        def score(self, node, group):
            return int(node.name != name)

    by_filter = {"strategy": "binpack", "filters": [lambda node, group: node.name == name]}
    for options in ({"strategy": ByName()}, by_filter):
        made = plan([node(one) for one in "abc"], [service("web")], **options)
        assert [one.node for one in made.assignments] == [name]


def test_a_filter_may_answer_with_a_list_that_it_has_looked_up():
    def cheap(node, group):
        return [price for price in node.labels.values() if price == "1"]

    made = plan(priced("2", "1"), [service("web")], filters=[cheap])
    assert made.counts("web") == {"n0": 0, "n1": 1}
    raise_plugin_errors(made.scheduler.state)


def test_coroutine_functions_are_refused():
    async def never(node, group):
        return False

    with pytest.raises(InvalidArgument, match="cannot be async"):
        plan(nodes(1), [], filters=[never])
    with pytest.raises(InvalidArgument, match="cannot be async"):
        Cluster.init(strategy=type("Async", (), {"name": "a", "score": never})())


def test_strategies_are_combined_by_weights():
    strategy = Weighted((Cheapest(), 1), ("spread", 1))
    made = plan(priced("0", "2.5"), [service("web", replicas=5)], strategy=strategy)
    assert made.counts("web") == {"n0": 4, "n1": 1}


async def idle(task):
    await trio.sleep_forever()


@pytest.mark.virtual_time
async def test_reschedule_asks_a_filter_on_outside_data_again():
    is_open = False
    executor = CallableExecutor({"idle": idle}, own_thread=False)
    async with Cluster.init(executor=executor, filters=[lambda node, group: is_open]) as cluster:
        web = await cluster.services.create("web", image="idle")
        assert isinstance(await web.wait_converged(timeout=30, check=False), Blocked)
        is_open = True
        await cluster.reschedule()
        assert isinstance(await web.wait_converged(timeout=30), Converged)

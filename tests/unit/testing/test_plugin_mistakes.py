"""Placement tests expose the mistakes of a plug-in that a swarm would hide."""

import re
from types import SimpleNamespace

import pytest
from hypothesis import Phase, given, settings

from pyswarm import plan
from pyswarm.testing import placement as p, strategies

NODES = [p.node("dear", labels={"price": "10"}), p.node("cheap", labels={"price": "9", "ssd": "1"})]
WEB = [p.service("web")]


def scoring(score):
    return SimpleNamespace(name="cheapest", score=lambda node, group: score(node))


def price(node):
    return node.labels.get("price", "0")


@pytest.mark.parametrize(
    "verdict", [(False, "spot"), "spot", [False], {"ok": False}, iter(()), print, object()]
)
def test_a_verdict_that_is_always_true_fails_every_kind_of_test(verdict):
    def check(node, group):
        return verdict

    with pytest.raises(AssertionError, match="is always true"):
        p.check_plugin(check)
    for make in (p.fleet, plan):
        with pytest.raises(AssertionError, match=r"filter check: .* is always true"):
            p.assert_placed(make(NODES, WEB, filters=[check]), "web")


@pytest.mark.parametrize(
    "check",
    [
        lambda node, group: node.labels.get("ssd", ""),
        lambda node, group: [key for key in node.labels if key == "ssd"],
        lambda node, group: node.labels.keys() & {"ssd"},
        lambda node, group: re.match("ch", node.name) or 0,
    ],
)
def test_something_that_a_filter_has_looked_up_is_a_verdict(check):
    p.check_plugin(check, fleet := p.fleet(NODES, WEB, filters=[check]))
    p.assert_placed(fleet, "web", on="cheap")


@pytest.mark.parametrize("score", [price, lambda node: (0, price(node)), lambda node: node.name])
def test_a_score_that_is_text_fails_every_kind_of_test(score):
    with pytest.raises(AssertionError, match="the score contains the text"):
        p.check_plugin(scoring(score))
    for make in (p.fleet, plan):
        with pytest.raises(AssertionError, match="strategy cheapest: the score contains the text"):
            p.assert_placed(make(NODES, WEB, strategy=scoring(score)), "web")


def test_a_name_may_break_ties():
    p.check_plugin(strategy := scoring(lambda node: (0, node.name)))
    p.assert_placed(p.fleet(NODES, WEB, strategy=strategy), "web", on="cheap")


@pytest.mark.parametrize("make", [p.fleet, plan])
def test_a_filter_that_raises_for_every_node_must_be_expected(make):
    made = make(NODES, WEB, filters=[lambda node, group: node.labels["sdd"] == "1"])
    for because in ("", "rejected by filter", "sdd"):
        with pytest.raises(AssertionError, match="fails for every node") as caught:
            p.assert_pending(made, "web", because=because)
        assert isinstance(caught.value.__cause__, KeyError)
    p.assert_pending(made, "web", because="KeyError: 'sdd'")
    with pytest.raises(AssertionError, match="expected them to wait because of"):
        p.assert_pending(made, "web", because="KeyError: 'gpu'")


@pytest.mark.parametrize("make", [p.fleet, plan])
def test_a_filter_that_forgets_to_return_does_not_explain_pending_tasks(make):
    made = make(NODES, WEB, filters=[lambda node, group: None])
    with pytest.raises(AssertionError, match=r"fails for every node .*the result is None"):
        p.assert_pending(made, "web")


def test_a_filter_may_raise_for_some_nodes_or_for_tasks_that_wait_anyway():
    p.assert_pending(p.fleet(NODES, WEB, filters=[lambda n, g: n.labels["ssd"] == "0"]), "web")
    nowhere = [p.service("web", constraints=["node.labels.price==0"])]
    p.assert_pending(p.fleet(NODES, nowhere, filters=[lambda n, g: n.labels["gpu"]]), "web")


def test_a_failure_shows_the_scores_of_the_best_and_the_expected_nodes():
    strategy = scoring(lambda node: int(price(node)))
    with pytest.raises(AssertionError) as caught:
        p.assert_placed(p.fleet([*NODES, *p.nodes(5)], WEB, strategy=strategy), "web", on="dear")
    scores = r"strategy cheapest .*\n(  node-\d: 0\n){5}  dear: 10\n"
    assert re.search(scores, str(caught.value))


@settings(max_examples=10)
@given(strategies.fleets())
def test_a_generated_fleet_can_be_counted_by_each_of_its_labels(fleet):
    placed = sum(fleet.plan.counts("service-1").values())
    for label in ("zone", "disk"):
        assert sum(fleet.plan.by_label("service-1", label).values()) == placed


def test_a_failing_property_shows_the_placement():
    seen = []

    @settings(database=None, phases=[Phase.generate])
    @given(strategies.fleets())
    def fails(fleet):
        seen.append(fleet)
        raise ValueError("failed")

    with pytest.raises(ValueError, match="failed") as caught:
        fails()
    report = "\n".join(caught.value.__notes__)
    assert str(seen[-1].plan) in report and "lambda" not in report

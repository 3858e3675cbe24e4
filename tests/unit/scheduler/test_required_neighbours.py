"""Tasks that need a neighbour, together with preemption and reservations."""

import pytest

from support.scheduler_harness import SchedulerHarness


def names_on(node):
    return {task.service_name for task in node.tasks.values()}


@pytest.fixture(params=["constraint", "filter", "filter on the cluster"])
def needing(request):
    """Return a function that gives a swarm, and the keywords with which ``web`` needs services."""

    def make(*names, **nodes):
        def beside(node, group):
            shown = node if request.param == "filter" else group.cluster.node(node.id)
            return group.service_name != "web" or names_on(shown).issuperset(names)

        if request.param == "constraint":
            return SchedulerHarness(**nodes), {"constraints": [f"services=={n}" for n in names]}
        return SchedulerHarness(filters=[beside], **nodes), {}

    return make


@pytest.mark.parametrize("names", [["db"], ["db", "cache"]], ids=len)
def test_preemption_spares_the_required_neighbours(needing, names):
    swarm, keys = needing(*names, a=len(names) + 1)
    for name in ("batch", *names):
        swarm.add(name, 1)
    swarm.add("web", 1, priority=5, **keys)
    assert (swarm.evicted, swarm.where("web")) == (["batch.1"], "(a)")


def test_a_victims_successor_spares_the_neighbour_until_the_winner_has_started(needing):
    swarm, keys = needing("db", a=4)
    swarm.add("db", 2)
    swarm.add("api", 2, priority=1)
    swarm.add("web", 2, priority=2, **keys)
    swarm.succeed("api.1")
    assert swarm.evicted == ["api.1"]
    swarm.end("api.1")
    assert (swarm.where("web"), swarm.evicted) == ("a", ["api.1", "db.1"])


def test_a_required_gang_is_spared_on_its_other_nodes_too(needing):
    swarm, keys = needing("db", a=4, b=2)
    swarm.add("db", 2, on="ab", gang=True)
    swarm.add("api", 2, priority=1)
    swarm.add("web", 2, priority=2, **keys)
    swarm.succeed("api.1")
    assert swarm.evicted == ["api.1"]


def test_a_new_neighbour_lets_a_waiting_task_preempt(needing):
    swarm, keys = needing("db", a=2)
    swarm.add("batch", 1, priority=-5)
    swarm.add("web", 1, **keys)
    swarm.add("db", 1)
    assert swarm.evicted == ["batch.1"]


def test_a_task_preempts_the_surplus_replicas_of_its_new_neighbour(needing):
    swarm, keys = needing("db", a=2)
    swarm.add("web", 1, priority=1, **keys)
    swarm.add("db", 1, 2)
    assert swarm.evicted == ["db.2"]


def test_a_task_that_has_only_a_reservation_attracts_nobody(needing):
    swarm, keys = needing("db", a=4)
    swarm.job("batch", 3)
    swarm.add("db", 2)
    swarm.add("bystander", 0)
    swarm.add("web", 0, **keys)
    swarm.add("another", 0)
    swarm.node("a", cpus=4)
    assert (swarm.where("db"), swarm.where("web")) == ("(a)", "-")


@pytest.mark.parametrize(
    ("nodes_of", "expected"),
    [(lambda node, group: [node], "b"), (lambda node, group: group.cluster.nodes, "-")],
    ids=["node", "cluster"],
)
def test_a_task_that_has_only_a_reservation_keeps_others_away(nodes_of, expected):
    def apart(node, group):
        return group.service_name != "web" or all(
            "db" not in names_on(n) for n in nodes_of(node, group)
        )

    swarm = SchedulerHarness("binpack", [apart], a=4, b=1)
    swarm.job("batch", 3)
    swarm.add("db", 2)
    swarm.add("web", 0)
    assert swarm.where("web") == expected


def test_a_waiting_gang_gets_its_reason_while_another_task_waits_for_a_neighbour():
    swarm = SchedulerHarness(a=3, b=4, c=2)
    with swarm.batch():
        swarm.add("web", 1, constraints=["services==db"])
        swarm.add("gang", 4, 3, gang=True)
    swarm.task("gang")
    reasons = [swarm.tasks[f"gang.{slot}"].err for slot in (1, 2, 3, 4)]
    assert all("the gang needs room for all its tasks" in reason for reason in reasons)

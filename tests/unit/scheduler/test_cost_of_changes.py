"""The work for one change, in counted calls, follows what the change affects."""

import cProfile

import pytest

from pyswarm.scheduler.base import steps
from support.scheduler_harness import SchedulerHarness


class Swarm(SchedulerHarness):
    """Has no rebuilt scheduler, whose calls would be counted too."""

    def decide(self):
        self.tasks = self.settle(self.scheduler)
        self.now += 1


def calls(function, *args, **kwargs):
    with cProfile.Profile() as profile:
        function(*args, **kwargs)
    return sum(entry.callcount for entry in profile.getstats())


def test_a_requeued_job_task_does_not_make_each_ended_sibling_renew_all_reservations():
    def cost(replaces):
        swarm = Swarm(**{f"n{n}": 4 for n in range(10)})
        swarm.job("batch", 1, 40)
        swarm.add("wide", 4, 10)
        swarm.end("batch.1")
        swarm.task("batch", replaces=replaces)
        return calls(swarm.end, "batch.2")

    assert cost("batch.1") < 1.5 * cost("")


def test_a_placement_beside_a_reservation_checks_only_the_reason_of_its_owner():
    def cost(waiting):
        swarm = Swarm(filters=[lambda node, group: True], a=3, b=3)
        swarm.job("batch", 2, 2)
        with swarm.batch():
            for number in range(waiting):
                swarm.add(f"web{number}", 2)
        swarm.add("first", 0.1)
        return calls(swarm.add, "second", 0.1)

    assert cost(40) < 1.5 * cost(4)


def test_filling_a_node_up_to_a_replica_limit_takes_linear_work():
    def cost(replicas):
        swarm = Swarm(a=1)
        swarm.job("batch", 1)
        swarm.add("waiting", 1)
        return calls(swarm.add, "web", 0, replicas, max_replicas_per_node=replicas)

    assert cost(200) < 11 * cost(20)


def test_a_search_outside_full_labels_continues_where_it_paused(monkeypatch):
    monkeypatch.setattr(steps, "CORRECTIONS_MAX", 2)

    def cost(nodes):
        swarm = Swarm(**{f"n{n}": {"labels": {"rack": str(n)}} for n in range(nodes)})
        swarm.add("web", 0, 2, max_replicas_per={"rack": 1})
        swarm.add("other", 0, nodes)  # outdates the rank of every node
        return calls(swarm.task, "web")

    assert cost(100) < 10 * cost(10)


@pytest.mark.parametrize("strategy", ["spread", "binpack"])
@pytest.mark.parametrize("step", ["start", "update", "wait"])
def test_a_limit_per_label_costs_the_same_for_each_task(step, strategy):
    def cost(replicas):
        zones = [{"zone": 4 * n // replicas} for n in range(replicas)]
        swarm = Swarm(strategy, **{f"n{n}": {"cpus": 2, "labels": z} for n, z in enumerate(zones)})
        limit = {"zone": 1 if step == "wait" else replicas // 4}
        work = calls(swarm.add, "web", 1, replicas, max_replicas_per=limit)

        def update():
            old = list(swarm.tasks)
            with swarm.batch():
                for id in old:
                    swarm.update(id)
            swarm.end(*old)

        work = calls(update) if step == "update" else work
        assert swarm.where("web").count("n") == 4 * limit["zone"]
        return work / replicas

    assert cost(200) < 1.5 * cost(20)

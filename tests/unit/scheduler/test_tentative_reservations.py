"""A reservation that waits for a service to end may never be used, so it has little force."""

import pytest

from support.scheduler_harness import SchedulerHarness


def blocked(**keys):
    """Return a swarm in which ``big`` has reserved all of ``a``, and waits for ``api`` to end."""
    swarm = SchedulerHarness(a=8, b=1)
    swarm.add("old", 2, on="a")
    swarm.add("big", **keys or {"cpus": 8})
    swarm.add("api", 1, on="a")
    swarm.add("web", 1, on="b")
    swarm.end("old.1")
    assert swarm.where("big").startswith("(a)")
    return swarm


@pytest.mark.parametrize("keys", [{}, {"gang": True}, {"max_replicas_per": {"zone": 2}}], ids=str)
def test_it_does_not_hold_back_a_service_that_has_lost_its_node(keys):
    swarm = blocked()
    with swarm.batch():
        swarm.service("web", 1, **keys)
        swarm.remove_node("b")
        swarm.remove("web.1")
        swarm.task("web", queued_at=swarm.now)
    assert (swarm.where("web"), swarm.where("big")) == ("a", "(a)")


@pytest.mark.parametrize("fields", [{}, {"slot": 0, "node_id": "a"}], ids=["replica", "global"])
def test_it_does_not_hold_back_a_further_task_of_a_running_service(fields):
    swarm = blocked()
    swarm.task("web", **fields)
    assert sorted(swarm.where("web")) == ["a", "b"]


def test_it_does_not_hold_back_a_service_that_was_scaled_to_zero():
    swarm = blocked()
    swarm.end("web.1")
    swarm.remove_node("b")
    swarm.task("web")
    assert swarm.where("web") == "a"


def test_a_running_service_still_prefers_room_that_is_not_reserved():
    swarm = blocked()
    swarm.node("b", cpus=2)
    swarm.task("web")
    assert swarm.where("web") == "bb"


def test_all_reservations_of_a_gang_are_tentative_if_one_is():
    swarm = blocked(cpus=4, replicas=2, gang=True)
    swarm.add("web", 7)
    assert swarm.where("web") == "ba"


def test_a_running_service_gets_the_room_that_a_job_frees_there():
    swarm = blocked()
    swarm.job("batch", 3.5, on="aa")
    swarm.add("new", 1)
    swarm.task("web")
    swarm.end("batch.1")
    assert (swarm.where("web"), swarm.where("new")) == ("ba", "-")


def test_a_reservation_that_waits_only_for_jobs_holds_back_running_services_and_never_lapses():
    swarm = SchedulerHarness(a=8, b=1)
    swarm.job("batch", 1, on="a")
    swarm.add("big", 8)
    swarm.add("web", 1, 2)
    assert (swarm.where("web"), swarm.scheduler.due_at) == ("b-", None)


@pytest.mark.parametrize("mode", ["replicated", "replicated-job"])
def test_it_holds_back_new_work_until_the_awaited_slot_is_ten_minutes_old(mode):
    swarm = blocked()
    swarm.add("new", 1, mode=mode)
    lapses_at = swarm.scheduler.due_at
    assert lapses_at == pytest.approx(swarm.tasks["api.1"].created_at + 600)
    swarm.now = lapses_at - 0.01
    swarm.decide()
    assert swarm.where("new") == "-"
    swarm.now = lapses_at
    swarm.decide()
    assert (swarm.where("new"), swarm.where("big"), swarm.scheduler.due_at) == ("a", "-", None)


def test_short_lived_services_do_not_starve_a_task_that_has_waited_for_long():
    swarm = blocked()
    swarm.now += 3600
    swarm.add("brief", 1)
    swarm.end("api.1")
    swarm.add("next", 1)
    swarm.end("brief.1")
    assert (swarm.where("big"), swarm.where("next")) == ("a", "-")

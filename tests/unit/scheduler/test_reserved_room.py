"""Which room a waiting task reserves or keeps, and when it gets or loses that room."""

import pytest

from pyswarm import service_spec
from pyswarm.model import (
    Network,
    NetworkSpec,
    Service,
    ServiceSpec,
    TaskSpec,
    TaskState,
    UpdateState,
    UpdateStatus,
    replace,
)
from pyswarm.model.resources import GenericResource, ResourceRequirements, Resources
from pyswarm.model.states import TaskOrigin
from pyswarm.scheduler import Scheduler, pending_task, ready_node
from pyswarm.scheduler.tracking.reservations import room_of
from support.scheduler_harness import SchedulerHarness

NODE = {"cpus": 4, "memory": "4g", "generic": {"gpu": 4}}
AMOUNTS = {
    "cpus": lambda amount: {"cpus": amount},
    "memory": lambda amount: {"reserve_memory": f"{amount}g"},
    "gpus": lambda amount: {"generic": {"gpu": amount}},
}
PORT = {"ports": ["80:80@host"]}
each_amount = pytest.mark.parametrize("needs", AMOUNTS.values(), ids=AMOUNTS)
each_resource = pytest.mark.parametrize(
    "whole", [*(f(4) for f in AMOUNTS.values()), PORT], ids=[*AMOUNTS, "port"]
)


def only(node):
    return {"constraints": [f"node.id=={node}"]}


# Capacity


@each_resource
def test_a_task_fits_exactly_and_holds_its_room_until_it_has_ended(whole):
    swarm = SchedulerHarness(a=NODE)
    swarm.add("web", replicas=2, **whole)
    assert swarm.where("web") == "a-"
    swarm.node("a", **NODE, labels={"changed": "yes"})
    swarm.write("web.1", state=TaskState.RUNNING)
    assert swarm.where("web") == "a-"
    swarm.stop("web.1")
    assert swarm.where("web") == "(a)"
    swarm.end("web.1")
    assert swarm.where("web") == "a"


@each_resource
def test_a_task_still_holds_its_room_when_its_node_returns(whole):
    swarm = SchedulerHarness(a=NODE)
    swarm.add("web", replicas=2, **whole)
    swarm.remove_node("a")
    swarm.write("web.1", state=TaskState.RUNNING)
    swarm.node("a", **NODE)
    assert swarm.where("web") == "a-"


@pytest.mark.parametrize("strategy", ["spread", "binpack"])
def test_a_shrunk_node_takes_a_task_that_needs_nothing_of_what_it_lacks(strategy):
    swarm = SchedulerHarness(strategy, a=NODE)
    swarm.add("large", 5, reserve_memory="5g", on="a")
    swarm.add("web", generic={"gpu": 1})
    assert swarm.where("web") == "a"


@pytest.mark.parametrize("field", ["spec", "endpoint"])
@pytest.mark.parametrize("changed", ["first.1", "second.1"])
def test_a_new_version_of_a_task_may_need_less(field, changed):
    swarm = SchedulerHarness(a=NODE)
    swarm.add("plain")
    for name in ("first", "second"):
        swarm.add(name, **({"cpus": 4} if field == "spec" else PORT))
    swarm.write(changed, **{field: getattr(swarm.tasks["plain.1"], field)})
    assert swarm.where("second") == "a"


def test_a_task_that_is_reported_on_another_node_takes_its_room_there():
    swarm = SchedulerHarness(a=4, b=4)
    swarm.add("first", 4)
    swarm.write("first.1", node_id="b")
    swarm.add("second", 4, 2)
    assert swarm.where("second") == "a-"


def test_a_task_that_is_reported_with_another_unit_holds_that_one():
    swarm = SchedulerHarness(a={"generic": {"gpu": ["x", "y"]}})
    swarm.add("web", generic={"gpu": 1})
    swarm.write("web.1", assigned_generic=(GenericResource("gpu", names=("y",)),))
    swarm.task("web")
    assert swarm.tasks["web.2"].assigned_generic[0].names == ("x",)


# The queue


@pytest.mark.parametrize("limit", [1, 1000])
def test_the_tasks_of_several_services_are_served_by_age(limit):
    swarm = SchedulerHarness(limit=limit)
    swarm.add("z", 1, 2)
    swarm.add("y", 1)
    for name in "zzyz":
        swarm.task(name)
    for cpus, expected in [(3, "aa--- a-"), (5, "aaaa- a-"), (6, "aaaa- aa")]:
        swarm.node("a", cpus=cpus)
        assert f"{swarm.where('z')} {swarm.where('y')}" == expected


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, "a-"),
        ({"queued_at": 1.0}, "-a"),
        ({"origin": TaskOrigin.UPDATED, "replaces": "old"}, "-a"),
        ({"origin": TaskOrigin.UPDATED, "queued_at": 5000.0}, "a-"),
        ({"replaces": "old"}, "a-"),
    ],
)
def test_an_older_slot_or_a_task_that_an_update_awaits_comes_first(fields, expected):
    swarm = SchedulerHarness()
    swarm.add("web", 1)
    swarm.task("web", **fields)
    swarm.node("a", cpus=1)
    assert swarm.where("web") == expected


@pytest.mark.parametrize("situation", ["free", "full", "stopping", "job", "unwanted", "kept"])
def test_no_call_makes_more_decisions_than_its_limit_and_none_is_lost(situation):
    swarm = SchedulerHarness(a=3)
    if situation != "free":
        (swarm.job if situation == "job" else swarm.add)("old", 1, on="aaa")
    with swarm.batch():
        if situation != "kept":
            swarm.add("web", 1, 3)
        for slot in "123":
            if situation == "kept":
                swarm.update(f"old.{slot}")
                swarm.end(f"old.{slot}")
            elif situation in ("stopping", "unwanted"):
                swarm.stop(f"{'old' if situation == 'stopping' else 'web'}.{slot}")
        scheduler, decided = swarm.rebuilt(), {}
        for _ in range(10):
            if scheduler.is_due:
                decisions = scheduler.schedule(swarm.now, 1)
                assert len(decisions) <= 1
                decided |= {new.id: new for _, new in decisions}
    assert len(decided) == 3 and all(swarm.tasks[id] == task for id, task in decided.items())


@pytest.mark.parametrize("limit", [1, 2, 3, 100])
def test_a_job_that_has_preempted_comes_to_rest_with_any_limit(limit):
    scheduler, reserving = Scheduler(), set()
    scheduler.upsert_node(ready_node("a", cpus=2))
    web = service_spec("web", image="web", reserve_cpu=1, priority=1)
    scheduler.upsert_task(pending_task(web, 1, now=0))
    scheduler.schedule(now=0)
    job = service_spec(
        "job", image="job", mode="replicated-job", replicas=3, reserve_cpu=1, priority=2
    )
    for slot in 1, 2, 3:
        scheduler.upsert_task(pending_task(job, slot, now=1))
    for _ in range(10):
        reserving |= {new.slot for _, new in scheduler.schedule(1, limit) if new.reserved_on}
    assert not scheduler.is_due
    assert reserving == {2, 3}


def test_a_waiting_task_is_tried_again_when_it_may_take_its_predecessors_room():
    swarm = SchedulerHarness(a=1)
    swarm.add("web", 1)
    swarm.succeed("web.1")
    swarm.write("web.1+", replaces="web.1")
    assert swarm.where("web") == "a(a)"


def test_a_task_reserves_its_predecessors_room_once_that_node_is_available_again():
    swarm = SchedulerHarness(a=1)
    swarm.add("web", 1)
    swarm.node("a", cpus=1, availability="pause")
    swarm.succeed("web.1", replaces="web.1")
    assert swarm.where("web") == "a-"
    swarm.node("a", cpus=1)
    assert swarm.where("web") == "a(a)"


def test_a_successor_is_tried_again_although_a_new_replica_began_to_wait_before_it():
    swarm = SchedulerHarness(a=1)
    swarm.add("web", 1, 2)
    swarm.node("a", cpus=1, availability="pause")
    swarm.succeed("web.1", origin=TaskOrigin.UPDATED, replaces="web.1")
    swarm.node("a", cpus=1)
    assert swarm.where("web") == "a(a)-"


def test_a_larger_task_reserves_its_predecessors_room_once_a_job_has_freed_the_rest():
    swarm = SchedulerHarness(a=2, b=1)
    swarm.add("web", 1, on="a")
    swarm.job("running", 1, on="ab")
    swarm.job("waiting", 1, constraints=["node.hostname==b"])
    swarm.service("web", 2)
    swarm.succeed("web.1", replaces="web.1")
    assert swarm.where("web") == "a-"
    swarm.end("running.1")
    assert swarm.where("web") == "a(a)"


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_task_waits_for_a_jobs_room_once_its_predecessor_is_gone(is_removed):
    swarm = SchedulerHarness(a=1, b=2)
    swarm.add("web", 1, on="a")
    swarm.job("batch", 2, on="b")
    swarm.service("web", 2)
    swarm.succeed("web.1", replaces="web.1")
    assert swarm.where("web") == "a-"
    if is_removed:
        swarm.remove_node("a")
    swarm.stop("web.1")
    assert swarm.where("web") == "(b)"


def test_a_reason_counts_what_others_reserve_beside_the_tasks_own_reservation():
    swarm = SchedulerHarness(a=4)
    swarm.job("filler", 1)
    swarm.job("batch", 1, ports=["80:80@host"])
    swarm.add("web", 2, ports=["80:80@host"])
    assert "port already in use" in swarm.tasks["web.1"].err
    swarm.add("other", 2)
    assert swarm.where("web") == swarm.where("other") == "(a)"
    assert "insufficient resources" in swarm.tasks["web.1"].err


def test_a_reservation_ends_when_a_task_of_a_newer_spec_reaches_the_nodes_replica_limit():
    swarm = SchedulerHarness(a=1)
    swarm.job("batch", 1)
    swarm.add("web", 1, max_replicas_per_node=1)
    assert swarm.where("web") == "(a)"
    swarm.add("web", 0, max_replicas_per_node=1)
    assert swarm.where("web") == "-a"


def test_a_successor_gives_up_its_reservation_once_it_keeps_its_predecessors_room():
    swarm = SchedulerHarness(a=1, b=1)
    swarm.add("web", 1, on="a")
    swarm.add("other", 1, on="b")
    swarm.stop("other.1")
    swarm.succeed("web.1")
    assert swarm.tasks["web.1+"].reserved_on == "b"
    swarm.write("web.1+", kept_room=room_of(swarm.tasks["web.1"]))  # it is now later in the queue
    assert swarm.tasks["web.1+"].reserved_on == ""


def test_a_slot_cannot_begin_to_keep_room_that_a_higher_priority_has_reserved():
    swarm = SchedulerHarness(a=1)
    swarm.add("web", 1, on="a")
    swarm.stop("web.1")
    swarm.add("urgent", 1, priority=1)
    assert swarm.where("urgent") == "(a)"
    swarm.succeed("web.1", kept_room=room_of(swarm.tasks["web.1"]))
    assert swarm.tasks["web.1+"].kept_room is None


# Reservations


@each_amount
def test_the_first_task_reserves_the_node_with_the_smallest_shortage(needs):
    swarm = SchedulerHarness(a=NODE, b=NODE, c=NODE)
    for node, amount in zip("abc", (3, 1, 2), strict=True):
        swarm.job(node, **needs(amount), **only(node))
    swarm.add("large", replicas=2, **needs(4))
    assert swarm.where("large") == "(b)(c)"


@pytest.mark.parametrize("surplus", [{"cpus": 64}, {"memory": "64g"}, {"generic": {"gpu": 64}}])
def test_a_surplus_does_not_make_up_for_a_shortage(surplus):
    swarm = SchedulerHarness(a=NODE, b=NODE | surplus)
    swarm.job("batch", on="ab", **PORT)
    swarm.add("web", 1, reserve_memory="1g", generic={"gpu": 1}, **PORT)
    assert swarm.where("web") == "(a)"


def test_a_task_keeps_its_reserved_node_until_it_can_start_elsewhere():
    swarm = SchedulerHarness(a=4, b=4)
    swarm.job("batch", 1, on="aabbb")
    swarm.add("large", 4)
    swarm.end("batch.3", "batch.4")
    swarm.node("a", cpus=4)
    swarm.add("small", 3, **only("a"))
    assert (swarm.where("large"), swarm.where("small")) == ("(a)", "-")
    swarm.end("batch.5")
    assert (swarm.where("large"), swarm.where("small")) == ("b", "(a)")


def test_a_reservation_moves_when_its_node_is_removed():
    swarm = SchedulerHarness(a=4, b=4)
    swarm.job("batch", 1, on="ab")
    swarm.add("large", 4)
    swarm.remove_node("a")
    assert swarm.where("large") == "(b)"


@each_resource
def test_a_waiting_task_reserves_a_node_that_begins_to_admit_it(whole):
    swarm = SchedulerHarness(a=NODE)
    swarm.job("batch", **whole)
    swarm.add("web", constraints=["node.labels.ok==yes"], **whole)
    swarm.node("a", **NODE, labels={"ok": "yes"})
    assert swarm.where("web") == "(a)"


@pytest.mark.parametrize(
    ("keys", "fields", "expected"),
    [
        ({}, {}, "(a)"),
        ({"priority": 1}, {}, "-"),
        ({}, {"slot": 0}, "-"),
        ({}, {"queued_at": 1.0}, "-"),
    ],
    ids=["later", "more important", "global", "older slot"],
)
def test_only_later_work_that_could_move_is_expected_to_end(keys, fields, expected):
    swarm = SchedulerHarness(a=4, b=1)
    swarm.job("unrelated", 1, on="b")
    swarm.add("old", 2)
    swarm.add("large", 4)
    swarm.service("other", 1, **keys)
    swarm.task("other", **fields)
    swarm.end("old.1")
    assert swarm.where("large") == expected


def test_a_global_task_of_lower_priority_is_not_expected_to_end():
    swarm = SchedulerHarness(a=4)
    swarm.service("agent", 1)
    swarm.task("agent", slot=0, node_id="a", state=TaskState.RUNNING)
    swarm.job("batch", 1, on="a")
    swarm.add("large", 4, priority=1)
    assert (swarm.where("large"), swarm.evicted) == ("-", [])


def test_a_node_on_which_only_jobs_must_end_is_preferred():
    swarm = SchedulerHarness(a=4, b=4)
    swarm.add("old", 1, on="ab")
    swarm.add("large", 4)
    swarm.add("later", 1, on="a")
    swarm.job("batch", 3, on="b")
    swarm.end("old.1")
    assert swarm.where("large") == "(a)"
    swarm.end("old.2")
    assert swarm.where("large") == "(b)"


@pytest.mark.parametrize("priority", [0, 1], ids=["stopping", "preemptible"])
def test_a_reservation_counts_on_a_job_and_on_another_task_that_will_leave(priority):
    swarm = SchedulerHarness(a=4)
    swarm.add("old", 2)
    swarm.job("batch", 2, priority=priority)
    if not priority:
        swarm.stop("old.1")
    swarm.add("large", 4, priority=priority)
    assert (swarm.where("large"), swarm.evicted) == ("(a)", [])


@pytest.mark.parametrize("limit", [{"max_replicas_per_node": 2}, {"max_replicas_per": {"zone": 2}}])
@pytest.mark.parametrize("priority", [0, 1], ids=["backfill", "preemption"])
def test_reservations_count_against_the_limits_of_replicas(limit, priority):
    swarm = SchedulerHarness(a=4)
    swarm.job("batch", 3)
    swarm.add("web", 1, 3, priority=priority, **limit)
    assert swarm.where("web") == "a(a)-"


def test_tasks_of_different_ages_do_not_reserve_the_same_room():
    swarm = SchedulerHarness(a=4, b=4)
    swarm.job("batch", 1, on="ab")
    swarm.add("large", 4)
    swarm.task("large")
    swarm.task("large")
    assert swarm.where("large") == "(a)(b)-"


@pytest.mark.parametrize(
    ("keys", "expected"),
    [({}, "-"), ({"gang": True}, "(b)"), ({"max_replicas_per_node": 1}, "(b)")],
)
@pytest.mark.parametrize("special", ["first", "second"])
def test_only_interchangeable_jobs_share_a_reservation(keys, expected, special):
    swarm = SchedulerHarness(a=4, b=4)
    swarm.job("batch", 1, on="ab")
    for name in ("first", "second"):
        swarm.job(name, 4, **(keys if name == special else {}))
    assert (swarm.where("first"), swarm.where("second")) == ("(a)", expected)


def test_a_global_task_reserves_only_its_own_node_and_comes_before_older_tasks():
    swarm = SchedulerHarness(a=4, b=4, c=4)
    swarm.job("batch", 1, on="ab")
    swarm.add("old", 1, on="c")
    swarm.add("large", 4, 2)
    swarm.service("agent", 4)
    for node in "bc":
        swarm.task("agent", slot=0, node_id=node)
    assert (swarm.where("agent"), swarm.where("large")) == ("(b)-", "(a)-")
    swarm.end("batch.2")
    assert swarm.where("agent") == "b-"


@pytest.mark.parametrize("keys", [{"gang": True}, {"max_replicas_per_node": 1}, only("b")])
def test_the_refusal_of_one_service_does_not_apply_to_a_different_one(keys):
    swarm = SchedulerHarness()
    swarm.add("picky", 1, 3, **keys)
    swarm.add("web", 1, 2)
    swarm.node("a", cpus=2)
    assert swarm.where("web").startswith("a")


def test_all_services_with_the_same_needs_get_a_reason_and_later_a_node():
    swarm = SchedulerHarness(a=4, b=1)
    swarm.job("unrelated", 1, on="b")
    swarm.add("old", 4)
    with swarm.batch():
        swarm.add("x", 2)
        swarm.add("y", 2)
    assert "insufficient resources" in swarm.tasks["y.1"].err
    swarm.end("old.1")
    assert swarm.where("x") == swarm.where("y") == "a"


@pytest.mark.parametrize(
    ("name", "fields"),
    [("second", {"created_at": 1.0, "queued_at": 5000.0}), ("web", {"replaces": "web.1"})],
    ids=["older", "successor"],
)
def test_a_refusal_does_not_apply_to_a_task_with_a_claim_of_its_own(name, fields):
    swarm = SchedulerHarness(a=1, b=0.5)
    swarm.job("unrelated", 0.5, on="b")
    swarm.add("web", 1)
    with swarm.batch():
        swarm.add("refused", 1)
        swarm.service(name, 1)
        swarm.task(name, **fields)
    assert swarm.where("refused") == "-"
    assert swarm.where(name).endswith("(a)")


def test_each_task_of_a_global_job_reserves_its_own_node():
    swarm = SchedulerHarness(a=1, b=1)
    swarm.job("batch", 1, 2)
    swarm.service("sweep", 1, mode="replicated-job")
    for node in "ab":
        swarm.task("sweep", slot=0, node_id=node)
    assert swarm.where("sweep") == "(a)(b)"


@pytest.mark.parametrize(("gang", "expected"), [(False, "a(a)"), (True, "(a)")])
def test_a_job_can_wait_for_its_own_tasks_unless_they_must_run_together(gang, expected):
    swarm = SchedulerHarness(a=1)
    swarm.job("batch", 1, gang=gang)
    swarm.task("batch")
    assert swarm.where("batch") == expected


def test_a_task_waits_for_a_job_that_it_must_not_be_beside():
    swarm = SchedulerHarness(a=2)
    swarm.job("x", 1)
    swarm.job("y", 1)
    swarm.add("web", constraints=["services!=x"])
    swarm.add("follower", constraints=["services==web"])
    assert swarm.where("web") == "(a)"
    swarm.end("x.1")
    assert swarm.where("web") == swarm.where("follower") == "a"


@pytest.mark.parametrize(("cpus", "expected"), [(1, "(a)"), (0, "-")])
def test_a_newly_admitted_task_waits_for_an_unwanted_job_only_if_that_holds_room(cpus, expected):
    swarm = SchedulerHarness(a=2)
    swarm.job("x", cpus)
    swarm.job("y", 1)
    swarm.add("web", constraints=["services!=x", "node.labels.ok==yes"])
    swarm.node("a", cpus=2, labels={"ok": "yes"})
    assert swarm.where("web") == expected


def test_a_task_without_a_service_name_is_kept_away_by_its_service_id():
    swarm = SchedulerHarness(a=1)
    swarm.add("web", constraints=["services!=x"])
    swarm.service("x")
    swarm.task("x", service_name="")
    assert swarm.where("x") == "-"


def test_a_new_global_task_does_not_take_room_that_a_higher_priority_has_reserved():
    swarm = SchedulerHarness(a=4)
    swarm.job("batch", 1, priority=1)
    swarm.add("large", 4, priority=1)
    swarm.service("agent", 1)
    swarm.task("agent", slot=0, node_id="a")
    assert (swarm.where("large"), swarm.where("agent")) == ("(a)", "-")


@pytest.mark.parametrize("mode", ["replicated", "replicated-job"])
def test_the_first_tasks_reserve_the_room_of_stopping_tasks_before_that_of_jobs(mode):
    swarm = SchedulerHarness(a=1, b=1, c=1)
    swarm.add("old", 1, on="ab")
    swarm.job("batch", 1)
    swarm.stop("old.1")
    swarm.stop("old.2")
    swarm.add("new", 1, 3, mode=mode)
    assert swarm.where("new") == "(a)(b)(c)"


def test_nothing_is_preempted_for_room_that_the_rest_of_an_earlier_job_will_reserve():
    swarm = SchedulerHarness(a=4, b=8)
    swarm.add("middle", 2, on="a")
    swarm.add("low", 1, on="b", priority=-1)
    swarm.add("urgent", 3, 4, mode="replicated-job", priority=2)
    assert swarm.where("urgent") == "bb(a)(b)"


def test_services_with_the_same_needs_each_get_a_reservation():
    swarm = SchedulerHarness(a=1, b=1)
    swarm.job("batch", 1, 2)
    with swarm.batch():
        swarm.add("x", 1)
        swarm.add("y", 1)
    assert (swarm.where("x"), swarm.where("y")) == ("(a)", "(b)")


def test_a_reservation_does_not_keep_its_service_off_a_free_node_in_the_same_zone():
    x, y = ({"cpus": 1, "labels": {"zone": zone}} for zone in "xy")
    swarm = SchedulerHarness(a=x, b=y, c=y)
    swarm.job("batch", 1, on="abc")
    swarm.add("web", 1, 2, max_replicas_per={"zone": 1})
    assert swarm.where("web") == "(a)(b)"
    swarm.end("batch.3")
    assert swarm.where("web") == "c(a)"


def test_reservations_stay_within_the_limit_per_node_when_a_job_ends():
    swarm = SchedulerHarness(a=2, b=2)
    swarm.job("batch", 2, on="ab")
    swarm.add("web", 1, 3, max_replicas_per_node=1)
    swarm.end("batch.1")
    assert swarm.where("web") == "a(b)-"


# Kept room


def test_room_that_a_successor_has_given_up_can_be_reserved_before_it_is_free():
    swarm = SchedulerHarness(a=1, b=1)
    swarm.add("web", 1, on="a")
    swarm.job("batch", 1)
    swarm.service("web", 1, **only("b"))
    swarm.update("web.1")
    swarm.add("rival", 1)
    assert (swarm.where("web"), swarm.where("rival")) == ("(b)", "(a)")


@pytest.mark.parametrize(("replicas", "expected"), [(2, "aa"), (3, "aab")])
def test_successors_return_to_kept_room_that_a_reservation_overlaps(replicas, expected):
    swarm = SchedulerHarness(a=4, b=1 if replicas == 3 else 0)
    swarm.service("large", 4)
    swarm.add("web", 1, on=expected)
    swarm.task("large", created_at=1.0)
    with swarm.batch():
        for slot in range(1, replicas + 1):
            swarm.update(f"web.{slot}")
            swarm.end(f"web.{slot}")
    assert (sorted(swarm.where("web")), swarm.where("large")) == (sorted(expected), "(a)")


def test_a_successor_that_lists_a_resource_twice_returns_to_its_kept_room():
    swarm = SchedulerHarness(a=NODE)
    swarm.service("large", generic={"gpu": 4})
    swarm.now += 1
    twice = Resources(generic=[GenericResource("gpu", 1)] * 2)
    spec = ServiceSpec(
        name="web", task=TaskSpec(resources=ResourceRequirements(reservations=twice))
    )
    swarm.services["web"] = Service("web", spec, spec_version=1)
    swarm.scheduler.upsert_service(swarm.services["web"])
    swarm.task("web")
    swarm.write("web.1", state=TaskState.RUNNING)
    swarm.task("large", created_at=1.0)
    with swarm.batch():
        swarm.update("web.1")
        swarm.end("web.1")
    assert (swarm.where("web"), swarm.where("large")) == ("a", "(a)")


def test_a_successor_that_moves_frees_its_kept_room_for_an_earlier_task():
    swarm = SchedulerHarness(a=1, b=1)
    swarm.add("web", 1, on="a", affinities={"node.id==b": 1})
    swarm.add("rival", 1, **only("a"))
    with swarm.batch():
        swarm.update("web.1")
        swarm.end("web.1")
    assert (swarm.where("web"), swarm.where("rival")) == ("b", "a")


@each_resource
@pytest.mark.parametrize("fields", [{}, {"slot": 0, "node_id": "a"}], ids=["replicated", "global"])
def test_a_slot_keeps_its_room_against_an_older_reservation(whole, fields):
    swarm = SchedulerHarness(a=NODE)
    swarm.service("web", **whole)
    swarm.task("web", **fields)
    swarm.service("rival", **whole)
    swarm.task("rival", created_at=1.0)
    swarm.update("web.1")
    assert swarm.where("web") == "[a]"
    swarm.end("web.1")
    assert swarm.where("web") == "a"


def test_a_task_takes_its_reserved_room_after_an_older_sibling_has_been_placed():
    swarm = SchedulerHarness(a=2, b=2)
    swarm.job("batch", 2, on="a")
    swarm.add("web", 1, on="bb")
    swarm.node("b", cpus=2, availability="pause")
    swarm.update("web.1")
    swarm.end("web.1")
    swarm.update("web.2")
    assert swarm.where("web") == "(a)(a)"
    swarm.end("batch.1")
    assert swarm.where("web") == "aa"


@each_amount
def test_a_smaller_successor_frees_the_rest_for_an_earlier_task(needs):
    swarm = SchedulerHarness(a=NODE)
    swarm.add("web", **needs(4))
    swarm.add("rival", **needs(2))
    swarm.service("web", **needs(2))
    swarm.update("web.1")
    with swarm.batch():
        swarm.end("web.1")
        swarm.add("later", **needs(2))
    assert [swarm.where(name) for name in ("web", "rival", "later")] == ["a", "a", "-"]


@each_resource
def test_a_larger_successor_reserves_what_it_lacks(whole):
    swarm = SchedulerHarness(a=NODE | {"cpus": 5})
    swarm.add("web", 1)
    swarm.job("batch", **whole)
    swarm.service("web", **whole)
    swarm.update("web.1")
    assert swarm.where("web") == "(a)"


@pytest.mark.parametrize("fields", [{}, {"slot": 0, "node_id": "a"}], ids=["replicated", "global"])
@pytest.mark.parametrize("impossible", [{"cpus": 9}, only("nowhere")])
def test_a_spec_that_fits_nowhere_keeps_the_room_for_a_rollback_while_it_exists(fields, impossible):
    swarm = SchedulerHarness(a=4)
    swarm.service("web", 4)
    swarm.task("web", **fields)
    swarm.service("web", **impossible)
    swarm.update("web.1")
    with swarm.batch():
        swarm.end("web.1")
        swarm.add("rival", 2)
    assert (swarm.where("web"), swarm.where("rival")) == ("[a]", "-")
    swarm.node("a", cpus=3)
    assert (swarm.where("web"), swarm.where("rival")) == ("-", "a")


@pytest.mark.parametrize(
    "change",
    [
        lambda swarm: swarm.remove_node("a"),
        lambda swarm: swarm.node("a", cpus=4, availability="drain"),
        lambda swarm: swarm.node("a", cpus=4, taints=["gpu"]),
    ],
    ids=["removed", "drained", "tainted"],
)
def test_a_slot_that_must_move_loses_its_room(change):
    swarm = SchedulerHarness(a=4, b=1)
    swarm.add("web", 4)
    swarm.update("web.1")
    change(swarm)
    assert swarm.where("web") == "-"


ONE_PER_ZONE = {"max_replicas_per": {"zone": 1}}


def in_zone(zone, cpus):
    return {"cpus": cpus, "labels": {"zone": zone}}


def restart(swarm, id, origin=TaskOrigin.RESTARTED):
    with swarm.batch():
        swarm.succeed(id, origin=origin, kept_room=room_of(swarm.tasks[id]))
        swarm.end(id)


@pytest.mark.parametrize(
    ("home", "origin", "starts"),
    [
        ("a", TaskOrigin.RESTARTED, True),
        ("a", TaskOrigin.UPDATED, False),
        ("b", TaskOrigin.RESTARTED, False),
    ],
)
def test_kept_room_fills_a_zone_except_for_a_slot_that_restarts_there(home, origin, starts):
    swarm = SchedulerHarness(a=in_zone("east", 4))
    if home == "b":
        swarm.node("b", **in_zone("west", 1))
    swarm.add("web", 1, on="a" + home)
    swarm.service("web", 9, 2, **ONE_PER_ZONE)
    restart(swarm, "web.1", TaskOrigin.UPDATED)
    swarm.service("web", 2, 2, **ONE_PER_ZONE)
    restart(swarm, "web.2", origin)
    assert swarm.where("web").startswith("[a]")
    assert (swarm.tasks["web.2+"].node_id == "a") is starts


def test_a_failed_task_keeps_its_room_during_its_delay_unless_it_is_preempted():
    swarm = SchedulerHarness(a=4)
    swarm.add("web", 4)
    swarm.write("web.1", state=TaskState.FAILED, desired_state=TaskState.READY, err="crashed")
    swarm.add("rival", 4)
    assert swarm.where("rival") == "-"
    swarm.add("urgent", 4, priority=1)
    assert (swarm.where("urgent"), swarm.evicted) == ("a", ["web.1"])
    assert swarm.tasks["web.1"].err == "crashed"


@pytest.mark.parametrize("mode", ["replicated", "replicated-job"])
@pytest.mark.parametrize(("cpus", "expected"), [(3, "a(a)"), (4, "a-")])
def test_a_running_predecessors_room_is_reserved_only_if_it_suffices(mode, cpus, expected):
    swarm = SchedulerHarness(a=4)
    (swarm.job if cpus == 4 else swarm.add)("other", 1)
    swarm.add("web", 3, mode=mode)
    swarm.service("web", cpus, mode=mode, max_replicas_per_node=1)
    swarm.succeed("web.1", replaces="web.1")
    assert swarm.where("web") == expected


def test_a_global_job_returns_to_its_kept_room_despite_an_earlier_reservation():
    swarm = SchedulerHarness(a=1)
    for name in ("sweep", "rival"):
        swarm.service(name, 1, mode="replicated-job")
        swarm.task(name, slot=0, node_id="a")
    swarm.update("sweep.1")
    swarm.end("sweep.1")
    assert (swarm.where("sweep"), swarm.where("rival")) == ("a", "(a)")


# Gangs


def test_a_gang_waits_until_all_its_tasks_exist():
    swarm = SchedulerHarness(a=4)
    swarm.service("gang", 1, 2, gang=True)
    swarm.task("gang")
    assert swarm.where("gang") == "-"
    swarm.task("gang")
    assert swarm.where("gang") == "aa"


@pytest.mark.parametrize("keys", [{}, {"max_replicas_per": {"zone": 9}}])
def test_a_gang_is_placed_when_it_loses_the_task_that_did_not_fit(keys):
    swarm = SchedulerHarness(a=2)
    swarm.add("unrelated", 9)
    swarm.job("gang", 1, 3, gang=True, **keys)
    swarm.remove("gang.3")
    assert swarm.where("gang") == "aa"


UPDATED = {"origin": TaskOrigin.UPDATED, "replaces": "gang.3"}


@pytest.mark.parametrize(
    ("keys", "successor", "expected"),
    [
        ({}, {}, "-"),
        ({}, UPDATED, "-"),
        ({"cpus": 2}, UPDATED, "aa-"),
        ({"cpus": 2}, {"origin": TaskOrigin.UPDATED}, "-"),
        ({"cpus": 2}, {"replaces": "gang.3"}, "-"),
        ({"max_unavailable": 1}, UPDATED, "aa-"),
        ({"max_unavailable": 1}, {"replaces": "gang.3", "takes_over": "gang.3"}, "aa-"),
        ({"max_unavailable": 1}, {"replaces": "gang.3"}, "-"),
        ({"max_unavailable": 1}, {"takes_over": "gang.3"}, "-"),
        ({"max_unavailable": 0}, UPDATED, "-"),
        ({"max_unavailable": 3}, UPDATED, "-"),
    ],
)
def test_an_incomplete_gang_stops_unless_planned_work_explains_the_gap(keys, successor, expected):
    swarm = SchedulerHarness(a=2, b={"cpus": 1, "availability": "drain"})
    swarm.add("gang", 1, on="aab", gang=True)
    with swarm.batch():
        swarm.service("gang", **{"cpus": 1, "replicas": 3, "gang": True} | keys)
        swarm.end("gang.3")
        swarm.succeed("gang.3", **successor)
    assert swarm.where("gang") == expected


def test_an_incomplete_gang_stays_while_it_waits_only_for_a_stopping_task():
    swarm = SchedulerHarness(a=2)
    swarm.add("gang", 1, 2, gang=True)
    swarm.update("gang.2")
    assert swarm.where("gang") == "a(a)"
    swarm.end("gang.2")
    assert swarm.where("gang") == "aa"


def test_a_gang_reserves_its_predecessors_room_once_their_full_node_admits_it():
    swarm = SchedulerHarness(a=2)
    swarm.add("gang", 1, 2, gang=True)
    with swarm.batch():
        swarm.service("gang", 1, 2, gang=True, constraints=["node.labels.ok==yes"])
        for id in ("gang.1", "gang.2"):
            swarm.succeed(id, origin=TaskOrigin.UPDATED, replaces=id)
    assert swarm.where("gang") == "a-a-"
    swarm.node("a", cpus=2, labels={"ok": "yes"})
    assert swarm.where("gang") == "a(a)a(a)"


def test_a_gang_that_stops_gives_up_its_kept_room():
    swarm = SchedulerHarness(a=2, b={"cpus": 1, "availability": "drain"})
    swarm.add("gang", 1, on="aab", gang=True)
    with swarm.batch():
        swarm.update("gang.2")
        swarm.end("gang.3")
        swarm.succeed("gang.3")
    assert swarm.where("gang") == "--"


def test_a_gang_of_two_specs_is_served_as_a_whole_and_leaves_nothing_waiting():
    swarm = SchedulerHarness(a=2, b=2)
    swarm.job("batch", 2, on="b")
    with swarm.batch():
        swarm.add("gang", 1, 2, gang=True)
        swarm.service("gang", 2, 3, gang=True)
    swarm.task("gang")
    swarm.add("later", 1)
    assert (swarm.where("gang"), swarm.where("later")) == ("(a)(a)(b)", "-")
    swarm.end("batch.1")
    assert swarm.where("gang") == "aab"
    swarm.scheduler.upsert_network(Network("net", NetworkSpec("net")))
    swarm.node("c", cpus=1)
    assert swarm.where("later") == "c"


def test_a_growing_task_reserves_its_kept_room_and_that_of_a_job():
    swarm = SchedulerHarness(a=2)
    swarm.job("batch", 1, on="a")
    swarm.add("web", 1, on="a")
    swarm.service("web", 2)
    swarm.update("web.1")
    swarm.end("web.1")
    assert swarm.where("web") == "(a)"


def test_a_task_without_reservations_leaves_no_room_to_keep():
    swarm = SchedulerHarness(a=1)
    swarm.add("web", on="a")
    assert room_of(swarm.tasks["web.1"]) is None


def test_a_policy_can_change_after_the_node_with_the_kept_room_was_removed():
    swarm = SchedulerHarness(a=1)
    swarm.add("web", 1, on="a")
    swarm.update("web.1")
    with swarm.batch():
        swarm.remove_node("a")
        swarm.service("web", 1, priority=1)
    swarm.node("b", cpus=1)
    assert swarm.where("web") == "b"


def test_a_reservation_that_is_lifted_twice_is_not_forgotten():
    swarm = SchedulerHarness(a=2)
    swarm.job("batch", 1, on="a")
    swarm.add("big", 2)
    reservations = swarm.scheduler.state.reservations
    [before] = reservations.queued["big"].values()
    for _ in range(2):
        reservations.lift(["big.1"])
    assert reservations.lifted == {"big.1": before}


@pytest.mark.parametrize("reason", ["update", "format 12"])
def test_a_slot_keeps_room_that_its_limit_forbids_only_for_a_rollback(reason):
    swarm = SchedulerHarness(**{name: {"cpus": 1, "labels": {"zone": "x"}} for name in "ab"})
    swarm.add("db", 1, on="ab", max_replicas_per={"zone": 1})
    scheduler, service, old = swarm.scheduler, swarm.services["db"], swarm.tasks["db.2"]
    if reason == "update":
        scheduler.upsert_service(replace(service, update_status=UpdateStatus(UpdateState.PAUSED)))
        scheduler = Scheduler.load(scheduler.dump())
    else:
        scheduler.state.settings.format = 12
    scheduler.remove_task(old.id)
    waiting = replace(old, id="next", node_id="", state=TaskState.PENDING, kept_room=room_of(old))
    scheduler.upsert_task(replace(waiting, origin=TaskOrigin.RESTARTED))
    assert [one.new.kept_room for one in scheduler.schedule(swarm.now)] == [room_of(old)]
    scheduler.upsert_service(replace(service, update_status=UpdateStatus(UpdateState.COMPLETED)))
    released = [one.new.kept_room for one in scheduler.schedule(swarm.now)]
    assert released == ([None] if reason == "update" else [])

"""Rules of the scheduler that only unusual histories need."""

from pyswarm import service_spec
from pyswarm.model import FailedStart, Service, TaskState, replace
from pyswarm.scheduler import Scheduler, explain, pending_task, ready_node
from pyswarm.scheduler.rebalance import rebalance

JOB = {"mode": "replicated-job"}


def scheduler_with(**nodes):
    scheduler = Scheduler()
    for name, keys in nodes.items():
        scheduler.upsert_node(ready_node(name, **keys))
    return scheduler


def add(scheduler, name, now=0, on="", slot=1, **keys):
    scheduler.upsert_service(spec := service_spec(name, image="work", **keys))
    task = pending_task(spec, slot, id=f"{name}.{slot}", now=now)
    scheduler.upsert_task(
        task := replace(task, node_id=on, state=TaskState.RUNNING) if on else task
    )
    return task


def test_a_slots_preemption_is_forgotten_after_a_quiet_minute():
    scheduler = scheduler_with(a={"cpus": 1})
    add(scheduler, "low", on="a", reserve_cpu=1)
    add(scheduler, "high", reserve_cpu=1, priority=1)
    scheduler.schedule(1)
    scheduler.remove_task("low.1")
    successor = add(scheduler, "low", reserve_cpu=1)
    for now, note in [(60, "its slot was preempted by high"), (62, "")]:
        scheduler.schedule(now)
        assert explain(scheduler, successor).note == note


def test_two_small_victims_go_before_one_that_a_budget_protects():
    scheduler = scheduler_with(a={"cpus": 4})
    add(scheduler, "protected", on="a", reserve_cpu=2, replicas=2, max_unavailable=1)
    for slot in (1, 2):
        add(scheduler, "small", on="a", slot=slot, reserve_cpu=1, replicas=2, priority=1)
    add(scheduler, "urgent", reserve_cpu=2, priority=5)
    assert {one.new.id for one in scheduler.schedule(1) if one.evicted} == {"small.1", "small.2"}


def test_a_task_reserves_the_node_on_which_the_smallest_share_of_gpus_must_become_free():
    scheduler = scheduler_with(a={"generic": {"gpu": 4}}, b={"generic": {"gpu": 32}})
    add(scheduler, "all-of-b", generic={"gpu": 32}, **JOB)
    add(scheduler, "one-of-a", generic={"gpu": 1}, **JOB)
    add(scheduler, "large", now=1, generic={"gpu": 4})
    assert [one.new.reserved_on for one in scheduler.schedule(1) if not one.placed] == ["b"]


def test_a_service_overtakes_a_tentative_reservation_once_its_first_task_has_a_node():
    scheduler = scheduler_with(a={"cpus": 4}, b={"cpus": 1})
    add(scheduler, "large", now=1, reserve_cpu=4)
    add(scheduler, "later", now=2, on="a", reserve_cpu=1)
    assert [one.new.reserved_on for one in scheduler.schedule(2)] == ["a"]
    spec = service_spec("sticky", image="work", reserve_cpu=1, replicas=2, sticky=True)
    scheduler.upsert_service(Service("sticky", spec, slot_nodes=("a", "b")))
    for slot in (1, 2):
        scheduler.upsert_task(pending_task(spec, slot, now=3))
    assert [one.new.node_id for one in scheduler.schedule(3) if one.placed] == ["b", "a"]


def test_a_rebalance_leaves_the_running_tasks_of_a_sick_node():
    scheduler = scheduler_with(b={})
    failed = tuple(FailedStart(name, name, "no disk", 0.0, starts_elsewhere=True) for name in "xy")
    scheduler.upsert_node(replace(ready_node("a"), failed_starts=failed))
    tasks = [add(scheduler, "web", on="a", slot=slot) for slot in (1, 2)]
    assert rebalance(scheduler, tasks, 1) == ()


def test_a_free_slot_of_a_sticky_gang_leaves_the_other_slot_its_node():
    scheduler = scheduler_with(a={"cpus": 4}, b={"cpus": 4})
    spec = service_spec("db", image="work", reserve_cpu=4, replicas=2, sticky=True, gang=True)
    scheduler.upsert_service(Service("db", spec, slot_nodes=("removed", "a")))
    for slot in (1, 2):
        scheduler.upsert_task(pending_task(spec, slot))
    assert {one.new.slot: one.new.node_id for one in scheduler.schedule(1)} == {1: "b", 2: "a"}


def test_a_task_that_keeps_no_room_goes_elsewhere_if_the_node_of_its_volume_is_too_small():
    scheduler = scheduler_with(a={"cpus": 1}, b={"cpus": 4})
    spec = service_spec("db", image="work", reserve_cpu=2, mounts=["data:/data"], sticky=False)
    scheduler.upsert_service(spec)
    scheduler.upsert_task(replace(pending_task(spec, 1), volume_node="a"))
    assert [one.new.node_id for one in scheduler.schedule(1)] == ["b"]

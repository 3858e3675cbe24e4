"""The judge finds nothing in a few histories. ``.ci/run release`` tries new ones."""

import pytest

from campaigns.judge.findings import STATED_LIMITS
from campaigns.judge.histories import History, Machine, Need
from campaigns.judge.running import history_of, run


def check(mode, history):
    found = run(mode, history).found
    assert not found.keys() - STATED_LIMITS, "\n".join(found.values())


@pytest.mark.parametrize("offset", range(1, 8))
@pytest.mark.seeds("seed", range(6), others=pytest.mark.release)
def test_a_scheduler_alone_keeps_the_rules(seed, offset):
    check("standalone", history_of("standalone", 8 * seed + offset))


@pytest.mark.parametrize("filter", ["twins", "licences"])
@pytest.mark.seeds("seed", range(2), others=pytest.mark.release)
def test_a_custom_rule_holds_like_a_built_in_one(seed, filter):
    check("standalone", history_of("standalone", 8 * seed + 1, filter))


def after_drain(cpus, running, drained, **later):
    """Judge nodes with these CPUs, on which ``drained`` must wait for a budget of the ``running``
    services after its own node was drained. The ``later`` services then arrive one by one."""
    machines = tuple(Machine(f"node-{n}", count, 8, 0, "a") for n, count in enumerate(cpus, 1))
    steps = [
        *(("create", name, need) for name, need in running.items()),
        ("join", Machine("node-9", drained.cpus * drained.replicas, 8, 0, "a")),
        ("create", "drained", drained),
        ("change_node", "node-9", {"state": "drain"}),
        ("rest",),
    ]
    for name, need in later.items():
        steps += ("create", name, need), ("rest",)
    return run("standalone", History(machines, tuple(steps)))


def protected(cpus, replicas=2, **keys):
    return Need(cpus=cpus, replicas=replicas, priority=-1, budget=1, **keys)


def job(cpus):
    return Need(cpus=cpus, mode="replicated-job")


@pytest.mark.parametrize(("cpus", "victims"), [(4, 0), (5, 1)])
def test_a_budget_is_not_exceeded_for_room_that_an_earlier_task_would_take(cpus, victims):
    judge = after_drain([cpus], {"low": protected(4)}, Need(cpus=3), later=Need(cpus=2))
    assert (judge.found, judge.counts["preemptions"]) == ({}, victims)


def test_a_budget_is_not_exceeded_for_room_that_an_earlier_task_would_reserve():
    running = {"job": job(2), "low": protected(5)}
    judge = after_drain([8], running, Need(cpus=4, replicas=2), later=Need(cpus=2))
    assert (judge.found, judge.counts["preemptions"]) == ({}, 0)


def test_a_trial_that_kept_a_budget_does_not_decide_for_a_later_task():
    running = {"job": job(2), "low": protected(5)}
    later = {"first": Need(cpus=2), "second": Need(cpus=2)}
    judge = after_drain([8], running, Need(cpus=4, replicas=2), **later)
    assert (judge.found, judge.counts["preemptions"]) == ({}, 0)


@pytest.mark.parametrize("is_gang", [False, True])
@pytest.mark.parametrize(("cpus", "victims"), [(7, 0), (10, 1)])
def test_a_later_reservation_does_not_keep_an_earlier_task_from_a_victims_room(
    cpus, victims, is_gang
):
    running = {"job": job(2), "low": protected(cpus - 3)}
    later = Need(cpus=2, replicas=2, is_sticky=True)
    judge = after_drain([cpus], running, Need(cpus=4, is_gang=is_gang), later=later)
    assert (judge.found, judge.counts["preemptions"]) == ({}, victims)


@pytest.mark.parametrize("is_gang", [False, True])
@pytest.mark.parametrize(("middle", "victims"), [(3, 0), (4, 1)])
def test_a_reservation_counts_against_a_preemption_only_if_it_can_be_renewed(
    middle, victims, is_gang
):
    running, drained = {"job": job(2), "low": protected(4)}, Need(cpus=5, is_gang=is_gang)
    judge = after_drain([8], running, drained, middle=Need(cpus=middle), later=Need())
    assert (judge.found, judge.counts["preemptions"]) == ({}, victims)
    assert len(judge.world.active("later")) == victims


def test_a_reservation_that_only_a_services_end_could_renew_holds_back_no_preemption():
    running = {"staying": Need(), "job": job(1), "low": protected(4)}
    judge = after_drain([8], running, Need(cpus=5), middle=Need(cpus=3), later=Need())
    assert (judge.found, len(judge.world.active("later"))) == ({}, 1)


@pytest.mark.parametrize("is_gang", [False, True])
def test_a_task_that_needs_a_neighbour_of_lower_priority_takes_the_room_left_for_it(is_gang):
    running = {"cache": protected(1, replicas=1), "low": protected(6)}
    app = Need(cpus=2, beside="cache")
    judge = after_drain([8], running, Need(cpus=3, is_gang=is_gang), app=app)
    assert (judge.found, len(judge.world.active("app"))) == ({}, 1)


def test_a_task_that_needs_a_neighbour_preempts_again_beside_another_one():
    running = {"cache": protected(1, per_node=1), "low": protected(3, replicas=3)}
    judge = after_drain([4, 4], running, Need(cpus=2), app=Need(cpus=2, beside="cache"))
    assert len(judge.world.active("app")) == 1


def test_a_task_that_needs_a_neighbour_exceeds_no_budget_for_an_earlier_gang():
    running, app = {"cache": Need(), "low": protected(4)}, Need(cpus=2, beside="cache")
    judge = after_drain([5], running, Need(cpus=3, is_gang=True), app=app)
    assert (judge.found, judge.counts["preemptions"]) == ({}, 0)


def test_a_sticky_gang_exceeds_no_budget_for_room_that_only_some_members_would_get():
    later = Need(cpus=2, replicas=3, is_gang=True, is_sticky=True)
    judge = after_drain([8], {"low": protected(6)}, Need(cpus=3), later=later)
    assert (judge.found, judge.counts["preemptions"]) == ({}, 0)


def test_a_task_that_loses_its_victims_room_to_an_earlier_one_takes_the_next_victim():
    judge = after_drain([4, 4], {"low": protected(4, replicas=3)}, Need(cpus=3), later=Need(cpus=2))
    assert (judge.found, len(judge.world.active("later"))) == ({}, 1)


@pytest.mark.parametrize(("earlier", "victims"), [(1, 2), (2, 0)])
def test_a_budget_is_exceeded_only_if_room_remains_after_all_earlier_tasks(earlier, victims):
    steps = (
        ("create", "low", Need(cpus=2, replicas=3, priority=-1, budget=1)),
        ("join", Machine("node-2", 2 * earlier, 8, 0, "a")),
        ("create", "drained", Need(cpus=2, replicas=earlier)),
        ("rest",),
        ("change_node", "node-2", {"state": "drain"}),
        ("rest",),
        ("create", "later", Need(cpus=2)),
        ("rest",),
    )
    judge = run("standalone", History((Machine("node-1", 4, 8, 0, "a"),), steps))
    assert (judge.found, bool(judge.world.active("later"))) == ({}, bool(victims))
    assert len(judge.world.active("low")) == 2 - victims


@pytest.mark.parametrize("limit", ["per_zone", "per_node"])
@pytest.mark.parametrize(("cpus", "starts"), [(4, False), (5, True)])
def test_a_budget_is_not_exceeded_for_room_that_a_limited_service_would_take(limit, cpus, starts):
    steps = (
        ("create", "low", Need(cpus=4, replicas=2, priority=-1, budget=1)),
        ("join", Machine("node-2", 2, 8, 0, "b")),
        ("join", Machine("node-3", 2, 8, 0, "c")),
        ("create", "drained", Need(cpus=2, replicas=2, **{limit: 1})),
        ("change_node", "node-2", {"state": "drain"}),
        ("change_node", "node-3", {"state": "drain"}),
        ("rest",),
        ("create", "later", Need(cpus=3)),
        ("rest",),
    )
    judge = run("standalone", History((Machine("node-1", cpus, 8, 0, "a"),), steps))
    assert (judge.found, judge.counts["preemptions"]) == ({}, starts)
    assert bool(judge.world.active("later")) == starts


@pytest.mark.parametrize(("members", "starts"), [(4, False), (2, True), (1, True)])
def test_a_budget_is_not_exceeded_for_room_that_an_earlier_gang_would_take(members, starts):
    steps = (
        ("create", "large", Need(cpus=4, replicas=4, priority=1, budget=1)),
        ("create", "small", Need(replicas=4, gpus=0.5, priority=1, budget=2)),
        ("create", "job", Need(cpus=3, mode="replicated-job", priority=2)),
        ("rest",),
        ("create", "earlier", Need(cpus=3, replicas=2, priority=2, is_gang=True)),
        ("change", "large", {"cpus": 3}),
        ("end_jobs", 65, 1),
        ("rest",),
        ("create", "later", Need(replicas=members, priority=2, is_gang=True)),
        ("rest",),
    )
    machines = Machine("node-2", 4, 4, 2, "a"), Machine("node-3", 4, 4, 4, "c")
    judge = run("standalone", History(machines, steps))
    assert (judge.found, bool(judge.world.active("later"))) == ({}, starts)


@pytest.mark.long
@pytest.mark.seeds("seed", range(4), others=pytest.mark.release)
def test_a_swarm_keeps_the_rules(seed):
    check("swarm", history_of("swarm", seed))


@pytest.mark.parametrize(
    ("rule", "steps"),
    [
        ({"zone": "a"}, [("change_node", "node-2", {"zone": "b"})]),
        ({"beside": "db"}, [("remove", "db"), ("rest",), ("fail", 0)]),
        (
            {"beside": "db", "team": "y"},  # the custom filter keeps this team out of zone b
            [("change_node", "node-2", {"zone": "b"}), ("rest",), ("fail", 0)],
        ),
    ],
)
def test_a_task_does_not_wait_for_the_kept_room_of_a_job_that_cannot_restart(rule, steps):
    job = {"mode": "replicated-job"}
    steps = (
        ("create", "db", Need(cpus=5)),
        ("rest",),
        ("create", "blocked", Need(port=81, **rule, **job)),
        ("create", "small", Need(replicas=4, zone="c", **job)),
        ("rest",),
        *steps,
        ("rest",),
        ("create", "large", Need(cpus=3, port=81, **job)),
        ("stream",),
    )
    machines = Machine("node-2", 10, 8, 0, "a"), Machine("node-3", 4, 8, 0, "c")
    check("swarm", History(machines, steps, filter="label" if "team" in rule else ""))


@pytest.mark.parametrize("web_gpus", [0, 1])
def test_an_explanation_counts_every_gpu_that_a_gang_has_reserved(web_gpus):
    steps = (
        ("create", "web", Need(gpus=web_gpus, zone="a")),
        ("rest",),
        ("create", "job", Need(mode="replicated-job", gpus=2 - web_gpus, zone="a")),
        ("rest",),
        ("create", "gang", Need(replicas=4, gpus=1, is_gang=True)),
        ("rest",),
        ("create", "later", Need(gpus=0.5)),
        ("rest",),
    )
    machines = Machine("node-2", 8, 8, 2 + web_gpus, "a"), Machine("node-3", 8, 8, 2)
    check("swarm", History(machines, steps))


@pytest.mark.parametrize("seed", [834107, 834211])
def test_an_explanation_changes_no_later_decision(seed):
    check("standalone", history_of("standalone", seed, "licences"))


@pytest.mark.parametrize(
    ("change", "running", "reserving"),
    [
        (("rest",), 2, ["gang", "gang", "gang", "web"]),
        (("end_jobs", 0, 1), 3, ["gang", "gang", "gang"]),
        (("advance", 600), 2, ["web"]),
    ],
)
def test_a_service_that_has_run_reserves_a_licence_beside_a_tentative_reservation(
    change, running, reserving
):
    steps = (
        ("create", "gang", Need(is_gang=True, team="y")),
        ("create", "old", Need(team="y")),
        ("change", "gang", {"replicas": 3}),
        ("create", "web", Need(replicas=3, team="y")),
        ("remove", "old"),
        ("create", "job", Need(mode="replicated-job", priority=2, team="y")),
        ("rest",),
        change,
        ("rest",),
    )
    machines = Machine("node-2", 4, 4, 0, "b"), Machine("node-3", 4, 4, 0, "b")
    judge = run("swarm", History(machines, steps, filter="licences"))
    assert (judge.found, len(judge.world.active("web"))) == ({}, running)
    assert sorted(t.service_name for t in judge.world.waiting() if t.reserved_on) == reserving


def test_a_tentative_reservation_holds_no_licence_against_a_service_that_has_run():
    steps = (
        ("create", "old", Need(replicas=2, team="y")),
        ("rest",),
        ("create", "gang", Need(replicas=2, is_gang=True, team="y")),
        ("create", "web", Need(cpus=2, replicas=2, team="y")),
        ("rest",),
        ("change", "old", {"replicas": 1}),
        ("rest",),
    )
    machines = Machine("node-2", 3, 8, 0, "a"), Machine("node-3", 3, 8, 0, "a")
    judge = run("standalone", History(machines, steps, filter="licences"))
    assert (judge.found, len(judge.world.active("web"))) == ({}, 2)


def test_a_slot_gives_up_kept_room_that_a_new_label_puts_beyond_its_limit():
    steps = (
        ("create", "web", Need(cpus=4, replicas=2, priority=2, per_zone=1)),
        ("rest",),
        ("join", Machine("node-4", 4, 8, 0, "c")),
        ("create", "filler", Need(cpus=4)),
        ("rest",),
        ("change_node", "node-3", {"zone": "a"}),
        ("fail", 1),
        ("rest",),
    )
    machines = Machine("node-2", 4, 8, 0, "a"), Machine("node-3", 4, 8, 0, "b")
    judge = run("swarm", History(machines, steps))
    assert (judge.found, len(judge.world.active("web"))) == ({}, 2)


def test_a_new_scheduler_keeps_reservations_while_it_learns_what_a_filter_reads():
    steps = (
        ("create", "db", Need()),
        ("create", "licensed", Need(gigabytes=2, team="y")),
        ("create", "job", Need(replicas=2, mode="replicated-job", gigabytes=3, priority=2)),
        ("create", "web", Need(gigabytes=1, avoids="db")),
        ("rest",),
    )
    machines = Machine("node-3", 8, 4, 2, "b"), Machine("node-5", 4, 4, 2, "b")
    check("swarm", History(machines, steps, "least-fragmentation", "licences"))


def test_a_licence_that_goes_to_an_earlier_task_is_a_stated_limit():
    steps = (
        ("create", "db", Need(replicas=3, per_zone=1, team="y")),
        ("create", "earlier", Need(replicas=2, priority=2, beside="db", team="y")),
        ("rest",),
        ("create", "later", Need(cpus=4, priority=2, team="y")),
        ("rest",),
    )
    machines = Machine("node-2", 4, 4, 2, "c"), Machine("node-5", 8, 4, 2, "a")
    judge = run("standalone", History(machines, steps, "least-fragmentation", "licences"))
    assert judge.found.keys() == {"victim-diverted"}


def test_a_winner_may_be_preempted_by_the_neighbours_that_it_attracts():
    steps = (
        ("create", "db", Need(cpus=3, priority=1)),
        ("create", "cache", Need(replicas=2, priority=2, beside="db")),
        ("create", "large", Need(cpus=3, replicas=3, priority=2)),
        ("create", "filler", Need(cpus=2, replicas=4)),
        ("rest",),
        ("create", "web", Need(cpus=3, replicas=2, priority=2, beside="cache")),
        ("rest",),
    )
    sizes = enumerate((4, 4, 4, 8), 2)
    machines = tuple(Machine(f"node-{number}", cpus, 8, 0, "a") for number, cpus in sizes)
    check("standalone", History(machines, steps))


def test_an_explanation_gives_reservations_their_gpus_in_the_order_of_the_queue():
    steps = (
        ("create", "shares", Need(replicas=4, mode="replicated-job", gpus=0.5)),
        ("create", "urgent", Need(replicas=4, mode="replicated-job", priority=2)),
        ("create", "whole", Need(gpus=1)),
        ("change_node", "node-4", {"state": "down"}),
        ("change_node", "node-3", {"state": "pause"}),
        ("end_jobs", 83, 4),
        ("rest",),
    )
    machines = tuple(Machine(f"node-{number}", 8, 8, 2) for number in (2, 3, 4))
    check("swarm", History(machines, steps, filter="load"))


def test_a_required_neighbour_may_stop_with_its_gang_after_the_placement():
    steps = (
        ("create", "follower", Need(beside="gang")),
        ("create", "gang", Need(replicas=2, is_gang=True, per_zone=1)),
        ("change_node", "node-4", {"state": "down"}),
    )
    machines = Machine("node-4", 8, 8, 4, "c"), Machine("node-5", 4, 8, 2, "b")
    check("swarm", History(machines, steps))


def test_a_sticky_slot_may_be_bound_and_preempted_in_one_commit():
    steps = (
        ("create", "first", Need()),
        ("create", "small", Need(replicas=4)),
        ("create", "follower", Need(cpus=2, priority=2, beside="sticky")),
        ("create", "large", Need(cpus=2, replicas=2)),
        ("create", "sticky", Need(replicas=3, priority=-1, is_sticky=True)),
        ("rest",),
    )
    machines = (
        Machine("node-2", 4, 8, 4, "a"),
        Machine("node-3", 4, 8, 2, "c"),
        Machine("node-4", 4, 4, 0, "c"),
    )
    check("swarm", History(machines, steps, "least-fragmentation"))

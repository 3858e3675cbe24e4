"""A fleet knows that jobs end: migrations, the job of a release, and jobs on a schedule."""

import pytest

from pyswarm import InvalidArgument, NotFound, service_spec
from pyswarm.testing import placement as p
from pyswarm.testing.placement import timing

STACK = """
services:
  db: {image: db, deploy: {resources: {reservations: {cpus: "${DB:-0}"}}}}
  migrate:
    image: "app:${TAG:-1}"
    depends_on: [db]
    deploy: {resources: {reservations: {cpus: "${MIGRATE:-1}"}}}
  web:
    image: "app:${TAG:-1}"
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy:
      replicas: ${WEB:-4}
      update_config: {order: start-first}
      resources: {reservations: {cpus: "1"}}
"""
NODES = "nodes: [{name: a, cpus: 2}, {name: b, cpus: 2}, {name: c, cpus: 2}]"


@pytest.fixture
def load(tmp_path):
    def load(stack=STACK, nodes=NODES, name=None, **env):
        (tmp_path / "nodes.yml").write_text(nodes)
        (tmp_path / "stack.yml").write_text(stack)
        env = {key: str(value) for key, value in env.items()}
        return p.load(
            nodes=tmp_path / "nodes.yml", stack=tmp_path / "stack.yml", name=name, env=env
        )

    return load


@pytest.mark.parametrize("name", [None, "shop"])
def test_a_migration_has_ended_before_a_loss_or_a_drain(load, name):
    fleet = load(name=name)
    fleet.assert_survives()
    fleet.assert_drains()
    with pytest.raises(
        AssertionError, match=r"after the loss of a and b, [a-z_]*web lacks 2 [^;]*\n"
    ):
        fleet.assert_survives(count=2)


def test_a_migration_is_placed_first_and_then_frees_its_room(load):
    fleet = load()
    p.assert_placed(fleet, "migrate", 1)
    assert (fleet.capacity("web"), fleet.capacity("migrate")) == (6, 2)
    p.assert_placed(fleet.scale("web", 6), "web")
    for node in "abc":
        after = fleet.lose(node)
        assert not after.missing and "migrate" not in {task.service for task in after.plan.lost}
        p.assert_placed(after, "migrate")
        assert "migrate" not in after.remove("migrate").plan.services
    with pytest.raises(AssertionError, match="migrate: expected all on a"):
        p.assert_placed(fleet.lose("a"), "migrate", on="a")


def test_an_assertion_that_names_a_migration_checks_it(load):
    stack = STACK.replace("[db]\n    deploy: {", "[db]\n    deploy: {mode: replicated-job, ")
    stack = stack.replace("-job, ", "-job, restart_policy: {condition: on-failure}, ")
    load(stack, WEB=2).assert_survives(services=["migrate", "web"])
    fleet = load(stack.replace("-job, ", "-job, placement: {constraints: [node.hostname==a]}, "))
    fleet.assert_survives()
    for each in fleet, fleet.scale("web", 3):
        for names in "migrate", ["web", "migrate"]:
            with pytest.raises(AssertionError, match="after the loss of a, migrate lacks 1"):
                each.assert_survives(services=names)


def test_a_migration_that_finds_no_room_never_ends(load):
    with pytest.raises(AssertionError, match="without any loss, migrate lacks 1"):
        load(MIGRATE=3).assert_survives()


def test_a_migration_never_ends_if_it_has_the_room_of_a_service_that_it_waits_for(load):
    stack = STACK.replace("db", "sql")  # the migration's name comes first, and so does its task
    fleet = load(stack, "nodes: [{name: a, cpus: 2}]", DB=2, WEB=0)
    with pytest.raises(AssertionError, match="without any loss, sql lacks 1"):
        fleet.assert_survives()


def test_a_migration_in_batches_does_not_end_if_a_waiting_task_may_take_its_room(load):
    job = service_spec(
        "migrate", image="a", mode="replicated-job", replicas=2, max_concurrent=1, reserve_cpu=1
    )
    fleet = load(WEB=5)
    assert not fleet.deploy(job).scale("web", 6).missing
    waiting = fleet.deploy(job, fleet.scale("web", 6).services[-1])
    with pytest.raises(AssertionError, match="without any loss, web lacks 1"):
        waiting.assert_survives()


RACE = """
services:
  a_old: {image: a, deploy: {replicas: 2, resources: {reservations: {cpus: "2"}}}}
  b_free: {image: a, deploy: {resources: {reservations: {cpus: "2"}}}}
  migrate:
    image: a
    deploy: {resources: {reservations: {cpus: "2"}}, placement: {constraints: [node.hostname==b]}}
  web:
    image: a
    deploy: {replicas: 2}
    depends_on: {migrate: {condition: service_completed_successfully}}
"""


def test_a_migration_has_not_ended_in_the_orders_in_which_it_finds_no_room(load):
    fleet = load(RACE, "nodes: [{name: a, cpus: 2}, {name: b, cpus: 2}]").remove("a_old")
    assert not fleet.missing
    with pytest.raises(AssertionError, match=r"(?s)without any loss, migrate lacks 1.*on timing"):
        fleet.assert_survives()
    with pytest.raises(AssertionError, match="depends on timing"):
        p.assert_placed(fleet.scale("web", 4), "migrate")


def test_the_migration_of_a_release_needs_room_and_then_leaves_it_to_the_update(load):
    load(WEB=5).assert_rolls_out(*load(WEB=5, TAG=2).services)
    with pytest.raises(AssertionError, match="after the update, migrate lacks 1"):
        load(WEB=5).assert_rolls_out(*load(WEB=5, TAG=2, MIGRATE=2).services)


def test_a_release_with_a_job_needs_no_search(monkeypatch):
    def release(image, job_cpus=1):
        keys = {"image": image, "replicas": 6, "reserve_cpu": 1, "update_order": "start-first"}
        job = service_spec("job", image=image, mode="replicated-job", reserve_cpu=job_cpus)
        return service_spec("web", **keys), job

    monkeypatch.setattr(timing, "WORK_MAX", 0)
    fleet = p.fleet(p.nodes(4, cpus=4), release("app:1"))
    fleet.assert_rolls_out(*release("app:2"))
    with pytest.raises(AssertionError, match="job lacks 1"):
        fleet.assert_rolls_out(*release("app:2", job_cpus=5))


def nightly(cpus, mode="replicated-job", **keys):
    return service_spec(
        "nightly", image="app", mode=mode, schedule="0 2 * * *", reserve_cpu=cpus, **keys
    )


def web(replicas=3, cpus=1, image="web:1"):
    return service_spec("web", image=image, replicas=replicas, reserve_cpu=cpus)


def fleet_with(*services):
    return p.fleet(p.nodes(3, cpus=4), [web(), *services]).settled()


@pytest.mark.parametrize(
    "job",
    [
        nightly(16),
        nightly(4),
        nightly(4, "global-job"),
        nightly(1, "global-job", constraints=["node.hostname==other"]),
        nightly(2, replicas=4, gang=True),
    ],
)
def test_a_scheduled_job_fails_if_a_task_could_never_be_placed(job):
    fleet = fleet_with(job)
    assert list(fleet.missing) == ["nightly"]
    with pytest.raises(AssertionError, match="without any loss, the scheduled job nightly could"):
        fleet.assert_survives()
    with pytest.raises(AssertionError, match="after the update, the scheduled job nightly could"):
        fleet.assert_rolls_out(job)
    with pytest.raises(AssertionError, match="nightly: expected all placed"):
        p.assert_placed(fleet, "nightly")
    fleet.assert_survives(services="web")


@pytest.mark.parametrize(
    "jobs",
    [
        [nightly(2)],
        [nightly(2, replicas=20)],  # its tasks take turns
        [nightly(2, "global-job")],
        [nightly(3, priority=1), web(6)],  # it preempts
        [nightly(2), service_spec("other", image="a", mode="global-job", reserve_cpu=2)],
    ],
)
def test_a_scheduled_job_that_can_run_changes_no_verdict(jobs):
    fleet = fleet_with().deploy(*jobs).settled()
    assert not fleet.missing
    fleet.assert_survives()
    fleet.assert_rolls_out(*fleet.deploy(web(image="web:2")).services)
    p.assert_placed(fleet, "nightly", 0)


def test_a_scheduled_job_must_find_room_after_a_loss_a_maintenance_and_a_release():
    fleet = fleet_with(nightly(3, constraints=["node.hostname==node-2"], retry_exit_codes=[75]))
    p.assert_placed(fleet, "nightly", on="node-2")
    assert fleet.capacity("nightly") == 1
    p.assert_pending(fleet.lose("node-2"), "nightly", because="not available")
    with pytest.raises(
        AssertionError, match=r"(?s)of node-1, the sch.*3.0 CPUs, node-2 has 2.0 free"
    ):
        fleet.assert_survives()
    with pytest.raises(AssertionError, match="after the maintenance of node-1, the scheduled job"):
        fleet.assert_drains()
    with pytest.raises(AssertionError, match="after the update, the scheduled job nightly"):
        fleet.assert_rolls_out(web(cpus=2))


def test_a_release_that_adds_a_service_is_told_how_to_test_it():
    fleet, added = fleet_with(), p.service("cache", reserve_cpu=3)
    with pytest.raises(NotFound, match=r"fleet.deploy\(added\).assert_rolls_out\(added, \*changed"):
        fleet.assert_rolls_out(added, web(image="web:2"))
    fleet.deploy(added).assert_rolls_out(added, web(image="web:2"))
    with pytest.raises(AssertionError, match="cache lacks 1"):
        fleet.scale("web", 6).deploy(added).assert_rolls_out(added, web(6, image="web:2"))


def test_an_added_service_may_not_take_the_room_of_others():
    greedy = service_spec("new", image="new", replicas=3, reserve_cpu=4, priority=9)
    small = p.service("small")
    deployed = fleet_with(small).deploy(greedy)
    for fleet in deployed, deployed.ignoring_timing(), fleet_with().deploy(greedy).deploy(small):
        with pytest.raises(AssertionError, match="after the update, web lacks 3"):
            fleet.assert_rolls_out(greedy, small)
    large = p.service("new", replicas=3, reserve_cpu=2)
    with pytest.raises(AssertionError, match="the scheduled job nightly could never run"):
        fleet_with(nightly(3)).deploy(large).assert_rolls_out(large)


def test_what_is_settled_or_outside_the_release_is_not_judged():
    greedy = service_spec("new", image="new", replicas=3, reserve_cpu=4, priority=9)
    deployed = fleet_with(p.service("api")).deploy(greedy)
    deployed.settled().assert_rolls_out(greedy)
    deployed.assert_rolls_out(service_spec("api", image="api:2"))


def test_a_spec_that_a_later_one_would_hide_is_refused():
    fleet = fleet_with()
    fleet.assert_rolls_out(*fleet.services, web(image="web:2"))
    with pytest.raises(InvalidArgument, match="service web is given twice"):
        fleet.assert_rolls_out(web(cpus=9), web(image="web:2"))


def test_accept_simulated_must_be_a_boolean():
    fleet = fleet_with()
    with pytest.raises(InvalidArgument, match="accept_simulated must be True or False"):
        fleet.assert_survives(accept_simulated="no")
    with pytest.raises(InvalidArgument, match="accept_simulated must be True or False"):
        fleet.assert_rolls_out(web(), accept_simulated="no")
    with pytest.raises(InvalidArgument, match="accept_simulated must be True or False"):
        fleet.assert_drains(accept_simulated="no")


@pytest.mark.parametrize(
    ("argument", "hint"),
    [([web()], r"\*specs"), (p.fleet([]), r"\*fleet.services"), ("web", "service_spec")],
)
def test_a_release_that_is_not_a_spec_is_refused(argument, hint):
    for call in (fleet_with().assert_rolls_out, fleet_with().deploy):
        with pytest.raises(InvalidArgument, match=f"(?s)expected a ServiceSpec, not .*{hint}"):
            call(argument)


def test_a_job_that_only_reserves_more_must_find_room_for_its_next_run(load):
    job = {"image": "app", "mode": "replicated-job"}
    fleet = load(WEB=1).deploy(service_spec("report", **job, reserve_cpu=1)).settled()
    with pytest.raises(AssertionError, match="report"):
        fleet.assert_rolls_out(service_spec("report", **job, reserve_cpu=3))

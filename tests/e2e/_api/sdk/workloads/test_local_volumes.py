"""A task stays with its named local volumes, and the swarm says so when it waits or moves."""

import json
from contextlib import asynccontextmanager

import pytest

from pyswarm import Blocked, Drain, FailedPrecondition, service_spec
from pyswarm._core.node.handlers import control, shared_volumes
from pyswarm.model.encoding.format_gates import STICKY_VOLUMES_FORMAT
from pyswarm.model.rules.limits import KEEP_OUTPUT
from pyswarm.testing import LocalSwarm, placement
from support.format_versions import found_swarms_in


def nodes_of_db(*updates, **keywords):
    """Return the database's node after each update, while the node b is less busy than its own."""
    keywords = {"image": "db", "mounts": ["data:/data"], **keywords}
    busy = placement.service("busy", replicas=3)
    fleet = placement.fleet([placement.node("a", cpus=4)], [service_spec("db", **keywords), busy])
    fleet, nodes = fleet.settled().add(placement.node("b", cpus=8)), ""
    for version, update in enumerate(updates):
        spec = service_spec("db", **keywords | update, env={"V": str(version)})
        fleet = fleet.settled().deploy(spec)
        nodes += "".join(row.node for row in fleet.plan.assignments)
    return nodes


@pytest.mark.parametrize(
    ("keywords", "update", "node"),
    [
        ({}, {}, "a"),
        ({}, {"update_order": "start-first"}, "a"),
        ({"reserve_cpu": 3}, {}, "a"),
        ({"reserve_cpu": 3}, {"reserve_cpu": 4}, "a"),
        ({"reserve_cpu": 3, "gang": True}, {}, "a"),
        ({"max_replicas_per_node": 1}, {}, "a"),
        ({"max_replicas_per_node": 1, "gang": True}, {}, "a"),
        ({"reserve_cpu": 3}, {"reserve_cpu": 5}, ""),
        ({}, {"constraints": ["node.hostname==b"]}, ""),
        ({"sticky": False}, {}, "a"),
        ({"sticky": False, "reserve_cpu": 3}, {"reserve_cpu": 5}, "b"),
        ({"sticky": False}, {"constraints": ["node.hostname==b"]}, "b"),
        ({}, {"mounts": ["other:/data"]}, "b"),
        ({"mounts": ["/data"]}, {}, "b"),
    ],
)
def test_a_replacement_stays_with_its_volume_or_waits_unless_it_may_move(keywords, update, node):
    assert nodes_of_db(update, update, **keywords) == 2 * node


def test_a_task_that_never_ran_passes_the_node_on():
    assert nodes_of_db({"constraints": ["node.hostname==typo"]}, {}) == "a"


@pytest.mark.parametrize("is_older", [False, True])
@pytest.mark.parametrize("mounts", [["other:/data"], []])
async def test_a_late_rollback_finds_the_volumes_that_an_update_has_dropped(mounts, is_older):
    fleet = placement.fleet([placement.node("a", role="manager"), placement.node("b")], [])
    async with LocalSwarm.from_fleet(fleet, virtual_time=True, seed=1) as swarm:
        cluster = await swarm.leader()
        await cluster.update(task_history_retention_limit=1)
        a, b = [await cluster.nodes.get(name) for name in "ab"]
        await b.update(availability="pause")
        db = await cluster.services.create("db", image="db", replicas=2, mounts=["rows:/data"])
        await swarm.advance(60)
        await b.update(availability="active")
        await db.update(mounts=mounts, constraints=["node.hostname==b"], update_monitor=300)
        await swarm.advance(20)
        if is_older:
            await db.update(env={"V": "2"})
            await swarm.advance(20)
        assert [task.node_id for task in await db.running()] == [b.id] * 2

        await cluster.services.create(
            "busy", image="busy", replicas=4, constraints=[f"node.id=={a.id}"]
        )
        await (db.update(mounts=["rows:/data"], constraints=[]) if is_older else db.rollback())
        await swarm.advance(60)
        assert [task.node_id for task in await db.running()] == [a.id] * 2


@pytest.mark.parametrize(
    "steps",
    ["rename 0 2 restore", "0 rename 2 restore", "0 rename restore 2", "rename 1 2 0 restore 2"],
)
async def test_a_slot_finds_a_former_volume_although_scaling_has_removed_its_tasks(steps):
    fleet = placement.fleet([placement.node("a", role="manager"), placement.node("b")], [])
    async with LocalSwarm.from_fleet(fleet, virtual_time=True, seed=1) as swarm:
        cluster = await swarm.leader()
        a, b = [await cluster.nodes.get(name) for name in "ab"]
        await b.update(availability="pause")
        db = await cluster.services.create("db", image="db", replicas=2, mounts=["rows:/data"])
        await swarm.advance(60)
        await b.update(availability="active")
        for step in steps.split():
            if step == "rename":
                await db.update(mounts=["other:/data"], **ON_B)
            elif step == "restore":
                await db.update(mounts=["rows:/data"], constraints=[])
            else:
                await db.scale(int(step))
            await swarm.advance(60)
        assert await running_on(db) == [a.id] * 2


async def test_a_database_can_be_rolled_back_to_a_volume_that_a_job_has_inspected():
    fleet = placement.fleet([placement.node("a", role="manager"), placement.node("b")], [])
    async with LocalSwarm.from_fleet(fleet, virtual_time=True, seed=1) as swarm:
        cluster, specs = await swarm.leader(), db_and_job({}, {})
        db = await cluster.services.create(spec=specs[0])
        await db.update(mounts=["other:/data"])
        await cluster.services.create(spec=specs[1])
        await db.rollback()
        assert db.spec.task.container.mounts[0].source == "rows"


def db_and_job(db, job):
    keywords = {"image": "app", "mounts": ["rows:/data"]}
    return [
        service_spec("db", **keywords | db),
        service_spec("backup", **keywords | {"mode": "replicated-job"} | job),
    ]


@pytest.mark.parametrize("step", [1, -1])
@pytest.mark.parametrize(
    "job",
    [
        {},
        {"mounts": ["rows:/data:ro"]},
        {"constraints": ["services!=web"]},
        {"constraints": ["services==web"]},
        {"constraints": ["services in (db, web)"]},
        {"constraints": ["services==WEB"]},
        {"constraints": ["services==w*"]},
        {"constraints": ["services==db or node.hostname==b"]},
    ],
)
def test_a_job_that_could_miss_the_node_of_a_databases_volume_is_refused(job, step):
    nodes = [placement.node("a"), placement.node("b")]
    with pytest.raises(FailedPrecondition, match=r"(backup|db) shares the local volume rows with"):
        placement.fleet(nodes, [placement.service("web"), *db_and_job({}, job)[::step]]).settled()


ON_A, ON_B = ({"constraints": [f"node.hostname=={name}"]} for name in "ab")
READER = {"mode": "replicated", "mounts": ["rows:/data:ro"]}


@pytest.mark.parametrize("step", [1, -1])
@pytest.mark.parametrize(
    ("db", "other"),
    [
        ({}, {"mode": "replicated"}),
        ({}, READER),
        ({}, READER | {"sticky": True}),
        ({}, READER | {"mode": "global"}),
        ({}, {"mode": "global-job"}),
        ({}, ON_B),
        (ON_B, {}),
        (ON_A, ON_B),
        ({"constraints": ["node.labels.disk==later"]}, {}),
        ({"mode": "global"} | ON_A, {}),
        ({"mode": "global"} | ON_A, READER | {"mode": "global"}),
        ({"mode": "replicated-job"}, READER),
        ({"mode": "replicated-job"}, {}),
        ({"constraints": ["services==backup"]}, {}),
        ({"mode": "replicated-job"}, {"mounts": ["rows:/data:ro"]}),
    ],
)
def test_services_that_share_a_volume_but_perhaps_no_node_are_refused(db, other, step):
    nodes = [placement.node("a"), placement.node("b")]
    with pytest.raises(FailedPrecondition, match="shares the local volume rows with"):
        placement.fleet(nodes, db_and_job(db, other)[::step]).settled()


@pytest.mark.parametrize("step", [1, -1])
@pytest.mark.parametrize(
    ("db", "job", "nodes"),
    [
        ({}, {}, "a"),
        ({}, READER, "a"),
        ({}, {"constraints": ["services==db"]}, "ab"),
        ({}, READER | {"constraints": ["services==db"]}, "ab"),
        ({}, {"mode": "global-job", "constraints": ["services==db"]}, "ab"),
        ({}, READER | {"mode": "global", "constraints": ["services==db"]}, "ab"),
        ({}, {"constraints": ["services==*", "services!=web"]}, "ab"),
        (ON_A, ON_A, "ab"),
        ({}, {"sticky": False}, "ab"),
        ({}, READER | {"sticky": False}, "ab"),
        ({}, {"mounts": ["other:/data"]}, "ab"),
        ({"sticky": False}, {}, "ab"),
        ({"mode": "global"}, {}, "ab"),
        ({"mode": "global"}, READER | ON_B, "ab"),
        ({"mode": "global"}, {"mode": "replicated"}, "ab"),
        ({"mode": "global-job"}, READER, "ab"),
        ({"mode": "global-job"}, {}, "ab"),
        (READER, READER, "ab"),
        (own := {"mounts": ["{{.Service.Name}}:/data"]}, own, "ab"),
    ],
)
async def test_services_that_cannot_miss_a_shared_volume_or_may_do_so_start(db, job, nodes, step):
    first, *others = nodes
    fleet = placement.fleet(
        [placement.node(first, role="manager"), *map(placement.node, others)], []
    )
    async with LocalSwarm.from_fleet(fleet, virtual_time=True, seed=1) as swarm:
        cluster = await swarm.leader()
        services = [await cluster.services.create(spec=one) for one in db_and_job(db, job)[::step]]
        await swarm.advance(30)
        for service in services:
            assert any(task.running_at for task in await service.tasks())


@pytest.mark.parametrize("replicas", [0, 1])
async def test_a_job_may_be_constrained_only_to_the_node_that_has_the_data(replicas):
    async with database() as (swarm, cluster, db, home):
        await db.scale(replicas)
        await swarm.advance(60)
        job = {"image": "app", "mode": "replicated-job", "mounts": ["rows:/data"]}
        with pytest.raises(FailedPrecondition, match="where that volume is empty"):
            await cluster.services.create("restore", constraints=["node.hostname==a"], **job)
        await cluster.services.create("restore", constraints=[f"node.id=={home.id}"], **job)


@asynccontextmanager
async def swarm_of(*workers):
    """Yield a swarm whose manager runs no tasks, and its leader."""
    fleet = placement.fleet(list(map(placement.node, workers)), [])
    async with LocalSwarm.from_fleet(fleet, virtual_time=True, seed=1) as swarm:
        yield swarm, await swarm.leader()


ROWS = {"image": "app", "mounts": ["rows:/data"]}


async def test_a_drained_manager_is_no_choice_but_a_drained_worker_is():
    async with swarm_of("a") as (swarm, cluster):
        for name in ("db", "web"):
            await cluster.services.create(name, **ROWS)
        await swarm.join("b")
        await (await cluster.nodes.get("b")).drain()
        with pytest.raises(FailedPrecondition, match="where that volume is empty"):
            await cluster.services.create("third", **ROWS)


@pytest.mark.parametrize("mode", ["replicated", "replicated-job"])
async def test_a_new_database_must_go_to_the_data_of_a_service_that_follows_it(mode):
    async with swarm_of("a", "b") as (swarm, cluster):
        db = await cluster.services.create("db", **ROWS | ON_B)
        await cluster.services.create("side", mode=mode, constraints=["services==db"], **ROWS)
        await swarm.advance(30)
        await db.update(constraints=[])
        await db.remove()
        with pytest.raises(FailedPrecondition, match="where that volume is empty"):
            await cluster.services.create("db", **ROWS | ON_A)
        db = await cluster.services.create("db", **ROWS)
        await swarm.advance(30)
        assert await running_on(db) == [(await cluster.nodes.get("b")).id]


@pytest.mark.parametrize(
    ("keywords", "replicas", "hint"),
    [
        ({}, 1, "services==db or node.hostname==b"),
        ({}, 0, "node.hostname==b"),
        ({"mode": "replicated-job"}, None, "node.hostname==b"),
    ],
)
async def test_the_hint_names_only_constraints_that_lead_to_the_data(keywords, replicas, hint):
    async with swarm_of("a", "b") as (swarm, cluster):
        await (await cluster.nodes.get("a")).pause()
        db = await cluster.services.create("db", **ROWS | keywords)
        await swarm.advance(30)
        if replicas is not None:
            await db.scale(replicas)
        with pytest.raises(FailedPrecondition, match=f"give service web the constraint {hint},"):
            await cluster.services.create("web", **ROWS)
        await cluster.services.create("web", **ROWS | ON_B)


async def test_each_slot_returns_to_its_own_node_when_a_volume_is_restored():
    async with swarm_of("a", "b", "c") as (swarm, cluster):
        db = await cluster.services.create("db", replicas=3, **ROWS)
        await swarm.advance(30)
        homes = {task.slot: task.node_id for task in await db.running()}
        await db.scale(0)
        for volume in ("other", "rows"):
            await swarm.advance(30)
            await db.update(mounts=[f"{volume}:/data"])
        await db.scale(3)
        await swarm.advance(30)
        assert {task.slot: task.node_id for task in await db.running()} == homes


async def test_a_stack_cannot_add_a_service_that_misses_the_volume_of_an_updated_one(tmp_path):
    def deploy(**services):
        (file := tmp_path / "stack.yml").write_text(
            json.dumps({"services": services, "volumes": {"rows": None}})
        )
        return cluster.stacks.deploy("shop", file)

    async with swarm_of("a", "b") as (_, cluster):
        db = {"image": "db", "volumes": ["rows:/data"]}
        await deploy(db=db)
        placed = {"placement": {"constraints": ["node.role==worker"]}}
        with pytest.raises(FailedPrecondition, match="where that volume is empty"):
            await deploy(db={**db, "deploy": placed}, web=db)


async def test_two_new_jobs_are_told_to_share_a_node():
    async with swarm_of("a", "b") as (_, cluster):
        job = {"mode": "replicated-job", "replicas": 0, **ROWS}
        await cluster.services.create("fetch", **job)
        with pytest.raises(FailedPrecondition) as caught:
            await cluster.services.create("build", **job)
        assert caught.value.hint.startswith("constrain both to one node, or accept")


async def test_a_recurring_writer_must_be_constrained_like_its_reader():
    async with swarm_of("a", "b") as (swarm, cluster):
        await (await cluster.nodes.get("a")).pause()
        job = await cluster.services.create(
            "job", mode="replicated-job", schedule="* * * * *", **ROWS
        )
        await swarm.advance(90)
        with pytest.raises(FailedPrecondition, match=r"give both the constraint node\.hostname==b"):
            await cluster.services.create("web", **ROWS | READER | ON_B)
        await job.update(**ON_B)
        await cluster.services.create("web", **ROWS | READER | ON_B)


async def test_the_hint_joins_no_services_that_have_data_on_different_nodes():
    async with swarm_of("a", "b") as (swarm, cluster):
        await cluster.services.create("db", **ROWS | ON_A)
        web = await cluster.services.create("web", sticky=False, **ROWS | ON_B)
        await swarm.advance(30)
        with pytest.raises(FailedPrecondition, match="give one of them another volume"):
            await web.update(sticky=True)


async def test_the_hint_for_a_new_stack_lets_the_dependent_service_follow(tmp_path):
    db = {"image": "db", "volumes": ["rows:/data"]}
    services = {"app": {**db, "depends_on": ["db"]}, "db": db}
    (file := tmp_path / "stack.yml").write_text(
        json.dumps({"services": services, "volumes": {"rows": None}})
    )
    async with swarm_of("a", "b") as (_, cluster):
        with pytest.raises(FailedPrecondition, match="s_app the constraint services==s_db"):
            await cluster.stacks.deploy("s", file)


@pytest.mark.parametrize("step", [1, -1])
@pytest.mark.parametrize("constraints", [[], ["node.hostname==typo"]])
async def test_services_that_are_apart_can_be_joined_one_by_one(constraints, step):
    async with swarm_of("a") as (swarm, cluster):
        specs = db_and_job({"constraints": constraints}, READER | {"constraints": constraints})
        services = [await cluster.services.create(spec=spec) for spec in specs]
        await swarm.join("b")
        for service in services[::step]:
            await service.update(**ON_A)
        with pytest.raises(FailedPrecondition, match="where that volume is empty"):
            await services[1].update(constraints=[])


async def test_services_without_a_node_cannot_be_set_free_to_miss_each_other():
    async with swarm_of("a", "b") as (_, cluster):
        typo = {"constraints": ["node.hostname==typo"]}
        db, _ = [await cluster.services.create(name, **ROWS | typo) for name in ("db", "web")]
        with pytest.raises(FailedPrecondition, match="where that volume is empty"):
            await db.update(constraints=[])


async def test_a_stacks_rollback_restores_a_pruned_service_in_a_grown_swarm(tmp_path):
    def deploy(*names):
        services = {name: {"image": "db", "volumes": ["rows:/data"]} for name in names}
        (file := tmp_path / "stack.yml").write_text(
            json.dumps({"services": services, "volumes": {"rows": None}})
        )
        return cluster.stacks.deploy("shop", file, prune=True)

    async with swarm_of("a") as (swarm, cluster):
        await deploy("db", "web")
        await swarm.join("b")
        stack = await deploy("db")
        with pytest.raises(FailedPrecondition, match="where that volume is empty"):
            await deploy("db", "web", "other")
        await stack.rollback()
        assert len(await cluster.services.list()) == 2


async def test_a_run_is_checked_against_services_but_not_against_other_runs():
    async with swarm_of("a", "b") as (_, cluster):
        run = {"mode": "replicated-job", "labels": {KEEP_OUTPUT: "true"}, **ROWS}
        for name in ("first", "second", "db"):
            await cluster.services.create(name, **ROWS if name == "db" else run)
        with pytest.raises(FailedPrecondition, match="where that volume is empty"):
            await cluster.run(["true"], **ROWS)


def test_the_capacity_of_a_global_writer_is_known_although_it_has_a_reader():
    nodes = [placement.node(name, cpus=4) for name in "ab"]
    fleet = placement.fleet(nodes, db_and_job({"mode": "global", "reserve_cpu": 1}, READER))
    assert fleet.settled().capacity("db") == 8


async def test_the_node_of_a_reader_does_not_count_as_that_of_the_data():
    async with database(mounts=["rows:/data:ro"]) as (_, cluster, _, home):
        with pytest.raises(FailedPrecondition, match="service db shares the local volume rows"):
            await cluster.services.create(
                "writer", image="app", mounts=["rows:/data"], constraints=[f"node.id=={home.id}"]
            )


async def test_a_backup_runs_beside_its_database_and_cannot_drop_that_constraint():
    fleet = placement.fleet([placement.node("a", role="manager"), placement.node("b")], [])
    async with LocalSwarm.from_fleet(fleet, virtual_time=True, seed=1) as swarm:
        cluster, job = await swarm.leader(), {"constraints": ["services==db"]}
        db, backup = [await cluster.services.create(spec=spec) for spec in db_and_job({}, job)]
        await swarm.advance(5)
        assert (await backup.tasks())[0].node_id == (await db.tasks())[0].node_id != ""
        with pytest.raises(FailedPrecondition, match="where that volume is empty"):
            await backup.update(constraints=[], force=True)


async def test_a_stack_is_judged_by_its_final_specs_and_refused_as_a_whole(tmp_path):
    fleet = placement.fleet([placement.node("a", role="manager"), placement.node("b")], [])
    db = {"image": "db", "volumes": ["rows:/data"]}
    backup = {**db, "volumes": ["rows:/data:ro"], "deploy": {"mode": "replicated-job"}}

    def deploy(**services):
        file = tmp_path / "stack.yml"
        file.write_text(json.dumps({"services": services, "volumes": {"rows": None}}))
        return cluster.stacks.deploy("shop", file)

    async with LocalSwarm.from_fleet(fleet, virtual_time=True, seed=1) as swarm:
        cluster = await swarm.leader()
        await deploy(job=backup)
        with pytest.raises(FailedPrecondition, match="where that volume is empty"):
            await deploy(db=db, job=backup)
        assert [service.name for service in await cluster.services.list()] == ["shop_job"]
        backup["deploy"]["placement"] = {"constraints": ["services==db"]}
        await deploy(db=db, job=backup)
        assert len(await cluster.services.list()) == 2

        await cluster.services.create("db", image="db")  # the job's constraint matches this too
        with pytest.raises(FailedPrecondition, match="shop_copy shares the local volume"):
            await deploy(db=db, job=backup, copy=backup)
        backup["deploy"]["placement"] = {"constraints": ["services==shop_db"]}
        await deploy(db=db, job=backup, copy=backup)


async def test_a_stack_can_be_rolled_back_to_such_a_job_but_the_job_alone_cannot(tmp_path):
    fleet = placement.fleet([placement.node("a", role="manager")], [])

    def deploy(*constraints):
        db = {"image": "db", "volumes": ["rows:/data"]}
        job = {"mode": "replicated-job", "placement": {"constraints": constraints}}
        services = {"db": db, "job": {**db, "deploy": job}}
        (file := tmp_path / "stack.yml").write_text(
            json.dumps({"services": services, "volumes": {"rows": None}})
        )
        return cluster.stacks.deploy("shop", file)

    async with LocalSwarm.from_fleet(fleet, virtual_time=True, seed=1) as swarm:
        cluster = await swarm.leader()
        await deploy()
        await swarm.join("b")
        stack, job = await deploy("services==db"), await cluster.services.get("shop_job")
        with pytest.raises(FailedPrecondition, match="where that volume is empty"):
            await deploy("node.hostname!=other")
        with pytest.raises(FailedPrecondition, match="where that volume is empty"):
            await job.rollback()
        await stack.rollback()
        await job.refresh()
        assert job.spec.task.placement.constraints == ()

        await job.update(constraints=["services==db"])
        await stack.rollback()  # this undoes only the job's own update
        await job.refresh()
        assert job.spec.task.placement.constraints == ()


async def test_a_batch_reads_only_each_jobs_neighbour_and_pauses_in_between(tmp_path, monkeypatch):
    services, seen, check = {}, [], control.check_shared_volumes
    for n in range(10):
        job = {"mode": "replicated-job", "placement": {"constraints": [f"services==db{n}"]}}
        services[f"db{n}"] = {"image": "db", "volumes": [f"v{n}:/data"]}
        services[f"job{n}"] = {**services[f"db{n}"], "deploy": job}
    file = tmp_path / "stack.yml"
    file.write_text(
        json.dumps({"services": services, "volumes": {f"v{n}": None for n in range(10)}})
    )
    monkeypatch.setattr(shared_volumes, "mentions", lambda *_: seen.append("read") or [True])
    monkeypatch.setattr(
        control, "check_shared_volumes", lambda *args: (seen.append("pause") for _ in check(*args))
    )
    fleet = placement.fleet([placement.node("a", role="manager"), placement.node("b")], [])
    async with LocalSwarm.from_fleet(fleet, virtual_time=True, seed=1) as swarm:
        await (await swarm.leader()).stacks.deploy("shop", file)
    assert seen == ["read", "pause"] * 10


def test_a_database_with_a_job_from_a_smaller_swarm_can_still_be_updated():
    fleet = placement.fleet([placement.node("a")], db_and_job({}, {})).settled()
    db, _ = db_and_job({"env": {"V": "2"}}, {})
    fleet = fleet.add(placement.node("b")).settled().deploy(db)
    assert [(row.service, row.node) for row in fleet.plan.assignments] == [("db", "a")]


async def test_the_plan_the_service_and_the_log_name_a_volume_that_stays_behind(caplog):
    fleet = placement.fleet([placement.node("a", role="manager"), placement.node("b")], [])
    async with LocalSwarm.from_fleet(fleet, virtual_time=True, seed=1) as swarm:
        cluster = await swarm.leader()
        db = await cluster.services.create("db", image="db", mounts=["rows:/data"], sticky=False)
        (task,) = (await db.wait_converged(timeout=60)).tasks
        node = await cluster.nodes.get(task.node_id)
        warning = f"volume rows stays on {node.name}"
        assert warning in str(await cluster.plan(drain=node.name))
        assert warning not in caplog.text

        await db.update(constraints=[f"node.id!={node.id}"])
        assert warning in " ".join(db.warnings)
        await db.wait_converged(timeout=60)
        assert warning in str(await db.explain())
        assert caplog.text.count(warning) == 1


@pytest.mark.parametrize("is_drained", [False, True])
@pytest.mark.parametrize("mode", ["replicated", "replicated-job"])
async def test_a_slot_remembers_its_volume_after_scaling_to_zero_and_between_runs(mode, is_drained):
    fleet = placement.fleet([placement.node("a", role="manager"), placement.node("b")], [])
    async with LocalSwarm.from_fleet(fleet, virtual_time=True, seed=1) as swarm:
        cluster = await swarm.leader()
        db = await cluster.services.create("db", image="db", mode=mode, mounts=["rows:/data"])
        await swarm.advance(5)
        home = (await db.tasks())[0].node_id
        await cluster.services.create("b", image="b", replicas=3, constraints=[f"node.id=={home}"])
        if mode == "replicated":
            await db.scale(0)
        if is_drained:
            await (await cluster.nodes.get(home)).update(availability="drain")
        await swarm.advance(5)
        await db.scale(1)
        await swarm.advance(5)
        if is_drained and mode == "replicated":
            assert "the sticky slot waits for" in str(await db.explain())
        elif is_drained:
            assert "the data of its local volumes is on" in str(await db.explain())
        else:
            assert {task.node_id for task in await db.tasks()} == {home}


def waits_for(node, why):
    return (
        f"no suitable node (the sticky slot waits for {node.name}{why}; to let it move without its "
        "data, set sticky=False (the label pyswarm.scheduling.sticky=false))"
    )


@asynccontextmanager
async def database(workers=2, **keywords):
    """Yield a swarm, its leader, a running service with a volume, and its first task's node."""
    fleet = placement.fleet([placement.node("a", role="manager"), *placement.nodes(workers)], [])
    async with LocalSwarm.from_fleet(fleet, virtual_time=True, seed=1) as swarm:
        cluster = await swarm.leader()
        keywords = {"mounts": ["rows:/data"], "constraints": ["node.role==worker"], **keywords}
        db = await cluster.services.create("db", image="db", **keywords)
        tasks = (await db.wait_converged(timeout=60)).tasks
        yield swarm, cluster, db, await cluster.nodes.get(tasks[0].node_id)


async def running_on(db):
    return [task.node_id for task in await db.running()]


@pytest.mark.parametrize("remedy", ["return", "sticky=False", "other volume", "remove the node"])
async def test_a_slot_waits_for_its_lost_node_and_says_how_it_can_move(remedy):
    async with database() as (swarm, cluster, db, home):
        await swarm.crash(home.name)
        await swarm.advance("5m")
        reason = waits_for(home, ", which is down")
        (explanation,) = await db.explain()
        assert explanation.reason == reason
        assert list(explanation.rejections) == ["ready"]
        assert reason in str(await cluster.health())

        if remedy == "return":
            await swarm.restart(home.name)
        elif remedy == "remove the node":
            await home.remove()
        else:
            await db.update(
                **{"sticky": False} if "sticky" in remedy else {"mounts": ["new:/data"]}
            )
        await swarm.advance("1m")
        (node_id,) = await running_on(db)
        assert (node_id == home.id) == (remedy == "return")


@pytest.mark.parametrize(
    "mount",
    [
        "rows:/data:ro",
        "/data",
        "type=volume,src=rows-{{.Task.ID}},dst=/data",
        "type=volume,src=rows,dst=/data,volume-opt=type=nfs,volume-opt=device=:/rows",
        "type=volume,src=rows,dst=/data,volume-opt=type=tmpfs,volume-opt=device=tmpfs",
    ],
)
async def test_a_volume_without_data_of_its_own_does_not_bind_a_slot(mount):
    async with database(mounts=[mount]) as (swarm, _, db, home):
        await home.drain()
        await swarm.advance("1m")
        assert await running_on(db) not in ([], [home.id])


async def test_the_reason_follows_the_condition_of_the_node(caplog):
    async with database() as (swarm, _, db, home):
        await home.drain(wait=True)
        assert f"db.1 has stopped: {waits_for(home, ', which is drained')}" in caplog.text
        await home.pause()
        assert (await db.explain())[0].reason == waits_for(home, ", which is paused")
        await home.activate()
        await swarm.advance("1m")
        await db.update(constraints=[f"node.id!={home.id}"])
        assert f"db.1 is sticky, and will wait for {home.name}" in " ".join(db.warnings)
        await swarm.advance("1m")
        why = ": scheduling constraints not satisfied on that node"
        assert (await db.explain())[0].reason == waits_for(home, why)


async def test_a_wait_is_blocked_although_a_job_will_free_another_node():
    async with database() as (_, cluster, db, home):
        await home.drain(wait=True)
        await cluster.services.create("job", image="job", mode="replicated-job", replicas=2)
        assert isinstance(await db.wait_converged(timeout=30, check=False), Blocked)


@pytest.mark.parametrize("keywords", [{"update_order": "start-first"}, {"replicas": 2}])
async def test_a_maintenance_that_needs_a_sticky_slot_to_move_fails_and_names_it(keywords):
    async with database(workers=1, **keywords) as (swarm, cluster, db, home):
        reason = waits_for(home, ", which is drained")
        assert (await cluster.plan(Drain(home.name, graceful=True))).unfinished_drains[
            "db"
        ] == reason
        with pytest.raises(FailedPrecondition) as caught:
            await home.maintenance(timeout="10m").start()
        assert reason in str(caught.value)
        await swarm.advance("1m")
        assert await running_on(db) == [home.id] * db.replicas


async def test_a_maintenance_stops_one_sticky_replica_and_gets_it_back():
    async with database(replicas=2) as (swarm, _, db, home):
        before = sorted(await running_on(db))
        async with home.maintenance(timeout="10m"):
            await swarm.advance("1m")
            assert len(await running_on(db)) == 1
        await swarm.advance("1m")
        assert sorted(await running_on(db)) == before


def test_a_fleet_names_only_the_node_that_a_slot_waits_for():
    db = service_spec("db", image="db", mounts=["rows:/data"], replicas=3)
    fleet = placement.fleet(placement.nodes(40), [db])
    placement.assert_placed(fleet, "db")
    with pytest.raises(AssertionError, match=r"sticky slot waits for .*, which is down") as caught:
        fleet.assert_survives()
    assert "constraints" not in str(caught.value)
    fleet.assert_drains()


async def test_volumes_bind_a_slot_only_from_the_move_to_the_new_format(monkeypatch):
    found_swarms_in(monkeypatch, STICKY_VOLUMES_FORMAT - 1)
    monkeypatch.setattr("pyswarm._core.node.members.upgrade.UNDO_WINDOW_S", 180.0)
    async with database() as (swarm, cluster, db, first):
        await first.drain(wait=True)
        (task,) = (await db.wait_converged(timeout=60)).tasks
        second = await cluster.nodes.get(task.node_id)
        await second.drain(wait=True)
        assert (await cluster.status()).format < STICKY_VOLUMES_FORMAT
        assert "sticky" not in str(await db.explain())

        await swarm.advance("4m")
        await first.activate()
        await swarm.advance("1m")
        assert (await db.explain())[0].reason == waits_for(second, ", which is drained")

"""The swarm remembers where volumes have data, and later services, jobs and readers go there."""

from contextlib import asynccontextmanager

import pytest

from pyswarm import FailedPrecondition, service_spec
from pyswarm._core.orchestrator import local_volumes
from pyswarm.model.encoding.format_gates import STICKY_VOLUMES_FORMAT
from pyswarm.model.rules.limits import KEEP_OUTPUT
from pyswarm.testing import LocalSwarm, placement
from support.format_versions import found_swarms_in

ROWS = {"image": "app", "mounts": ["rows:/data"]}
JOB = ROWS | {"mode": "replicated-job"}
READER = ROWS | {"mounts": ["rows:/data:ro"]}
PER_SLOT = ROWS | {"mounts": ["rows-{{.Task.Slot}}:/data"]}
WAITS = "the data of its local volumes is on"


def on(name):
    return {"constraints": [f"node.hostname=={name}"]}


class Site:
    def __init__(self, swarm, cluster):
        self.swarm, self.cluster = swarm, cluster

    async def start(self, name, **keywords):
        service = await self.cluster.services.create(name, **keywords)
        await self.swarm.advance(10)
        return service

    async def leave(self, name, **keywords):
        """Let a service or job run, and remove it. Return its nodes."""
        nodes = await self.nodes(service := await self.start(name, **keywords))
        await service.remove()
        return nodes

    async def nodes(self, service):
        """Return the node of each slot's latest task, and `-` for a task that has none."""
        await self.swarm.advance(10)
        names = {node.id: node.name for node in await self.cluster.nodes.list()}
        tasks = sorted(await service.tasks(), key=lambda task: task.created_at)
        slots = {task.slot: names.get(task.node_id, "-") for task in tasks}
        return "".join(slots[slot] for slot in sorted(slots))

    async def set(self, name, availability):
        await (await self.cluster.nodes.get(name)).update(availability=availability)


@asynccontextmanager
async def site(workers="abc"):
    """Yield a swarm in which the last worker is the busiest, so that no task picks it by chance."""
    fleet = placement.fleet(list(map(placement.node, workers)), [])
    async with LocalSwarm.from_fleet(fleet, virtual_time=True, seed=1) as swarm:
        cluster = await swarm.leader()
        await cluster.services.create("busy", image="busy", replicas=2, **on(workers[-1]))
        yield Site(swarm, cluster)


@pytest.mark.parametrize("writer", [ROWS, JOB, ROWS | {"mode": "global"}])
@pytest.mark.parametrize(("name", "user"), [("db", ROWS), ("new", ROWS), ("j", JOB), ("r", READER)])
async def test_a_task_goes_to_the_data_that_a_removed_service_has_left(writer, name, user):
    async with site() as at:
        await at.leave("db", **writer | on("c"))
        assert await at.nodes(await at.start(name, **user)) == "c"


@pytest.mark.parametrize("keywords", [ROWS, PER_SLOT])
@pytest.mark.parametrize("name", ["db", "renamed"])
async def test_each_replica_finds_its_own_data_and_a_further_one_is_free(name, keywords):
    async with site() as at:
        await at.set("a", "pause")
        db = await at.start("db", **keywords | on("c"))
        await db.update(constraints=[], replicas=2)
        assert await at.nodes(db) == "cb"
        await db.remove()
        await at.set("a", "active")
        assert await at.nodes(await at.start(name, replicas=3, **keywords)) == "cba"


@pytest.mark.parametrize(
    ("volume", "user", "nodes"), [("rows", ROWS, "ca"), ("rows-2", PER_SLOT, "ac")]
)
async def test_only_one_replica_gets_the_data_that_a_job_has_restored(volume, user, nodes):
    async with site("ac") as at:
        await at.leave("restore", **JOB | on("c") | {"mounts": [f"{volume}:/data"]})
        assert await at.nodes(await at.start("db", replicas=2, **user)) == nodes


async def test_a_new_replica_does_not_take_the_node_that_a_removed_follower_had_in_its_slot():
    async with site("ac") as at:
        db = await at.start("db", **ROWS | on("c"))
        await db.update(constraints=[])
        assert await at.leave("web", replicas=2, constraints=["services==db"], **ROWS) == "cc"
        await db.scale(2)
        assert await at.nodes(db) == "ca"


async def test_a_replica_whose_node_was_removed_does_not_join_another():
    async with site() as at:
        assert await at.leave("db", replicas=2, **ROWS) == "ab"
        await at.set("a", "drain")
        await (await at.cluster.nodes.get("a")).remove(force=True)
        assert await at.nodes(await at.start("db", replicas=2, **ROWS)) == "cb"


@pytest.mark.parametrize("user", [ROWS, JOB, READER])
@pytest.mark.parametrize(
    ("remedy", "nodes"), [("return", "c"), ("sticky=False", "ab"), ("remove", "ab"), ("pin", "b")]
)
async def test_a_task_waits_for_its_data_and_says_how_it_can_move(user, remedy, nodes):
    async with site() as at:
        await at.leave("restore", **JOB | on("c"))
        await at.set("c", "drain")
        service = await at.start("user", **user)
        (explanation,) = await service.explain()
        assert f"{WAITS} c: 1 node not available for new tasks; to let it" in explanation.reason
        if remedy == "return":
            await at.set("c", "active")
        elif remedy == "remove":
            await (await at.cluster.nodes.get("c")).remove(force=True)
        else:
            await service.update(**on("b") if remedy == "pin" else {"sticky": False})
        assert await at.nodes(service) in list(nodes)


async def test_data_that_was_copied_to_a_named_node_is_found_there_from_then_on():
    async with site() as at:
        await at.leave("db", **ROWS | on("a"))
        assert await at.leave("db", **ROWS | on("c")) == "c"
        assert await at.leave("db", **ROWS) == await at.leave("backup", **JOB) == "c"


@pytest.mark.parametrize("user", [ROWS, JOB])
async def test_the_copy_that_a_renamed_service_has_left_behind_is_not_used(user):
    async with site() as at:
        await at.leave("db", **ROWS | on("a"))
        await at.leave("backup", **JOB)
        await at.leave("renamed", **ROWS | on("c"))
        assert await at.leave("db", **user) == "c"


async def test_a_first_replica_prefers_the_data_of_a_service_to_the_copy_of_a_job():
    async with site("ac") as at:
        await at.leave("restore", **JOB | on("a"))
        await at.leave("agent", mode="global", **ROWS | on("c"))
        assert await at.leave("db", **ROWS) == "c"


async def test_a_new_service_takes_over_the_volumes_that_another_has_dropped():
    async with site("ac") as at:
        db = await at.start("db", **ROWS | on("c"))
        await db.update(constraints=[], replicas=2)
        assert await at.nodes(db) == "ca"
        await db.update(mounts=["other:/data"])
        await at.swarm.join("d")
        assert await at.leave("archive", replicas=2, **ROWS) == "ca"


@pytest.mark.parametrize(
    ("first", "volume"),
    [(JOB, "rows-{{.Node.ID}}"), (ROWS | {"mode": "global"}, "rows-{{.Task.Slot}}")],
)
async def test_a_volume_that_is_named_after_its_node_binds_no_job(first, volume):
    async with site("ac") as at:
        mounts = {"mounts": [f"{volume}:/data"]}
        await at.leave("first", **first | mounts | on("c"))
        assert await at.leave("job", **JOB | mounts) == "a"


async def test_a_restart_beside_the_same_data_does_not_change_the_node():
    async with site("c") as at:
        job = await at.start("job", **JOB)
        before = (await at.cluster.nodes.get("c")).value
        await job.update(force=True)
        assert await at.nodes(job) == "c"
        assert (await at.cluster.nodes.get("c")).value == before


async def test_two_replicas_never_inherit_the_same_volume():
    async with site("ac") as at:
        assert await at.leave("db", replicas=2, max_replicas_per_node=1, **ROWS) == "ac"
        await at.leave("tool", **ROWS | on("c"))
        assert await at.nodes(await at.start("db", replicas=2, **ROWS)) == "ac"


@pytest.mark.parametrize("user", [ROWS, JOB])
async def test_nobody_is_sent_to_a_running_service_that_wants_a_volume_for_each_node(user):
    async with site("ac") as at:
        await at.start("blue", sticky=False, **ROWS | on("c"))
        assert await at.nodes(await at.start("green", **user)) == "a"


async def test_a_volume_in_memory_waits_for_no_data():
    async with site("ac") as at:
        await at.leave("db", **ROWS | on("c"))
        mount = "type=volume,src=rows,dst=/data,volume-opt=type=tmpfs,volume-opt=device=tmpfs"
        assert await at.leave("web", image="app", mounts=[mount]) == "a"


@pytest.mark.parametrize("mounts", [["rows:/data"], ["rows:/data:ro"]])
async def test_a_backup_does_not_follow_its_database_away_from_the_volume(mounts):
    async with site("ac") as at:
        db = await at.start("db", **ROWS | on("c"))
        backup = await at.start("b", **JOB | {"mounts": mounts}, constraints=["services==db"])
        await db.update(mounts=["other:/data"], **on("a"))
        assert await at.nodes(db) == "a"
        await backup.update(force=True)
        assert await at.nodes(backup) == "-"
        assert f"{WAITS} c" in str(await backup.explain())


async def test_readers_stay_with_their_writer_after_the_swarm_has_grown():
    async with site("c") as at:
        await at.start("db", **ROWS)
        web, agent = await at.start("web", **READER), await at.start("a", mode="global", **READER)
        await at.swarm.join("a")
        await web.scale(3)
        assert await at.nodes(web) == "ccc"
        assert len(await agent.running()) == 1
        assert f"{WAITS} c" in str(await agent.explain())


async def test_a_global_writer_and_its_readers_use_every_node():
    async with site("c") as at:
        writer = await at.start("logs", mode="global", **ROWS)
        agent = await at.start("agent", mode="global", **READER)
        web = await at.start("web", replicas=2, max_replicas_per_node=1, **READER)
        await at.swarm.join("a")
        assert await at.nodes(web) == "ca"
        assert len(await writer.running()) == len(await agent.running()) == 2


async def test_a_reader_of_a_volume_that_was_filled_by_hand_can_restart_where_it_ran():
    async with site("ac") as at:
        web = await at.start("web", **READER)
        await at.leave("edit", **JOB | on("c"), sticky=False)
        await web.update(force=True)
        assert await at.nodes(web) == "a"


@pytest.mark.parametrize("keywords", [JOB, ROWS])
async def test_a_service_is_refused_if_no_node_has_all_of_its_data(keywords):
    async with site() as at:
        await at.leave("restore", **JOB | on("b") | {"mounts": ["more:/more"]})
        db = await at.start("db", **keywords | on("c"))
        both = {"mounts": ["rows:/data", "more:/more"], "constraints": []}
        with pytest.raises(FailedPrecondition, match="volumes of db: rows on c; more on b"):
            await db.update(**both)
        await db.update(**both | on("c"))
        assert await at.nodes(db) == "c"


async def test_a_rollback_waits_if_no_node_has_all_of_its_data():
    async with site() as at:
        db = await at.start("db", **ROWS | {"mounts": ["rows:/data", "more:/more"]})
        await db.update(mounts=["rows:/data"], sticky=False, **on("c"))
        assert await at.nodes(db) == "c"
        await db.rollback()
        assert await at.nodes(db) == "-"
        assert f"{WAITS} no single node" in str(await db.explain())


async def test_the_first_replica_gets_the_data_of_a_slot_that_no_longer_exists():
    async with site("ac") as at:
        db = await at.start("db", replicas=2, max_replicas_per_node=1, **ROWS)
        assert await at.nodes(db) == "ac"
        await db.remove()
        await at.set("a", "drain")
        await (await at.cluster.nodes.get("a")).remove(force=True)
        await at.swarm.join("d")
        assert await at.nodes(await at.start("db", **ROWS)) == "c"


async def test_a_named_node_releases_a_replica_that_has_not_run_since_it_was_created_again():
    async with site() as at:
        await at.leave("db", **ROWS | on("c"))
        await at.set("c", "drain")
        db = await at.start("db", **ROWS)
        await db.update(**on("b"))
        assert await at.nodes(db) == "b"


async def test_a_job_cannot_begin_a_volume_on_several_nodes_at_once():
    async with site("ac") as at:
        with pytest.raises(FailedPrecondition, match="so that none has all the data"):
            await at.start("job", replicas=2, **JOB)
        per_node = {"mounts": ["cache-{{.Node.ID}}:/data"]}
        for free in ({"sticky": False, "mounts": ["x-y:/data"]}, PER_SLOT, per_node, per_node):
            assert "a" in await at.leave("job", replicas=2, **JOB | free)
        assert await at.leave("job", replicas=2, **JOB | per_node | on("c")) == "cc"
        assert await at.leave("job", replicas=2, **JOB | on("c")) == "cc"
        assert await at.leave("job", replicas=2, **JOB) == "cc"


async def test_a_job_that_has_never_run_cannot_become_parallel_on_several_nodes():
    async with site("ac") as at:
        job = await at.start("job", replicas=0, **JOB)
        with pytest.raises(FailedPrecondition, match="so that none has all the data"):
            await job.scale(2)
        await job.update(replicas=2, **on("typo"))
        with pytest.raises(FailedPrecondition, match="so that none has all the data"):
            await job.update(constraints=[])


@pytest.mark.parametrize(
    "keywords",
    [
        {"mounts": ["rows:/in:ro", "out:/out"]},
        {"mounts": ["out:/out"], "constraints": ["services==busy"]},
    ],
)
async def test_a_parallel_job_may_begin_a_volume_beside_its_input(keywords):
    async with site("ac") as at:
        await at.leave("db", **ROWS | on("c"))
        assert await at.leave("job", replicas=2, **JOB | keywords) == "cc"


async def test_a_run_without_a_node_holds_up_no_other_and_later_finds_its_data():
    async with site("ac") as at:
        run = JOB | {"labels": {KEEP_OUTPUT: "true"}}
        late = await at.start("late", constraints=["services==open"], **run)
        await at.set("a", "pause")
        assert await at.leave("early", **run) == "c"
        await at.set("a", "active")
        await at.start("open", image="app", mode="global")
        assert await at.nodes(late) == "c"


async def test_runs_do_not_wait_for_each_other_on_a_volume_for_each_node():
    async with site("ac") as at:
        await at.start("cache", mode="global", sticky=False, **ROWS)
        run = JOB | {"labels": {KEEP_OUTPUT: "true"}, "constraints": ["services==open"]}
        runs = [await at.start(name, **run) for name in "wxyz"]
        await at.start("open", image="app", mode="global")
        assert {await at.nodes(run) for run in runs} == {"a", "c"}


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_runs_that_begin_a_volume_together_go_to_one_node(is_cancelled):
    async with site() as at:
        run = JOB | {"labels": {KEEP_OUTPUT: "true"}, "constraints": ["services==open"]}
        runs = [await at.start(name, **run) for name in "xyz"]
        if is_cancelled:
            await runs.pop(0).remove()
        await at.start("open", image="app", mode="global")
        assert {await at.nodes(run) for run in runs} == {"a"}


async def test_slots_that_share_templated_volumes_start_one_service_after_the_other():
    async with site() as at:
        db = await at.cluster.services.create("db", **PER_SLOT | {"replicas": 2}, reserve_cpu=999)
        exporter = {"image": "app", "mounts": ["rows-{{.Task.Slot}}:/data:ro"], "replicas": 2}
        for keywords in (exporter, exporter | {"constraints": ["services==db"]}):
            with pytest.raises(FailedPrecondition, match="create service e after db has run"):
                await at.cluster.services.create("e", **keywords)
        await db.update(reserve_cpu=0)
        first, second = await at.nodes(db)
        assert await at.nodes(await at.start("e", **exporter)) == first + second
        assert await at.leave("backup", **JOB | {"mounts": ["rows-2:/data"]}) == second


async def test_a_node_forgets_the_oldest_volumes_of_jobs_first(monkeypatch):
    monkeypatch.setattr(local_volumes, "RECORDS_MAX", 3)
    async with site("c") as at:
        await at.leave("logs", mode="global", **ROWS)
        for name in "xyz":
            await at.leave("job", **JOB | {"mounts": [f"{name}-out:/data"]})
        volumes = (await at.cluster.nodes.get("c")).value.volumes
        assert sorted(name for name, *_ in volumes) == ["rows", "y-out", "z-out"]


async def test_volumes_from_before_the_upgrade_are_recorded_when_the_swarm_moves(monkeypatch):
    found_swarms_in(monkeypatch, STICKY_VOLUMES_FORMAT - 1)
    monkeypatch.setattr("pyswarm._core.node.members.upgrade.UNDO_WINDOW_S", 180.0)
    async with site() as at:
        db = await at.start("db", **ROWS | on("c"))
        assert (await at.cluster.nodes.get("c")).value.volumes == ()
        await at.start(
            "done",
            **JOB | on("c") | {"mounts": ["out:/out"]},
            time_limit=1,
            restart_condition="none",
        )
        await at.swarm.advance("4m")
        assert ("out", "", 0) in (await at.cluster.nodes.get("c")).value.volumes
        await db.remove()
        assert await at.leave("db", **ROWS) == "c"


@pytest.mark.parametrize(("name", "user"), [("db", ROWS), ("web", READER)])
def test_a_fleet_does_not_count_on_room_beside_the_data(name, user):
    nodes = [placement.node(name, cpus=2) for name in "ab"]
    full = service_spec("full", image="app", reserve_cpu=2, **on("a"))
    fleet = placement.fleet(nodes, [service_spec("db", **ROWS | on("a")), full]).remove("db")
    with pytest.raises(AssertionError, match="sticky=False"):
        placement.assert_placed(fleet.deploy(service_spec(name, reserve_cpu=1, **user)).plan, name)


def test_a_fleet_knows_that_a_job_waits_for_the_data_that_it_has_begun():
    fleet = placement.fleet(placement.nodes(3), [service_spec("job", **JOB)])
    with pytest.raises(AssertionError, match="sticky=False") as caught:
        fleet.assert_survives()
    assert "constraints" not in str(caught.value)
    fleet.deploy(service_spec("job", sticky=False, **JOB)).assert_survives()

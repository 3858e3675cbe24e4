"""A stop-first update pulls a container's new image before it stops the old task."""

from contextlib import asynccontextmanager

import pytest
import trio

from pyswarm.testing import LocalSwarm
from support.fake_engine import Engines

HOST_PORT = ["published=18080,target=80,mode=host"]
SERVICES = {
    "plain": {},
    "full nodes": {"replicas": 3, "reserve_cpu": 2},
    "one per node": {"replicas": 2, "max_replicas_per_node": 1},
    "one full node": {"reserve_cpu": 2},
    "host port": {"replicas": 2, "ports": HOST_PORT},
    "volume": {"mounts": ["data:/data"], "reserve_cpu": 2},
    "global": {"mode": "global"},
    "global with a host port": {"mode": "global", "ports": HOST_PORT},
    "budget": {"replicas": 3, "max_unavailable": 1, "update_parallelism": 3},
    "gang": {"replicas": 3, "gang": True, "reserve_cpu": 2},
    "sticky": {"replicas": 2, "sticky": True, "reserve_cpu": 2},
}
every_service = pytest.mark.parametrize(
    "kind",
    [pytest.param(one, marks=[pytest.mark.long] * (at > 2)) for at, one in enumerate(SERVICES)],
)


@asynccontextmanager
async def serving(kind, managers=1, **options):
    engines = Engines()
    async with LocalSwarm(
        managers, 3 - managers, executor=engines.executor, virtual_time=True, heartbeat_period=5
    ) as swarm:
        services = swarm.managers[-1].services
        web = await services.create("web", image="app:1", **SERVICES[kind], **options)
        await web.wait_converged(timeout=60)
        engines.history.clear()
        yield swarm, web, engines


def gaps(engines):
    """Return the time from the end of each old container to the start of a new one."""
    ends, starts = engines.times("end", "web"), engines.times("start", "web")
    return [start - end for end, start in zip(ends, starts, strict=True)]


@every_service
async def test_a_slow_pull_causes_no_downtime_and_changes_no_placement(kind):
    placements = []
    for change in {"env": {"VERSION": "2"}}, {"image": "app:slow"}:
        async with serving(kind) as (swarm, web, engines):
            await web.update(**change)
            await web.wait_converged(timeout=300)
            assert 0 < min(gaps(engines)) <= max(gaps(engines)) < 2
            placements.append({(t.slot, swarm.name_of(t.node_id)) for t in await web.running()})
    assert placements[0] == placements[1]


STATES = {"pause": "paused", "rollback": "rollback_completed", "continue": "updating"}


@pytest.mark.parametrize(
    ("kind", "action"),
    [
        pytest.param(kind, action, marks=() if kind == "plain" else mark)
        for kind in SERVICES
        for action, mark in [
            ("rollback", pytest.mark.long),
            ("pause", pytest.mark.release),
            ("continue", pytest.mark.release),
        ]
    ],
)
async def test_a_failed_pull_stops_no_task(kind, action):
    async with serving(kind, update_failure_action=action) as (_, web, engines):
        await web.update(image="app:refused")
        await trio.sleep(40)
        await web.refresh()
        assert str(web.value.update_status.state) == STATES[action] and not engines.history
        assert any("cannot pull image app:refused" in task.err for task in await web.tasks())
        await web.update(image="app:2")
        await web.wait_converged(timeout=100)


@pytest.mark.parametrize("kind", [pytest.param("plain", marks=pytest.mark.release), "full nodes"])
@pytest.mark.parametrize("event", ["settings", "new spec", "rollback", "election", "crash"])
async def test_the_old_task_serves_through_other_events_during_the_pull(kind, event):
    async with serving(kind, managers=3 if event == "election" else 1) as (swarm, web, engines):
        await web.update(image="app:slow")
        await trio.sleep(10)
        match event:
            case "settings":
                await web.update(update_delay=1)
            case "new spec":
                await web.update(env={"VERSION": "3"})
            case "rollback":
                await web.rollback()
            case "election":
                await swarm.pause(await swarm.leader(), 4)
            case "crash":
                engines["node-1"].end(*engines["node-1"].running("web"))
        await trio.sleep(30)
        assert not engines.times("SIGTERM", "web")
        await web.wait_converged(timeout=300)


async def test_a_change_to_start_first_during_the_pull_applies_to_the_waiting_task():
    async with serving("plain") as (_, web, engines):
        await web.update(image="app:slow")
        await trio.sleep(10)
        await web.update(update_order="start-first")
        await web.wait_converged(timeout=300)
        await trio.sleep(5)
        assert [action for action, *_ in engines.history] == ["start", "SIGTERM", "end"]


async def test_a_second_update_that_keeps_the_pulling_task_lets_the_old_one_serve():
    async with serving("plain") as (_, web, engines):
        await web.update(image="app:slow")
        await trio.sleep(10)
        await web.update(constraints=["node.hostname!=other"])
        await trio.sleep(30)
        assert not engines.history and len(await web.tasks()) == 2
        await web.wait_converged(timeout=300, check=True)


async def test_the_parallelism_can_be_lowered_while_several_slots_pull():
    async with serving("full nodes", update_parallelism=3) as (_, web, _):
        await web.update(image="app:slow")
        await trio.sleep(5)
        await web.update(update_parallelism=1)
        assert len((await web.wait_converged(timeout=300, check=True)).tasks) == 3


@pytest.mark.parametrize("kind", ["plain", pytest.param("full nodes", marks=pytest.mark.long)])
async def test_health_warns_while_an_update_waits_for_a_silent_registry(kind):
    async def silent(name):
        await trio.sleep(130)
        for engine in engines.values():
            engine.images.add(name)
            del engine.pull
        yield {}

    async with serving(kind) as (swarm, web, engines):
        for engine in engines.values():
            engine.pull = silent
        await web.update(image="app:2")
        await trio.sleep(120)
        [problem] = (await swarm.managers[0].health()).problems
        assert (problem.code, problem.severity) == ("pull-stalled", "warning")
        assert "app:2" in problem.message and not engines.history
        await web.wait_converged(timeout=100, check=True)
        await trio.sleep(10)
        assert not (await swarm.managers[0].health()).problems


@pytest.mark.parametrize("kind", ["plain", "full nodes"])
async def test_an_update_that_is_changed_to_stop_first_still_pulls_first(kind):
    async with serving(kind, update_order="start-first") as (_, web, engines):
        await web.update(image="app:slow")
        await trio.sleep(5)
        await web.update(update_order="stop-first")
        await trio.sleep(75)
        assert 0 < min(gaps(engines)) <= max(gaps(engines)) < 2


async def test_a_change_to_stop_first_keeps_a_task_that_is_already_starting():
    async with serving("plain", update_order="start-first") as (_, web, engines):
        for engine in engines.values():
            engine.start_s = 10
        await web.update(image="app:2")
        await trio.sleep(5)
        await web.update(update_order="stop-first")
        await trio.sleep(10)
        assert len(await web.tasks()) == 2 and len(engines.running("web")) == 1


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "call"), [("full nodes", "GET /images"), ("plain", "PUT .*/archive")]
)
async def test_health_names_an_updates_task_that_hangs_while_the_old_one_serves(
    kind, call, tmp_path
):
    (code := tmp_path / "app.py").touch()
    async with serving(kind, code=[code]) as (swarm, web, engines):
        for engine in engines.values():
            engine.faults[call] = "hangs"
        await web.update(image="app:2")
        await trio.sleep(120)
        problems = {one.code: one.message for one in (await swarm.managers[0].health()).problems}
        assert "task web." in problems["task-stuck"]


@pytest.mark.parametrize("order", ["stop-first", "start-first"])
async def test_a_second_update_rolls_back_if_the_pull_of_a_task_that_it_kept_fails(order):
    async def pull(name):
        yield {"status": "Pulling"}
        await trio.sleep(10)  # and the image is still missing

    options = {"update_order": order, "update_failure_action": "rollback"}
    async with serving("plain", **options) as (_, web, engines):
        for engine in engines.values():
            engine.pull = pull
        await web.update(image="app:2")
        await trio.sleep(5)
        await web.update(constraints=["node.hostname!=other"])
        await trio.sleep(40)
        await web.refresh()
        assert web.value.spec.task.container.image == "app:1" and not engines.history


@pytest.mark.parametrize("order", ["stop-first", "start-first"])
async def test_a_second_update_rolls_back_if_a_task_that_it_kept_crashes_at_its_start(order):
    options = {"update_order": order, "update_failure_action": "rollback"}
    async with serving("plain", **options) as (swarm, web, engines):
        await web.update(image="app:slow")
        await trio.sleep(5)
        await web.update(constraints=["node.hostname!=other"])
        await web.wait_converged(timeout=300)
        await trio.sleep(3)
        [task] = await web.running()
        engine = engines[swarm.name_of(task.node_id)]
        engine.end(*engine.running("web"), 1)
        await trio.sleep(20)
        assert [task.spec.container.image for task in await web.running()] == ["app:1"]


async def test_health_keeps_the_failure_of_a_task_that_a_second_update_kept():
    async def pull(name):
        yield {"status": "Pulling"}
        await trio.sleep(10)

    options = {"update_order": "start-first", "update_failure_action": "continue"}
    async with serving("plain", restart_delay=600, **options) as (swarm, web, engines):
        for engine in engines.values():
            engine.pull = pull
            engine.images.add("app:2")
            engine.faults["POST /containers/web.*/start"] = "fails"
        await web.update(image="app:2")
        await trio.sleep(5)
        await web.update(constraints=["node.hostname!=other"])
        await trio.sleep(200)
        [problem] = (await swarm.managers[0].health()).problems
        assert problem.code == "service"


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"update_failure_action": "continue", "restart_condition": "none"},
        {"update_failure_action": "continue", "restart_delay": 200},
    ],
)
async def test_health_keeps_the_cause_of_a_stuck_update_that_stopped_no_task(options):
    async with serving("plain", **options) as (swarm, web, _):
        await web.update(image="app:refused")
        await trio.sleep(90)
        [problem] = (await swarm.managers[0].health()).problems
        assert "cannot pull image app:refused" in problem.message


async def test_an_old_task_counts_for_placement_again_when_its_successor_has_been_withdrawn():
    async with serving("one per node") as (_, web, _):
        await web.update(image="app:slow")
        await trio.sleep(10)
        await web.rollback()
        await web.scale(4)
        await trio.sleep(10)
        nodes = [task.node_id for task in await web.running()]
        assert len(nodes) == len(set(nodes)) == 3

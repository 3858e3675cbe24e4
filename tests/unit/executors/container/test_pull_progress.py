"""Pull progress, computed from the output of dockerd 20.10 and Podman 4.3."""

from __future__ import annotations

from functools import partial
from math import inf
from typing import Any

import pytest
import trio

from pyswarm.executors.container.pulls import PullProgress, Pulls
from pyswarm.model.images import ImageReference
from pyswarm.testing import LocalSwarm
from support.fake_engine import Engines, FakeEngine


def line(status: str, layer: str, current: int = 0, total: int = 0) -> dict[str, Any]:
    detail = {"current": current, "total": total} if total else {}
    return {"status": status, "progressDetail": detail, "id": layer}


def test_layers_and_bytes_are_counted_once() -> None:
    progress = PullProgress("big:1")
    assert str(progress) == "pulling big:1"
    for update in (
        {"status": "Pulling from big", "id": "1"},
        line("Already exists", "a"),
        line("Pulling fs layer", "b"),
        line("Pulling fs layer", "c"),
        line("Downloading", "b", 6_900_000, 60_000_000),
        line("Downloading", "b", 30_000_000, 60_000_000),
        line("Downloading", "c", 12_000_000, 30_000_000),
    ):
        progress.note(update)
    assert str(progress) == "pulling big:1: 0 of 2 layers, 42 MB"
    progress.note(line("Download complete", "b"))
    progress.note(line("Extracting", "b", 1_000, 60_000_000))
    progress.note(line("Pull complete", "b"))
    progress.note({"status": "Status: Downloaded newer image for big:1"})
    assert str(progress) == "pulling big:1: 1 of 2 layers, 72 MB"


SIZE = 10**8
SLOW = [(20, line("Downloading", "a", part, SIZE)) for part in range(20)]
QUEUED = [(1, line("Waiting", "a")), (380, line("Pull complete", "a"))]
DOWNLOADED = [(1, line("Downloading", "a", SIZE, SIZE)), (1, line("Download complete", "a"))]


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("messages", "beside", "succeeds"),
    [
        pytest.param(SLOW, [], True, id="slow"),
        pytest.param([*DOWNLOADED, (250, {})], [], True, id="unpacks silently"),
        pytest.param([*DOWNLOADED, (500, {})], [], False, id="never unpacks"),
        pytest.param(QUEUED, SLOW, True, id="waits behind another"),
        pytest.param(QUEUED, [], False, id="waits for nothing"),
        pytest.param([SLOW[1], (100, {})], SLOW, False, id="falls silent"),
        pytest.param([SLOW[1]] * 9, [], False, id="repeats its position"),
        pytest.param([(20, line("Retrying in 5 seconds", "a"))] * 9, [], False, id="retries"),
    ],
)
@pytest.mark.parametrize("limit", [90, inf])
async def test_a_pull_is_reported_or_given_up_only_without_progress(
    messages, beside, succeeds, limit
) -> None:
    reported = set()

    async def stream(name):
        for pause, message in messages if name == "app:1" else beside:
            await trio.sleep(pause)
            reported.update(pulls.stalled())
            yield message

    async def pull(name):
        return await pulls.pull(ImageReference.parse(name), "", lambda _: None, is_present=False)

    engine = FakeEngine("node")
    engine.pull, pulls = stream, Pulls(engine.executor.client, limit)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pull, "other:1")
        problem = await pull("app:1")
    assert problem == "" if succeeds or limit == inf else "no progress" in problem
    assert reported == ({"app:1"} if limit == inf and not succeeds else set())


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("options", "first_task"), [({}, "running"), ({"pull_idle_timeout": "2m"}, "rejected")]
)
async def test_pull_idle_timeout_decides_how_long_a_silent_mirror_may_take(options, first_task):
    async def stream(name):
        await trio.sleep(150)
        engine.images.add(name)
        yield line("Pull complete", "a")

    engine = FakeEngine("node", **options)
    engine.pull = stream
    async with LocalSwarm(1, 0, executor=lambda _: engine.executor, virtual_time=True) as swarm:
        web = await swarm.managers[0].services.create(
            "web", image="app:1", restart_condition="none"
        )
        await trio.sleep(160)
        assert [str(task.state) for task in await web.tasks()] == [first_task]


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("cause", "answers", "seconds"),
    [("update", True, 45), ("update", False, 30), ("crash", True, 30)],
)
async def test_only_a_restart_uses_the_local_image_once_the_registry_has_answered(
    cause, answers, seconds
):
    async def stream(name):
        if answers:
            yield {"status": "Pulling from app", "id": "1"}
        await trio.sleep(45)

    engine = FakeEngine("node")
    async with LocalSwarm(1, 0, executor=lambda _: engine.executor, virtual_time=True) as swarm:
        web = await swarm.managers[0].services.create("web", image="app:1")
        await web.wait_converged(timeout=60)
        engine.pull, began = stream, trio.current_time()
        if cause == "crash":
            engine.end(*engine.running("web"))
        else:
            await web.update(force=True)
        await trio.sleep(50)
        assert engine.history[-1][::2] == ("start", pytest.approx(began + seconds, abs=2))


@pytest.mark.virtual_time
async def test_a_new_task_pulls_again_after_a_restart_has_given_up():
    async def stream(name):
        yield line("Pulling fs layer", "a")
        await trio.sleep(45)

    engine = FakeEngine("node")
    engine.pull, pulls = stream, Pulls(engine.executor.client)
    pull = partial(pulls.pull, ImageReference.parse("app:1"), "", lambda _: None, is_present=True)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(partial(pull, is_restart=True))
        await trio.sleep(1)
        assert await pull() == ""


@pytest.mark.virtual_time
async def test_a_queued_pull_outlasts_a_stalled_one_under_a_long_timeout():
    async def stream(name):
        if name == "app:1":
            yield line("Waiting", "a")
        else:
            await trio.sleep(10)
            yield line("Downloading", "b", 1, SIZE)
        await trio.sleep(311)

    engine = FakeEngine("node")
    engine.pull, pulls = stream, Pulls(engine.executor.client, 300)
    pull = partial(pulls.pull, auth="", report=lambda _: None, is_present=False)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pull, ImageReference.parse("other:1"))
        assert await pull(ImageReference.parse("app:1")) == ""


@pytest.mark.virtual_time
async def test_a_restart_during_an_update_does_not_use_the_image_from_before_the_update():
    async def stream(name):
        yield line("Pulling fs layer", "a")
        await trio.sleep(100)

    engines = Engines()
    async with LocalSwarm(1, 1, executor=engines.executor, virtual_time=True) as swarm:
        web = await swarm.managers[0].services.create("web", image="app:1", mode="global")
        await web.wait_converged(timeout=60)
        for engine in engines.values():
            engine.pull = stream
        await web.update(force=True)
        await trio.sleep(3)
        engines.history.clear()
        for engine in engines.values():
            for container in engine.running("web"):
                engine.end(container)
        await trio.sleep(50)
        assert not engines.times("start", "web")

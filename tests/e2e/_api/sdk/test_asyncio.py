"""What an asyncio application expects: cancellation, its own coroutines, and nothing left over."""

from __future__ import annotations

import asyncio
import contextvars
import gc
import threading
from contextlib import asynccontextmanager

import pytest
import trio

from pyswarm import CallableExecutor, Cluster, Converged, LocalSwarm, blocking
from pyswarm._io.loops.startable import Startable
from pyswarm.errors import FailedPrecondition, NotFound, Unavailable
from pyswarm.raftnode import MemoryTransport, RaftNode, run_raft
from pyswarm.storage import FileDirectory, Identity
from support.swarms import WAIT_S


async def greeter(task) -> None:
    task.log("hello")
    await asyncio.Event().wait()


def a_cluster(**images):
    return Cluster.init(executor=CallableExecutor({"greeter": greeter, **images}))


def in_asyncio(test):
    def run(tmp_path) -> None:
        async def main() -> None:
            async with asyncio.timeout(WAIT_S):
                await test(tmp_path)
            assert asyncio.all_tasks() == {asyncio.current_task()}

        asyncio.run(main())

    return run


async def node_tasks(cluster: Cluster) -> int:
    return cluster._store_backend.loop.ask(lambda: trio.lowlevel.current_statistics().tasks_living)


@in_asyncio
async def test_asyncio_timeouts_and_task_groups_work(_) -> None:
    async with a_cluster() as cluster:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.01):
                await cluster.wait_stopped()
        web = await cluster.services.create("web", image="greeter")
        with pytest.raises(ExceptionGroup) as caught:
            async with asyncio.TaskGroup() as group:
                waiting = group.create_task(cluster.wait_stopped())
                group.create_task(cluster.services.get("nothing"))
        assert [type(one) for one in caught.value.exceptions] == [NotFound]
        assert waiting.cancelled()
        await asyncio.create_task(web.scale(2))
        assert isinstance(await web.scale(3).wait_converged(), Converged)
        made = await asyncio.gather(*(cluster.configs.create(f"c{n}", b"1") for n in range(64)))
        assert [one.name for one in made] == [f"c{n}" for n in range(64)]


@in_asyncio
async def test_application_exception_group_propagates_unchanged(_) -> None:
    group = ExceptionGroup("mine", [KeyError()])
    with pytest.raises(ExceptionGroup) as caught:
        async with a_cluster():
            raise group
    assert caught.value is group


@in_asyncio
async def test_cancellation_at_any_moment_stops_the_node(directory) -> None:
    async def application() -> None:
        async with Cluster.open_or_init(directory, executor=CallableExecutor()):
            await asyncio.Event().wait()

    before = set(threading.enumerate())
    for delay in (0, 0.001, 0.01, 0.1):  # each start needs the directory that the last released
        task = asyncio.create_task(application())
        await asyncio.sleep(delay)
        while task.cancel():  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        assert task.cancelled()
    assert not [one for one in set(threading.enumerate()) - before if "pyswarm" in one.name]


@in_asyncio
async def test_a_failure_in_the_background_ends_the_block(_) -> None:
    @asynccontextmanager
    async def failing():
        with trio.move_on_after(0.01):
            yield
        raise NotFound("it broke")

    with pytest.raises(NotFound, match="it broke"):
        async with Startable("thing", failing()):
            await asyncio.Event().wait()
    assert not asyncio.current_task().cancelling()


@in_asyncio
async def test_a_cancelled_read_loses_no_event(_) -> None:
    async with a_cluster() as cluster:
        events, names = cluster.events(kinds=["config"]), [f"c{n}" for n in range(50)]

        async def write() -> None:
            for name in names:
                await cluster.configs.create(name, b"1")

        writer, seen = asyncio.create_task(write()), []
        while len(seen) < len(names):
            try:
                async with asyncio.timeout(0.0005 * (len(seen) % 4)):
                    seen.append((await anext(events)).name)
            except TimeoutError:
                await asyncio.sleep(0.001)
        await writer
        assert seen == names


@in_asyncio
async def test_a_stream_outlives_a_cancelled_task_only_within_a_block(_) -> None:
    async def names(events) -> list[str]:
        return [event.name async for event in events]

    async with a_cluster() as cluster, cluster.events(kinds=["config"]) as shared:
        unowned = cluster.events(kinds=["config"])
        for events in (shared, unowned):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(asyncio.create_task(names(events)), 0.01)
        await cluster.configs.create("config", b"1")
        assert (await anext(shared)).name == "config"
        with pytest.raises(FailedPrecondition, match="task that iterated over it was cancelled"):
            await anext(unowned)


@in_asyncio
async def test_abandoned_streams_leak_no_tasks_or_threads(_) -> None:
    async with a_cluster() as cluster:
        web = await cluster.services.create("web", image="greeter")
        await web.wait_converged()
        watching = asyncio.Semaphore(0)

        async def view(number: int) -> None:
            async for _ in web.logs(follow=True):
                watching.release()
                if number % 2:
                    break

        before = await node_tasks(cluster), threading.active_count()
        gc.disable()  # reference counts alone must release them
        try:
            viewers = [asyncio.create_task(view(number)) for number in range(100)]
            for _ in viewers:
                await watching.acquire()
            assert await node_tasks(cluster) > before[0] + 50
            for viewer in viewers:
                viewer.cancel()
            await asyncio.wait(viewers)
            del viewers, viewer
            while await node_tasks(cluster) > before[0]:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        finally:
            gc.enable()
        assert threading.active_count() <= before[1]


@in_asyncio
async def test_callbacks_run_on_the_application_loop(_) -> None:
    loop, secrets, stopped = asyncio.get_running_loop(), asyncio.Queue(), asyncio.Event()

    async def worker(task) -> None:
        await secrets.put(task.secrets["key"])
        try:
            await asyncio.Event().wait()
        finally:
            stopped.set()

    async def vault(request) -> bytes:
        assert asyncio.get_running_loop() is loop
        return b"from the vault"

    class Upload:
        pieces = iter([b"from an upload"])

        async def read(self, size: int) -> bytes:
            assert asyncio.get_running_loop() is loop
            return next(self.pieces, b"")

    async with a_cluster(worker=worker, indirect=lambda task: worker(task)) as cluster:
        cluster.secrets.register_driver("vault", vault)
        await cluster.secrets.create("key", driver="vault")
        for image in ("worker", "indirect"):
            service = await cluster.services.create(image, image=image, secrets=["key"])
            assert await secrets.get() == b"from the vault"
            await service.remove()
            await stopped.wait()
            stopped.clear()
        assert await (await cluster.configs.create("up", Upload())).data() == b"from an upload"


@in_asyncio
async def test_context_variables_reach_the_node(_) -> None:
    request, seen = contextvars.ContextVar("request"), []

    class Reader:
        def read(self, size: int) -> bytes:
            seen.append(request.get())
            return b"1" if len(seen) == 1 else b""

    async with a_cluster() as cluster:
        request.set(7)
        await cluster.configs.create("config", Reader())
    assert seen == [7, 7]


@in_asyncio
async def test_local_swarm_works_under_asyncio(_) -> None:
    async with LocalSwarm(managers=1, workers=1, images={"greeter": greeter}) as swarm:
        leader = await swarm.leader()
        web = await leader.services.create("web", image="greeter", replicas=2)
        assert isinstance(await web.wait_converged(), Converged)
        await swarm.crash("node-2")
        assert not (await swarm.restart("node-2")).is_manager


class Counter:
    value = 0

    def apply(self, command: bytes) -> int:
        self.value += int(command)
        return self.value

    def snapshot(self) -> bytes:
        return b"%d" % self.value

    def restore(self, data: bytes) -> None:
        self.value = int(data)


@in_asyncio
async def test_raft_nodes_work_under_asyncio(path) -> None:
    hub, founders = {}, {1: "a", 2: "b"}
    disks = {id: FileDirectory.open(path / name) for id, name in founders.items()}
    one, two = (
        RaftNode(
            Counter(),
            disks[id].log(Identity("counter", name)),
            MemoryTransport(hub, name),
            id=id,
            founders=founders,
            tick_seconds=0.02,
            refusals=(ValueError,),
        )
        for id, name in founders.items()
    )
    async with run_raft(one), run_raft(two):
        assert await one.propose(b"5") == 5
        assert sorted(await asyncio.gather(*(two.propose(b"1") for _ in range(3)))) == [6, 7, 8]
        with pytest.raises(ValueError, match="invalid literal"):
            await one.propose(b"x")
        await one.read()
        assert one.machine.value == 8 and one.status().applied_index > 4
    with pytest.raises(Unavailable, match="stopped"):
        await one.propose(b"1")
    for disk in disks.values():
        await disk.aclose()


def test_another_thread_closes_a_blocking_stream() -> None:
    with blocking.Cluster.init(executor=CallableExecutor()) as cluster:
        events, first_seen = cluster.events(kinds=["config"]), threading.Event()
        reader = threading.Thread(target=lambda: [first_seen.set() for _ in events])
        reader.start()
        cluster.configs.create("config", b"1")
        assert first_seen.wait(WAIT_S)
        events.close()
        reader.join(WAIT_S)
        assert not reader.is_alive()

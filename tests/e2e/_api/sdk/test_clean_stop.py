"""At a clean stop, the application's functions are cancelled once, and finish under their lease."""

import asyncio
import subprocess
import sys
from contextlib import suppress

import pytest

from pyswarm.testing import LocalSwarm, VirtualEventLoop

pytestmark = pytest.mark.long

PROGRAM = """
import asyncio, os, signal, sys, threading, time
from dataclasses import dataclass
import trio
from pyswarm import CallableExecutor, Cluster, blocking

host, way = sys.argv[1:]
running, ALL = set(), {"singleton", "partition", "reconcile", "finalize", "task", "lock"}
UNDISTURBED_S = 0.3  # shows that no second cancellation comes, and that the node does not stop

@dataclass(frozen=True)
class Item:
    n: int

def report(name):
    os.write(1, f"{name}\\n".encode())

async def work(name, cluster):
    if host == "asyncio" and not way.startswith("exit"):
        async with asyncio.TaskGroup() as group:
            group.create_task(work_alone(name, cluster))
    else:
        await work_alone(name, cluster)

async def work_alone(name, cluster):
    try:
        running.add(name)
        await (trio if host == "trio" else asyncio).Event().wait()
    finally:
        if host == "trio":
            with trio.CancelScope(shield=True):
                await clean_up(name, cluster)
        else:
            await clean_up(name, cluster)

async def clean_up(name, cluster):
    await (trio if host == "trio" else asyncio).sleep(UNDISTURBED_S)
    if cluster is not None:
        await cluster.configs.create(name, b"fenced")
    report(name)

async def single(lease):
    await work("singleton", lease.cluster)
async def consume(partition, lease):
    await work("partition", lease.cluster)
async def reconcile(item, cluster):
    await work("reconcile", cluster)
async def finalize(item, cluster):
    await work("finalize", cluster)
async def task(context):
    await work("task", None)
async def locked(cluster):
    async with cluster.lock("lock") as lease:
        await work("lock", lease.cluster)

def node():
    return Cluster.init(executor=CallableExecutor({"task": task}))

async def prepare(cluster):
    await cluster.services.create("task", image="task")
    await cluster.objects(Item).create("kept", Item(1))
    await (await cluster.objects(Item).create("removed", Item(2))).remove()

def stop_when_running():
    while running != ALL:
        time.sleep(0.01)
    os.kill(os.getpid(), signal.SIGINT if way == "ctrl-c" else signal.SIGTERM)

async def reconcile_kept(item, cluster):
    if item.name == "kept":
        await reconcile(item, cluster)

async def main():
    if host == "asyncio":
        stop = asyncio.Event()
        handler = sys.exit if way.startswith("exit") else stop.set
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, handler)
    async with node() as cluster, cluster.singleton("singleton", single):
        controller = cluster.controller(Item, reconcile_kept, finalize=finalize)
        async with controller, cluster.partitions("orders", 1, consume):
            await prepare(cluster)
            if way == "exit-sibling":
                await asyncio.wait([asyncio.create_task(locked(cluster))])
            elif host == "asyncio" and way == "sigterm":
                async with asyncio.TaskGroup() as group:
                    holder = group.create_task(locked(cluster))
                    await stop.wait()
                    holder.cancel()
            elif host == "trio" and way == "sigterm":
                async with trio.open_nursery() as nursery:
                    with trio.open_signal_receiver(signal.SIGTERM) as signals:
                        nursery.start_soon(locked, cluster)
                        await anext(signals)
                    nursery.cancel_scope.cancel()
            else:
                await locked(cluster)

async def notebook():
    cluster = await node().start()
    await cluster.singleton("singleton", single).start()
    await cluster.partitions("orders", 1, consume).start()
    await cluster.controller(Item, reconcile_kept, finalize=finalize).start()
    await prepare(cluster)
    while running != ALL - {"lock"}:
        await asyncio.sleep(0.01)
    if way == "aclose":
        await cluster.aclose()

def script():
    def work(name, wait, cluster):
        running.add(name)
        wait(1000)
        time.sleep(UNDISTURBED_S)
        if cluster is not None:
            cluster.configs.create(name, b"fenced")
        report(name)

    def reconcile(item, cluster):
        if item.name == "kept":
            work("reconcile", item.wait_cancelled, cluster)

    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    executor = CallableExecutor({"task": lambda task: work("task", task.wait_stop, None)})
    cluster = blocking.Cluster.init(executor=executor).start()
    cluster.singleton("one", lambda it: work("singleton", it.wait_lost, it.cluster)).start()
    cluster.partitions("p", 1, lambda _, it: work("partition", it.wait_lost, it.cluster)).start()
    finalize = lambda item, cluster: work("finalize", item.wait_cancelled, cluster)
    cluster.controller(Item, reconcile, finalize=finalize).start()
    cluster.services.create("task", image="task")
    cluster.objects(Item).create("kept", Item(1))
    cluster.objects(Item).create("removed", Item(2)).remove()
    with cluster.lock("lock") as lease:
        try:
            running.add("lock")
            time.sleep(1000)
        finally:
            work("lock", lambda seconds: None, lease.cluster)

signal.signal(signal.SIGINT, signal.default_int_handler)
threading.Thread(target=stop_when_running, daemon=True).start()
if host == "blocking":
    script()
elif host == "trio":
    trio.run(main)
elif way == "kernel":  # Jupyter stops its loop, and exits without cancelling any task
    sys.modules["ipykernel"] = type(sys)("ipykernel")
    loop = asyncio.new_event_loop()
    loop.run_until_complete(notebook())
    loop.call_soon(loop.stop)
else:
    asyncio.run(notebook() if way == "aclose" else main())
"""

OTHER_WAYS = [
    *("asyncio sigterm", "asyncio exit", "asyncio ctrl-c", "asyncio aclose"),
    *("trio sigterm", "trio ctrl-c", "blocking sigterm", "asyncio kernel"),
]


@pytest.mark.parametrize(
    "way",
    [
        "asyncio exit-sibling",
        *(pytest.param(way, marks=pytest.mark.long) for way in OTHER_WAYS),
    ],
)
def test_every_function_finishes_its_clean_up_with_a_fenced_write(way):
    command = [sys.executable, "-c", PROGRAM, *way.split()]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    expected = {"singleton", "partition", "reconcile", "finalize", "task"} | (
        set() if way.endswith(("aclose", "kernel")) else {"lock"}
    )
    assert sorted(done.stdout.split()) == sorted(expected), done.stderr


def test_the_end_of_the_event_loop_does_not_interrupt_a_clean_up_that_has_begun():
    steps = []

    async def main():
        loop = asyncio.get_running_loop()

        async def consume(lease):
            try:
                await asyncio.Event().wait()
            finally:
                loop.call_later(1, sys.exit)
                await asyncio.sleep(2)
                steps.append(lease.is_held)

        async with LocalSwarm(1, 0) as swarm, swarm.managers[0].singleton("consumer", consume):
            await asyncio.sleep(1)

    with pytest.raises(SystemExit), asyncio.Runner(loop_factory=VirtualEventLoop) as runner:
        runner.run(main())
    assert steps == [True]


def test_the_application_can_cancel_a_clean_up_inside_a_block_when_the_event_loop_ends():
    steps = []

    async def hold(cluster):
        async with cluster.lock("lock"):
            asyncio.get_running_loop().call_soon(sys.exit)
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(8)
                steps.append("too late")

    async def main():
        async with LocalSwarm(1, 0) as swarm:
            holder = asyncio.create_task(hold(swarm.managers[0]))
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.wait([holder], timeout=0.5)
                holder.cancel()
                await asyncio.wait([holder])
                steps.append(await swarm.managers[0].locks.list())

    with pytest.raises(SystemExit), asyncio.Runner(loop_factory=VirtualEventLoop) as runner:
        runner.run(main())
    assert steps == [[]]


def run_virtually(main):
    with asyncio.Runner(loop_factory=VirtualEventLoop) as runner:
        return runner.run(main())


def test_a_handler_that_cancels_all_tasks_does_not_interrupt_a_clean_up():
    steps = []

    async def consume(partition, lease):
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(25)
            steps.append(lease.is_held)

    def cancel_all_tasks():
        for task in asyncio.all_tasks():
            task.cancel()

    async def main():
        async with LocalSwarm(1, 0) as swarm, swarm.managers[0].partitions("orders", 2, consume):
            asyncio.get_running_loop().call_later(1, cancel_all_tasks)
            await asyncio.Event().wait()

    with pytest.raises(asyncio.CancelledError):
        run_virtually(main)
    assert steps == [True, True]


def test_a_function_that_has_caught_a_cancellation_of_its_own_is_still_stopped():
    async def consume(lease):
        # Older timeout libraries do this, and never call `uncancel`.
        asyncio.current_task().cancel()
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(1)
        await asyncio.Event().wait()

    async def main():
        async with LocalSwarm(1, 0) as swarm, asyncio.timeout(2):
            async with swarm.managers[0].singleton("consumer", consume):
                await asyncio.sleep(1)
            return await swarm.managers[0].locks.list()

    assert run_virtually(main) == []


async def exit_and_clean_up(lease, steps):
    asyncio.get_running_loop().call_soon(sys.exit)
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(1)
        steps.append(lease.is_held)


def test_a_node_waits_for_the_clean_up_of_another_task_when_the_event_loop_ends():
    steps, clusters = [], asyncio.Queue()

    async def run_node():
        async with LocalSwarm(1, 0) as swarm:
            clusters.put_nowait(swarm.managers[0])
            await asyncio.Event().wait()

    async def hold():
        async with (await clusters.get()).lock("lock") as lease:
            await exit_and_clean_up(lease, steps)

    async def main():
        await asyncio.wait([asyncio.create_task(run_node()), asyncio.create_task(hold())])

    with pytest.raises(SystemExit):
        run_virtually(main)
    assert steps == [True]


def test_a_deadline_ends_the_clean_up_of_a_task_that_was_cancelled_outside_the_loop():
    steps = []

    async def hold(entered):
        async with LocalSwarm(1, 0) as swarm, swarm.managers[0].lock("lock"):
            try:
                entered.set_result(None)
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(5)
                steps.append("too late")

    with asyncio.Runner(loop_factory=VirtualEventLoop) as runner:
        loop = runner.get_loop()
        holder = loop.create_task(hold(entered := loop.create_future()))
        loop.run_until_complete(entered)
        holder.cancel()
        with pytest.raises(TimeoutError):
            loop.run_until_complete(asyncio.wait_for(holder, 1))
    assert steps == []


def test_a_function_that_swallows_the_cancellation_of_all_tasks_is_cancelled_later():
    async def consume(lease):
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        await asyncio.Event().wait()

    async def main():
        loop = asyncio.get_running_loop()
        async with LocalSwarm(1, 0) as swarm:
            with suppress(asyncio.CancelledError):
                async with swarm.managers[0].singleton("consumer", consume):
                    loop.call_later(1, lambda: [task.cancel() for task in asyncio.all_tasks()])
                    began = loop.time()
                    await asyncio.Event().wait()
            return round(loop.time() - began)

    assert run_virtually(main) == 31

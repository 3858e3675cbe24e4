"""Every function that runs under a lease, with every way of writing it for asyncio or anyio.

Two replicas compete for the lease. Overlaps are judged from outside, by the order in which the
steps of their work began and ended. Threads take no virtual time, so their cases run in real time.
``test_failing_callbacks.py`` has the table of functions that go wrong.
"""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import product

import pytest

from pyswarm import CallableExecutor, Cluster, LeaseLost
from pyswarm._io import internals
from pyswarm._io.loops.asyncio_tasks import FORCED_CANCEL_ROUNDS
from pyswarm.testing import LocalSwarm, VirtualEventLoop

anyio = pytest.importorskip("anyio")

TTL = 30
IN_TURN = ["old began", "old ended", "new began"]


@dataclass(frozen=True)
class Note:
    text: str = ""


class Boom(Exception):
    pass


def singleton(cluster, function):
    return cluster.singleton("job", function, ttl=TTL)


def partition(cluster, function):
    return cluster.partitions("job", 1, function, ttl=TTL)


def controller(cluster, function):
    return cluster.controller(Note, function, ttl=TTL)


def each(name, *functions):
    return pytest.mark.parametrize(name, functions, ids=lambda function: function.__name__)


each_place = each(
    "place",
    singleton,
    *(pytest.param(place, marks=pytest.mark.long) for place in (partition, controller)),
)


class Replicas:
    """An old replica that runs the function under test, and a new one that waits for its lease."""

    def __init__(self, cluster, place):
        self.cluster, self.place, self.history = cluster, place, []
        self.thread_may_end = threading.Event()

    async def step(self, seconds=5):
        self.history.append("old began")
        await asyncio.sleep(seconds)
        self.history.append("old ended")

    def blocking_step(self):
        self.history.append("old began")
        assert self.thread_may_end.wait(60)
        self.history.append("old ended")

    async def until(self, event):
        async with asyncio.timeout(60):
            while event not in self.history:  # noqa: ASYNC110
                await asyncio.sleep(0.01)

    async def hand_over(self, function, *, after="old began"):
        """Stop the old replica, and return how many seconds that took."""
        loop, calls = asyncio.get_running_loop(), []

        async def old_function(*arguments):
            calls.append(arguments)
            self.lease = arguments[-1]
            await (function() if len(calls) == 1 else forever())

        async def new_function(*arguments):
            self.history.append("new began")

        await self.cluster.objects(Note).create("job", Note())
        self.old = await (block := self.place(self.cluster, old_function)).start()
        await self.until(after)
        async with self.place(self.cluster, new_function):
            began = loop.time()
            loop.call_later(0.15, self.thread_may_end.set)
            await block.aclose()
            seconds = loop.time() - began
            await self.until("new began")
        return seconds


def in_virtual_time(place, case):
    async def main():
        async with LocalSwarm(1, 0, heartbeat_period=5) as swarm:
            await case(Replicas(swarm.managers[0], place))

    with asyncio.Runner(loop_factory=VirtualEventLoop) as runner:
        runner.run(main())


def in_real_time(place, case, loop_factory=None):
    async def main():
        async with Cluster.init(executor=CallableExecutor({})) as cluster:
            await case(Replicas(cluster, place))

    with asyncio.Runner(loop_factory=loop_factory) as runner:
        runner.run(main())


async def forever():
    await asyncio.Event().wait()


# -- the ways to await something


async def directly(work):
    await work()


async def in_task(work):
    await asyncio.create_task(work())


async def in_gather(work):
    await asyncio.gather(forever(), asyncio.gather(forever(), work()))


async def in_wait_for(work):
    await asyncio.wait_for(work(), 3600)


async def in_task_group(work):
    async with asyncio.TaskGroup() as group:
        group.create_task(work())
        await forever()


async def in_generator(work):
    async def results():
        yield await in_wait_for(work)

    async for _ in results():
        pass


async def in_context_manager(work):
    @asynccontextmanager
    async def running():
        async with asyncio.TaskGroup() as group:
            yield group

    async with running() as group:
        group.create_task(work())


async def in_wait(work):
    task = asyncio.create_task(work())
    try:
        await asyncio.wait([task])
    finally:
        task.cancel()


async def in_anyio_group(work):
    async with anyio.create_task_group() as group:
        group.start_soon(work)
        await forever()


NESTINGS = [directly, in_task, in_gather, in_wait_for, in_task_group, in_generator]


# -- the ways to do a step that a cancellation does not end


async def to_thread(replicas):
    await asyncio.to_thread(replicas.blocking_step)


async def own_executor(replicas):
    pool = ThreadPoolExecutor(1)
    step = asyncio.get_running_loop().run_in_executor(pool, replicas.blocking_step)
    pool.shutdown(wait=False)
    await step


async def anyio_thread(replicas):
    await anyio.to_thread.run_sync(replicas.blocking_step)
    await forever()


async def thread_after_timeout(replicas):
    with suppress(TimeoutError):
        async with asyncio.timeout(None) as timeout:
            began = asyncio.create_task(replicas.until("old began"))
            began.add_done_callback(lambda _: timeout.reschedule(0))
            await to_thread(replicas)


async def thread_beside_failure(replicas):
    async def fail():
        await replicas.until("old began")
        raise Boom

    await asyncio.gather(to_thread(replicas), fail())


async def asyncio_shield(replicas, seconds=5):
    await asyncio.shield(replicas.step(seconds))


async def anyio_shield(replicas, seconds=5):
    while True:
        with anyio.CancelScope(shield=True), anyio.move_on_after(10 * seconds):
            await replicas.step(seconds)
        await anyio.lowlevel.checkpoint()


async def clean_up(replicas, seconds=5):
    replicas.history.append("old began")
    try:
        await forever()
    finally:
        await asyncio.wait_for(asyncio.sleep(seconds), 3600)
        replicas.history.append("old ended")


async def clean_up_after_except(replicas, seconds=5):
    replicas.history.append("old began")
    with suppress(asyncio.CancelledError):
        await forever()
    await asyncio.sleep(seconds)
    replicas.history.append("old ended")


def takes_turns(nesting, step):
    async def case(replicas):
        seconds = await replicas.hand_over(partial(nesting, partial(step, replicas)))
        assert replicas.history[:3] == IN_TURN and seconds < TTL
        assert isinstance(replicas.old.last_error, Boom | None)

    return case


@each_place
@each("step", to_thread, own_executor, anyio_thread, thread_after_timeout, thread_beside_failure)
def test_the_next_holder_waits_for_a_thread(place, step):
    in_real_time(place, takes_turns(directly, step))


@pytest.mark.long
@each("step", to_thread, anyio_thread)
@each("nesting", *NESTINGS[1:], in_context_manager, in_wait, in_anyio_group)
def test_the_next_holder_waits_for_the_thread_of_another_task(nesting, step):
    in_real_time(singleton, takes_turns(nesting, step))


def uvloop():
    return pytest.importorskip("uvloop").new_event_loop()


def eager_tasks():
    loop = asyncio.new_event_loop()
    loop.set_task_factory(asyncio.eager_task_factory)
    return loop


@pytest.mark.long
@each("loop_factory", uvloop, eager_tasks)
@each("step", to_thread, anyio_thread)
def test_threads_are_awaited_in_other_loops(loop_factory, step):
    in_real_time(singleton, takes_turns(in_gather, step), loop_factory)


def test_a_thread_is_told_to_stop_and_its_exception_is_reported():
    async def case(replicas):
        def work():
            replicas.history.append("old began")
            while replicas.lease.is_held:
                threading.Event().wait(0.01)
            raise Boom

        assert await replicas.hand_over(partial(asyncio.to_thread, work)) < TTL
        assert isinstance(replicas.old.last_error, Boom)

    in_real_time(singleton, case)


async def leaves_it(job):
    pass


async def awaits_it(job):
    await asyncio.wrap_future(job)


async def reads_it(job):
    job.result()


async def reads_and_handles_it(job):
    with suppress(Boom):
        job.result()


async def handles_it(job):
    with suppress(Boom):
        await asyncio.wrap_future(job)


@pytest.mark.parametrize(
    ("nesting", "ending", "failures"),
    [
        *product([directly, in_gather], [leaves_it, awaits_it, reads_it], [1]),
        (directly, handles_it, 0),
        *product([directly, in_gather], [reads_and_handles_it], [0]),
    ],
)
def test_a_thread_that_fails_while_its_function_ends_counts_once(nesting, ending, failures):
    async def case(replicas):
        def work():
            replicas.blocking_step()
            raise Boom

        async def function():
            with ThreadPoolExecutor(1) as pool:  # its exit waits for the thread
                try:
                    await asyncio.wrap_future(job := pool.submit(work))
                finally:
                    if ending in (leaves_it, reads_it, reads_and_handles_it):
                        replicas.thread_may_end.set()
                    await ending(job)

        await replicas.hand_over(partial(nesting, function))
        assert replicas.old.failures == failures

    in_real_time(singleton, case)


def test_exceptions_of_threads_that_a_function_collects_are_not_reported():
    async def case(replicas):
        def work():
            threading.Event().wait(0.05)
            raise Boom

        async def function():
            failing = asyncio.get_running_loop().run_in_executor(None, work)
            failing.add_done_callback(lambda _: replicas.history.append("old began"))
            await asyncio.gather(failing, forever(), return_exceptions=True)

        await replicas.hand_over(function)
        assert replicas.old.last_error is None

    in_real_time(singleton, case)


def test_a_threads_exception_that_the_function_has_handled_is_not_reported():
    async def case(replicas):
        def work():
            raise Boom

        async def function():
            with suppress(Boom):
                await asyncio.to_thread(work)
            await replicas.step(3600)

        await replicas.hand_over(function)
        assert replicas.old.last_error is None

    in_real_time(singleton, case)


@each_place
@each("step", asyncio_shield, anyio_shield, clean_up)
@each("nesting", *NESTINGS, in_wait)
def test_the_next_holder_waits_for_a_step_that_outlasts_the_cancellation(place, nesting, step):
    in_virtual_time(place, takes_turns(nesting, step))


@each_place
def test_the_siblings_of_a_failed_task_are_cancelled_and_awaited(place):
    async def fail():
        raise Boom

    async def beside_failure(work):
        await asyncio.gather(work(), fail())

    in_virtual_time(place, takes_turns(beside_failure, clean_up))


@each_place
@each("step", asyncio_shield, anyio_shield)
def test_a_shield_keeps_the_lease_for_only_one_ttl(place, step, caplog):
    async def case(replicas):
        assert TTL <= await replicas.hand_over(partial(step, replicas, 3600)) < TTL + 1
        assert caplog.text.count("callback.overdue") == 1

    in_virtual_time(place, case)


@each("step", clean_up, clean_up_after_except)
@each("nesting", directly, in_wait_for, in_task_group)
def test_a_clean_up_may_take_longer_than_the_ttl(nesting, step):
    async def case(replicas):
        await replicas.hand_over(partial(nesting, partial(step, replicas, 2 * TTL)))
        assert replicas.history == IN_TURN

    in_virtual_time(singleton, case)


def test_a_task_that_is_only_watched_does_not_delay_the_next_holder():
    async def case(replicas):
        unrelated = asyncio.create_task(replicas.step(3600))
        assert await replicas.hand_over(partial(asyncio.wait, [unrelated])) < 1
        assert not unrelated.cancelling()

    in_virtual_time(singleton, case)


def test_a_controller_can_poll_a_shielded_task_without_delay():
    async def case(replicas):
        task = asyncio.create_task(forever())

        async def reconcile(note, cluster):
            with suppress(TimeoutError):
                await asyncio.wait_for(asyncio.shield(task), 1)

        async with controller(replicas.cluster, reconcile) as running:
            await replicas.cluster.objects(Note).create("job", Note())
            await asyncio.sleep(2)
            assert running.metrics.calls == 1 and not task.cancelling()

    in_virtual_time(controller, case)


def test_a_shield_of_anyio_does_not_outlast_a_lost_lease():
    async def case(replicas):
        async with singleton(replicas.cluster, lambda _: anyio_shield(replicas, TTL / 4 + 1)):
            await replicas.until("old began")
            await replicas.cluster.locks.release("job")
            await asyncio.sleep(TTL / 4 + 2)
            assert replicas.history == ["old began", "old began"]

    in_virtual_time(singleton, case)


def test_a_failure_alone_stops_the_siblings_and_is_the_only_thing_reported(caplog):
    async def case(replicas):
        async def fail():
            raise Boom

        async def sibling():
            await clean_up_after_except(replicas)
            raise ValueError

        async def function(lease):
            await (forever() if replicas.history else asyncio.gather(sibling(), fail()))

        async with singleton(replicas.cluster, function) as running:
            await asyncio.sleep(6)
            assert replicas.history == IN_TURN[:2] and running.failures == 1
        assert "callback.overdue" not in caplog.text

    in_virtual_time(singleton, case)


@each("nesting", directly, in_gather)
def test_the_loss_of_the_lease_interrupts_a_clean_up(nesting):
    async def case(replicas):
        async def function(lease):
            if not replicas.history:
                await nesting(partial(clean_up, replicas, TTL / 2))

        async with singleton(replicas.cluster, function):
            await replicas.until("old began")
            await replicas.cluster.locks.release("job")
            await asyncio.sleep(TTL)
        assert replicas.history == ["old began"]

    in_virtual_time(singleton, case)


def test_the_loss_of_the_lease_interrupts_several_steps_of_a_clean_up_at_once():
    async def case(replicas):
        async def function(lease):
            if not replicas.history:
                replicas.history.append("old began")
                for _ in range(1 + FORCED_CANCEL_ROUNDS):
                    with suppress(asyncio.CancelledError):
                        await forever()
                replicas.history.append("old ended")

        async with singleton(replicas.cluster, function):
            await replicas.until("old began")
            await replicas.cluster.locks.release("job")
            await asyncio.sleep(TTL / 4 + TTL / 10 + 1)  # a renewal, and one forced cancellation
            assert replicas.history == IN_TURN[:2]

    in_virtual_time(singleton, case)


def test_a_thread_is_still_awaited_after_a_lost_lease_has_interrupted_the_clean_up():
    async def case(replicas):
        async def function(lease):
            if replicas.history:
                replicas.history.append("new began")
                await forever()
            try:
                await asyncio.to_thread(replicas.blocking_step)
            finally:
                try:
                    await forever()
                finally:
                    asyncio.get_running_loop().call_later(0.3, replicas.thread_may_end.set)

        async with replicas.cluster.singleton("job", function, ttl=4):
            await replicas.until("old began")
            await replicas.cluster.locks.release("job")
            await replicas.until("new began")
        assert replicas.history == IN_TURN

    in_real_time(singleton, case)


def test_a_shielded_task_is_cancelled_when_its_failed_function_gives_up_the_lease():
    async def case(replicas):
        task = asyncio.create_task(anyio_shield(replicas, 2 * TTL))

        async def fail():
            raise Boom

        async def function(lease):
            if not task.done():
                await asyncio.gather(task, fail())

        async with singleton(replicas.cluster, function):
            await asyncio.sleep(TTL + 1)
            assert task.cancelled() and task.cancel.__self__ is task

    in_virtual_time(singleton, case)


@each("nesting", directly, in_gather)
def test_a_task_that_was_first_watched_and_then_awaited_is_stopped(nesting):
    async def twice(work):
        task = asyncio.create_task(nesting(work))
        await asyncio.wait([task], timeout=0.001)
        await asyncio.gather(forever(), task, fail_later())

    async def fail_later():
        await asyncio.sleep(0.001)
        raise Boom

    in_virtual_time(singleton, takes_turns(twice, clean_up))


# -- cancellations that get lost


async def consume(replicas):
    """A consumer that waits in ``wait_for``, and has a slow clean-up."""
    replicas.history.append("old began")
    try:
        await asyncio.wait_for(asyncio.Future(), 3600)
    finally:
        await asyncio.sleep(5)
        replicas.history.append("old ended")


@each_place
@each("nesting", directly, in_gather, in_wait_for, in_task_group)
def test_a_cancellation_in_wait_for_arrives_once(place, nesting):
    in_virtual_time(place, takes_turns(nesting, consume))


def test_the_body_of_a_lost_lock_ends_in_wait_for():
    async def case(replicas):
        with pytest.raises(LeaseLost):
            async with asyncio.timeout(TTL), replicas.cluster.lock("job"):
                await replicas.cluster.locks.release("job")
                await consume(replicas)
        assert replicas.history == IN_TURN[:2] and not asyncio.current_task().cancelling()

    in_virtual_time(None, case)


@each_place
def test_a_loop_that_has_swallowed_its_cancellation_is_cancelled_again_after_one_ttl(place):
    async def case(replicas):
        async def function():
            swallowed = [asyncio.CancelledError]
            for _ in range(TTL):
                try:
                    await replicas.step()
                except tuple(swallowed):
                    swallowed.clear()

        assert TTL <= await replicas.hand_over(function) < TTL + 1

    in_virtual_time(place, case)


@each("nesting", directly, in_task_group)
@pytest.mark.parametrize("pause", [1, TTL + 1])
def test_a_loop_that_retries_after_every_cancellation_ends_and_may_clean_up(nesting, pause):
    async def retry(replicas):
        replicas.history.append("old began")
        try:
            for _ in range(5):
                try:
                    await forever()
                except BaseException:
                    await asyncio.sleep(pause)
            replicas.history.append("gave up")
        finally:
            await asyncio.sleep(TTL)
            replicas.history.append("old ended")

    async def case(replicas):
        await replicas.hand_over(partial(nesting, partial(retry, replicas)))
        assert replicas.history == IN_TURN

    in_virtual_time(singleton, case)


@each_place
def test_a_function_whose_task_cannot_be_created_has_failed(place):
    async def case(replicas):
        loop = asyncio.get_running_loop()
        await replicas.cluster.objects(Note).create("job", Note())
        factory = loop.get_task_factory()
        loop.set_task_factory(lambda loop, coroutine: asyncio.Task(coroutine, loop=loop))
        async with place(replicas.cluster, lambda *_: forever()) as running:
            await asyncio.sleep(1)
        loop.set_task_factory(factory)
        assert isinstance(running.last_error, TypeError)

    in_virtual_time(place, case)


@pytest.mark.parametrize("feature", [internals.AWAITED_WORK, internals.ANYIO_SHIELDS])
def test_without_a_private_name_a_singleton_works_and_warns(feature, monkeypatch, caplog, request):
    async def case(replicas):
        assert await replicas.hand_over(partial(anyio_shield, replicas)) < 1

    monkeypatch.setitem(internals.NEEDS, feature, {"asyncio": "TaskGroup:_renamed"})
    internals.is_available.cache_clear()
    request.addfinalizer(internals.is_available.cache_clear)
    in_virtual_time(singleton, case)
    assert caplog.text.count(f"{feature} does not work with Python") == 1

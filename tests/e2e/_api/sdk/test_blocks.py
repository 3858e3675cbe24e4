"""Every case of "How blocks end" in docs/reference/event-loops.md, for every kind of caller.

A case is written once, as a coroutine. For blocking code it never suspends, and Ctrl-C takes the
place of a cancellation.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
import threading
import time
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from dataclasses import dataclass

import pytest
import trio

import pyswarm
from pyswarm import CallableExecutor, LeaseLost, MemoryNetwork, SwarmError, Unavailable, blocking
from pyswarm._api.sdk.backends.local import startup
from support.swarms import WAIT_S

pytestmark = pytest.mark.long

SHORT_TTL = 2.0
"""A holder notices a loss within a quarter of this."""

CANCELLATIONS = (asyncio.CancelledError, trio.Cancelled)


@dataclass
class Note:
    text: str = ""


class Abort(BaseException):
    """An exception that ``except Exception`` does not catch, like that of ``pytest.fail``."""


async def done(value):
    return await value if inspect.isawaitable(value) else value


@asynccontextmanager
async def entered(block):
    if hasattr(type(block), "__aenter__"):
        async with block as value:
            yield value
    else:
        with block as value:
            yield value


class App:
    """An application in one style, with a cluster that it can close at any point."""

    def __init__(self, style, directory):
        self.style, _, self.place = style.partition("-")
        self.is_blocking = self.style == "blocking"
        self._directory = directory
        self.seen = []

    def new_cluster(self, directory="state"):
        cls = blocking.Cluster if self.is_blocking else pyswarm.Cluster
        options = {"executor": CallableExecutor(), "network": MemoryNetwork(), "name": "node"}
        if self.place == "shared":
            return cls.open_or_init(self._directory / directory, shared=True, **options)
        return cls.init(**options)

    def run(self, case):
        async def started():
            self.cluster = await done(self.new_cluster().start())
            self.close = self.cluster.close if self.is_blocking else self.cluster.aclose
            try:
                await case(self)
            finally:
                await done(self.close())

        async def in_asyncio():
            await started()
            assert not asyncio.current_task().cancelling()

        if self.is_blocking:
            with pytest.raises(StopIteration):
                started().send(None)
        elif self.style == "asyncio":
            asyncio.run(in_asyncio())
        elif self.place == "thread":
            trio.run(started)
        else:
            trio.run(self._in_own_loop, case)

    async def _in_own_loop(self, case):
        closing, closed = trio.Event(), trio.Event()

        async def keep(task_status):
            async with self.new_cluster() as cluster:
                task_status.started(cluster)
                await closing.wait()
            closed.set()

        async def close():
            closing.set()
            await closed.wait()

        async with trio.open_nursery() as nursery:
            self.cluster, self.close = await nursery.start(keep), close
            await case(self)
            await close()

    async def sleep(self, seconds):
        sleep = {"asyncio": asyncio.sleep, "trio": trio.sleep, "blocking": time.sleep}[self.style]
        await done(sleep(seconds))

    async def until(self, condition):
        deadline = time.monotonic() + WAIT_S
        while not await done(condition()):
            assert time.monotonic() < deadline
            await self.sleep(0.005)

    async def work(self, lease=None):
        """Run until stopped, and record how that happened."""
        if self.is_blocking:
            assert lease.wait_lost(WAIT_S)
            self.seen.append("stopped")
            return
        with self.noting_cancellation():
            await self.sleep(WAIT_S)

    @contextmanager
    def noting_cancellation(self):
        try:
            yield
        except CANCELLATIONS:
            self.seen.append("stopped")
            raise

    @asynccontextmanager
    async def cancelled(self):
        """Yield a function that cancels the body, and check that nothing else leaves it."""
        if self.is_blocking:
            with pytest.raises(KeyboardInterrupt):
                yield ctrl_c
        elif self.style == "asyncio":
            loop = asyncio.get_running_loop()
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(None) as timeout:
                    yield lambda: timeout.reschedule(loop.time())
        else:
            with trio.CancelScope() as scope:
                yield scope.cancel
            assert scope.cancelled_caught

    def callback(self, body):
        """Return ``body``, a coroutine function, as the application would write it."""
        if not self.is_blocking:
            return body

        def function(*arguments):
            with suppress(StopIteration):
                body(*arguments).send(None)

        return function

    async def with_callback(self, kind, body, **options):
        """Return a singleton or a controller that calls ``body(lease or object)``."""
        if kind == "singleton":
            return self.cluster.singleton("job", self.callback(body), **options)
        await done(self.cluster.objects(Note).apply("note", Note()))
        return self.cluster.controller(Note, self.callback(lambda note, _: body(note)), **options)

    async def until_stopped(self, argument):
        """A callback that runs until it is stopped."""
        self.seen.append("began")
        if not self.is_blocking:
            await self.work()
        elif isinstance(argument, blocking.Lease):
            await self.work(argument)
        else:
            assert argument.wait_cancelled(WAIT_S)
            self.seen.append("stopped")

    async def take_locks_away(self):
        for lock in await done(self.cluster.locks.list()):
            await done(self.cluster.locks.release(lock.name))

    async def notes(self):
        return [one.name for one in await done(self.cluster.objects(Note).list())]


def ctrl_c():
    raise KeyboardInterrupt


LONG = [pytest.param(one, marks=pytest.mark.long) for one in ("trio-thread", "trio-shared")]
ASYNC = ["asyncio", "trio", "asyncio-shared", *LONG]
ALL = [*ASYNC, "blocking", pytest.param("blocking-shared", marks=pytest.mark.long)]


def cell(styles=ALL, **parameters):
    """Turn ``async def case(app, **parameters)`` into a test for each style."""

    def decorate(case):
        def test(style, tmp_path, **given):
            App(style, tmp_path).run(lambda app: case(app, **given))

        names = ["style", "tmp_path", *parameters]
        kind = inspect.Parameter.KEYWORD_ONLY
        test.__signature__ = inspect.Signature([inspect.Parameter(one, kind) for one in names])
        for name, values in {"style": styles, **parameters}.items():
            test = pytest.mark.parametrize(name, values)(test)
        return test

    return decorate


WITH_CALLBACK = ["singleton", "controller"]


# -- the body raises, or is cancelled


async def in_every_block(app, end):
    """Call ``end`` inside one block of each kind."""
    cluster = app.cluster
    async with (
        entered(await app.with_callback("singleton", app.until_stopped)),
        entered(await app.with_callback("controller", app.until_stopped)),
        entered(cluster.lock("migrate")),
        entered(cluster.events()) as app.events,
        entered(cluster.transaction()) as tx,
    ):
        tx.objects(Note).create("dropped", Note())
        await app.until(lambda: len(app.seen) == 2)
        await done(end())
        await app.sleep(WAIT_S)


async def check_every_block_has_cleaned_up(app):
    assert app.seen == ["began", "began", "stopped", "stopped"]
    assert await done(app.cluster.locks.list()) == []
    assert await app.notes() == ["note"]
    assert await read(app.events) is None


async def read(stream):
    return await anext(stream, None) if hasattr(stream, "__anext__") else next(stream, None)


@cell(error=[KeyError(), SystemExit(3)])
async def test_an_exception_of_the_body_leaves_every_block_unchanged(app, error):
    def fail():
        raise error

    with pytest.raises(type(error)) as caught:
        await in_every_block(app, fail)
    assert caught.value is error
    await check_every_block_has_cleaned_up(app)


@cell()
async def test_a_cancellation_leaves_every_block_unchanged(app):
    async with app.cancelled() as cancel:
        await in_every_block(app, cancel)
    await check_every_block_has_cleaned_up(app)


@cell()
async def test_a_cancellation_stops_a_cluster(app):
    async with app.cancelled() as cancel, entered(app.new_cluster()) as cluster:
        cancel()
        await app.sleep(WAIT_S)
    with pytest.raises(SwarmError):
        await done(cluster.configs.create("late", b"1"))


@cell(ASYNC)
async def test_an_exception_in_the_clean_up_of_a_cancelled_body_is_not_lost(app):
    with pytest.raises(KeyError):
        async with (
            app.cancelled() as cancel,
            app.new_cluster(),
            await app.with_callback("singleton", app.until_stopped),
            app.cluster.lock("migrate"),
        ):
            try:
                cancel()
                await app.sleep(WAIT_S)
            finally:
                raise KeyError


@cell(ASYNC)
async def test_a_cancellation_interrupts_a_commit(app):
    class Upload:
        async def read(self, size):
            cancel()
            await app.work()

    async with app.cancelled() as cancel, app.cluster.transaction() as tx:
        tx.configs.create("slow", Upload())
    assert app.seen == ["stopped"] and await app.cluster.configs.list() == []


# -- the lease is lost


@cell()
async def test_a_lost_lock_stops_its_body_and_raises(app):
    with pytest.raises(LeaseLost, match="lock migrate was lost"):
        async with entered(app.cluster.lock("migrate", ttl=SHORT_TTL)) as lease:
            assert not await done(lease.wait_lost(0))
            await app.take_locks_away()
            await app.work(lease)
    assert app.seen == ["stopped"] and not lease.is_held


@cell(kind=WITH_CALLBACK)
async def test_a_lost_lease_stops_and_restarts_a_callback_but_not_the_body(app, kind):
    async with entered(await app.with_callback(kind, app.until_stopped, ttl=SHORT_TTL)) as block:
        await app.until(lambda: app.seen)
        await app.take_locks_away()
        await app.until(lambda: len(app.seen) >= 3)
        assert app.seen[:3] == ["began", "stopped", "began"] and block.failures == 0


@cell()
async def test_a_fenced_transaction_raises_and_commits_nothing(app):
    async with entered(app.cluster.lock("migrate")) as lease:
        pass
    with pytest.raises(LeaseLost):
        async with entered(lease.cluster.transaction()) as tx:
            tx.objects(Note).create("late", Note())
    assert await app.notes() == []


# -- the cluster closes


@cell()
async def test_a_failure_of_the_node_cancels_the_body_and_is_raised(app):
    async def fail(*_):
        while not app.seen:  # noqa: ASYNC110 (the body may be in another thread)
            await trio.sleep(0.005)
        raise OSError("the node is broken")

    with pytest.MonkeyPatch.context() as patch, pytest.raises(OSError, match="node is broken"):
        patch.setattr(startup, "refresh_description", fail)
        async with entered(app.new_cluster(directory="other")) as cluster:
            app.seen.append("entered")
            await (done(cluster.wait_stopped()) if app.is_blocking else app.work())
    assert app.is_blocking or app.seen == ["entered", "stopped"]


async def close_from_body(app):
    """Close the cluster. Under asyncio and trio, this cancels the body of a lock."""
    with app.noting_cancellation():
        await done(app.close())


@cell()
async def test_closing_the_cluster_loses_its_locks_at_once(app):
    with pytest.raises(LeaseLost, match="its cluster has stopped"):
        async with entered(app.cluster.lock("migrate", ttl="1h")) as lease:
            await close_from_body(app)
            assert not lease.is_held
            await app.work(lease)
    assert app.seen == ["stopped"] and await done(lease.wait_lost())


@cell(kind=WITH_CALLBACK)
async def test_closing_the_cluster_stops_a_callback_but_not_the_body(app, kind):
    async with entered(await app.with_callback(kind, app.until_stopped, ttl="1h")) as block:
        await app.until(lambda: app.seen)
        await done(app.close())
        await app.until(lambda: "stopped" in app.seen)
        assert not block.is_active
    assert app.seen == ["began", "stopped"]


@cell()
async def test_closing_the_cluster_fails_an_open_transaction(app):
    with pytest.raises(Unavailable) as caught:
        async with entered(app.cluster.transaction()) as tx:
            tx.objects(Note).create("late", Note())
            await done(app.close())
            await app.sleep(0.01)
            app.seen.append("went on")
    assert caught.value.outcome == "not_applied" and app.seen == ["went on"]


@cell()
async def test_closing_the_cluster_ends_a_stream(app):
    async with entered(app.cluster.events(kinds=["config"])) as events:
        await done(app.cluster.configs.create("first", b"1"))
        assert (await read(events)).name == "first"
        await done(app.close())
        with suppress(Unavailable) if app.place == "shared" else nullcontext():
            assert await read(events) is None


@cell(kind=WITH_CALLBACK)
async def test_a_callback_can_close_the_cluster(app, kind):
    async def close(_):
        try:
            await done(app.close())
        finally:
            app.seen.append("ended")

    async with entered(await app.with_callback(kind, close, ttl="1h")):
        await app.until(lambda: app.seen)


@cell()
async def test_a_singleton_can_close_its_own_block(app):
    async def close(_):
        await app.until(lambda: app.seen)
        await done(starting.close() if app.is_blocking else starting.aclose())

    async def is_released():
        return not await done(app.cluster.locks.list())

    starting = await app.with_callback("singleton", close, ttl="1h")
    singleton = await done(starting.start())
    await app.until(lambda: singleton.is_active)
    app.seen.append("active")
    await app.until(is_released)


def test_a_function_task_can_close_the_cluster():
    async def main():
        async def close(task):
            await cluster.aclose()

        cluster = await pyswarm.Cluster.init(executor=CallableExecutor({"close": close})).start()
        with suppress(SwarmError):
            await cluster.services.create("close", image="close")
            await cluster.wait_stopped()
        await cluster.aclose()

    before = set(threading.enumerate())
    asyncio.run(main())
    assert not [one for one in set(threading.enumerate()) - before if "pyswarm" in one.name]


# -- a callback raises


def raising_once(app, error):
    async def callback(_):
        app.seen.append("called")
        if len(app.seen) == 1:
            raise error

    return callback


@cell(kind=WITH_CALLBACK)
async def test_an_exception_of_a_callback_is_retried(app, kind):
    async with entered(await app.with_callback(kind, raising_once(app, KeyError()))):
        await app.until(lambda: len(app.seen) == 2)


@cell(ASYNC, kind=WITH_CALLBACK, error=[SystemExit, Abort])
async def test_an_exit_in_a_callback_cancels_the_body_and_is_raised(app, kind, error):
    with pytest.raises(error):
        async with await app.with_callback(kind, raising_once(app, error())):
            await app.work()
    assert app.seen == ["called", "stopped"] and await app.cluster.locks.list() == []


@cell(kind=WITH_CALLBACK)
async def test_an_exit_is_retried_if_no_body_can_be_cancelled(app, kind):
    starting = await app.with_callback(kind, raising_once(app, SystemExit("no price list")))
    block = await done(starting.start())
    await app.until(lambda: len(app.seen) == 2)
    if kind == "singleton":
        assert block.failures == 1 and "SystemExit('no price list')" in str(block.last_error)
    await done(starting.close() if app.is_blocking else starting.aclose())


@cell(["asyncio", "asyncio-shared"], kind=WITH_CALLBACK)
async def test_a_stray_cancelled_error_of_a_callback_is_retried(app, kind):
    async with await app.with_callback(kind, raising_once(app, asyncio.CancelledError())):
        await app.until(lambda: len(app.seen) == 2)


# -- several at once


@asynccontextmanager
async def lost_lock(app, name="migrate"):
    """Run the body as the clean-up of a lock that was just lost."""
    async with entered(app.cluster.lock(name, ttl=SHORT_TTL)) as lease:
        try:
            await app.take_locks_away()
            await app.work(lease)
        finally:
            yield


@cell()
async def test_the_callers_cancellation_wins_over_a_lost_lease(app):
    async with app.cancelled() as cancel, lost_lock(app):
        cancel()
        await app.sleep(WAIT_S)


@cell()
async def test_the_bodys_exception_wins_over_a_lost_lease(app):
    with pytest.raises(KeyError) as caught:
        async with lost_lock(app):
            raise KeyError
    assert "lock migrate was lost" in caught.value.__notes__[0]


@cell()
async def test_a_lost_lease_wins_over_an_error_of_the_swarm(app):
    with pytest.raises(LeaseLost):
        async with lost_lock(app):
            raise Unavailable("no leader")


@cell(ASYNC)
async def test_an_inner_lock_passes_on_the_cancellation_of_an_outer_one(app):
    with pytest.raises(LeaseLost, match="lock outer"):
        async with app.cluster.lock("outer", ttl=SHORT_TTL * 2):
            with suppress(LeaseLost):
                async with lost_lock(app, "inner"):
                    with trio.CancelScope(shield=True) if app.style == "trio" else nullcontext():
                        await app.sleep(0 if app.style == "trio" else WAIT_S)
            await app.sleep(WAIT_S)


@cell()
async def test_nested_locks_that_are_lost_together_raise_for_the_outer_one(app):
    with pytest.raises(LeaseLost, match="lock outer"):
        async with entered(app.cluster.lock("outer")), entered(app.cluster.lock("inner")) as lease:
            await close_from_body(app)
            await app.work(lease)


@cell(ASYNC, ending=["cancellation", "exception"])
async def test_an_exit_in_a_callback_wins_over_everything_else(app, ending):
    async def leave(_):
        await app.until(lambda: app.seen)
        raise Abort

    with pytest.raises(Abort):
        async with app.cancelled() as cancel, app.cluster.singleton("job", leave):
            try:
                app.seen.append("entered")
                await app.sleep(WAIT_S)
            finally:
                if ending == "exception":
                    raise KeyError
                cancel()
                await app.sleep(WAIT_S)


@pytest.mark.parametrize("kind", ["singleton", "controller"])
def test_a_callback_neither_fails_nor_restarts_when_asyncio_shuts_down(kind, caplog):
    """After the manual's handler for SIGTERM, ``asyncio.run`` cancels all tasks at once."""
    calls = []

    async def work(*_):
        calls.append(None)
        if len(calls) == 1:
            asyncio.get_running_loop().call_soon(sys.exit)
        await asyncio.sleep(WAIT_S)

    async def main():
        options = {"executor": CallableExecutor(), "network": MemoryNetwork()}
        async with pyswarm.Cluster.init(**options) as cluster:
            await cluster.objects(Note).create("note", Note())
            is_singleton = kind == "singleton"
            block = (
                cluster.singleton("job", work) if is_singleton else cluster.controller(Note, work)
            )
            async with block:
                try:
                    await asyncio.sleep(WAIT_S)
                finally:
                    await asyncio.sleep(0.3)  # longer than the pause before a retry

    with pytest.raises(SystemExit):
        asyncio.run(main())
    assert len(calls) == 1
    assert [one.getMessage() for one in caplog.records if one.levelname == "ERROR"] == []

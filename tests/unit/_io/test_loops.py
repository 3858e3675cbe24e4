"""Calls across event loops: results, errors, cancellation in both directions, and shutdown."""

from __future__ import annotations

import asyncio
import gc
import signal
import sys
import threading
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar

import pytest
import trio
import trio.testing

from pyswarm._api.sdk.streams import Stream
from pyswarm._io.loops import LoopThread, current_loop, trio_loop
from pyswarm.errors import Cancelled, NotFound, Unimplemented


@asynccontextmanager
async def own_loop(name: str = "pyswarm") -> AsyncIterator[LoopThread]:
    loop = LoopThread(name)
    loop.start()
    try:
        yield loop
    finally:
        await loop.aclose()


async def where() -> str:
    await trio.lowlevel.checkpoint()
    return threading.current_thread().name


async def fail() -> None:
    raise NotFound("gone")


async def test_call_runs_on_the_other_loop() -> None:
    async with own_loop("over there") as loop:
        assert await loop.run(where) == "over there"
        assert await trio_loop().run(where) != "over there"
        with pytest.raises(NotFound, match="gone"):
            await loop.run(fail)
        many: list[str] = []

        async def one() -> None:
            many.append(await loop.run(where))

        async with trio.open_nursery() as nursery:
            for _ in range(50):
                nursery.start_soon(one)
        assert many == ["over there"] * 50
    assert "over there" not in [thread.name for thread in threading.enumerate()]


async def test_caller_cancellation_takes_precedence_over_the_resulting_error() -> None:
    home = trio.lowlevel.current_trio_token()
    async with own_loop() as there:
        for loop in (trio_loop(), there):
            with trio.CancelScope() as scope:

                async def halted(here: bool, scope: trio.CancelScope = scope) -> None:
                    if here:
                        scope.cancel()
                    else:
                        home.run_sync_soon(scope.cancel)
                    raise Cancelled("the node has stopped")

                await loop.run(halted, loop is not there)
            assert scope.cancelled_caught


async def test_cancelling_the_caller_cancels_the_remote_call() -> None:
    """The caller waits until the remote call has finished too."""
    ended = []

    async def wait() -> None:
        try:
            await trio.sleep_forever()
        finally:
            ended.append(threading.current_thread().name)

    async with own_loop("over there") as loop:
        with trio.move_on_after(0.05) as scope:
            await loop.run(wait)
        assert scope.cancelled_caught
        assert ended == ["over there"]


async def test_stopping_the_loop_fails_pending_and_later_calls() -> None:
    told = []

    async def caller() -> None:
        try:
            await loop.run(trio.sleep_forever)
        except Cancelled as error:
            told.append(str(error))

    async with trio.open_nursery() as nursery, own_loop() as loop:
        nursery.start_soon(caller)
        await trio.testing.wait_all_tasks_blocked()
        await loop.run(where)
    assert told == ["the node has stopped"]
    with pytest.raises(Cancelled):
        await loop.run(where)
    loop.soon(lambda: told.append("never"))
    assert len(told) == 1


class Numbers:
    """Yields the batches (1, 2) and (3,), and then ends."""

    def __init__(self) -> None:
        self.batches: list[Sequence[int] | None] = [(1, 2), (3,), None]
        self.opened = 0
        self.closed = 0

    async def open(self) -> None:
        self.opened += 1

    async def take(self) -> Sequence[int] | None:
        return self.batches.pop(0)

    def close(self) -> None:
        self.closed += 1


async def test_stream_source_is_closed_exactly_once() -> None:
    """The stream is exhausted, abandoned, closed explicitly, or never started."""
    loop = trio_loop()
    source = Numbers()
    assert [number async for number in Stream(loop, source)] == [1, 2, 3]
    await trio.testing.wait_all_tasks_blocked()
    assert (source.opened, source.closed) == (1, 1)

    source = Numbers()
    async for number in Stream(loop, source):
        assert number == 1
        break
    gc.collect()
    await trio.testing.wait_all_tasks_blocked()
    assert source.closed == 1

    source = Numbers()
    async with Stream(loop, source) as stream:
        assert await anext(stream) == 1
    with pytest.raises(StopAsyncIteration):
        await anext(stream)
    await trio.testing.wait_all_tasks_blocked()
    assert source.closed == 1

    source = Numbers()
    Stream(loop, source)
    gc.collect()
    await trio.testing.wait_all_tasks_blocked()
    assert (source.opened, source.closed) == (0, 1)


async def test_calls_that_share_a_task_share_neither_context_nor_cancellation() -> None:
    name: ContextVar[str] = ContextVar("name", default="unset")

    async def swap(new: str) -> str:
        await trio.lowlevel.checkpoint()
        old = name.get()
        name.set(new)
        return old

    async with own_loop() as loop:
        statistics = trio.lowlevel.current_statistics
        before = loop.ask(statistics).tasks_living
        done = threading.Event()
        cancel_late = loop.spawn(swap, "first", on_done=done.set)
        done.wait()
        cancel_late()
        assert await loop.run(swap, "second") == "unset"
        with trio.move_on_after(0.01):
            await loop.run(trio.sleep_forever)
        name.set("the caller's")
        results = [await loop.run(swap, "third") for _ in range(20)]
        assert set(results) == {"the caller's"}
        with trio.fail_after(60):
            while loop.ask(statistics).tasks_living > before:  # noqa: ASYNC110
                await trio.sleep(0.01)


@pytest.mark.skipif(not hasattr(signal, "pthread_kill"), reason="signals a thread")
def test_a_blocked_main_thread_handles_a_signal_that_another_thread_has_received() -> None:
    loop, handled = LoopThread("pyswarm"), trio.Event()

    async def wait_for_handler() -> None:
        await trio.sleep(0.01)  # the caller blocks meanwhile
        signal.pthread_kill(threading.get_ident(), signal.SIGUSR1)
        with trio.fail_after(10):
            await handled.wait()

    loop.start()
    former = signal.signal(signal.SIGUSR1, lambda *_: loop.soon(handled.set))
    try:
        loop.call(wait_for_handler)
    finally:
        signal.signal(signal.SIGUSR1, former)
        loop.stop()


def call_with_handler(loop: LoopThread, function: str, handler: Callable[[], object]) -> None:
    """Make a call, and interrupt it with ``handler`` at the beginning of ``function``."""

    def interrupt(frame, event, _):
        if event == "call" and frame.f_code.co_name == function:
            sys.setprofile(None)
            handler()

    sys.setprofile(interrupt)
    try:
        loop.call(where)
    finally:
        is_pending = sys.getprofile() is interrupt
        sys.setprofile(None)
        assert not is_pending


@pytest.mark.parametrize("function", ["_wake", "wakeup_thread_and_signal_safe"])
@pytest.mark.parametrize("action", ["raise", "call", "stop"])
def test_a_signal_handler_may_interrupt_the_wake_up_of_a_loop(function: str, action: str) -> None:
    loop, answers = LoopThread("pyswarm"), []

    def handler() -> None:
        if action == "raise":
            raise KeyboardInterrupt
        answers.append(loop.call(trio.to_thread.run_sync, int))
        if action == "stop":
            loop.stop()

    loop.start()
    with suppress({"raise": KeyboardInterrupt, "call": (), "stop": Cancelled}[action]):
        call_with_handler(loop, function, handler)
    loop.stop()
    assert answers == ([] if action == "raise" else [0])


def test_only_an_interrupted_wake_up_needs_trios_lock(monkeypatch: pytest.MonkeyPatch) -> None:
    loop, token_class, calls = LoopThread("pyswarm"), trio.lowlevel.TrioToken, []
    queue_of = token_class._reentry_queue.__get__

    def run_sync_soon(self, *args, **options):
        queue_of(self).run_sync_soon(*args, **options)

    def handler() -> None:
        with pytest.raises(Unimplemented, match=f"trio {trio.__version__}, .*_reentry_queue"):
            loop.call(trio.to_thread.run_sync, calls.append, "refused")

    loop.start()
    monkeypatch.setattr(token_class, "run_sync_soon", run_sync_soon)  # as after a renaming
    monkeypatch.delattr(token_class, "_reentry_queue")
    call_with_handler(loop, "wakeup_thread_and_signal_safe", handler)
    loop.call(trio.to_thread.run_sync, calls.append, "ordinary")
    loop.stop()
    assert calls == ["ordinary"]


def test_a_script_whose_loop_was_stopped_is_not_resumed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "ipykernel", raising=False)
    steps, owners = [], []

    async def script() -> None:
        owners.append(current_loop())
        owners[0].spawn(asyncio.Event().wait, on_done=lambda: None)
        await asyncio.sleep(0)
        asyncio.get_running_loop().stop()
        await asyncio.sleep(0)
        steps.append("continued")

    with asyncio.Runner() as runner:
        task = runner.get_loop().create_task(script())
        runner.get_loop().run_forever()
        owners[0].resume_for(lambda: asyncio.sleep(0))
        assert not task.done()
    assert steps == []


def test_forced_cancellations_end_a_loop_around_wait_for_that_rarely_waits():
    batch, cancellers, done = 500, [], []

    async def fetch():
        if len(done) % batch == batch - 1:
            for _ in range(5):
                await asyncio.sleep(0)

    async def consume():
        cancellers.append(current_loop().forced_canceller())
        while len(done) < 20 * batch:
            if len(done) % batch == 1:
                cancellers[0]()
            done.append(await asyncio.wait_for(fetch(), 60))

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(consume())

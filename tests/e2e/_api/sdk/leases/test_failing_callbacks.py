"""Tests how pyswarm handles an application's callback that raises, hangs or ignores cancellation.

The tests combine three things:

- A *call site* is a feature that calls the application's code, such as a singleton or a filter.
- A *faulty body*, such as ``raises`` or ``never_ends``, is what the callback does.
- A *style* is how the application is written: for asyncio, for trio or as blocking code.

Each test is written once, as a coroutine, and runs in virtual time. In the blocking style, none of
its ``await`` expressions suspends, so a single ``send(None)`` runs it without an event loop.

Commands need real time, so their tests are in ``e2e/cli/test_lock_run.py``. Correct callbacks for
asyncio are tested in ``test_callback_handover.py``.
"""

from __future__ import annotations

import asyncio
import gc
import inspect
import logging
import time
import traceback
import weakref
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from types import SimpleNamespace

import pytest
import trio

from pyswarm import InvalidArgument, SwarmError
from pyswarm.blocking import Block
from pyswarm.model import Healthcheck, IPAMOptions
from pyswarm.testing import LocalSwarm, VirtualEventLoop

pytestmark = [pytest.mark.computes, pytest.mark.long]

STYLES = ["asyncio", "trio", "blocking"]
TTL = 10
CLEAN_UP_S = 18
"""Blocking code cannot be cancelled, so it runs for this long. That outlasts every timeout."""


@dataclass(frozen=True)
class Note:
    text: str = ""


class Boom(Exception):
    pass


async def maybe_await(value):
    return await value if inspect.isawaitable(value) else value


class App:
    """An application with a swarm of one node. It hides the differences between the styles."""

    def __init__(self, style):
        self.style = style
        self.running = 0  # the calls of the faulty function that have not ended
        self.is_over = False  # lets `never_ends` return after the test
        # A call site sets those of the following that apply to it.
        self.handle = None  # reports the callback's exception as `last_error`
        self.service = None  # has the callback's traceback in its log
        self.lock = None  # the name of the lock under which the callback runs
        self.blocks = AsyncExitStack()

    def run(self, case):
        async def main():
            async with AsyncExitStack() as self._swarm_block, self.blocks:
                try:
                    await case()
                finally:
                    self.is_over = True

        if self.style == "trio":
            trio.run(main)
        elif self.style == "asyncio":
            with asyncio.Runner(loop_factory=VirtualEventLoop) as runner:
                runner.run(main())
        else:
            with suppress(StopIteration):
                main().send(None)

    async def start(self, **options):
        swarm = LocalSwarm(1, 0, virtual_time=True, heartbeat_period=5, **options)
        swarm = Block(swarm) if self.style == "blocking" else swarm
        self.swarm = await self._enter(self._swarm_block, swarm)
        self.cluster = self.swarm.managers[0]

    async def enter(self, block):
        self.handle = await self._enter(self.blocks, block)

    async def _enter(self, stack, block):
        if self.style == "blocking":
            return stack.enter_context(block)
        return await stack.enter_async_context(block)

    async def advance(self, seconds):
        await maybe_await(self.swarm.advance(seconds))

    async def sleep(self, seconds):
        sleep = {"asyncio": asyncio.sleep, "trio": trio.sleep, "blocking": time.sleep}[self.style]
        await maybe_await(sleep(seconds))

    def function(self, body, *, is_plain=False):
        """Return a callback that runs ``body``. It is a plain function in the blocking style or
        with ``is_plain``, and a coroutine function otherwise."""

        async def faulty_function(*arguments):
            self.running += 1
            try:
                await body(self)
            finally:
                self.running -= 1

        def plain(*arguments):
            with suppress(StopIteration):
                faulty_function().send(None)

        return plain if is_plain or self.style == "blocking" else faulty_function

    async def tracebacks(self, caplog):
        """Return the tracebacks in the node's log and in the task's."""
        text = "".join(
            "".join(traceback.format_exception(record.exc_info[1]))
            for record in caplog.records
            if record.exc_info and record.levelno >= logging.WARNING
        )
        if self.service is not None and self.style == "blocking":
            text += "".join(map(str, self.service.logs()))
        elif self.service is not None:
            text += "".join([str(line) async for line in self.service.logs()])
        return text


# -- call sites: each starts a swarm, registers `function`, and causes it to be called


async def singleton(app, function):
    await app.start()
    await app.enter(app.cluster.singleton(lock := "job", function, ttl=TTL))
    app.lock = lock


async def partition(app, function):
    await app.start()
    await app.enter(app.cluster.partitions(lock := "job", 1, function, ttl=TTL))
    app.lock = lock


def nothing(*arguments):
    pass


async def controller(app, reconcile=nothing, **options):
    await app.start()
    await app.enter(app.cluster.controller(Note, reconcile, ttl=TTL, **options))
    app.lock = "controller/Note"
    return await maybe_await(app.cluster.objects(Note).create("job", Note()))


async def reconcile(app, function):
    await controller(app, function)


async def finalizer(app, function):
    await maybe_await((await controller(app, finalize=function)).remove())


async def selector(app, function):
    await controller(app, watches={Note: function})
    await app.advance(1)
    await maybe_await(app.cluster.objects(Note).create("other", Note()))
    app.handle = app.lock = None


def idle(app):
    async def sleep(task):
        await app.sleep(3600)

    return (lambda task: task.wait_stop(None)) if app.style == "blocking" else sleep


async def create_service(app, **options):
    return await maybe_await(app.cluster.services.create("job", image="job", **options))


async def scaling_rule(app, function):
    await app.start(images={"job": idle(app)})
    await create_service(app)
    await app.enter(app.cluster.autoscale("job", function, max=3, every=1))
    app.handle = None


async def secret_driver(app, function):
    await app.start(images={"job": idle(app)})
    app.cluster.secrets.register_driver("job", function)
    await maybe_await(app.cluster.secrets.create("key", driver="job"))
    await create_service(app, secrets=["key"], restart_condition="none")


async def ipam_driver(app, function):
    await app.start(ipam={"job": SimpleNamespace(allocate=function, release=nothing)})
    with pytest.raises(SwarmError):
        await maybe_await(app.cluster.networks.create("net", ipam=IPAMOptions(driver="job")))


async def function_task(app, function):
    await app.start(images={"job": function})
    app.service = await create_service(app, restart_condition="none")


async def health_check(app, function):
    await app.start(images={"job": idle(app)}, checks={"job": function})
    check = Healthcheck(("CMD", "job"), interval=1, timeout=1, retries=100)
    app.service = await create_service(app, healthcheck=check)


async def admission(app, function):
    await app.start(admission=[function])
    with pytest.raises(SwarmError):
        await create_service(app)


async def filter_(app, function):
    await app.start(filters=[function])
    await create_service(app)


async def strategy(app, function):
    await app.start(images={"job": idle(app)}, strategy=SimpleNamespace(name="own", score=function))
    await create_service(app)


UNDER_LEASE = [singleton, partition, reconcile, finalizer]
DRIVERS = [secret_driver, ipam_driver]
SYNCHRONOUS = [admission, filter_, strategy]
"""These callbacks are plain functions that run in the node's loop, so nothing can cancel them."""
CANCELLABLE = [*UNDER_LEASE, selector, scaling_rule, *DRIVERS, function_task]
ALL = [*CANCELLABLE, health_check, *SYNCHRONOUS]


def for_each(call_sites, styles=STYLES):
    """Turn ``async def case(app, call_site, caplog)`` into a test for each style and call site."""

    def decorate(case):
        @pytest.mark.parametrize("call_site", call_sites, ids=lambda call_site: call_site.__name__)
        @pytest.mark.parametrize("style", styles)
        def test(style, call_site, caplog):
            app = App(style)
            app.run(lambda: case(app, call_site, caplog))

        return test

    return decorate


async def stop(app, call_site):
    """Cancel the function. A driver is cancelled by its timeout."""
    if call_site is function_task:
        await maybe_await(app.service.scale(0))
        app.service = None
    elif call_site not in DRIVERS:
        await app.blocks.aclose()


def warnings_about(caplog, event):
    return [one.fields for one in caplog.records if getattr(one, "event", "") == event]


# -- faulty bodies


async def raises(app):
    raise Boom("secret")


async def raises_in_clean_up(app):
    try:
        await app.sleep(CLEAN_UP_S)
    finally:
        raise Boom("secret")


async def swallows_one_cancellation(app):
    with suppress(asyncio.CancelledError, trio.Cancelled):
        await app.sleep(3600)
    await app.sleep(3600)


async def never_ends(app):
    while not app.is_over:
        if app.style == "trio":
            with trio.CancelScope(shield=True):
                await trio.sleep(1)
        else:
            with suppress(asyncio.CancelledError, SystemExit):
                await app.sleep(1)


async def fails_an_assertion(app):
    assert app.running == 0, "two owners"


async def hides_an_assertion(app):
    try:
        await fails_an_assertion(app)
    finally:
        raise Boom


async def calls_pytest_fail(app):
    pytest.fail("two owners")


@for_each(ALL)
async def test_an_exception_is_logged_with_its_traceback(app, call_site, caplog):
    await call_site(app, app.function(raises, is_plain=call_site in SYNCHRONOUS))
    await app.advance(3)
    text = await app.tracebacks(caplog)
    assert "in raises" in text and "Boom" in text
    # The message of a driver's exception is left out, because it may contain a secret.
    assert ("Boom: secret" in text) == (call_site not in DRIVERS)
    if app.handle is not None:
        assert isinstance(app.handle.last_error, Boom)


@pytest.mark.long
@for_each(CANCELLABLE)
async def test_an_exception_of_the_clean_up_is_logged_with_its_traceback(app, call_site, caplog):
    await call_site(app, app.function(raises_in_clean_up))
    await app.advance(2)
    await stop(app, call_site)
    await app.advance(CLEAN_UP_S)
    assert "in raises_in_clean_up" in await app.tracebacks(caplog)
    if app.handle is not None:
        assert isinstance(app.handle.last_error, Boom)


@for_each(UNDER_LEASE)
async def test_an_exception_after_the_loss_of_the_lease_is_logged(app, call_site, caplog):
    await call_site(app, app.function(raises_in_clean_up))
    await app.advance(2)
    await maybe_await(app.cluster.locks.release(app.lock))
    await app.advance(CLEAN_UP_S - 1)
    assert "in raises_in_clean_up" in await app.tracebacks(caplog)
    assert isinstance(app.handle.last_error, Boom)


@for_each([*UNDER_LEASE, *DRIVERS, function_task], styles=["asyncio", "trio"])
async def test_a_function_without_protection_is_cancelled_again(app, call_site, caplog):
    ended = []

    async def body(app):
        try:
            await (app.sleep(3600) if ended else swallows_one_cancellation(app))
        finally:
            ended.append(True)

    await call_site(app, app.function(body))
    await app.advance(2)
    await (maybe_await(app.cluster.locks.release(app.lock)) if app.lock else stop(app, call_site))
    await app.advance(TTL / 2 if app.lock else 15)
    assert ended


@for_each(UNDER_LEASE)
async def test_a_function_that_outlives_its_lease_is_logged(app, call_site, caplog):
    await call_site(app, app.function(never_ends))
    await app.advance(2)
    await maybe_await(app.cluster.locks.release(app.lock))
    await app.advance(TTL / 4 + 0.1)
    assert [fields["lock"] for fields in warnings_about(caplog, "lock.lost")] == [app.lock]
    assert not warnings_about(caplog, "callback.overdue")
    await app.advance(TTL)
    (overdue,) = warnings_about(caplog, "callback.overdue")
    assert "job" in overdue["callback"]
    # No second call starts meanwhile, except that a blocking singleton abandons its thread.
    if not (call_site is singleton and app.style == "blocking"):
        assert app.running == 1


@for_each([selector, scaling_rule])
async def test_a_brief_function_that_hangs_is_logged(app, call_site, caplog):
    await call_site(app, app.function(never_ends))
    await app.advance(35)
    assert len(warnings_about(caplog, "callback.slow")) == 1


@pytest.mark.long
@for_each(DRIVERS)
async def test_a_driver_that_never_ends_still_times_out(app, call_site, caplog):
    await call_site(app, app.function(never_ends))
    await app.advance(6)
    assert "did not answer within" in caplog.text and app.running
    assert (await maybe_await(app.cluster.status())).has_session


@for_each([function_task])
async def test_a_task_that_never_ends_is_logged(app, call_site, caplog):
    await call_site(app, app.function(never_ends))
    await app.advance(2)
    await stop(app, call_site)
    await app.advance(15)
    (overdue,) = warnings_about(caplog, "callback.overdue")
    assert overdue["callback"].startswith("task job.1")


@for_each([*UNDER_LEASE, selector, scaling_rule, *DRIVERS, *SYNCHRONOUS])
async def test_a_function_with_the_wrong_parameters_is_refused_at_once(app, call_site, caplog):
    with pytest.raises(InvalidArgument, match="must be a function that takes"):
        await call_site(app, lambda: None)


@for_each(ALL, styles=["asyncio"])
async def test_a_function_whose_annotations_cannot_be_evaluated_is_called(app, call_site, caplog):
    function, names = app.function(raises, is_plain=call_site in SYNCHRONOUS), {}
    source = "def model(*arguments: OnlyForTypeCheckers): pass"
    exec(compile(source, "application.py", "exec", dont_inherit=True), names)
    function.__annotate__ = names["model"].__annotate__
    await call_site(app, function)
    await app.advance(3)
    assert "in raises" in await app.tracebacks(caplog)


@for_each([function_task, health_check])
async def test_a_task_with_the_wrong_parameters_fails_with_the_reason(app, call_site, caplog):
    await call_site(app, lambda: None)
    await app.advance(3)
    assert "takes 0 positional arguments" in await app.tracebacks(caplog)


@for_each([singleton, partition, reconcile], styles=["trio"])
async def test_a_generator_is_refused_because_it_would_never_run(app, call_site, caplog):
    async def generator(*arguments):
        yield

    with pytest.raises(InvalidArgument, match="not a generator"):
        await call_site(app, generator)


@pytest.mark.parametrize("style", STYLES)
@pytest.mark.parametrize(
    ("call_site", "body"),
    [
        *((call_site, fails_an_assertion) for call_site in ALL),
        (singleton, hides_an_assertion),
        *(
            (call_site, calls_pytest_fail)
            for call_site in (singleton, secret_driver, function_task)
        ),
    ],
    ids=lambda function: function.__name__,
)
def test_a_failed_assertion_ends_the_swarm_with_its_traceback(style, call_site, body, caplog):
    caplog.set_level(logging.CRITICAL, "pyswarm")
    app = App(style)

    async def case():
        await call_site(app, app.function(body, is_plain=call_site in SYNCHRONOUS))
        await app.advance(3)

    with pytest.raises((AssertionError, pytest.fail.Exception), match="two owners") as caught:
        app.run(case)
    assert body.__name__ in "".join(traceback.format_tb(caught.tb))


def test_a_finished_call_is_freed_without_a_garbage_collection():
    app, tasks = App("asyncio"), []

    async def reconcile(note, cluster):
        tasks.append(weakref.ref(asyncio.current_task()))

    async def case():
        await app.start()
        await app.enter(app.cluster.controller(Note, reconcile))
        for name in "first", "second":
            await app.cluster.objects(Note).create(name, Note())
            await app.advance(1)
        assert tasks[0]() is None

    gc.disable()
    try:
        app.run(case)
    finally:
        gc.enable()

"""When the function of a singleton or a partition starts, stops and is tried again."""

import threading
from contextlib import asynccontextmanager
from functools import partial, wraps
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio
import trio.lowlevel

from pyswarm._api.sdk.backends.local.member import Member as Backend
from pyswarm._api.sdk.leases import callbacks, partitions, singletons
from pyswarm._api.sdk.leases.locks import Locks
from pyswarm.errors import (
    FailedPrecondition,
    InvalidArgument,
    LeaseLost,
    NotFound,
    PermissionDenied,
    Unavailable,
)
from pyswarm.model import Lock
from pyswarm.model.work import WHOLE
from support.held_objects import expire, hang, intercept, one_node, pauses


class Work:
    """Each call does the next step of a script, and otherwise returns."""

    def __init__(self, *script):
        self.script, self.calls, self.leases = iter(script), [], []

    async def __call__(self, *arguments):
        self.calls.append((trio.current_time(), *arguments[:-1]))
        self.leases.append(lease := arguments[-1])
        if step := next(self.script, None):
            await step(lease)


async def fail(lease, after=0):
    await trio.sleep(after)
    raise KeyError("bug")


async def linger(lease, seconds=1, then=None):
    try:
        await trio.sleep_forever()
    finally:
        with trio.CancelScope(shield=True):
            await trio.sleep(seconds)
        if then:
            raise then


@asynccontextmanager
async def running(work, count=0, ttl=10):
    async with one_node() as (_, cluster, _):
        start = (
            partial(cluster.partitions, "job", count)
            if count
            else partial(cluster.singleton, "job")
        )
        async with start(work, ttl=ttl) as owner:
            assert (owner.is_active, owner.failures, owner.last_error) == (False, 0, None)
            await trio.sleep(0.05)
            yield cluster, owner


async def revoke(cluster, owner):
    lease = owner._lease
    await cluster.locks.release("job")
    if not isinstance(owner, partitions.Partitions):  # it would notice at its next renewal
        lease._announce_loss()
    await trio.sleep(0.05)


both = pytest.mark.parametrize("count", [0, 1], ids=["singleton", "partition"])


@both
async def test_failures_back_off_until_a_call_has_lasted(count, monkeypatch):
    for module in singletons, partitions:
        monkeypatch.setattr(module, "BACKOFF_MAX_S", 1)
    work = Work(fail, fail, fail, partial(fail, after=1.1))
    async with running(work, count) as (_, owner):
        assert not owner.is_active
        await trio.sleep(3)
        assert pauses(work.calls) == [0.1, 0.2, 0.4, 1.2]
        assert owner.failures == 4
        assert owner.is_active


@both
async def test_a_failure_is_reported_to_the_swarm_and_in_the_log(count, caplog):
    async with running(Work(fail), count) as (cluster, _):
        [record] = await cluster.locks._records("job", False)
        assert record.failures[0].error == "KeyError: 'bug'"
    [line] = [one for one in caplog.records if "singleton.failed" in one.message]
    assert line.levelname == "ERROR"


async def test_the_failure_of_a_partition_is_reported(monkeypatch):
    releases = intercept(monkeypatch, Locks, "_release_partitions")
    async with running(Work(fail), count=1):
        assert releases[0][-1] == ((0, "KeyError: 'bug'"),)


@both
async def test_a_released_lease_ends_its_call_and_what_it_has_started(count):
    async with running(work := Work(hang), count) as (_, owner):
        inner = await work.leases[0].cluster.lock("inner").start()
        await work.leases[0].release()
        assert not owner.is_active
        await trio.sleep(0.3)
        assert [lease.is_held for lease in work.leases] == [False, True]
        assert not inner.is_held
        with pytest.raises(LeaseLost, match="inner is no longer held"):
            await inner.release()


async def test_a_singleton_pauses_after_releasing_its_lease():
    async with running(work := Work(hang)):
        await work.leases[0].release()
        released_at = trio.current_time()
        await trio.sleep(0.3)
        assert work.calls[1][0] - released_at >= 0.1


async def test_the_released_lease_of_a_partition_has_no_valid_fence():
    async with running(work := Work(hang), count=1):
        await work.leases[0].release()
        await trio.sleep(0.3)
        assert work.leases[0]._fence.token == 0


@both
async def test_no_call_starts_beside_that_of_a_lost_lease(count):
    async with running(work := Work(partial(linger, then=KeyError("late"))), count) as (
        cluster,
        owner,
    ):
        inner = await work.leases[0].cluster.lock("inner").start()
        await revoke(cluster, owner)
        assert work.leases[0]._ended.is_set and await cluster.locks.list("job")
        with pytest.raises(LeaseLost):
            await inner.release()
        await trio.sleep(1.2)
        assert (pauses(work.calls), owner.failures, owner.is_active) == ([1.1], 1, True)


@both
async def test_an_overdue_call_is_reported_and_still_excludes_the_next(count):
    async with running(work := Work(partial(linger, seconds=3)), count, ttl=2) as (cluster, owner):
        await revoke(cluster, owner)
        assert owner._running.overdue() == ()
        await trio.sleep(2.8)
        assert (owner._running.overdue(), len(work.calls)) == ((0 if count else WHOLE,), 1)
        assert count or isinstance(owner.last_error, FailedPrecondition)


@both
async def test_a_failure_after_the_expiry_is_counted_once_and_causes_no_pause(count):
    async def fail_late(lease):
        expire(getattr(lease, "_parent", lease))
        raise KeyError("late")

    async with running(Work(fail_late), count) as (_, owner):
        assert (owner.failures, owner._retries, owner.is_active) == (1, 0, False)


@pytest.mark.parametrize(
    ("lock", "failures", "level"), [("job", 0, "WARNING"), ("other", 1, "ERROR")]
)
async def test_a_refused_write_under_its_own_lease_is_no_failure(lock, failures, level, caplog):
    async with running(Work(AsyncMock(side_effect=LeaseLost("no", details={"lock": lock})))) as (
        _,
        owner,
    ):
        assert (owner.failures, caplog.records[-1].levelname) == (failures, level)


@pytest.mark.parametrize(("step", "errors"), [(fail, [True, False]), (hang, [False])])
async def test_a_process_that_leaves_after_a_failure_signs_off(step, errors, monkeypatch):
    releases = intercept(monkeypatch, Locks, "_release")
    async with running(Work(step)):
        pass
    assert [bool(error) for _, _, error in releases] == errors


async def test_a_failing_singleton_that_has_left_is_no_problem_of_the_swarm(monkeypatch):
    async def slowly(send):
        await trio.sleep(0.01)
        return await send()

    intercept(monkeypatch, Locks, "_acquire", *[slowly] * 20)
    async with one_node() as (swarm, cluster, _):
        async with cluster.singleton("job", fail):
            await swarm.advance(5)
        await swarm.advance(35)
        assert not [one for one in (await cluster.health()).problems if "work-" in one.code]


async def test_an_unexpected_error_of_a_release_fails_the_block(monkeypatch):
    intercept(monkeypatch, Locks, "_release", ValueError("unexpected"))
    with pytest.raises(ValueError, match="unexpected"):
        async with running(Work(fail)):
            await trio.sleep(1)


async def test_a_singleton_stands_by_and_logs_each_reason_once(monkeypatch, caplog):
    caplog.set_level("INFO", "pyswarm")
    errors = [FailedPrecondition("worker")] * 2 + [
        FailedPrecondition("old", details={"format": 1}),
        NotFound("other"),
    ]
    calls = intercept(monkeypatch, Locks, "_acquire", *errors)
    async with running(Work()):
        await trio.sleep(4.2)
    assert pauses(calls) == [1] * 4 and "singleton.started" in caplog.text
    assert [one.levelname for one in caplog.records if "standby" in one.message] == [
        "INFO",
        "WARNING",
        "WARNING",
    ]


@pytest.mark.parametrize(
    ("method", "error"),
    [("_acquire", PermissionDenied), ("_acquire", KeyError), ("_check_grant", PermissionDenied)],
)
async def test_an_error_that_no_retry_can_end_fails_the_block(method, error, monkeypatch):
    monkeypatch.setattr(Backend, "is_limited", method == "_check_grant")
    intercept(monkeypatch, Locks, method, error("final"))
    with pytest.raises(error, match="final"):
        async with running(Work()):
            pass


@pytest.mark.virtual_time
@pytest.mark.parametrize("is_closed", [False, True])
async def test_a_singleton_of_a_stopped_cluster_does_not_try_again(is_closed):
    backend = Mock(has_stopped=not is_closed, log_name="node")
    cluster = Mock(_closed=Mock(is_set=lambda: is_closed), _backend=backend)
    with pytest.raises(trio.TooSlowError), trio.fail_after(9):
        await singletons.Singleton(cluster, "job", None, 9)._stand_by(Unavailable("stopped"))


@pytest.mark.virtual_time
@pytest.mark.parametrize("is_closed", [False, True])
async def test_a_singleton_warns_that_it_has_stopped_unless_its_cluster_closed(is_closed, caplog):
    backend = Mock(has_stopped=True, log_name="node")
    cluster = Mock(_closed=Mock(is_set=lambda: is_closed), _backend=backend)
    with trio.move_on_after(9):
        await singletons.Singleton(cluster, "job", None, 9)._stand_by(Unavailable("stopped"))
    assert ("singleton.stopped" in caplog.text) != is_closed


async def test_a_plain_decorator_of_an_async_function_runs_in_the_event_loop():
    threads = []

    @wraps(hang)
    def decorated(lease):
        threads.append(threading.current_thread())
        return hang(lease)

    async with running(decorated):
        assert threads == [threading.current_thread()]


@pytest.mark.parametrize(
    ("function", "command", "text"),
    [(hang, ["true"], "not both"), (None, None, "needs a"), (lambda: 0, None, "lease")],
)
async def test_a_singleton_needs_either_a_command_or_a_function_of_the_lease(
    function, command, text
):
    async with one_node() as (_, cluster, _):
        with pytest.raises(InvalidArgument, match=text):
            await cluster.singleton("job", function, command=command).start()


async def test_there_must_be_at_least_one_partition():
    async with one_node() as (_, cluster, _):
        with pytest.raises(InvalidArgument):
            await cluster.partitions("job", 0, hang).start()


async def test_no_second_command_starts_before_the_first_has_ended(monkeypatch, caplog):
    async def run(lease):
        await work(lease)
        return int(len(work.calls) == 2)

    work = Work(linger)
    monkeypatch.setattr(
        singletons, "LeasedCommand", lambda lease, _: SimpleNamespace(run=partial(run, lease))
    )
    async with (
        one_node() as (_, cluster, _),
        cluster.singleton("job", command=["true", "password"]) as owner,
    ):
        await trio.sleep(0.1)
        assert not work.calls and "singleton.simulated" in caplog.text
        monkeypatch.setattr(singletons, "virtual_clock", lambda: None)
        await revoke(cluster, owner)
        await revoke(cluster, owner)
        await trio.sleep(2)
        assert pauses(work.calls)[0] >= 1 and (len(work.calls), owner.last_error.cmd) == (3, "true")


async def test_a_partition_moves_only_when_its_abandoned_thread_has_ended(monkeypatch):
    abandoned = []

    class Abandoning(callbacks.Callback):
        """Like a thread after its grace period, the first call outlasts its cancellation."""

        async def run(self, function, partition, lease, **options):
            if partition == 1 and not abandoned:
                abandoned.append(self)
                await hang()
            return await super().run(function, partition, lease, **options)

    monkeypatch.setattr(partitions, "Callback", Abandoning)
    async with (
        running(Work(), 2) as (cluster, first),
        cluster.partitions("job", 2, Work()) as second,
    ):
        await trio.sleep(1)
        assert (first.held, second.held) == ({0}, set())
        abandoned[0]._end()
        await trio.sleep(0.1)
        assert (first.held, second.held) == ({0}, {1})


async def test_a_slow_clean_up_delays_only_its_own_partition(monkeypatch):
    slow = Work(*[lambda lease: linger(lease, 1 if lease._partition == 0 else 0.05)] * 4)
    async with one_node() as (_, cluster, _):
        async with cluster.partitions("job", 4, slow):
            await trio.sleep(0.1)
            await cluster.partitions("job", 4, work := Work()).start()
            await trio.sleep(0.5)
            left_at, releases = (
                trio.current_time(),
                intercept(monkeypatch, Locks, "_release_partitions"),
            )
        await trio.sleep(0.1)
        assert [(round(at - left_at, 1), number) for at, number in work.calls[2:]] == [
            (0.1, 1),
            (1, 0),
        ]
        assert len(releases) == 1


async def test_lost_requests_about_partitions_are_repeated(monkeypatch, caplog):
    caplog.set_level("INFO", "pyswarm")
    waits = intercept(monkeypatch, Locks, "_wait_share", Unavailable("down"))
    releases = intercept(monkeypatch, Locks, "_release_partitions", None, Unavailable("down"), hang)
    async with running(Work(fail), 1, ttl=2) as (_, owner):
        await trio.sleep(2)
        assert owner.held == {0} and (pauses(waits)[0], pauses(releases)) == (0.1, [0.1, 0.1, 1.1])
        assert releases[0][3:] == ((0,), "KeyError: 'bug'", ((0, "KeyError: 'bug'"),))
        assert owner._lease._renews_in_step
    assert caplog.text.count("held=0") == 1 and "standby" not in caplog.text


async def test_a_call_runs_only_under_the_grant_that_the_swarm_has_now(monkeypatch):
    send, receive = trio.open_memory_channel(9)

    async def grant(owned, surplus=()):
        send.send_nowait(
            (Lock("id", "job", 9.0, partitions=4, owned=tuple(owned.items()), surplus=surplus), 4)
        )
        await trio.sleep(0.1)
        return [(lease._partition, lease.token, lease.is_held) for lease in work.leases]

    monkeypatch.setattr(partitions, "STARTS_MAX", 1)
    monkeypatch.setattr(Locks, "_wait_share", lambda *_: receive.receive())
    monkeypatch.setattr(Locks, "_release_partitions", release := AsyncMock())
    async with running(work := Work(partial(linger, seconds=0.15)), 4) as (_, owner):
        assert await grant({0: 1, 1: 1}, surplus=(1,)) == [(0, 1, True)]
        assert release.call_args.args[1] == ((1, 1),)
        release.reset_mock()
        assert len(await grant({0: 2})) == 1
        assert await grant({0: 2}) == [(0, 1, False), (0, 2, True)]
        await grant({0: 2, 1: 3, 2: 3, 3: 3})
        assert owner.held == {0, 1, 2, 3} and not release.called
        expire(owner._lease)
        assert not owner.held


def callback_in(calls, stop=None):
    return callbacks.Callback(calls, Mock(), "job", key="name", stop=stop, on_late_error=Mock())


async def test_a_cancelled_call_does_not_begin():
    callback = callback_in(callbacks.RunningCallbacks())
    callback.run = Mock()
    with trio.move_on_after(0):
        await callback.call(hang)
    await callback.wait_ended()
    callback.run.assert_not_called()


def test_an_overdue_call_notifies_its_block():
    calls = callbacks.RunningCallbacks()
    calls.on_overdue = Mock()
    callback = callback_in(calls)
    calls.calls[callback] = None
    callback.is_overdue = True
    callback.on_overdue()
    calls.on_overdue.assert_called_once()
    assert calls.overdue() == (WHOLE,)


def test_a_cancelled_thread_is_asked_to_stop():
    stop = Mock()
    callback_in(None, stop).on_cancel_thread()
    stop.set.assert_called_once()


def test_a_call_keeps_the_error_of_its_clean_up():
    callback, error = callback_in(None), KeyError()
    assert callback.late_error is None
    callback.on_late_error(error)
    assert callback.late_error is error


@pytest.mark.parametrize("has_expired", [False, True])
def test_a_clean_up_may_take_its_time_only_under_a_valid_lease(has_expired):
    lease = Mock(_has_expired=lambda: has_expired)
    callback = callbacks.Callback(None, lease, "job", stop=None, on_late_error=None)
    assert callback.is_protected() != has_expired


async def test_a_partition_that_fails_after_the_expiry_loses_what_it_has_started(caplog):
    started = []

    async def fail_late(lease):
        started.append(await lease.cluster.lock("inner").start())
        expire(lease._parent)
        raise KeyError("late")

    async with running(Work(fail_late), 1):
        assert "late" in caplog.text and "retry_s" not in caplog.text
        with pytest.raises(LeaseLost):
            await started[0].release()


@pytest.mark.parametrize("has_expired", [False, True])
async def test_a_partition_stops_its_tasks_only_under_a_valid_lease(has_expired, monkeypatch):
    async def start_and_fail(lease):
        with trio.move_on_after(0.01):
            await lease.cluster.run(["write"], image="web", constraints=["node.role==worker"])
        if has_expired:
            expire(lease._parent)
        raise KeyError("bug")

    stops = intercept(monkeypatch, Locks, "_stop_tasks")
    async with running(Work(start_and_fail), count=1) as (_, owner):
        assert isinstance(owner.last_error, KeyError)
        assert bool(stops) != has_expired


@pytest.mark.parametrize("failures", [0, 3])
async def test_a_share_is_logged_unless_it_changes_because_of_failures(failures, caplog):
    caplog.set_level("INFO", "pyswarm")
    async with running(Work(*[fail] * failures), 1):
        await trio.sleep(2)
        assert caplog.text.count("partitions.assigned") == 1


async def test_the_pause_of_partitions_starts_over_after_a_time_without_failures(monkeypatch):
    async def release_later(lease):
        await trio.sleep(3)
        await lease.release()

    monkeypatch.setattr(partitions, "BACKOFF_MAX_S", 1)
    async with running(work := Work(fail, fail, release_later, fail), 1):
        await trio.sleep(5)
        assert pauses(work.calls)[3] == 0.1

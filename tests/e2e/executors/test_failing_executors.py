"""Whatever a custom executor creates is stopped and removed, whichever of its methods fails."""

from collections import Counter
from contextlib import asynccontextmanager
from itertools import pairwise
from math import inf

import pytest
import trio

from pyswarm.errors import NotFound, TaskFailed, TaskGone, TaskRejected, TemporaryFailure
from pyswarm.executors import Exited, Started, Usage
from pyswarm.model import NodeDescription
from pyswarm.testing import LocalSwarm

pytestmark = pytest.mark.computes

HANG = None
ERRORS = [TaskFailed, TaskRejected, TaskGone, TemporaryFailure, NotFound, RuntimeError, HANG]
CHECK = {"test": ["CMD", "true"], "interval": "5s", "retries": 1}


class Cloud:
    """Keeps a ledger of machines. A failing ``prepare`` or ``start`` has its effect first."""

    def __init__(self, **failures):
        self.failures = failures  # by method: the error, and how many calls raise it
        self.machines = {}
        self.calls = Counter()
        self.removals = []
        self._stopped = {}

    @property
    def running(self):
        return list(self.machines.values()).count("running")

    async def _call(self, method):
        self.calls[method] += 1
        error, times = self.failures.get(method, (None, 0))
        if self.calls[method] <= times:
            await trio.sleep(inf if error is HANG else 0)
            raise error("the cloud's API answered 500")

    def _stop(self, task_id):
        if task_id not in self.machines:
            raise TaskGone(task_id)
        self.machines[task_id] = "stopped"
        self._stopped[task_id].set()

    def describe(self):
        return NodeDescription()

    async def prepare(self, task):
        self.machines.setdefault(task.id, "created")
        self._stopped.setdefault(task.id, trio.Event())
        await self._call("prepare")

    async def start(self, task_id):
        self.machines[task_id] = "running"
        await self._call("start")
        return Started(task_id)

    async def wait(self, task_id):
        await self._call("wait")
        await self._stopped[task_id].wait()
        return Exited(0)

    async def shutdown(self, task_id):
        await self._call("shutdown")
        self._stop(task_id)

    async def terminate(self, task_id):
        await self._call("terminate")
        self._stop(task_id)

    async def remove(self, task_id):
        self.removals.append(trio.current_time())
        await self._call("remove")
        self.machines.pop(task_id, None)

    async def logs(self, task_id, **options):
        for line in ():
            yield line

    async def stats(self, task_id):
        return Usage()

    async def aclose(self):
        pass


class CheckedCloud(Cloud):
    sick = ()

    async def probe(self, task_id):
        await self._call("probe")
        return int(task_id in self.sick)


@asynccontextmanager
async def running_on(cloud, **spec):
    async with LocalSwarm(1, 0, executor=lambda name: cloud, virtual_time=True) as swarm:
        cluster = await swarm.leader()
        yield cluster, await cluster.services.create("web", image="vm", **spec)


def name_of(value):
    return "hang" if value is HANG else getattr(value, "__name__", None)


QUICK_ERRORS = (TaskGone, RuntimeError, HANG)


@pytest.mark.parametrize(
    "error",
    [pytest.param(one, marks=() if one in QUICK_ERRORS else pytest.mark.long) for one in ERRORS],
    ids=name_of,
)
@pytest.mark.parametrize(
    "method", ["prepare", "start", "wait", "probe", "shutdown", "terminate", "remove"]
)
async def test_no_machine_is_left_after_a_failure(method, error):
    if (method, error) == ("remove", TaskGone):
        error = TimeoutError  # `TaskGone` would confirm the removal
    cloud = CheckedCloud(**{method: (error, 1)})
    if method == "terminate":
        cloud.failures["shutdown"] = (TaskFailed, 1)
    async with running_on(cloud, healthcheck=CHECK) as (_, service):
        await trio.sleep(40)
        assert cloud.running <= 1, "a failed task runs beside its replacement"
        await service.remove()
        await trio.sleep(330 if error is HANG else 30)
        assert cloud.calls[method] and cloud.machines == {}


@pytest.mark.parametrize("error", [one for one in ERRORS if one is not TaskGone], ids=name_of)
async def test_an_unhealthy_task_ends_although_its_shutdown_never_works(error):
    cloud = CheckedCloud(shutdown=(error, inf))
    async with running_on(cloud, healthcheck=CHECK) as (_, service):
        await service.wait_converged()
        (first,) = cloud.sick = list(cloud.machines)
        await trio.sleep(60)
        assert (cloud.machines[first], cloud.running) == ("stopped", 1)


async def test_a_node_stays_healthy_if_it_cannot_terminate_what_never_started(caplog):
    cloud = Cloud(start=(TaskFailed, inf), terminate=(KeyError, inf))
    async with running_on(cloud, restart_condition="none") as (cluster, _):
        await trio.sleep(60)
        assert [problem.code for problem in (await cluster.health()).problems] == ["service"]
    assert cloud.calls["terminate"] > 1 and caplog.text.count("cannot be terminated") == 1


@pytest.mark.parametrize("error", [TaskFailed, TaskGone])
async def test_a_node_stays_healthy_if_it_cannot_terminate_what_wait_has_given_up(caplog, error):
    cloud = Cloud(wait=(error, 1), terminate=(KeyError, inf))
    async with running_on(cloud) as (cluster, _):
        await trio.sleep(200)
        assert not (await cluster.health()).problems
    assert cloud.calls["terminate"] > 1 and caplog.text.count("cannot be terminated") == 1


async def test_a_wait_that_fails_during_a_stop_does_not_cut_the_grace_period():
    stopping = trio.Event()

    class Graceful(Cloud):
        async def wait(self, task_id):
            await stopping.wait()
            raise TaskFailed("the cloud's API answered 500")

        async def shutdown(self, task_id):
            stopping.set()
            await trio.sleep(5)
            await super().shutdown(task_id)

    async with running_on(cloud := Graceful()) as (_, service):
        await service.wait_converged()
        await service.remove()
        await trio.sleep(30)
        assert (cloud.machines, cloud.calls["terminate"]) == ({}, 0)


async def test_a_removal_that_keeps_failing_backs_off_and_is_reported():
    cloud = Cloud(remove=(TaskFailed, inf))
    async with running_on(cloud) as (cluster, service):
        await service.wait_converged()
        await service.remove()
        await trio.sleep(120)
        pauses = [round(later - earlier) for earlier, later in pairwise(cloud.removals)]
        assert pauses[:6] == [1, 2, 4, 8, 15, 15]
        assert "remove() failed" in str((await cluster.health()).problems)
        cloud.failures.clear()
        await trio.sleep(60)
        assert not cloud.machines and not (await cluster.health()).problems


async def test_a_removal_that_twice_finds_no_task_is_done():
    async with running_on(cloud := Cloud(remove=(NotFound, inf))) as (cluster, service):
        await service.wait_converged()
        await service.remove()
        await trio.sleep(120)
        assert (cloud.calls["remove"], list((await cluster.health()).problems)) == (2, [])


async def test_a_removal_that_is_only_slow_gets_to_its_end():
    class Slow(Cloud):
        async def remove(self, task_id):
            await trio.sleep(400)
            await super().remove(task_id)

    async with running_on(cloud := Slow()) as (_, service):
        await service.wait_converged()
        await service.remove()
        await trio.sleep(720)
        assert not cloud.machines


@pytest.mark.parametrize(("error", "is_left"), [(TaskFailed, False), (HANG, True)])
async def test_a_node_that_leaves_removes_its_tasks_or_names_them(caplog, error, is_left):
    async with running_on(cloud := Cloud(remove=(error, 1))) as (cluster, service):
        await service.wait_converged()
        await cluster.leave(force=True)
    assert bool(cloud.machines) == ("were not removed" in caplog.text) == is_left


@pytest.mark.parametrize("leaves", [True, False], ids=["leave", "close"])
@pytest.mark.parametrize("failed_terminations", [0, 1])
async def test_a_node_that_ends_terminates_a_task_whose_shutdown_fails(leaves, failed_terminations):
    class Strict(Cloud):
        async def remove(self, task_id):
            if not self.running:
                await super().remove(task_id)

    cloud = Strict(shutdown=(OSError, inf), terminate=(OSError, failed_terminations))
    async with running_on(cloud) as (cluster, service):
        await service.wait_converged()
        if leaves:
            await cluster.leave(force=True)
    assert list(cloud.machines.values()) == ([] if leaves else ["stopped"])


class LastingCloud(Cloud):
    async def take_up(self, node_id, tasks, *, is_lasting):
        await self._call("take_up")
        self.machines = {id: self.machines[id] for id in tasks}


@pytest.mark.parametrize("error", [TemporaryFailure, OSError])
async def test_take_up_is_repeated_after_a_temporary_failure_also_when_the_node_leaves(error):
    cloud = LastingCloud(take_up=(TemporaryFailure, 2))
    async with running_on(cloud) as (cluster, service):
        await service.wait_converged()
        cloud.failures["take_up"] = (error, 2)
        cloud.calls.clear()
        await cluster.leave(force=True)
    assert (cloud.calls["take_up"], cloud.calls["remove"], cloud.machines) == (3, 0, {})


@pytest.mark.parametrize("stays_open", [True, False])
@pytest.mark.parametrize("error", [OSError, RuntimeError, HANG], ids=name_of)
async def test_a_node_that_leaves_removes_its_tasks_if_take_up_fails(caplog, error, stays_open):
    async with running_on(cloud := LastingCloud()) as (cluster, service):
        await service.wait_converged()
        cloud.failures["take_up"] = (error, inf)
        await cluster.leave(force=True)
        if stays_open:
            await trio.sleep(330)
            assert bool(cloud.machines) == (error is HANG)
    assert not cloud.machines and "take_up()" in caplog.text


async def test_a_slow_take_up_gets_to_its_end_while_the_block_of_a_node_that_left_is_open():
    class Slow(LastingCloud):
        async def take_up(self, node_id, tasks, *, is_lasting):
            await trio.sleep(400 * len(self.machines))
            await super().take_up(node_id, tasks, is_lasting=is_lasting)

    async with running_on(cloud := Slow()) as (cluster, service):
        await service.wait_converged()
        await cluster.leave(force=True)
        await trio.sleep(410)
    assert (cloud.calls["take_up"], cloud.calls["remove"], cloud.machines) == (2, 0, {})


async def test_a_start_that_waits_for_take_up_says_so(caplog):
    class Slow(LastingCloud):
        async def take_up(self, node_id, tasks, *, is_lasting):
            await trio.sleep(25)

    async with running_on(Slow()):
        assert "Slow.take_up() has not returned" in caplog.text


@pytest.mark.parametrize(("error", "attempts"), [(TemporaryFailure, 5), (OSError, 1)])
async def test_a_start_raises_the_error_of_a_take_up_that_never_works(error, attempts):
    cloud = LastingCloud(take_up=(error, inf))
    with pytest.raises(error, match="answered 500"):
        async with running_on(cloud):
            pass
    assert cloud.calls["take_up"] == attempts


class SelfCheckingCloud(Cloud):
    honours = {"healthcheck": "honoured"}  # noqa: RUF012


@pytest.mark.parametrize("kind", [Cloud, CheckedCloud, SelfCheckingCloud])
async def test_only_a_health_check_that_cannot_run_gets_a_warning(caplog, kind):
    async with running_on(kind(), healthcheck=CHECK) as (_, service):
        assert ("has no probe()" in str(service.warnings)) == (kind is Cloud)
        await service.wait_converged()
    assert ("ignores health checks" in caplog.text) == (kind is Cloud)


class ReachableCloud(Cloud):
    async def reach(self, task_id, port, protocol):
        return None


@pytest.mark.parametrize("kind", [Cloud, CheckedCloud, ReachableCloud])
async def test_only_a_ready_check_that_cannot_run_gets_a_warning(caplog, kind):
    async with running_on(kind(), ready="tcp:80") as (_, service):
        assert ("has no reach()" in str(service.warnings)) == (kind is not ReachableCloud)
        await trio.sleep(5)
    assert caplog.text.count("never becomes ready") == (kind is not ReachableCloud)

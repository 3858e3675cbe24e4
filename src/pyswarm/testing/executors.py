"""The conformance tests for custom executors.

An executor that passes these checks can run the tasks of a node. In a test suite::

    @pytest.mark.parametrize("check", EXECUTOR_CHECKS, ids=check_name)
    async def test_my_executor(check):
        await run_check(check, MyExecutor, ShellBehaviours())

or all of them at once: ``await check_executor(MyExecutor, ShellBehaviours())``. There are more
checks for executors that run programs (:mod:`.programs`) or declare their fields (:mod:`.fields`).

The checks need tasks with certain behaviours. :class:`Behaviours` lists them, and each kind of
executor has its own form of them: :class:`ShellBehaviours` if it runs programs,
:class:`CallableBehaviours` if it runs functions. A check fails with an ``AssertionError`` that says
what was expected; a check that does not end within :data:`CHECK_SECONDS_MAX` fails too. The checks
do not sleep: they wait for lines that a task prints.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Iterable
from contextlib import aclosing
from datetime import timedelta

import attrs
import trio
import trio.testing

from pyswarm._core.agent import (
    Executor,
    LogLine,
    Prober,
    TaskContext,
    TaskFile,
    TaskGone,
    TaskRejected,
    parse_environment,
    swarm_environment,
)
from pyswarm.model.objects import Task
from pyswarm.model.specs import ContainerSpec, Mount, TaskSpec, VolumeOptions
from pyswarm.model.states import MountType, TaskState
from pyswarm.testing.behaviours import Behaviours, CallableBehaviours, ShellBehaviours
from pyswarm.testing.expected_errors import expecting

__all__ = [
    "CHECK_SECONDS_MAX",
    "Behaviours",
    "CallableBehaviours",
    "ShellBehaviours",
    "MakeExecutor",
    "Bench",
    "Check",
    "describes_itself",
    "keeps_the_protocol",
    "tells_exit_codes",
    "refuses_unknown_images",
    "refuses_what_it_cannot_give",
    "knows_what_it_does_not_have",
    "takes_repeated_calls_as_done",
    "keeps_what_a_task_prints",
    "shows_lines_as_they_come",
    "follows_from_before_the_start",
    "stops_what_listens",
    "ends_what_does_not_listen",
    "terminates_at_once",
    "stops_what_never_ran",
    "stops_what_has_ended",
    "removes_everything",
    "hands_over_the_environment",
    "hands_over_files",
    "probes_health",
    "keeps_tasks_apart",
    "survives_cancelled_calls",
    "survives_a_cancelled_start",
    "closes_with_tasks_running",
    "EXECUTOR_CHECKS",
    "check_name",
    "run_check",
    "check_executor",
]

CHECK_SECONDS_MAX = 120.0
"""The timeout of a check. No check needs even a second of work, but the machine may be busy."""

MakeExecutor = Callable[[], Executor]
"""A function that returns a new executor for one check."""


@attrs.define
class Bench:
    """The test fixture that each check receives: the executor under test, the behaviours that it
    can run, and helpers that create and observe tasks."""

    executor: Executor
    behaviours: Behaviours
    made: int = 0  # the number of tasks created so far

    def task(
        self,
        container: ContainerSpec,
        *,
        grace: float | str | timedelta | None = None,
        env: tuple[str, ...] = (),
        files: tuple[TaskFile, ...] = (),
    ) -> TaskContext:
        """Return the context of a new task, with a unique id."""
        self.made += 1
        container = attrs.evolve(container, stop_grace_period=grace, env=env)
        task = Task(
            # Executors find their leftover tasks host-wide by this id, and test suites run in
            # parallel.
            id=f"task{os.getpid():010d}{self.made:011d}",
            service_id="service1",
            spec=TaskSpec(container=container),
            slot=self.made,
            node_id="node1",
            state=TaskState.ACCEPTED,
            service_name="bench",
        )
        variables = swarm_environment(task, "node1", "host1") | parse_environment(env)
        return TaskContext(
            task, "node1", "host1", container, variables, {file.path: file for file in files}
        )

    async def start(self, container: ContainerSpec, **fields: object) -> str:
        """Prepare and start a task; return its id."""
        task = self.task(container, **fields)  # type: ignore[arg-type]
        await self.executor.prepare(task)
        await self.executor.start(task.id)
        return task.id

    async def run(self, container: ContainerSpec, **fields: object) -> list[str]:
        """Run a task to its successful end; return its output."""
        id = await self.start(container, **fields)
        exited = await self.executor.wait(id)
        lines = [line.data.decode() async for line in self.executor.logs(id)]
        assert exited.code == 0, f"it ended with {exited}, after printing {lines}"
        return lines

    async def ended(self, id: str, code: int) -> None:
        """Wait until the task ends, with this exit code."""
        exited = await self.executor.wait(id)
        assert exited.code == code, f"expected exit code {code}, got {exited}"

    async def line(self, id: str, text: str) -> None:
        """Wait until the task has printed ``text``."""
        async with aclosing(self.executor.logs(id, follow=True)) as lines:
            async for line in lines:
                if line.data.decode() == text:
                    return
        raise AssertionError(f"the task ended without printing {text!r}")

    async def running(self, line: str = "ready", **fields: object) -> str:
        """Start a task that runs until it is stopped; return its id once it prints ``line``."""
        id = await self.start(self.behaviours.runs(line), **fields)
        await self.line(id, line)
        return id

    async def gone(self, id: str) -> None:
        """Check that the executor has forgotten the task."""
        with expecting(TaskGone, f"task {id} should be unknown: expected TaskGone"):
            await self.executor.wait(id)

    async def _refusal(self, container: ContainerSpec) -> str:
        try:
            await self.executor.prepare(self.task(container))
        except TaskRejected as error:
            return str(error)
        raise AssertionError(f"expected TaskRejected for {container}")


Check = Callable[[Bench], Awaitable[None]]
"""A conformance check, which raises ``AssertionError`` if the executor fails it."""


async def describes_itself(bench: Bench) -> None:
    """Check that the description is complete and stable."""
    described = bench.executor.describe()
    assert described.hostname, "the node description must have a host name"
    assert described.resources.nano_cpus > 0, "the node description must report at least one CPU"
    assert described.resources.memory_bytes > 0, "the node description must report memory"
    assert bench.executor.describe() == described, (
        "two calls of describe() must return the same description"
    )


async def keeps_the_protocol(bench: Bench) -> None:
    """Check that the executor has all methods of ``Executor``."""
    assert isinstance(bench.executor, Executor)
    await trio.lowlevel.checkpoint()


async def tells_exit_codes(bench: Bench) -> None:
    """Check that ``wait`` returns the exit code, also repeatedly."""
    for code in (0, 3):
        id = await bench.start(bench.behaviours.exits(code))
        for _ in range(2):  # the exit code is still available later
            await bench.ended(id, code)


async def refuses_unknown_images(bench: Bench) -> None:
    """Check that an unknown image raises ``TaskRejected``."""
    container = attrs.evolve(bench.behaviours.exits(0), image="no/such-image:1")
    assert (await bench._refusal(container)).startswith("No such image: no/such-image:1")


async def refuses_what_it_cannot_give(bench: Bench) -> None:
    """Check that a mount which cannot be created is never silently omitted."""
    volume = VolumeOptions(driver="no-such-driver")
    for mount in (
        Mount("/mnt", "data", volume=volume),
        Mount("/mnt", "/no/such/directory", type=MountType.BIND),
    ):
        container = attrs.evolve(bench.behaviours.exits(0), mounts=(mount,))
        with expecting(TaskRejected, f"expected TaskRejected for {mount}"):
            await bench.executor.prepare(bench.task(container))


async def knows_what_it_does_not_have(bench: Bench) -> None:
    """Check that an unknown task raises ``TaskGone``, except in ``remove``."""
    executor = bench.executor
    for operation in (executor.start, executor.wait, executor.shutdown, executor.terminate):
        with expecting(TaskGone, f"{operation.__name__} of an unknown task: expected TaskGone"):
            await operation("nosuchtask")
    await executor.remove("nosuchtask")


async def takes_repeated_calls_as_done(bench: Bench) -> None:
    """Check that ``prepare``, ``start`` and ``shutdown`` are idempotent."""
    task = bench.task(bench.behaviours.runs("ready"))
    for _ in range(2):
        await bench.executor.prepare(task)
    first = await bench.executor.start(task.id)
    await bench.line(task.id, "ready")
    assert await bench.executor.start(task.id) == first, (
        "starting a task twice must return the same result"
    )
    for _ in range(2):
        await bench.executor.shutdown(task.id)
    lines = [line.data async for line in bench.executor.logs(task.id)]
    assert lines == [b"ready"], "a task that is started twice must run once"


async def keeps_what_a_task_prints(bench: Bench) -> None:
    """Check the contents of a log, and the options ``tail`` and ``since``."""
    id = await bench.start(bench.behaviours.says("one", "two", "", "four"))
    followed = [line async for line in bench.executor.logs(id, follow=True)]
    assert [line.data for line in followed] == [b"one", b"two", b"", b"four"]
    assert all(line.stream == "stdout" for line in followed)
    assert sorted(line.time for line in followed) == [line.time for line in followed]
    await bench.executor.wait(id)

    async def read_logs(**options: object) -> list[LogLine]:
        return [line async for line in bench.executor.logs(id, **options)]  # type: ignore[arg-type]

    assert await read_logs() == followed
    assert await read_logs(tail=2) == followed[2:]
    assert await read_logs(tail=0) == []
    assert await read_logs(tail=9, follow=True) == followed
    assert await read_logs(since=followed[-1].time + 1) == []


async def shows_lines_as_they_come(bench: Bench) -> None:
    """Check that a followed log is live, and ends with its task."""
    id = await bench.running("here")  # a follower saw the line while the task runs
    seen: list[LogLine] = []

    async def follow() -> None:
        seen.extend([line async for line in bench.executor.logs(id, follow=True)])

    async with trio.open_nursery() as nursery:
        nursery.start_soon(follow)
        nursery.start_soon(bench.executor.shutdown, id)
    assert [line.data for line in seen] == [b"here"]


async def follows_from_before_the_start(bench: Bench) -> None:
    """Check that a log can be followed before its task starts."""
    task = bench.task(bench.behaviours.says("a", "b"))
    unstarted = bench.task(bench.behaviours.exits(0))
    printed: dict[str, list[bytes]] = {}

    async def follow(id: str) -> None:
        printed[id] = [line.data async for line in bench.executor.logs(id, follow=True)]

    async with trio.open_nursery() as nursery:
        for context in (task, unstarted):
            await bench.executor.prepare(context)
            nursery.start_soon(follow, context.id)
        await trio.testing.wait_all_tasks_blocked()
        await bench.executor.start(task.id)
        await bench.executor.shutdown(unstarted.id)
    assert printed == {task.id: [b"a", b"b"], unstarted.id: []}


async def stops_what_listens(bench: Bench) -> None:
    """Check that ``shutdown`` returns as soon as the task exits, without waiting for the grace
    period."""
    id = await bench.running(grace=CHECK_SECONDS_MAX * 2)
    await bench.executor.shutdown(id)
    await bench.executor.wait(id)


async def ends_what_does_not_listen(bench: Bench) -> None:
    """Check that a task is killed after its grace period."""
    for grace in (0.2, 0.0):
        id = await bench.start(bench.behaviours.ignores_stop("stubborn"), grace=grace)
        await bench.line(id, "stubborn")
        await bench.executor.shutdown(id)
        await bench.ended(id, 137)


async def terminates_at_once(bench: Bench) -> None:
    """Check that ``terminate`` ignores the grace period."""
    id = await bench.start(bench.behaviours.ignores_stop("stubborn"), grace=1000.0)
    await bench.line(id, "stubborn")
    await bench.executor.terminate(id)
    await bench.ended(id, 137)


async def stops_what_never_ran(bench: Bench) -> None:
    """Check that a prepared task can be stopped and removed."""
    task = bench.task(bench.behaviours.exits(0))
    await bench.executor.prepare(task)
    await bench.executor.shutdown(task.id)
    await bench.executor.remove(task.id)
    await bench.gone(task.id)


async def stops_what_has_ended(bench: Bench) -> None:
    """Check that stopping an ended task keeps its exit code."""
    id = await bench.start(bench.behaviours.exits(5))
    await bench.executor.wait(id)
    await bench.executor.shutdown(id)
    await bench.executor.terminate(id)
    await bench.ended(id, 5)  # its exit code is kept


async def removes_everything(bench: Bench) -> None:
    """Check that ``remove`` deletes a running task and its log."""
    id = await bench.running(grace=1000.0)
    for _ in range(2):
        await bench.executor.remove(id)
    await bench.gone(id)
    with expecting(TaskGone, "the log of a removed task: expected TaskGone"):
        [line async for line in bench.executor.logs(id)]


async def hands_over_the_environment(bench: Bench) -> None:
    """Check that a task receives its variables."""
    shows = bench.behaviours.shows_env
    assert await bench.run(shows("GREETING"), env=("GREETING=hello world",)) == ["hello world"]
    assert await bench.run(shows("PYSWARM_SERVICE_NAME")) == ["bench"]
    assert await bench.run(shows("PYSWARM_TASK_SLOT")) == [str(bench.made)]


async def hands_over_files(bench: Bench) -> None:
    """Check that a task receives its secrets and configs."""
    files = (
        TaskFile("secret", "password", "/run/secrets/db/password", b"hunter2"),
        TaskFile("config", "app", "/etc/app.conf", b"x = 1"),
    )
    shows = bench.behaviours.shows_file
    assert await bench.run(shows("secret", "db/password"), files=files) == ["hunter2"]
    assert await bench.run(shows("config", "etc/app.conf"), files=files) == ["x = 1"]


async def probes_health(bench: Bench) -> None:
    """Check that ``probe`` reports a task's health. An executor without ``probe`` passes, since it
    leaves health checks to its engine."""
    executor = bench.executor
    if not isinstance(executor, Prober):
        return
    for health in ("well", "ill", "well"):
        container = bench.behaviours.checked("ready", "MOOD")
        id = await bench.start(container, env=(f"MOOD={health}",))
        await bench.line(id, "ready")
        for _ in range(2):
            assert (await executor.probe(id) == 0) == (health == "well"), f"a task that is {health}"
        await executor.shutdown(id)
        assert await executor.probe(id) != 0, (
            "a task that has ended must not be reported as healthy"
        )
        await executor.remove(id)


async def keeps_tasks_apart(bench: Bench) -> None:
    """Check that stopping one task leaves another running."""
    one, two = await bench.running("one"), await bench.running("two")
    await bench.executor.shutdown(one)
    usage = await bench.executor.stats(two)
    assert usage.processes >= 1, "the other task must still be running"
    await bench.executor.shutdown(two)


async def survives_cancelled_calls(bench: Bench) -> None:
    """Check that cancelling ``wait`` or ``stats`` does not affect the task."""
    id = await bench.running(grace=CHECK_SECONDS_MAX * 2)
    with trio.move_on_after(0):
        await bench.executor.wait(id)
    with trio.move_on_after(0):
        await bench.executor.stats(id)
    await bench.executor.shutdown(id)
    await bench.executor.wait(id)


async def survives_a_cancelled_start(bench: Bench) -> None:
    """Check that a task can be removed after its start was cancelled."""
    task = bench.task(bench.behaviours.runs("ready"))
    await bench.executor.prepare(task)
    with trio.move_on_after(0):
        await bench.executor.start(task.id)
    await bench.executor.terminate(task.id)
    await bench.executor.remove(task.id)
    await bench.gone(task.id)


async def closes_with_tasks_running(bench: Bench) -> None:
    """Check that ``aclose`` ends running tasks, and can be repeated."""
    id = await bench.running(grace=1000.0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(bench.executor.wait, id)
        await trio.testing.wait_all_tasks_blocked()
        await bench.executor.aclose()
    await bench.executor.aclose()


EXECUTOR_CHECKS: tuple[Check, ...] = (
    describes_itself,
    keeps_the_protocol,
    tells_exit_codes,
    refuses_unknown_images,
    refuses_what_it_cannot_give,
    knows_what_it_does_not_have,
    takes_repeated_calls_as_done,
    keeps_what_a_task_prints,
    shows_lines_as_they_come,
    follows_from_before_the_start,
    stops_what_listens,
    ends_what_does_not_listen,
    terminates_at_once,
    stops_what_never_ran,
    stops_what_has_ended,
    removes_everything,
    hands_over_the_environment,
    hands_over_files,
    probes_health,
    keeps_tasks_apart,
    survives_cancelled_calls,
    survives_a_cancelled_start,
    closes_with_tasks_running,
)
"""All checks, each independent of the others."""


def check_name(check: Check) -> str:
    """Return a check's name, for ``ids=``."""
    return check.__name__


async def run_check(check: Check, make_executor: MakeExecutor, behaviours: Behaviours) -> None:
    """Run one check on a new executor, and close it."""
    executor = make_executor()
    try:
        with trio.move_on_after(CHECK_SECONDS_MAX) as scope:
            await check(Bench(executor, behaviours))
        assert not scope.cancelled_caught, f"did not end within {CHECK_SECONDS_MAX} s"
    finally:
        behaviours.release()
        with trio.CancelScope(shield=True):
            await executor.aclose()


async def check_executor(
    make_executor: MakeExecutor,
    behaviours: Behaviours,
    *,
    checks: Iterable[Check] = EXECUTOR_CHECKS,
) -> None:
    """Run all checks, one after another. The error names the first that fails."""
    for check in checks:
        try:
            await run_check(check, make_executor, behaviours)
        except Exception as error:
            raise AssertionError(f"{check_name(check)}: {error}") from error

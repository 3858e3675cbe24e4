"""The executor conformance checks detect faulty executors."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

import attrs
import pytest
import trio

from pyswarm._core.agent import Exited, TaskContext, TaskFailed, TaskRejected, TemporaryFailure
from pyswarm._core.agent.abilities import Execution
from pyswarm.errors import FailedPrecondition
from pyswarm.executors import CallableExecutor, ProcessExecutor
from pyswarm.executors.field_support import Support, names
from pyswarm.model.engine import Command
from pyswarm.testing.executors import (
    EXECUTOR_CHECKS,
    CallableBehaviours,
    ShellBehaviours,
    check_executor,
    check_name,
    run_check,
)
from pyswarm.testing.programs import PROGRAM_CHECKS

pytestmark = pytest.mark.long


class ForgetsCodes(CallableExecutor):
    async def wait(self, task_id: str, /) -> Exited:
        await super().wait(task_id)
        return Exited(0)


class TakesAnyImage(CallableExecutor):
    async def prepare(self, task: TaskContext, /) -> None:
        if task.container.image.startswith("no/"):
            await trio.lowlevel.checkpoint()
            return
        await super().prepare(task)


class LeavesMountsOut(CallableExecutor):
    async def prepare(self, task: TaskContext, /) -> None:
        container = attrs.evolve(task.container, mounts=())
        await super().prepare(attrs.evolve(task, container=container))


class NeverForgets(CallableExecutor):
    async def remove(self, task_id: str, /) -> None:
        await trio.lowlevel.checkpoint()


class FailsTwice(CallableExecutor):
    async def shutdown(self, task_id: str, /) -> None:
        if self._get(task_id).ended.is_set():
            raise TaskFailed("it has ended")
        await super().shutdown(task_id)


class LosesFiles(CallableExecutor):
    async def prepare(self, task: TaskContext, /) -> None:
        task.files.clear()  # type: ignore[attr-defined]
        await super().prepare(task)


class AlwaysWell(CallableExecutor):
    async def probe(self, task_id: str, /) -> int:
        await trio.lowlevel.checkpoint()
        return 0


BROKEN = {
    AlwaysWell: "probes_health",
    ForgetsCodes: "tells_exit_codes",
    TakesAnyImage: "refuses_unknown_images",
    LeavesMountsOut: "refuses_what_it_cannot_give",
    NeverForgets: "stops_what_never_ran",
    FailsTwice: "takes_repeated_calls_as_done",
    LosesFiles: "hands_over_files",
}


@pytest.mark.parametrize(("broken", "check"), BROKEN.items(), ids=list(BROKEN.values()))
async def test_conformance_checks_detect_faulty_function_executors(
    broken: type[CallableExecutor], check: str
) -> None:
    spells = CallableBehaviours()
    images = spells.images()
    (one,) = [c for c in EXECUTOR_CHECKS if check_name(c) == check]
    with pytest.raises((AssertionError, TaskFailed)):
        await run_check(one, lambda: broken(images, checks=spells.checks()), spells)


class ForgetsLimits(ProcessExecutor):
    async def prepare(self, task: TaskContext, /) -> None:
        container = attrs.evolve(task.container, ulimits=(), mounts=())
        await super().prepare(attrs.evolve(task, container=container))


class PromisesTooMuch(ProcessExecutor):
    @property
    def honours(self) -> Mapping[str, Support]:
        return dict.fromkeys(names(), Support.SUPPORTED)


class HalfAble(ProcessExecutor):
    async def execute(self, task_id: str, command: Command) -> Execution:
        return await super().execute(task_id, attrs.evolve(command, stderr=False))

    async def processes(self, task_id: str, /) -> list[int]:
        return (await super().processes(task_id))[:1]

    def signal(self, task_id: str, name: str) -> None:
        with suppress(TaskRejected):
            super().signal(task_id, name)

    async def remove_volume(self, name: str) -> None:
        with suppress(FailedPrecondition):
            await super().remove_volume(name)

    async def attach(self, task_id: str, /) -> Execution:
        return await self.execute(task_id, Command(argv=("true",), stdout=True))


BROKEN_PROGRAMS = [
    *((HalfAble, check) for check in ("runs_commands", "lists_processes", "takes_signals")),
    *((HalfAble, check) for check in ("manages_volumes", "attaches_to_what_runs")),
    (ForgetsLimits, "sets_limits"),
    (ForgetsLimits, "keeps_volumes"),
    (ForgetsLimits, "binds_what_is_there"),
    (PromisesTooMuch, "treats_fields_as_declared"),
]


@pytest.mark.parametrize(("broken", "check"), BROKEN_PROGRAMS)
async def test_conformance_checks_detect_faulty_process_executors(
    broken: type[ProcessExecutor], check: str
) -> None:
    (one,) = [c for c in PROGRAM_CHECKS if check_name(c) == check]
    with pytest.raises((AssertionError, TaskFailed, TemporaryFailure)):
        await run_check(one, broken, ShellBehaviours())


async def test_running_all_checks_names_the_one_that_failed() -> None:
    spells = CallableBehaviours()
    images = spells.images()
    checks = spells.checks()
    await check_executor(lambda: CallableExecutor(images, checks=checks), spells)
    with pytest.raises(AssertionError, match="tells_exit_codes: "):
        await check_executor(lambda: ForgetsCodes(images), spells)

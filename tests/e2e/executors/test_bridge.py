"""The bridge between an agent and real executors: task lifecycles, cancellation and errors."""

from __future__ import annotations

import math
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager

import attrs
import pytest
import trio
import trio.testing

from pyswarm._core.agent import (
    Exited,
    LogLine,
    Operation,
    OperationDone,
    Perform,
    Started,
    Stop,
    TaskContext,
    TaskFailed,
    TaskGone,
    TaskRejected,
    TemporaryFailure,
    Usage,
)
from pyswarm.errors import SwarmError
from pyswarm.executors import CallableExecutor
from pyswarm.executors.bridge import open_bridge
from pyswarm.executors.images import NOT_A_CONTAINER
from pyswarm.executors.process.executor import ProcessExecutor
from pyswarm.model.objects import NodeDescription, Sealed, Task
from pyswarm.model.session import Dependency, Plain
from pyswarm.model.specs import ConfigReference, ContainerSpec, Healthcheck, SecretReference
from pyswarm.model.states import TaskState
from pyswarm.testing.executors import CallableBehaviours, ShellBehaviours
from support.agent_harness import make_task
from support.bridge_harness import DESCRIPTION, open_harness
from support.swarms import until

pytestmark = pytest.mark.long

Op = Operation


async def test_process_task_outcomes_are_reported() -> None:
    shell = ShellBehaviours()
    async with open_harness(ProcessExecutor()) as harness:
        harness.assign(
            make_task("good", container=shell.exits(0)),
            make_task("bad", container=shell.exits(3)),
            make_task("ghost", container=ContainerSpec(image="ghost")),
            make_task("program", container=ContainerSpec(image="host", command=("nope",))),
            make_task("long", container=shell.runs("x")),
            make_task("paused", container=shell.runs("x"), desired=TaskState.READY),
        )
        await harness.until("good", TaskState.COMPLETE)
        await harness.until("bad", TaskState.FAILED)
        await harness.until("ghost", TaskState.REJECTED)
        await harness.until("program", TaskState.FAILED)
        await harness.until("paused", TaskState.READY)
        await harness.until("long", TaskState.RUNNING)
        errors = {id: (status.message, status.err) for id, status in harness.agent.tasks()}
        assert errors["good"] == ("finished", "")
        assert errors["bad"] == ("started", "task: non-zero exit (3)")
        assert errors["ghost"] == ("preparing", f"No such image: ghost ({NOT_A_CONTAINER})")
        assert errors["program"][0] == "starting"
        assert errors["program"][1].endswith('"nope": executable file not found in $PATH')
        harness.assign(make_task("long", container=shell.runs("x"), desired=TaskState.SHUTDOWN))
        await harness.until("long", TaskState.SHUTDOWN)
        harness.assign(make_task("paused", container=shell.runs("x"), desired=TaskState.RUNNING))
        await harness.until("paused", TaskState.RUNNING)


async def test_function_task_outcomes_are_reported() -> None:
    spells = CallableBehaviours()
    async with open_harness(CallableExecutor(spells.images())) as harness:
        harness.assign(
            *[make_task(f"t{i}", container=spells.runs("x")) for i in range(200)],
            make_task("bad", container=spells.exits(1)),
        )
        await harness.until("bad", TaskState.FAILED)
        for number in range(200):
            await harness.until(f"t{number}", TaskState.RUNNING)
        harness.post(Stop())
        while not harness.stopped:
            await harness.changed.wait()
            harness.changed = trio.Event()


# -- what cancels what -----------------------------------------------------------------------------


class SlowExecutor:
    """Blocks each operation until the test releases it, and records its progress."""

    def __init__(self) -> None:
        self.story: list[str] = []
        self.gates: dict[str, trio.Event] = {}
        self.error: Exception | None = None
        self.seen: TaskContext | None = None

    def describe(self) -> NodeDescription:
        return DESCRIPTION

    async def _do(self, what: str) -> None:
        self.story.append(what)
        gate = self.gates.setdefault(what, trio.Event())
        try:
            await gate.wait()
        except trio.Cancelled:
            self.story.append(f"{what} cancelled")
            raise
        if self.error is not None:
            raise self.error

    async def prepare(self, task: TaskContext, /) -> None:
        self.seen = task
        await self._do("prepare")

    async def start(self, task_id: str, /) -> Started:
        await self._do("start")
        return Started("c")

    async def wait(self, task_id: str, /) -> Exited:
        await self._do("wait")
        return Exited(0)

    async def shutdown(self, task_id: str, /) -> None:
        await self._do("shutdown")

    async def terminate(self, task_id: str, /) -> None:
        await self._do("terminate")

    async def remove(self, task_id: str, /) -> None:
        await self._do("remove")

    async def logs(
        self, task_id: str, /, *, since: float = 0, follow: bool = False, tail: int | None = None
    ) -> AsyncGenerator[LogLine]:
        yield LogLine("stdout", math.inf, b"")

    async def stats(self, task_id: str, /) -> Usage:
        return Usage()

    async def aclose(self) -> None:
        self.story.append("close")


@asynccontextmanager
async def open_slow(**options: object) -> AsyncIterator[tuple[SlowExecutor, object, list[object]]]:
    slow, posted = SlowExecutor(), []  # type: ignore[var-annotated]
    async with open_bridge(slow, posted.append, **options) as bridge:  # type: ignore[arg-type]
        yield slow, bridge, posted


def perform(operation: Operation, task: Task | None = None, **fields: object) -> Perform:
    return Perform(task or make_task(), operation, DESCRIPTION, **fields)  # type: ignore[arg-type]


CANCELS = [
    (Op.PREPARE, Op.SHUTDOWN, True),
    (Op.START, Op.SHUTDOWN, True),
    (Op.WAIT, Op.SHUTDOWN, False),
    (Op.WAIT, Op.TERMINATE, False),
    (Op.SHUTDOWN, Op.TERMINATE, True),
    (Op.PREPARE, Op.REMOVE, True),
    (Op.WAIT, Op.REMOVE, True),
    (Op.TERMINATE, Op.REMOVE, True),
]


@pytest.mark.parametrize(("first", "second", "cancelled"), CANCELS)
async def test_later_operation_cancels_or_waits_for_the_running_one(
    first: Operation, second: Operation, cancelled: bool
) -> None:
    async with open_slow() as (slow, bridge, posted):
        bridge.perform(perform(first))  # type: ignore[attr-defined]
        await trio.testing.wait_all_tasks_blocked()
        bridge.perform(perform(second))  # type: ignore[attr-defined]
        await trio.testing.wait_all_tasks_blocked()
        between = [f"{first} cancelled"] if cancelled else []
        assert slow.story == [str(first), *between, str(second)]
        slow.gates[str(second)].set()
        await trio.testing.wait_all_tasks_blocked()
        assert posted == [OperationDone("t1", second)]
        assert bridge.busy == (0 if cancelled else 1)  # type: ignore[attr-defined]
    assert slow.story[-1] == "close"


@pytest.mark.parametrize(
    ("grace", "story"),
    [(0.0, ["shutdown"]), (0.01, ["shutdown", "shutdown cancelled", "terminate"])],
)
async def test_connections_may_take_longer_than_the_grace_period(
    grace: float, story: list[str]
) -> None:
    async def drain(task_id: str, seconds: float) -> None:
        await trio.sleep(0.02)

    container = ContainerSpec("app", stop_grace_period=grace)
    async with open_slow() as (slow, bridge, posted):
        bridge.drain = drain  # type: ignore[attr-defined]
        slow.gates["terminate"] = trio.Event()
        bridge.perform(perform(Op.SHUTDOWN, make_task(container=container)))  # type: ignore[attr-defined]
        await until(lambda: slow.story == story)
        assert posted == []


async def test_operation_in_progress_is_not_started_twice() -> None:
    async with open_slow() as (slow, bridge, posted):
        for _ in range(3):
            bridge.perform(perform(Op.START))  # type: ignore[attr-defined]
        await trio.testing.wait_all_tasks_blocked()
        assert slow.story == ["start"]
        slow.gates["start"].set()
        await trio.testing.wait_all_tasks_blocked()
        assert posted == [OperationDone("t1", Op.START, Started("c"))]


@pytest.mark.parametrize(
    ("error", "kind", "text"),
    [
        (TaskRejected("no"), TaskRejected, "no"),
        (TemporaryFailure("later"), TemporaryFailure, "later"),
        (trio.TooSlowError(), TemporaryFailure, "it took too long"),
        (ZeroDivisionError("oops"), TaskFailed, "ZeroDivisionError: oops"),
        (OSError(28, "No space left"), TaskFailed, "OSError: [Errno 28] No space left"),
    ],
)
async def test_executor_errors_are_returned_as_operation_results(
    error: Exception, kind: type, text: str
) -> None:
    async with open_slow() as (slow, bridge, posted):
        slow.error = error
        bridge.perform(perform(Op.WAIT))  # type: ignore[attr-defined]
        await trio.testing.wait_all_tasks_blocked()
        slow.gates["wait"].set()
        await trio.testing.wait_all_tasks_blocked()
    (answer,) = posted
    assert isinstance(answer, OperationDone)
    assert type(answer.error) is kind
    assert str(answer.error) == text


class ProbedExecutor(SlowExecutor):
    async def probe(self, task_id: str) -> int:
        await trio.sleep_forever()


@pytest.mark.parametrize("operation", [Op.WAIT, Op.START])
@pytest.mark.parametrize("error", [TaskGone("who?"), TemporaryFailure("later")])
async def test_errors_for_a_task_with_a_health_check_are_returned_as_results(
    operation: Operation, error: SwarmError, caplog: pytest.LogCaptureFixture
) -> None:
    """This happens after a restart, when the node asks about a task that died with the old
    process."""
    container = ContainerSpec("host", healthcheck=Healthcheck(("CMD", "true"), interval=0.001))
    slow, posted = ProbedExecutor(), []  # type: ignore[var-annotated]
    async with open_bridge(slow, posted.append) as bridge:
        bridge.perform(perform(operation, make_task(container=container)))
        if operation is Op.START:
            await trio.testing.wait_all_tasks_blocked()
            slow.gates["start"].set()
        await trio.testing.wait_all_tasks_blocked()
        slow.error = error
        slow.gates["wait"].set()
        await trio.testing.wait_all_tasks_blocked()
    assert posted == [OperationDone("t1", operation, error=error)]
    assert not caplog.records


# -- files -----------------------------------------------------------------------------------------

SEALED = Sealed(1, b"nonce", b"retnuh", 6, b"digest")
CONTAINER = ContainerSpec(
    image="host",
    env=("NODE={{.Node.Hostname}}",),
    secrets=(SecretReference("sid", "password"),),
    configs=(ConfigReference("cid", "app", target="/etc/app"),),
)


async def test_payloads_are_decrypted_and_templates_expanded() -> None:
    def expand_task(task: Task, description: NodeDescription) -> Task:
        assert task.spec.container is not None
        env = tuple(e.replace("{{.Node.Hostname}}", description.hostname) for e in CONTAINER.env)
        container = attrs.evolve(task.spec.container, env=env)
        return attrs.evolve(task, spec=attrs.evolve(task.spec, container=container))

    def expand_file(source: object, data: bytes, context: TaskContext) -> bytes:
        return data.replace(b"{{password}}", context.secrets["password"])

    secret = Dependency("secret", "sid", "password", SEALED)
    config = Dependency("config", "cid", "app", Plain(b"pw={{password}}"), templating="golang")
    slow = SlowExecutor()
    options = {
        "unseal": lambda sealed: sealed.ciphertext[::-1],
        "expand_task": expand_task,
        "expand_file": expand_file,
    }
    async with open_harness(slow, **options) as harness:
        harness.assign(make_task(container=CONTAINER), dependencies=(secret, config))
        await trio.testing.wait_all_tasks_blocked()
    assert slow.seen is not None
    assert slow.seen.secrets == {"password": b"hunter"}
    assert slow.seen.configs == {"app": b"pw=hunter"}
    assert slow.seen.env["NODE"] == "node-1"
    assert list(slow.seen.files) == ["/run/secrets/password", "/etc/app"]
    assert "hunter" not in repr(slow.seen)


async def test_payload_that_cannot_be_decrypted_rejects_the_task() -> None:
    secret = Dependency("secret", "sid", "password", SEALED)
    config = Dependency("config", "cid", "app", Plain(b""))
    async with open_harness(SlowExecutor()) as harness:
        harness.assign(make_task(container=CONTAINER), dependencies=(secret, config))
        await harness.until("t1", TaskState.REJECTED)
        status = harness.agent.status("t1")
        assert status is not None
        assert status.err == "secret password reached this node still encrypted"

"""Kills a container node, or its engine, during and after each mutating request.

``python -m e2e.container_crash_points ENGINE`` runs nodes until one of them completes a task's
lifecycle. Node N is killed with SIGKILL at crash point N. A crash point is the moment after a
request was sent, or after it was answered. After each crash, a node that still has the task must
find or create exactly one container, and a node without the task must leave none. The program
prints the number of crash points, or raises an error that lists the leftovers.

:func:`outlive` kills the engine instead, and the node keeps running.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import attrs
import trio

from pyswarm._core.agent import (
    TaskContext,
    TaskFailed,
    TaskFile,
    TaskGone,
    TemporaryFailure,
    task_context,
)
from pyswarm._core.agent.executor import Attachment
from pyswarm._io.docker_client import EngineAddress, EngineClient
from pyswarm._io.docker_client.engine import items
from pyswarm.executors.container import ContainerExecutor
from pyswarm.executors.container.ownership import HOLDER_LABEL, NODE_LABEL, TASK_LABEL
from pyswarm.executors.directories import MEMORY_PLACE
from pyswarm.model import ContainerSpec, Mount, Task, TaskSpec
from support.engines import IMAGE, EngineProcess

ALL = {"all": True}
PATIENCE_S = 50
CHANGES = ("POST", "DELETE")
NODE = "node1"
ENDED = {"exited", "stopped", "removing", "dead"}


def task() -> TaskContext:
    secret = TaskFile("secret", "pw", "/run/secrets/pw", b"hunter2")
    container = ContainerSpec(
        IMAGE, command=("sleep", "1000"), mounts=(Mount("/data"),), stop_grace_period=0.0
    )
    made = Task("t1", "s1", TaskSpec(container), node_id=NODE, service_name="web")
    context = task_context(made, hostname="", files={secret.path: secret})
    return attrs.evolve(context, attach=attach)


async def attach(namespace: int | None = None) -> Attachment:
    """Stand in for a node's ``attach``: return the given namespace, or that of this process."""
    await trio.lowlevel.checkpoint()
    place = "/proc/self/ns/net" if namespace is None else f"/proc/self/fd/{namespace}"
    return Attachment(os.open(place, os.O_RDONLY | os.O_CLOEXEC), "127.0.0.1")


def states(found: Iterable[Mapping[str, Any]]) -> list[str]:
    """Return the states of task containers, without the container that holds a namespace."""
    holders = [one for one in found if HOLDER_LABEL in one["Labels"]]
    assert len(holders) <= 1, holders
    return [str(one["State"]) for one in found if one not in holders]


async def insist(operation: Callable[..., Awaitable[object]], *args: object) -> None:
    """Retry an operation after temporary failures, as an agent does."""
    while True:
        with suppress(TemporaryFailure):
            await operation(*args)
            return
        await trio.sleep(0.05)


async def live(address: str) -> None:
    """Take one task through its whole lifecycle, and close the executor."""
    async with ContainerExecutor(address) as executor:
        await executor.take_up(NODE, (), is_lasting=True)
        await insist(executor.prepare, task())
        await insist(executor.start, "t1")
        await insist(executor.shutdown, "t1")
        await insist(executor.remove, "t1")


@attrs.define(eq=False)
class Sending:
    """A connection that calls ``tell`` after it has sent data."""

    stream: trio.abc.Stream
    tell: Callable[[str], None]

    async def send_all(self, data: bytes) -> None:
        await self.stream.send_all(data)
        self.tell("sent")

    async def receive_some(self, max_bytes: int) -> bytes:
        return bytes(await self.stream.receive_some(max_bytes))


@contextmanager
def cut(number: int, kill: Callable[[], None]) -> Iterator[list[str]]:
    """Call ``kill`` at crash point ``number``. Yield the list of crash points passed so far."""
    moments: list[str] = []
    own = EngineClient._exchange

    async def counted(
        client: EngineClient, stream: Any, method: str, target: str, *rest: Any
    ) -> Any:
        def tell(what: str) -> None:
            moments.append(f"{method} {target} {what}")
            if len(moments) == number:
                kill()

        if method not in CHANGES or "/images/" in target:
            return await own(client, stream, method, target, *rest)
        reply = await own(client, Sending(stream, tell), method, target, *rest)
        tell("answered")
        return reply

    kept = vars(sys.modules[EngineClient.__module__])["EngineClient"]
    kept._exchange = counted
    try:
        yield moments
    finally:
        kept._exchange = own


def node(address: str, number: int) -> None:
    """Run a node in a forked process, and kill it at crash point ``number``."""
    with cut(number, lambda: os.kill(os.getpid(), signal.SIGKILL)):
        trio.run(live, address)
    os._exit(0)


async def outlive(one: EngineProcess, number: int) -> bool:
    """Run a task's lifecycle, and kill and restart the engine at crash point ``number``.

    The task may die with the engine. Return whether the crash point was reached.
    """

    def kill() -> None:
        one.kill()
        one.start()

    async def attempt(operation: Callable[..., Awaitable[object]], *args: object) -> None:
        with suppress(TaskFailed, TaskGone):
            await insist(operation, *args)

    with cut(number, kill) as moments:
        async with ContainerExecutor(one.address) as executor:
            await executor.take_up(NODE, (), is_lasting=True)
            await attempt(executor.prepare, task())
            await attempt(executor.start, "t1")
            assert len(states(one.containers())) == 1, (number, moments)
            await attempt(executor.shutdown, "t1")
            await attempt(executor.remove, "t1")
        assert not one.containers(), (number, moments)
    return len(moments) >= number


async def volumes(address: str) -> set[str]:
    """The names of the engine's volumes, other tests' included."""
    found = (await EngineClient(EngineAddress(address)).ask("GET", "/volumes"))["Volumes"]
    return {one["Name"] for one in found or ()}


def files() -> set[Path]:
    """Return the files in shared memory. Directories are ignored: Podman leaves empty ones."""
    return {path for path in MEMORY_PLACE.rglob("*") if path.is_file()}


async def look(address: str, number: int, others: set[str], *, has_task: bool) -> None:
    """Start the next node, with or without the task, and check that it recovers."""
    client, until = EngineClient(EngineAddress(address)), trio.current_time() + PATIENCE_S

    async def containers() -> list[Any]:
        return list(items(await client.ask("GET", "/containers/json", ALL)))

    async with ContainerExecutor(address) as executor:
        if has_task:
            await executor.take_up(NODE, ("t1",), is_lasting=True)
            before = states(await containers())
            assert len(before) <= 1
            if not ENDED.intersection(before):
                await executor.prepare(task())
                await executor.start("t1")
                now = states(await containers())  # the killed node may already have stopped it
                assert len(now) == 1 and ENDED.issuperset({*now} - {"running"}), (number, now)
            await executor.remove("t1")
        else:
            await executor.take_up(NODE, (), is_lasting=True)
            late = {"Image": IMAGE, "Cmd": ["true"], "Labels": {NODE_LABEL: NODE, TASK_LABEL: "t1"}}
            # A late request of the dead node.
            await client.ask("POST", "/containers/create", None, late)
        # Docker leaks the anonymous volume of a container whose creation fails.
        is_cut_off = number % 2 == 1
        while left := await containers() or (not is_cut_off and await volumes(address) - others):
            assert trio.current_time() < until, (number, left)
            await trio.sleep(0.02)


def main(address: str, *, is_thorough: bool) -> None:
    """Test every fifth crash point, alternating between a next node with and without the task.

    With ``is_thorough``, test both cases at every crash point.
    """
    before = files()
    for number in count(1, 1 if is_thorough else 5):
        for has_task in (True, False) if is_thorough else (number % 2 == 0,):
            others = trio.run(volumes, address)
            signal.alarm(2 * PATIENCE_S)
            pid = os.fork()
            if pid == 0:
                node(address, number)
            code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
            assert code in (0, -signal.SIGKILL), code
            trio.run(partial(look, address, number, others, has_task=has_task))
            assert not (left := files() - before), left
            if code == 0:
                print(number - 1)
                return


if __name__ == "__main__":
    main(sys.argv[1], is_thorough="--thorough" in sys.argv)

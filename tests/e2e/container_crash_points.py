"""Kills a container node, or its engine, during and after each mutating request.

``python -m e2e.container_crash_points ENGINE`` runs nodes until one of them comes through a task's
life. The N-th is killed (``kill -9``) at the N-th moment: when a change was sent, which the engine
then makes for nobody, or when it was answered. After each, a node that still has the task finds or
makes its one container, and a node that does not have it leaves none.

It prints how many moments there were, or raises what was left. :func:`outlive` kills the engine in
place of the node, which goes on.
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

from engines import IMAGE, EngineProcess
from pyswarm.agent import (
    TaskContext,
    TaskFailed,
    TaskFile,
    TaskGone,
    TemporaryFailure,
    task_context,
)
from pyswarm.agent.executor import Attachment
from pyswarm.docker.client import EngineAddress, EngineClient
from pyswarm.docker.client.engine import items
from pyswarm.executors.container import ContainerExecutor
from pyswarm.executors.container.ownership import HOLDER_LABEL, NODE_LABEL, TASK_LABEL
from pyswarm.executors.directories import MEMORY_PLACE
from pyswarm.model import ContainerSpec, Mount, Task, TaskSpec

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
    """Instead of a node's: a namespace without interfaces, or this process's own."""
    await trio.lowlevel.checkpoint()
    place = "/proc/self/ns/net" if namespace is None else f"/proc/self/fd/{namespace}"
    return Attachment(os.open(place, os.O_RDONLY | os.O_CLOEXEC), "127.0.0.1")


def states(found: Iterable[Mapping[str, Any]]) -> list[str]:
    """Of the containers of tasks; each may have another one, which holds its namespace."""
    holders = [one for one in found if HOLDER_LABEL in one["Labels"]]
    assert len(holders) <= 1, holders
    return [str(one["State"]) for one in found if one not in holders]


async def insist(operation: Callable[..., Awaitable[object]], *args: object) -> None:
    """As an agent does: what may pass is tried again."""
    while True:
        with suppress(TemporaryFailure):
            await operation(*args)
            return
        await trio.sleep(0.05)


async def live(address: str) -> None:
    """All of a task's life, and the node's end."""
    async with ContainerExecutor(address) as executor:
        await executor.take_up(NODE, (), is_lasting=True)
        await insist(executor.prepare, task())
        await insist(executor.start, "t1")
        await insist(executor.shutdown, "t1")
        await insist(executor.remove, "t1")


@attrs.define(eq=False)
class Sending:
    """A connection that tells when a request was sent."""

    stream: trio.abc.Stream
    tell: Callable[[str], None]

    async def send_all(self, data: bytes) -> None:
        await self.stream.send_all(data)
        self.tell("sent")

    async def receive_some(self, max_bytes: int) -> bytes:
        return bytes(await self.stream.receive_some(max_bytes))


@contextmanager
def cut(number: int, kill: Callable[[], None]) -> Iterator[list[str]]:
    """Call ``kill`` at the ``number``-th moment; all moments until now."""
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
    """In a process of its own: one life, which ends at the ``number``-th moment."""
    with cut(number, lambda: os.kill(os.getpid(), signal.SIGKILL)):
        trio.run(live, address)
    os._exit(0)


async def outlive(one: EngineProcess, number: int) -> bool:
    """A task's life, for which the task may end with the engine. That is killed at
    the ``number``-th moment, and started again. Returns whether there was such a moment."""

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
    """In memory. Podman makes empty directories of secrets whose node has gone meanwhile."""
    return {path for path in MEMORY_PLACE.rglob("*") if path.is_file()}


async def look(address: str, number: int, others: set[str], *, has_task: bool) -> None:
    """The next node, with the task or without it."""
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
                now = states(await containers())  # it may have been told to end
                assert len(now) == 1 and ENDED.issuperset({*now} - {"running"}), (number, now)
            await executor.remove("t1")
        else:
            await executor.take_up(NODE, (), is_lasting=True)
            late = {"Image": IMAGE, "Cmd": ["true"], "Labels": {NODE_LABEL: NODE, TASK_LABEL: "t1"}}
            await client.ask("POST", "/containers/create", None, late)  # as if it was still at it
        # Docker itself forgets the unnamed volume of a container whose creation fails.
        is_cut_off = number % 2 == 1
        while left := await containers() or (not is_cut_off and await volumes(address) - others):
            assert trio.current_time() < until, (number, left)
            await trio.sleep(0.02)


def main(address: str, *, is_thorough: bool) -> None:
    """At each fifth moment, after which the next node has the task or not by turns; with
    ``is_thorough`` at each moment, and both."""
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

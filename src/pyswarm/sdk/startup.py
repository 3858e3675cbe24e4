"""Runs a prepared node for the duration of an ``async with`` block.

Leaving the block, by its end or by cancellation, stops the node: its tasks end within their grace
periods, its disk is closed, its executor leaves nothing behind.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from types import TracebackType
from typing import Any, NoReturn, TypeVar

import attrs
import trio

from pyswarm.agent import DescriptionChanged
from pyswarm.errors import SwarmError
from pyswarm.ioutil.asyncio_host import check_trio
from pyswarm.ioutil.collector import keep_frozen
from pyswarm.ioutil.errorgroups import plain_errors
from pyswarm.model import NodeDescription, Role
from pyswarm.node import FromExecutor
from pyswarm.runtime.bootstrap import JOIN_TIMEOUT_S, Prepare, Prepared, Settings, described
from pyswarm.runtime.location import start_certificates
from pyswarm.runtime.loops import Loop, OtherLoop, SameLoop, own_loop
from pyswarm.runtime.node import RunningNode, run_node
from pyswarm.sdk.member import Member
from pyswarm.sdk.swarm import wait_joined, wait_ready

T = TypeVar("T")
Wait = Callable[[Member], Awaitable[None]]  # waits for what the block needs before it begins

FOUND_TIMEOUT_S = 20.0  # how long a first manager may take to elect itself and open its own session


async def until_ready(member: Member) -> None:
    """Wait until a founder is its own leader."""
    await wait_ready(member, FOUND_TIMEOUT_S)


async def at_once(member: Member) -> None:
    """Return at once: a restarted node may have to wait for others, which the caller decides."""


async def until_joined(member: Member) -> None:
    """Wait until a joined node has a session and, as a manager, a vote."""
    role = Role.WORKER

    async def wanted() -> Role:
        while (node := member.node.machine.agent.node) is None:
            member.check_alive()
            await trio.sleep(0.01)
        return node.spec.desired_role

    with trio.fail_after(JOIN_TIMEOUT_S):
        role = await member.loop.run(wanted)
    await wait_joined(member, role, JOIN_TIMEOUT_S)


@asynccontextmanager
async def entered(settings: Settings, prepare: Prepare, wait: Wait) -> AsyncIterator[Member]:
    """Run the node that ``prepare`` creates, in its own thread if the settings say so."""
    with plain_errors():
        if not settings.own_thread:
            async with _running(settings, prepare, SameLoop()) as member:
                await wait(member)
                yield member
            return
        async with (
            own_loop() as loop,
            _in_other_loop(loop, _running(settings, prepare, loop)) as member,
        ):
            await wait(member)
            yield member


@asynccontextmanager
async def _running(settings: Settings, prepare: Prepare, loop: Loop) -> AsyncIterator[Member]:
    prepared: Prepared = await prepare()
    try:
        async with (
            run_node(
                prepared.machine,
                disk=prepared.disk,
                network=prepared.network,
                executor=prepared.executor,
                observer=settings.observer,
            ) as node,
            trio.open_nursery() as nursery,
        ):
            start_certificates(prepared.network, node, prepared.disk, nursery)
            nursery.start_soon(
                keep_described, node, partial(described, settings, prepared.executor)
            )
            if settings.tune_gc:
                nursery.start_soon(keep_frozen, lambda: prepared.machine.is_leader)
            try:
                yield Member(node, loop, nursery, prepared.disk)
            finally:
                nursery.cancel_scope.cancel()
    finally:
        await prepared.disk.aclose()


@asynccontextmanager
async def _in_other_loop(
    loop: OtherLoop, manager: AbstractAsyncContextManager[T]
) -> AsyncIterator[T]:
    """Enter and leave ``manager`` in another loop, within a single task of that loop."""
    home = trio.lowlevel.current_trio_token()
    leave: list[Callable[[], object]] = []

    async def hold(started: Callable[[T], None]) -> None:
        there = trio.lowlevel.current_trio_token()
        left = trio.Event()
        leave.append(lambda: there.run_sync_soon(left.set))
        async with manager as value:
            home.run_sync_soon(started, value)
            await left.wait()

    async def run(*, task_status: trio.TaskStatus[T]) -> None:
        await loop.run(hold, task_status.started)

    async with trio.open_nursery() as nursery:
        value = await nursery.start(run)
        try:
            yield value
        finally:
            leave[0]()


DESCRIBE_EVERY_S = 20.0  # as in Swarm


async def keep_described(node: RunningNode, describe: Callable[[], NodeDescription]) -> None:
    """Call ``describe`` at intervals until cancelled, and send a change to the leader in a new
    session, which does not disturb tasks: memory may be added. The certificate's part of it
    stays. A call that fails changes nothing.
    """
    while True:
        await trio.sleep(DESCRIBE_EVERY_S)
        known = node.machine.agent.description
        try:
            found = attrs.evolve(describe(), tls=known.tls)
        except (SwarmError, OSError):
            continue
        if found != known and node.halted is None:
            node.driver.post(FromExecutor(DescriptionChanged(found)))


T_co = TypeVar("T_co", covariant=True)


class GuardedContext(AbstractAsyncContextManager[T_co]):
    """The result of ``Cluster.init(…)`` and its siblings: a context manager for one ``async with``
    that enters a ``noun`` (``Cluster``). Other uses raise an error that shows the right call."""

    def __init__(self, noun: str, inside: AbstractAsyncContextManager[T_co]) -> None:
        self._noun = noun
        self._inside = inside
        self._has_begun = False

    async def __aenter__(self) -> T_co:
        check_trio()
        if self._has_begun:
            raise RuntimeError(f"a block is entered once: make another {self._noun} for another")
        self._has_begun = True
        return await self._inside.__aenter__()

    async def __aexit__(
        self,
        cls: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool | None:
        return await self._inside.__aexit__(cls, error, traceback)

    def __repr__(self) -> str:
        return f"<a {self._noun} to be entered: {self._how}>"

    @property
    def _how(self) -> str:
        return f"async with {self._noun}.…(…) as {self._noun.lower()}:"

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(f"{name}: no {self._noun} yet, it begins with `{self._how}`")

    def __await__(self) -> NoReturn:
        raise TypeError(f"this is not awaited, but entered: `{self._how}`")

    def __enter__(self) -> NoReturn:
        raise TypeError(
            f"this is entered by `{self._how}`; pyswarm.blocking.{self._noun} is for `with`"
        )

    def __exit__(self, *_: Any) -> None:
        """Exists so that ``with`` reaches :meth:`__enter__`, which explains the right call."""

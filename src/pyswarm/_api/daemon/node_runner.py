"""Runs one node in the background, from its preparation to its end.

Preparing may take long (a join without an answer), and the node outlives the call that started it.
A :class:`NodeRunner` runs in the host's nursery. Callers wait for its start or its end, and may
stop waiting at any point without changing what it does.
"""

from __future__ import annotations

from collections.abc import Callable

import attrs
import trio

from pyswarm._api.sdk.backends.local.member import Member
from pyswarm._api.sdk.backends.local.startup import at_once, entered
from pyswarm._core.node.manager import MANAGER_COUNT_KEY
from pyswarm._runtime.bootstrap import Prepare, PreparedNode, Settings
from pyswarm.errors import SwarmError, Unavailable

FAILED, LEFT, STOPPED = "failed", "left", "stopped"
"""How a node's run ends: by an error, by leaving its swarm, or by request."""


RETRY_S = 1.0  # the pause between two tries to join while no manager answers


@attrs.define(eq=False, repr=False)
class NodeRunner:
    """One node of this host."""

    _settings: Settings
    _prepare: Prepare
    _on_start: Callable[[Member], None] = attrs.field(kw_only=True)
    _on_end: Callable[[NodeRunner, Member | None], None] = attrs.field(kw_only=True)
    _started: trio.Event = attrs.Factory(trio.Event)
    _ended: trio.Event = attrs.Factory(trio.Event)
    _scope: trio.CancelScope = attrs.Factory(trio.CancelScope)
    _running: trio.CancelScope = attrs.Factory(trio.CancelScope)  # ends the node's block normally
    has_started: bool = False  # whether the node ever ran
    member: Member | None = None  # the node, once it runs and until it has stopped
    reason: str = ""  # why it ended: `left`, `removed`, `stopped`, `failed`, `crashed`
    error: SwarmError | None = None

    async def run(self) -> None:
        """Prepare and run the node until its end. Errors go to ``error``; only bugs raise."""
        try:
            with self._scope:
                await self._run_node()
        except SwarmError as error:
            self.error, self.reason = error, FAILED
        finally:
            member, self.member = self.member, None
            self.reason = self.reason or STOPPED
            self._ended.set()
            self._started.set()
            self._on_end(self, member)

    async def _run_node(self) -> None:
        async with entered(self._settings, self._prepare, at_once) as member:
            self.member, self.has_started = member, True
            self._on_start(member)
            self._started.set()
            with self._running:
                if (await member.node.wait_halted()).reason == LEFT:
                    await trio.sleep_forever()  # `Host.leave` cleans up, and then ends the runner
            halted = member.node.halted
            if halted is not None:
                self.reason, self.error = halted.reason, halted.error

    async def wait_started(self) -> Member:
        """Wait until the node runs. Raises the error of its preparation."""
        await self._started.wait()
        if self.member is None:
            raise self.error or Unavailable("the node was stopped before it began")
        return self.member

    async def end(self) -> None:
        """Stop the node cleanly, or its preparation at once. Returns when it has ended."""
        self._running.cancel()
        if not self._started.is_set():
            self._scope.cancel()
        await self._ended.wait()


def with_retries(prepare: Prepare) -> Prepare:
    """Return ``prepare`` with retries until a manager answers, even if its answer is that there is
    no leader."""

    async def retry() -> PreparedNode:
        while True:
            try:
                return await prepare()
            except Unavailable as error:
                if MANAGER_COUNT_KEY in error.details:
                    raise
            await trio.sleep(RETRY_S)

    return retry

"""Autolock on disk: wraps the directory's keys with the swarm's unlock key.

The machine supplies the key in a ``WrapKeys`` effect, and a newer effect replaces an older effect.
While the disk is full, wrapping is retried. A node that stops makes a last attempt, because a user
may stop the node as soon as it has shown a new unlock key, and that key must then unlock the disk.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import trio

from pyswarm._core.node import WrapKeys
from pyswarm._io.loops.waiter import RepeatingEvent
from pyswarm._runtime.node_disk import Disk
from pyswarm.errors import ReadFailed, SwarmError
from pyswarm.secretstore import UnlockKey
from pyswarm.storage import DiskFull

RETRY_S = 1.0  # the pause between two attempts on a full disk
LAST_TRY_S = 5.0  # the timeout of the last attempt, which writes one small file


class KeyWrapper:
    """Wraps one node's keys in a background task. ``answer`` is called after each wrap, with
    whether a new snapshot is needed."""

    def __init__(
        self, disk: Disk, answer: Callable[[bool], None], observe: Callable[..., None]
    ) -> None:
        self._disk = disk
        self._answer = answer
        self._observe = observe
        self._wanted: WrapKeys | None = None
        self._changed = RepeatingEvent()
        self._wrapped = trio.Event()
        self._wrapped.set()

    def request_wrap(self, effect: WrapKeys) -> None:
        """Wrap the keys with the key of ``effect`` from now on; never waits."""
        self._wanted = effect
        self._changed.set()
        if self._wrapped.is_set():
            self._wrapped = trio.Event()

    async def wait_wrapped(self) -> None:
        """Wait until the latest key is on disk."""
        await self._wrapped.wait()

    @asynccontextmanager
    async def running(self, is_clean: Callable[[], bool]) -> AsyncIterator[None]:
        """Wrap keys for the duration of the block. If the node stops cleanly, make a last attempt
        at the end."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._run)
            try:
                yield
            finally:
                nursery.cancel_scope.cancel()
                if is_clean():
                    with trio.CancelScope(shield=True), trio.move_on_after(LAST_TRY_S):
                        await self._wrap()

    @trio.lowlevel.enable_ki_protection
    async def _run(self) -> None:
        while True:
            await self._changed.wait()
            if not await self._wrap():
                await trio.sleep(RETRY_S)
                self._changed.set()

    async def _wrap(self) -> bool:
        """Wrap the keys; return False if that must be retried."""
        effect = self._wanted
        if effect is None:
            return True
        key = UnlockKey(effect.unlock_key) if effect.unlock_key else None
        try:
            needs_snapshot = await self._disk.wrap_keys(key, effect.version, effect.keys_version)
        except (DiskFull, ReadFailed) as error:
            self._observe("keys.failed", "warning", {"error": str(error)})
            return False
        except SwarmError as error:  # a retry would fail too; the next start tries again
            self._observe("keys.failed", "error", {"error": str(error)})
            needs_snapshot = False
        if self._wanted is not effect:
            return await self._wrap()
        self._wanted = None
        self._wrapped.set()
        self._answer(needs_snapshot)
        return True

"""The two sides of ``as_completed``: the wait in a manager, and the stream in the caller."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import trio

from pyswarm._api.sdk import core
from pyswarm._api.sdk.backends.protocols import Backend, StoreBackend
from pyswarm._api.sdk.workloads.convergence import describe_problems
from pyswarm._api.sdk.workloads.results import decode_results, job_with_results
from pyswarm._base.steps import Steps
from pyswarm.errors import DeadlineExceeded, FailedPrecondition, RemoteError, Unavailable
from pyswarm.model import Service
from pyswarm.model.settings.results import Ended, Position
from pyswarm.model.wire import MALFORMED
from pyswarm.runner.packing import unpack

if TYPE_CHECKING:
    from pyswarm._core.store import Store

Answer = tuple[list[Ended], int, Position | None]
"""The new ends, the number of all indexes, and the position for the next call."""

POLL_S = 5.0  # a manager that is cut off learns of no end, so the reader asks again after this time
RETRY_S = 0.25


async def wait_ended(
    backend: StoreBackend, seen: Service, known: bytes, after: Position | None
) -> Answer:
    """Wait a while for further ends in the run that a handle has ``seen``."""
    count, total = int.from_bytes(known).bit_count(), 0

    def look(store: Store) -> Steps[list[Ended] | None]:
        nonlocal after, total
        job = job_with_results(seen, store)
        store.by_name("service", job.spec.name)  # so that any change of its tasks ends the wait
        ended, total = yield from core.completions.ended_indexes(store, job, known, after)
        after = store.version, store.stamp
        return ended if ended or count >= total else None

    def check_not_blocked(store: Store) -> Steps[None]:
        watcher = backend.convergence_watcher(job_with_results(seen, store), monitored=False)
        if isinstance(outcome := (yield from watcher.check_in_steps(store)), core.Blocked):
            raise FailedPrecondition(
                f"job {seen.spec.name} cannot begin: {describe_problems([outcome])}",
                hint="it stays queued; change it or the nodes, and read its results again",
            )

    backend.check_manager()
    await backend.barrier()
    with suppress(DeadlineExceeded):
        return await backend.wait_in_steps(look, timeout=POLL_S), total, after
    if not count:  # once an index has ended, the job fits, and a lost node may return
        await backend.read_in_steps(check_not_blocked)
    return [], total, after


class Completions:
    """The source of ``as_completed``. It outlasts elections and reconnections."""

    def __init__(
        self,
        backend: Backend,
        name: str,
        start: Callable[[], Awaitable[object]],
        wait: Callable[[bytes, Position | None], Awaitable[Answer]],
        cls: Any,
        function: core.values.Function,
    ) -> None:
        self._backend, self._name, self._start, self._wait = backend, name, start, wait
        self._cls, self._function = cls, function
        self._known = bytearray()  # a bit for each index that was yielded
        self._position: Position | None = None
        self._count, self._has_ended = 0, False

    async def open(self) -> None:
        """Wait for a leader, which the timeout of a view limits."""
        await self._start()

    async def take(self) -> list[tuple[int, Any]] | None:
        while not self._has_ended:
            try:
                ended, total, position = await self._wait(bytes(self._known), self._position)
            except Unavailable, DeadlineExceeded:
                if self._backend.has_stopped:
                    raise
                await trio.sleep(RETRY_S)
                continue
            items = [(index, self._decode(index, *rest)) for index, *rest in ended]
            self._known += bytes(max(total // 8 + 1 - len(self._known), 0))
            for index, _ in items:
                self._known[index // 8] |= 1 << index % 8
            self._count += len(items)
            self._position, self._has_ended = position, self._count >= total
            if items:
                return items
        return None

    def _decode(self, index: int, reply: Any, error: Any) -> object:
        if not error:
            return decode_results(self._name, [(index, reply)], self._cls, self._function)[index]
        with suppress(*MALFORMED):  # a command, or a process that has died, leaves no traceback
            kind, message, trace = map(str, unpack(reply)["raised"])
            summary = f"index {index} of job {self._name} raised {kind}: {message}"
            return RemoteError.of(summary, kind, message, trace)
        return RemoteError.of(f"index {index} of job {self._name} has no result: {error}")

    def close(self) -> None:
        """Release nothing: this source holds no resources."""

"""Internal: calls between event loops and threads.

A node runs in a trio loop. Its callers may be tasks of that loop, tasks of another trio or asyncio
loop, or plain threads. A :class:`Loop` is a handle on an event loop that all of them can use: the
coroutine runs in that loop while the caller waits, and cancelling the caller cancels it. The same
mechanism runs an application's callbacks in the application's own loop (:mod:`.user_calls`).

- ``inbox``: the queue through which a thread submits calls to a loop.
- ``handles``: the :class:`Loop` classes, with which a task awaits a call in another loop.
- ``background``: the trio loops that pyswarm starts for asyncio and for blocking code.
- ``asyncio_tasks``: how calls start and stop in an asyncio loop.
- ``awaited_work``: the threads and tasks that outlive a cancelled asyncio task.
- ``interrupters``: cancels the body of an ``async with`` block whose background work has failed.
- ``read_ahead``: prefetches a stream's items for a reader in another loop.

The other modules build on these: blocks that any caller can start, calls of the application's
functions, and threads.
"""

from pyswarm._io.loops.asyncio_tasks import SHUTDOWN_S as SHUTDOWN_S, TaskCancelled as TaskCancelled
from pyswarm._io.loops.awaited_work import AwaitedWork as AwaitedWork
from pyswarm._io.loops.background import (
    BackgroundLoop as BackgroundLoop,
    LoopThread as LoopThread,
    is_unattended as is_unattended,
    run_under_trio as run_under_trio,
    user_loop as user_loop,
)
from pyswarm._io.loops.calls import NodeStopped as NodeStopped
from pyswarm._io.loops.handles import (
    AsyncioLoop as AsyncioLoop,
    Loop as Loop,
    TrioHost as TrioHost,
    TrioLoop as TrioLoop,
    current_loop as current_loop,
    trio_loop as trio_loop,
)
from pyswarm._io.loops.inbox import ASK_TIMEOUT_S as ASK_TIMEOUT_S
from pyswarm._io.loops.interrupters import Interrupter as Interrupter
from pyswarm._io.loops.read_ahead import ReadAhead as ReadAhead

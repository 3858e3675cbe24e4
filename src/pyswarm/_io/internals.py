"""Every use of the private parts of trio, asyncio and anyio, and the check that they still exist.

These libraries have no public way to do what the functions here do, and any release may rename what
they rely on. :data:`NEEDS` therefore lists the names for each feature, and a feature calls
:func:`require` before it uses this module. A missing name then fails that feature alone, with an
error that names the library's version. The check must come first, because many of these functions
run in trio's instruments, whose exceptions are only logged. A safeguard that applications can do
without asks :func:`is_available` instead, which logs that error as a warning.

The check cannot notice a name whose meaning has changed. For that, ``.ci/versions`` runs the tests
of these features with the lowest and the newest versions.
"""

import _thread
import asyncio
import gc
import inspect
import logging
import sys
import threading
import traceback
from collections import deque
from collections.abc import Callable, Iterator
from concurrent import futures
from contextlib import AbstractContextManager, contextmanager, suppress
from contextvars import Context
from functools import cache, partial
from importlib import import_module
from itertools import takewhile
from operator import attrgetter, methodcaller
from types import CodeType, FrameType
from typing import Any, TypeAlias

import outcome
import trio

from pyswarm.errors import Unimplemented

# -- the check

SIGNAL_HANDLERS = "a blocking call from a signal handler"
FREEZEGUN = "running in a trio loop beside freezegun"
GEVENT = "running under gevent"
NO_SIGNALS = "running under gevent or mod_wsgi"
VIRTUAL_TIME = "virtual time"
VIRTUAL_LOOP = "VirtualEventLoop"
ANYIO_THREADS = "anyio.to_thread in a VirtualEventLoop"
ANYIO_POOL = "anyio's shared thread pool in a VirtualEventLoop"
PAUSES = "pausing a node"
ASYNCIO_PAUSES = "pausing asyncio tasks in real time"
CRASHES = "crashing a node"
ASYNCIO_CRASHES = "crashing a node with asyncio tasks"
AWAITED_WORK = "keeping a lease until the threads and tasks of an asyncio function have ended"
ANYIO_SHIELDS = "keeping a lease until anyio's threads and shields have ended"

_TASKS = "Task._counter Task._cancel_status CancelStatus._scope CancelStatus.parent "
_SYSTEM_TASKS = "Task._runner Runner.system_nursery "
_ANYIO = "anyio._backends._asyncio"

NEEDS: dict[str, dict[str, str]] = {
    SIGNAL_HANDLERS: {"trio._core._entry_queue": "TrioToken._reentry_queue EntryQueue.lock"},
    FREEZEGUN: {"trio._core._run": "Task._runner Runner.clock"},
    GEVENT: {
        "trio._core._entry_queue": "EntryQueue.lock",
        "trio._core._io_epoll": "select",
        "trio._core._thread_cache": "Lock",
    },
    NO_SIGNALS: {
        "trio._core._ki": "is_main_thread",
        "trio._core._wakeup_socketpair": "is_main_thread",
    },
    VIRTUAL_TIME: {
        "trio._core._entry_queue": "EntryQueue.size",
        "trio._core._run": _TASKS + _SYSTEM_TASKS + "_r _ALLOW_DETERMINISTIC_SCHEDULING "
        "Runner.clock Runner.clock_autojump_threshold Runner.deadlines Runner.entry_queue "
        "Runner.runq Runner.waiting_for_idle Deadlines._heap Deadlines.next_deadline "
        "CancelScope._registered_deadline",
    },
    VIRTUAL_LOOP: {
        "asyncio": "BaseEventLoop._ready BaseEventLoop._stopping BaseEventLoop._run_once "
        "BaseEventLoop._write_to_self Handle._callback Handle._run"
    },
    ANYIO_THREADS: {_ANYIO: "WorkerThread.loop WorkerThread.idle_workers WorkerThread.stopping"},
    ANYIO_POOL: {_ANYIO: "WorkerThreadPool.submit"},
    PAUSES: {"trio._core._run": _TASKS + "Task._next_send_fn Task._runner Runner.runq"},
    ASYNCIO_PAUSES: {"asyncio": "Task._fut_waiter Future._callbacks"},
    CRASHES: {
        "trio._core._run": _TASKS + _SYSTEM_TASKS + "Task._next_send Task._next_send_fn "
        "CancelStatus.effectively_cancelled checkpoint_if_cancelled:current_task"
    },
    ASYNCIO_CRASHES: {"asyncio": "Task._fut_waiter"},
    AWAITED_WORK: {
        "asyncio": "Task._fut_waiter Future._callbacks TaskGroup:_tasks TaskGroup:_parent_task "
        "shield:_outer_done_callback shield:inner",
        "asyncio.futures": "_chain_future:_call_check_cancel _chain_future:source",
        "asyncio.tasks": "_GatheringFuture:_children _wait:fs",
    },
    ANYIO_SHIELDS: {
        _ANYIO: "_task_states TaskState:cancel_scope CancelScope:_parent_scope "
        "CancelScope:_host_task TaskGroup:_tasks"
    },
}
"""For each feature, the names that it needs in each module. ``f:g`` means that the code of the
function or constructor ``f`` uses the name ``g``."""


def require(feature: str, instance: object = None) -> None:
    """Raise ``Unimplemented`` if a library lacks a name that ``feature`` needs. Attributes that a
    class only sets in ``__init__`` are looked up on ``instance``."""
    for module, names in NEEDS[feature].items():
        for name in names.split():
            if not _exists(module, name, instance):
                raise _unsupported(feature, f"{module}.{name}")


@cache
def is_available(feature: str) -> bool:
    """Return whether :func:`require` passes, and log its error once if it does not."""
    try:
        require(feature)
    except Unimplemented as error:
        logging.getLogger("pyswarm").warning("%s; %s", error.message, error.hint)
        return False
    return True


def missing_safeguards() -> Iterator[Unimplemented]:
    """Yield an error for each safeguard of leases that an asyncio application has to do without."""
    for feature in (AWAITED_WORK, ANYIO_SHIELDS) if _ANYIO in sys.modules else (AWAITED_WORK,):
        if not is_available(feature):
            try:
                require(feature)
            except Unimplemented as error:
                yield error


def _exists(module: str, name: str, instance: object) -> bool:
    path, _, used = name.partition(":")
    first, _, attribute = path.partition(".")
    try:
        owner = getattr(import_module(module), first)
    except ImportError, AttributeError:
        return False
    if used:
        function = inspect.getattr_static(owner, "__init__") if inspect.isclass(owner) else owner
        code = getattr(inspect.unwrap(function), "__code__", None)
        return code is not None and used in (*code.co_names, *code.co_varnames, *code.co_cellvars)
    return not attribute or hasattr(instance if isinstance(instance, owner) else owner, attribute)


def _unsupported(feature: str, name: str) -> Unimplemented:
    from importlib.metadata import version  # importing it is slow

    library = name.partition(".")[0]
    if library in sys.stdlib_module_names:
        library, release = "Python", sys.version.split()[0]
    else:
        release = vars(import_module(library)).get("__version__") or version(library)
    return Unimplemented(
        f"{feature} does not work with {library} {release}, which lacks {name}",
        hint=f"upgrade pyswarm, or use an earlier version of {library}",
    )


def _trio(module: str) -> Any:
    return import_module(f"trio._core.{module}")


# -- trio: signal handlers and freezegun


@contextmanager
def without_wake_lock(token: Any) -> Iterator[None]:
    """Release the lock of ``token.run_sync_soon`` during the block, if the caller is a signal
    handler that has interrupted that method. The loop needs the lock to answer the handler."""
    depth = 0
    try:
        lock = token._reentry_queue.lock
    except AttributeError:
        waking = trio.lowlevel.TrioToken.run_sync_soon.__code__
        if any(frame.f_code is waking for frame, _ in traceback.walk_stack(sys._getframe())):
            require(SIGNAL_HANDLERS)  # all other callers work without the lock
    else:
        with suppress(RuntimeError):  # only the thread that holds the lock can release it
            while True:
                lock.release()
                depth += 1
    try:
        yield
    finally:
        for _ in range(depth):
            lock.acquire()


def replace_clock(clock: trio.abc.Clock) -> None:
    """Give the current trio loop another clock."""
    _current_runner().clock = clock


def _current_runner() -> Any:
    root: Any = trio.lowlevel.current_root_task()
    return root._runner


# -- trio: gevent and mod_wsgi


def leave_signals_alone() -> None:
    """Keep trio from handling signals in any thread."""
    require(NO_SIGNALS)
    for module in ("_ki", "_wakeup_socketpair"):
        _trio(module).is_main_thread = lambda: False


def lock_of_worker_threads() -> object:
    """Return ``threading.Lock`` as it was when trio was imported."""
    return _trio("_thread_cache").Lock


def replace_select(module: object) -> None:
    """Let new trio loops take ``epoll`` from ``module``."""
    _trio("_io_epoll").select = module


@cache
def give_entry_queues_a_native_lock() -> None:
    """Satisfy trio's requirement of a native lock. trio never waits while it holds that lock, so
    greenlets cannot block."""
    queue, native = _trio("_entry_queue").EntryQueue, _thread.RLock
    initialize = queue.__init__

    def with_native_lock(self: Any) -> None:
        initialize(self)
        self.lock = native()

    queue.__init__ = with_native_lock


# -- trio: virtual time


class TrioRunner:
    """The scheduler of the current trio loop. ``current_statistics`` has some of this information,
    but is too slow to be called for every simulated event."""

    def __init__(self) -> None:
        runner = self._runner = _current_runner()
        self.runnable_tasks: deque[trio.lowlevel.Task] = runner.runq
        self.count_callbacks: Callable[[], int] = runner.entry_queue.size
        """Returns how many callbacks of ``run_sync_soon`` wait."""
        self.next_deadline: Callable[[], float] = runner.deadlines.next_deadline

    @property
    def clock(self) -> Any:
        """The loop's clock, which can also be read outside the loop's steps."""
        return self._runner.clock

    def has_idle_waiters(self) -> bool:
        """Return whether a task is in ``wait_all_tasks_blocked``."""
        return bool(self._runner.waiting_for_idle)

    def timed_scopes(self) -> list[trio.CancelScope]:
        """Return the cancel scopes whose deadlines are pending."""
        heap = self._runner.deadlines._heap
        return [scope for deadline, _, scope in heap if scope._registered_deadline == deadline]

    def swap_clock(self, clock: trio.abc.Clock, autojump_threshold: float) -> float:
        """Install a clock with its autojump threshold, and return the previous threshold."""
        previous: float = self._runner.clock_autojump_threshold
        self._runner.clock, self._runner.clock_autojump_threshold = clock, autojump_threshold
        return previous


class _SchedulerPatch:
    """Replaces global names of trio's scheduler for as long as any thread is in the block."""

    def __init__(self, **values: object) -> None:
        self._values = values
        self._previous: list[dict[str, object]] = []
        self._lock = threading.Lock()

    def __enter__(self) -> None:
        names = vars(_trio("_run"))
        with self._lock:
            self._previous.append({name: names[name] for name in self._values})
            names.update(self._values)

    def __exit__(self, *_: object) -> None:
        with self._lock:
            vars(_trio("_run")).update(self._previous.pop())


def task_order_patch(generator: object) -> AbstractContextManager[None]:
    """Return a reusable block in which all trio loops sort the tasks of a pass by age, and call
    ``generator.shuffle``. trio has this hook for Hypothesis and pytest-trio."""
    return _SchedulerPatch(_r=generator, _ALLOW_DETERMINISTIC_SCHEDULING=True)


# -- trio: pauses and crashes

creation_number: Callable[[trio.lowlevel.Task], int] = attrgetter("_counter")


def scopes_around(task: Any) -> Iterator[trio.CancelScope]:
    """Yield the cancel scopes around a task, innermost first."""
    status = task._cancel_status
    while status is not None:
        yield status._scope
        status = status.parent


def is_system_task(task: Any) -> bool:
    return task.parent_nursery is task._runner.system_nursery


def is_cancelled(task: Any) -> bool:
    return bool(task._cancel_status.effectively_cancelled)


def is_waiting(task: Any) -> bool:
    return task._next_send_fn is None


def unschedule(task: Any) -> Callable[[], object]:
    """Take a task out of the run queue, and return a function that puts it back."""
    queue = task._runner.runq
    queue.remove(task)
    return partial(queue.append, task)


def gets_result_of_thread(task: Any) -> bool:
    """Return whether the next step of a task ends a ``to_thread.run_sync``.

    trio wakes every task with an ``Outcome``. Only after a thread is the value in it another
    ``Outcome``, which holds what the thread's function returned or raised.
    """
    wakeup = task._next_send
    return isinstance(wakeup, outcome.Value) and isinstance(wakeup.value, outcome.Outcome)


def skip_next_step(task: Any) -> None:
    """Let a task that is about to run wait for its cancellation instead."""

    async def wait() -> None:
        await trio.lowlevel.wait_task_rescheduled(lambda _: trio.lowlevel.Abort.SUCCEEDED)

    task._next_send_fn = lambda _: wait().send(None)


def intercept_cancellation_checks(task: Any, hook: Callable[[list[FrameType]], object]) -> None:
    """During the step that a task is about to take, call ``hook`` with the task's stack at the
    beginning of each ``checkpoint_if_cancelled``.

    That function does not suspend the task, so no instrument sees it. A profile or trace function
    would, but would displace the user's profiler, coverage tool or debugger.
    """
    step = task._next_send_fn

    def step_with_hook(sent: object) -> object:
        _this_step.hook = hook
        try:
            with _current_task_patch:
                return step(sent)
        finally:
            _this_step.hook = None

    task._next_send_fn = step_with_hook


class _ThisStep(threading.local):
    hook: Callable[[list[FrameType]], object] | None = None


def _current_task_with_hook() -> trio.lowlevel.Task:
    caller, hook = sys._getframe(1), _this_step.hook
    if hook is not None and caller.f_code is trio.lowlevel.checkpoint_if_cancelled.__code__:
        stack = (frame for frame, _ in traceback.walk_stack(caller))
        hook(list(takewhile(lambda frame: frame.f_code.co_name != "step_with_hook", stack)))
    return trio.lowlevel.current_task()


_this_step = _ThisStep()
_current_task_patch = _SchedulerPatch(current_task=_current_task_with_hook)


# -- asyncio

awaited_future: Callable[[asyncio.Task[Any]], asyncio.Future[Any] | None]
awaited_future = attrgetter("_fut_waiter")
callback_of: Callable[[asyncio.Handle], object] = attrgetter("_callback")
run_handle: Callable[[asyncio.Handle], None] = methodcaller("_run")


def done_callbacks(future: Any) -> list[tuple[Callable[..., object], Context]]:
    """Return the callbacks of a future, each with its context."""
    return list(future._callbacks or ())


def future_of_threadsafe_call(callback: Callable[..., object]) -> futures.Future[object]:
    """Return the future that ``run_coroutine_threadsafe`` has created together with a callback."""
    variables = inspect.getclosurevars(callback).nonlocals if inspect.isfunction(callback) else {}
    for value in variables.values():
        if isinstance(value, futures.Future):
            return value
    raise _unsupported(ANYIO_THREADS, "asyncio.run_coroutine_threadsafe.<locals>.future")


class RoundBasedLoop(asyncio.BaseEventLoop):
    """An asyncio loop without a selector, whose subclass runs each round of callbacks itself."""

    _ready: deque[asyncio.Handle]
    _stopping: bool

    def __init__(self) -> None:
        super().__init__()
        try:
            require(VIRTUAL_LOOP, self)
        except Unimplemented:
            super().close()
            raise
        self._due_callbacks = self._ready

    def _run_round(self, *, is_last: bool) -> None:
        """Wait for callbacks, unless ``stop()`` was called, and run them."""
        raise NotImplementedError

    def _wake(self) -> None:
        """End the wait of :meth:`_run_round`. Any thread may call this."""
        raise NotImplementedError

    def _run_once(self) -> None:
        self._run_round(is_last=self._stopping)

    def _write_to_self(self) -> None:
        self._wake()


# -- asyncio and anyio: what a task awaits

AnyFuture: TypeAlias = "asyncio.Future[Any] | futures.Future[Any]"

_SOURCE_VARIABLES = {"_call_check_cancel": "source", "_outer_done_callback": "inner"}
"""The callbacks of ``wrap_future`` and ``shield``, and their variables for the wrapped future."""

_GROUP_NAMES = frozenset({"TaskGroup", "create_task_group", "_tasks"})
"""Reading a frame's variables is slow, so only code with these names is searched for groups."""


def sources_of(future: Any) -> Iterator[tuple[AnyFuture, bool]]:
    """Yield the futures behind a pending future of ``gather``, ``run_in_executor`` or ``shield``,
    each with whether it is shielded."""
    for child in getattr(future, "_children", ()):
        yield child, False
    for callback, _ in future._callbacks or ():
        code: CodeType | None = getattr(callback, "__code__", None)
        if code is not None and (name := _SOURCE_VARIABLES.get(code.co_name)) in code.co_freevars:
            yield callback.__closure__[code.co_freevars.index(name)].cell_contents, name == "inner"


def _frames_of(task: asyncio.Task[Any]) -> Iterator[FrameType]:
    """Yield the frames of a suspended task, outermost first."""
    step: Any = task.get_coro()
    while step is not None:
        if (frame := getattr(step, "cr_frame", None)) is not None:
            yield frame
            step = step.cr_await
        elif (frame := getattr(step, "ag_frame", None)) is not None:
            yield frame
            step = step.ag_await
        elif (frame := getattr(step, "gi_frame", None)) is not None:
            yield frame
            step = step.gi_yieldfrom
        elif type(step).__name__.startswith(("async_generator_", "coroutine_", "anext_")):
            step = next(iter(gc.get_referents(step)), None)  # these wrappers have no attributes
        else:
            return


def position_of(task: asyncio.Task[Any]) -> object:
    """Return a value that is equal whenever a task is suspended at the same ``await``."""
    return [(frame.f_code, frame.f_lasti) for frame in _frames_of(task)]


def awaited_in_frames(
    task: asyncio.Task[Any],
) -> tuple[list[asyncio.Task[Any]], list[asyncio.Future[Any]]]:
    """Return what only the frames of a task show: the tasks of its task groups, and the arguments
    of ``asyncio.wait``."""
    children: list[asyncio.Task[Any]] = []
    watched: list[asyncio.Future[Any]] = []
    for frame in _frames_of(task):
        code = frame.f_code
        if frame.f_globals is vars(asyncio.tasks):
            if code.co_name == "_wait":
                watched += frame.f_locals["fs"]
        elif not _GROUP_NAMES.isdisjoint(code.co_names):
            for value in frame.f_locals.values():
                if issubclass(type(value), asyncio.TaskGroup):
                    children += value._tasks if value._parent_task is task else ()
                elif uses_anyio() and type(value) is sys.modules[_ANYIO].TaskGroup:
                    children += value._tasks if value.cancel_scope._host_task is task else ()
    return children, watched


def uses_anyio() -> bool:
    """Return whether an asyncio loop has used anyio, in a version whose shields can be read."""
    return _ANYIO in sys.modules and is_available(ANYIO_SHIELDS)


def has_anyio_shield(task: asyncio.Task[Any]) -> bool:
    """Return whether a task is inside a shielded cancel scope of anyio."""
    state = sys.modules[_ANYIO]._task_states.get(task) if uses_anyio() else None
    scope = None if state is None else state.cancel_scope
    while scope is not None and not scope.shield:
        scope = scope._parent_scope
    return scope is not None


# -- anyio: up to 4.16, each loop has its own worker threads. Later versions share one pool.


def has_anyio_pool() -> bool:
    """Return whether an asyncio loop has used anyio, and that has a shared pool."""
    needs = NEEDS[ANYIO_POOL].items()
    return _ANYIO in sys.modules and all(_exists(module, name, None) for module, name in needs)


@cache
def wrap_anyio_pool(wrapper: Callable[..., asyncio.Future[Any]]) -> None:
    """Have ``wrapper(submit, function)`` start each job of the pool, whose threads do not know
    their loop. ``submit(function)`` returns the future that the thread will pass to
    ``call_soon_threadsafe`` together with the result."""
    pool = import_module(_ANYIO).WorkerThreadPool
    original = pool.submit

    def submit(self: object, context: Context, function: object, *rest: object) -> object:
        return wrapper(lambda function: original(self, context, function, *rest), function)

    pool.submit = submit


def is_busy_anyio_worker(thread: Any, loop: asyncio.AbstractEventLoop) -> bool:
    """Return whether a thread of an anyio without a pool works for ``loop``, and is not idle."""
    require(ANYIO_THREADS, thread)
    return thread.loop is loop and thread not in thread.idle_workers


def is_stopping_anyio_worker(thread: Any) -> bool:
    """Return whether nobody wants the result of a busy worker any more."""
    return bool(thread.stopping)

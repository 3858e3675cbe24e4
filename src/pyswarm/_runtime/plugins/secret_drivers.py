"""Secret drivers: application functions that fetch secrets and configs, for example from a vault.

A driver is called with a :class:`DriverRequest` and returns bytes or a string; it may be a
coroutine function (awaited in the application's loop) or a plain function (called in a thread). The
leader calls it for each task that is about to be prepared, so every manager needs the driver.

Only that task waits for the answer (:mod:`pyswarm._core.dispatch.driven`). If the driver fails, or
takes longer than :data:`DRIVER_SECONDS_MAX`, the task is rejected with the reason. A driver's
payloads are never stored or shown.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from typing import TypeAlias
from weakref import WeakValueDictionary

import attrs
import trio

from pyswarm._base.arguments import check_function
from pyswarm._base.exports import exported_by
from pyswarm._core.node import NodeMachine
from pyswarm._core.node.base.effects import FetchPayloads
from pyswarm._core.node.base.inputs import PayloadsFetched
from pyswarm._core.store import Reader
from pyswarm._io.loops.user_calls import call_driver
from pyswarm._runtime.plugins.plugin_faults import PluginFaults
from pyswarm.errors import InvalidArgument, NotFound, PermissionDenied, SwarmError
from pyswarm.model import TaskState
from pyswarm.model.rules.limits import Observe
from pyswarm.model.session import Dependency, Driven, Plain
from pyswarm.secretstore.rules import check_payload_size

logger: logging.Logger = logging.getLogger("pyswarm.drivers")

DRIVER_SECONDS_MAX = 4.0
"""The timeout of one call of a driver."""

CALLS_MAX, DRIVER_CALLS_MAX = 32, 48
"""The concurrent calls for one secret or config, and of one driver. A large service thus does not
flood a vault, and a secret that hangs leaves capacity for the others. A call's timeout begins when
it is its turn."""

REFUSALS = (NotFound, PermissionDenied, InvalidArgument, KeyError, FileNotFoundError)
"""The errors with which a driver that works declines a request. Any other is an outage, since each
vault's client has exceptions of its own."""

WATCH_EVERY_S = 2.0  # how often to check whether a failure still matters


@exported_by("pyswarm")
@attrs.frozen
class DriverRequest:
    """A request for a payload, which only the task that it names will get."""

    kind: str
    """``"secret"`` or ``"config"``."""
    name: str
    """The name of the secret or config."""
    labels: Mapping[str, str]
    """The labels of the secret or config."""
    options: Mapping[str, str]
    """The driver options of the secret or config."""
    service_id: str
    """The id of the task's service."""
    service_name: str
    """The name of that service."""
    service_labels: Mapping[str, str]
    """The labels of that service."""
    task_id: str
    """The task's id."""
    task_name: str
    """The task's name."""
    image: str
    """The task's image."""
    node_id: str
    """The id of the task's node."""
    node_hostname: str
    """The host name of that node."""


DriverFunction: TypeAlias = Callable[[DriverRequest], bytes | str | Awaitable[bytes | str]]
"""A driver of secrets or configs. It returns the payload. A coroutine runs in the application's
event loop, and a plain function in a thread."""


def checked_secret_drivers(given: Mapping[str, DriverFunction]) -> dict[str, DriverFunction]:
    """Check the ``secret_drivers`` argument of a node. Raises ``InvalidArgument``."""
    if not isinstance(given, Mapping):
        # The repr of a driver, such as a partial, may hold its credentials.
        raise InvalidArgument(
            f"secret_drivers must map names to functions, but it is a {type(given).__name__}",
            hint='pass a dict, as in secret_drivers={"vault": fetch}',
        )
    for name, function in given.items():
        # Commas separate the names in a node's list of plug-ins.
        if not isinstance(name, str) or name.split() != [name] or "," in name:
            raise InvalidArgument(
                f"invalid name of a secret driver: {name!r}",
                hint='use a string without spaces or commas, such as "vault"',
            )
        check_function(f"the driver {name}", function, "request")
    return dict(given)


class SecretDrivers:
    """The drivers of one node. ``post`` gives their answers to its machine."""

    def __init__(
        self,
        machine: NodeMachine,
        faults: PluginFaults,
        post: Callable[[PayloadsFetched], None],
        observe: Observe,
    ) -> None:
        self._observe = observe
        self._machine = machine
        self._faults = faults
        self._failing: dict[tuple[str, str, str], None] = {}  # (plug-in, kind, id)
        self._is_watching = False
        self._post = post
        self._functions: dict[str, DriverFunction] = {}
        self._limits = defaultdict[str, trio.Semaphore](lambda: trio.Semaphore(DRIVER_CALLS_MAX))
        self._source_limits = WeakValueDictionary[str, trio.Semaphore]()
        self._nursery: trio.Nursery | None = None

    def register(self, name: str, function: DriverFunction) -> None:
        """Add or replace a driver. Raises ``InvalidArgument``."""
        check_function(f"the driver {name}", function, "request")
        self._functions[name] = function

    def inherit(self, earlier: SecretDrivers) -> None:
        """Take over the drivers that were registered with an earlier node of this process."""
        self._functions = earlier._functions

    def check(self, name: str) -> None:
        """Raise ``NotFound`` if this node does not have the driver."""
        if name not in self._functions:
            raise NotFound(
                f'plugin "{name}" not found',
                hint="give every manager this driver in its secret_drivers",
            )

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Serve :meth:`fetch` during the block, and cancel the remaining calls at its end."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            yield
            nursery.cancel_scope.cancel()

    def fetch(self, effect: FetchPayloads) -> None:
        """Begin to ask the drivers for a task's payloads."""
        assert self._nursery is not None
        self._nursery.start_soon(self._fetch, effect)

    @trio.lowlevel.enable_ki_protection
    async def _fetch(self, effect: FetchPayloads) -> None:
        answers = list(effect.placeholders)
        async with trio.open_nursery() as nursery:
            for index in range(len(answers)):
                nursery.start_soon(self._fill, answers, index, effect.task_id)
        self._post(PayloadsFetched(effect.task_id, tuple(answers)))

    @trio.lowlevel.enable_ki_protection
    async def _fill(self, answers: list[Dependency], index: int, task_id: str) -> None:
        """Replace a placeholder by its driver's payload, or by the reason why there is none."""
        placeholder, machine = answers[index], self._machine
        assert isinstance(placeholder.payload, Driven)
        driver = placeholder.payload.driver.name
        source_limit = self._source_limits.setdefault(placeholder.id, trio.Semaphore(CALLS_MAX))
        async with source_limit, self._limits[driver]:
            request = _request(machine.store, placeholder, task_id) if machine.is_leader else None
            if request is None:
                data, error, is_outage = (
                    b"",
                    f"{placeholder.kind} {placeholder.name} not found",
                    False,
                )
            else:
                data, error, is_outage = await self._ask(driver, request)
                self._note_outcome(driver, placeholder, error)
        answers[index] = attrs.evolve(
            placeholder, payload=Plain(data), error=error, is_outage=is_outage
        )

    def _note_outcome(self, driver: str, source: Dependency, error: str) -> None:
        """Record a call for ``health()``. A driver may fail for only one of its secrets."""
        plugin = f"secret driver {driver}"
        if not error:
            self._clear_failure(plugin, source.kind, source.id)
            return
        self._faults.note_failure(plugin, error, source.id)
        self._failing[plugin, source.kind, source.id] = None
        if not self._is_watching:
            assert self._nursery is not None
            self._is_watching = True
            self._nursery.start_soon(self._watch_failures)

    def _clear_failure(self, plugin: str, kind: str, id: str) -> None:
        self._faults.clear(plugin, id)
        self._failing.pop((plugin, kind, id), None)

    @trio.lowlevel.enable_ki_protection
    async def _watch_failures(self) -> None:
        """Clear the failures that no success can end: those of a former leader, and those for a
        removed secret or config."""
        machine = self._machine
        while self._failing:
            await trio.sleep(WATCH_EVERY_S)
            for plugin, kind, id in list(self._failing):
                if not machine.is_leader or machine.store.get(kind, id) is None:
                    self._clear_failure(plugin, kind, id)
        self._is_watching = False

    async def _ask(self, driver: str, request: DriverRequest) -> tuple[bytes, str, bool]:
        """Return a driver's payload, or else its error and whether that is an outage."""
        subject = f"{request.kind} {request.name}: driver {driver}"  # see `model/rules/causes.py`
        data, error = b"", f"{subject} did not answer within {DRIVER_SECONDS_MAX:g} s"
        is_outage = True
        with trio.move_on_after(DRIVER_SECONDS_MAX):
            try:
                data, error = await self._call(driver, request), ""
            except SwarmError as problem:
                error, is_outage = f"{subject}: {problem}", not isinstance(problem, REFUSALS)
            except Exception as problem:  # the exception's text may contain secrets
                error = f"{subject} failed: {type(problem).__name__}"
                is_outage = not isinstance(problem, REFUSALS)
        if error:
            logger.warning("%s", error)
        return data, error, is_outage and bool(error)

    async def _call(self, driver: str, request: DriverRequest) -> bytes:
        self.check(driver)
        node_name = self._machine.config.description.hostname
        result = await call_driver(
            node_name,
            f"driver {driver}",
            self._functions[driver],
            request,
            subject=f"{request.kind} {request.name}",
            observe=self._observe,
        )
        data = result.encode() if isinstance(result, str) else bytes(memoryview(result))
        check_payload_size("secret" if request.kind == "secret" else "config", len(data))
        return data


def _request(store: Reader, dependency: Dependency, task_id: str) -> DriverRequest | None:
    """Return the request for a task; None if the task was stopped or the object was removed."""
    task, source = store.task(task_id), store.get(dependency.kind, dependency.id)
    if source is None or task is None or task.desired_state >= TaskState.SHUTDOWN:
        return None
    node = store.node(task.node_id)
    container = task.spec.container
    return DriverRequest(
        kind=dependency.kind,
        name=dependency.name,
        labels=source.spec.labels,
        options=source.spec.driver.options,
        service_id=task.service_id,
        service_name=task.service_name,
        service_labels=task.service_labels,
        task_id=task.id,
        task_name=task.name,
        image=container.image if container is not None else "",
        node_id=task.node_id,
        node_hostname=node.hostname if node is not None else "",
    )

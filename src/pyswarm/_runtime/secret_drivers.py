"""Secret drivers: application functions that fetch secrets and configs, for example from a vault.

A driver is called with a :class:`DriverRequest` and returns bytes or a string; it may be a
coroutine function (awaited in the application's loop) or a plain function (called in a thread). The
leader's runtime calls it when a node gets its first task that needs the payload (on the leader's
own node, for every task). So every manager needs the driver.

A turn never waits for a driver. The machine emits the message to the agent with the driver's name
in place of the payload, and this module holds the message until the driver returns. Later messages
to that agent are queued behind it, so that they stay in order. If a driver fails, or takes longer
than :data:`DRIVER_SECONDS_MAX`, only the tasks that need its payload are rejected, with the reason.
A driver's payloads are never stored or shown.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, TypeAlias

import attrs
import trio

from pyswarm._base.arguments import check_function
from pyswarm._base.exports import exported_by
from pyswarm._core.agent import FileSource, TaskRejected
from pyswarm._core.store import Reader
from pyswarm._io.ioutil.user_calls import call_driver
from pyswarm.errors import InvalidArgument, NotFound, SwarmError
from pyswarm.model import Task, TaskSpec
from pyswarm.model.session import (
    Assignments,
    Dependency,
    Driven,
    HeartbeatAnswer,
    Plain,
    SessionChanged,
    StatusRecorded,
)
from pyswarm.secretstore import check_payload_size

logger: logging.Logger = logging.getLogger("pyswarm.drivers")

DRIVER_SECONDS_MAX = 4.0
"""The timeout of one call of a driver. It is shorter than a heartbeat period, so that an agent does
not lose its session while its messages are held back."""

_IN_ORDER = (Assignments, HeartbeatAnswer, SessionChanged, StatusRecorded)
"""Messages that an agent must get in order."""


@exported_by("pyswarm")
@attrs.frozen
class DriverRequest:
    """A request for a payload, made for the first task on a node that needs it."""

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

Send = Callable[[str, Any], None]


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
    """The drivers of one node, and the messages that wait for them."""

    def __init__(self, store: Callable[[], Reader], send: Send, node_name: str = "") -> None:
        self._node_name = node_name
        self._store = store
        self._send = send
        self._functions: dict[str, DriverFunction] = {}
        self._waiting: dict[str, deque[Any]] = {}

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
                hint="the program that runs each manager must register this driver",
            )

    def hold(self, addr: str, message: Any) -> bool:
        """Queue ``message`` if it must wait for a driver, to be sent later. Return whether it was
        queued."""
        if addr in self._waiting:
            if isinstance(message, _IN_ORDER):
                self._waiting[addr].append(message)
                return True
            return False
        if not _needs_driver(message):
            return False
        self._waiting[addr] = deque((message,))
        trio.lowlevel.spawn_system_task(self._deliver, addr)
        return True

    async def fetch(self, source: FileSource) -> Plain:
        """Return the payload for a task of the leader's own node, which gets no message."""
        assert isinstance(source.payload, Driven)
        dependency = Dependency(source.kind, source.id, source.name, source.payload)
        resolved = await self._resolve_dependency(dependency, source.payload)
        if resolved.error:
            raise TaskRejected(resolved.error)
        assert isinstance(resolved.payload, Plain)
        return resolved.payload

    async def _deliver(self, addr: str) -> None:
        queue = self._waiting[addr]
        try:
            while queue:
                message = queue[0]
                if _needs_driver(message):
                    message = await self._with_driver_payloads(message)
                self._send(addr, message)
                queue.popleft()
        except SwarmError as error:
            logger.info("messages to %s are lost: %s", addr, error)  # the agent asks again
        except Exception:
            logger.exception("messages to %s are lost", addr)
        finally:
            del self._waiting[addr]

    async def _with_driver_payloads(self, message: Assignments) -> Assignments:
        filled = list(message.dependencies)

        async def fill(index: int, dependency: Dependency, driven: Driven) -> None:
            filled[index] = await self._resolve_dependency(dependency, driven)

        async with trio.open_nursery() as nursery:
            for index, dependency in enumerate(message.dependencies):
                if isinstance(dependency.payload, Driven):
                    nursery.start_soon(fill, index, dependency, dependency.payload)
        return attrs.evolve(message, dependencies=tuple(filled))

    async def _resolve_dependency(self, dependency: Dependency, driven: Driven) -> Dependency:
        """Return the dependency with its driver's payload, or with the reason why there is none."""
        subject = f"{dependency.kind} {dependency.name}: driver {driven.driver.name}"
        data, error = b"", f"{subject} did not answer within {DRIVER_SECONDS_MAX:g} s"
        with trio.move_on_after(DRIVER_SECONDS_MAX):
            try:
                data, error = await self._call(dependency, driven), ""
            except SwarmError as problem:
                error = f"{subject}: {problem}"
            except Exception as problem:  # the exception's text may contain secrets
                error = f"{subject} failed: {type(problem).__name__}"
        if error:
            logger.warning("%s", error)
        return attrs.evolve(dependency, payload=Plain(data), error=error)

    async def _call(self, dependency: Dependency, driven: Driven) -> bytes:
        self.check(driven.driver.name)
        function = self._functions[driven.driver.name]
        request = _request(self._store(), dependency, driven)
        result = await call_driver(
            self._node_name, f"driver {driven.driver.name}", function, request
        )
        data = result.encode() if isinstance(result, str) else bytes(memoryview(result))
        check_payload_size("secret" if dependency.kind == "secret" else "config", len(data))
        return data


def _needs_driver(message: Any) -> bool:
    return isinstance(message, Assignments) and any(
        isinstance(dependency.payload, Driven) for dependency in message.dependencies
    )


def _request(store: Reader, dependency: Dependency, driven: Driven) -> DriverRequest:
    task = store.task(driven.task_id) or Task(driven.task_id, "", TaskSpec())
    node = store.node(task.node_id)
    container = task.spec.container
    return DriverRequest(
        kind=dependency.kind,
        name=dependency.name,
        labels=driven.labels,
        options=driven.driver.options,
        service_id=task.service_id,
        service_name=task.service_name,
        service_labels=task.service_labels,
        task_id=task.id,
        task_name=task.name,
        image=container.image if container is not None else "",
        node_id=task.node_id,
        node_hostname=node.hostname if node is not None else "",
    )

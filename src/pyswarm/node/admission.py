"""Admission: the application's functions that validate or change service specs.

The functions run inside the turn, in the handlers that every entry point shares. A function
therefore sees all earlier requests, even requests of the same turn, and two callers cannot both use
up the remainder of a quota. A function that fails causes its request to be refused, and affects
nothing else.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable
from typing import TypeAlias

import attrs

from pyswarm.errors import FailedPrecondition, InvalidArgument, SwarmError
from pyswarm.exports import exported_by
from pyswarm.machine import Caller
from pyswarm.model import Network, Node, Service, ServiceSpec, Task
from pyswarm.model.limits import truncated
from pyswarm.node.plugins import ADMISSION, missing_plugins, plugin_name
from pyswarm.store import Reader, Transaction

ERROR_CHARACTERS_MAX = 500  # the limit for an unexpected exception's text in the caller's error


@exported_by("pyswarm")
class SwarmView:
    """A read-only view of the swarm, with all earlier requests applied."""

    __slots__ = ("_reader",)

    def __init__(self, reader: object) -> None:
        assert isinstance(reader, Reader)
        self._reader = reader

    def services(self) -> list[Service]:
        """Return all services. A service that this request updates still has its old spec."""
        return list(self._reader.services())

    def service(self, name: str) -> Service | None:
        """Return the service with this name, or None."""
        found: Service | None = self._reader.by_name("service", name)
        return found

    def tasks(self, service: Service) -> list[Task]:
        """Return the tasks of a service, including tasks that have ended."""
        return self._reader.tasks_of_service(service.id)

    def nodes(self) -> list[Node]:
        """Return all nodes."""
        return list(self._reader.nodes())

    def networks(self) -> list[Network]:
        """Return all networks. Service specs refer to them by id."""
        return list(self._reader.networks())


@exported_by("pyswarm")
@attrs.frozen
class AdmissionRequest:
    """The second argument of an admission function. It is valid only during the call."""

    caller: Caller
    """Who made the request."""
    old: ServiceSpec | None
    """The spec that would be replaced; None for a new service."""
    view: SwarmView = attrs.field(repr=False)
    """The swarm, with all earlier requests applied."""
    is_rollback: bool = False
    """Whether the spec is the service's previous spec, in a manual or automatic rollback."""
    is_dry_run: bool = False
    """Whether this is a what-if query or a stack diff, which stores nothing."""


AdmissionFunction: TypeAlias = Callable[[ServiceSpec, AdmissionRequest], ServiceSpec | None]
"""Returns the spec to store (or None to store it unchanged), or raises a ``SwarmError`` to refuse
it."""


def admission_functions(given: Iterable[AdmissionFunction]) -> tuple[AdmissionFunction, ...]:
    """Check the ``admission`` argument of a node. Raises ``InvalidArgument``."""
    if isinstance(given, str) or not isinstance(given, Iterable):
        raise InvalidArgument(f"admission must be a list of functions, not {given!r}")
    functions = tuple(given)
    for function in functions:
        if not callable(function) or isinstance(function, type):
            raise InvalidArgument(f"not an admission function: {function!r}")
        if any(map(inspect.iscoroutinefunction, (function, type(function).__call__))):
            raise InvalidArgument(
                f"the admission function {plugin_name(function)} is async, "
                "but the leader cannot wait",
                hint="fetch outside data in a background task, and only read it in the function",
            )
    return functions


@attrs.frozen
class Admission:
    """The admission functions of one manager. ``caller`` overrides the transaction's caller, for
    changes that do not come from a request."""

    functions: tuple[AdmissionFunction, ...] = ()
    caller: Caller | None = None
    is_dry_run: bool = False

    def admit(
        self, tx: Transaction, spec: ServiceSpec, old: ServiceSpec | None, *, is_rollback: bool
    ) -> ServiceSpec:
        """Pass ``spec`` through the functions in order, and return the result."""
        if tx.has_swarm and tx.swarm.plugins:
            self._check_none_missing(tx)
        if not self.functions:
            return spec
        caller = self.caller or tx.caller or Caller()
        request = AdmissionRequest(caller, old, SwarmView(tx), is_rollback, self.is_dry_run)
        for function in self.functions:
            spec = _call(function, spec, request)
        return spec

    def _check_none_missing(self, view: Reader) -> None:
        names = [ADMISSION + plugin_name(function) for function in self.functions]
        if missing := missing_plugins(view, names, ADMISSION):
            raise FailedPrecondition(
                f"services cannot be changed, because the deciding manager lacks {missing[0]}",
                hint="start every manager with that admission function, or retire it with "
                f"cluster.remove_plugin({missing[0]!r})",
                details={"plugins": list(missing)},
            )


def _call(function: AdmissionFunction, spec: ServiceSpec, request: AdmissionRequest) -> ServiceSpec:
    try:
        result = function(spec, request)
        if inspect.iscoroutine(result):
            result.close()
        if result is None:
            return spec
        if not isinstance(result, ServiceSpec):
            raise TypeError(f"it returned a {type(result).__name__}, expected a spec or None")
        if result.name != spec.name:
            raise ValueError("it renamed the service")
        return result
    except SwarmError as refusal:
        refusal.details = {**refusal.details, "admission": plugin_name(function)}
        raise
    except Exception as error:
        name = plugin_name(function)
        text = truncated(ascii(error), ERROR_CHARACTERS_MAX)
        raise FailedPrecondition(
            f"the admission function {name} failed on service {spec.name}: {text}",
            hint="fix the function; to refuse a spec, it should raise an error of pyswarm.errors",
            details={"admission": name},
        ) from error

"""Implements the ``watches`` argument of a controller.

A watch makes the controller reconcile its objects when something that they do not own changes: a
node, a service, or an object of another kind.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Any

import attrs
import trio

from pyswarm._api.sdk import core
from pyswarm._api.sdk.admin.nodes import NodeHandle
from pyswarm._api.sdk.backends.protocols import Backend
from pyswarm._api.sdk.data.objects import Objects
from pyswarm._api.sdk.leases.callbacks import UserFunctions
from pyswarm._api.sdk.object_requests import ObjectUpdates
from pyswarm._api.sdk.sync import to_async
from pyswarm._api.sdk.workloads.services import ServiceHandle
from pyswarm._base.arguments import check_function
from pyswarm._io.loops.user_calls import SLOW_S, SupervisedCall
from pyswarm._io.observe import log_event
from pyswarm.errors import InvalidArgument, exception_text, shown
from pyswarm.model import replace
from pyswarm.model.custom_objects.object_filter import EVERYTHING, ObjectFilter

if TYPE_CHECKING:
    from pyswarm import Cluster

Names = Iterable[str] | None
Selector = Callable[..., Names | Awaitable[Names]]
"""A function that takes the handle of a watched object and returns the names of the objects that
depend on it. None means all."""

Watches = Mapping[object, Selector | None]
"""The keys are ``"node"``, ``"service"``, classes of objects, or collections of objects."""

_HANDLES: dict[str, Callable[[Backend, Any], object]] = {
    "node": NodeHandle,
    "service": ServiceHandle,
}


@attrs.frozen
class ControllerWatch:
    """One entry of ``watches``."""

    backend: Backend
    kind: str
    is_builtin: bool
    to_handle: Callable[[Any], object]
    selector: Selector | None
    where: ObjectFilter = EVERYTHING

    async def follow(
        self, trigger: Callable[[Names], None], *, task_status: trio.TaskStatus[None]
    ) -> None:
        """For each change, call ``trigger`` with the names of the objects to reconcile. The task
        counts as started once it has read the current state, so that no later change is missed."""
        mirror = core.ObjectMirror()
        source = ObjectUpdates(
            self.backend, self.kind, is_builtin=self.is_builtin, where=self.where
        )
        with closing(source):
            for update in await source.take() or ():
                mirror.apply(update)
            task_status.started()
            while (updates := await source.take()) is not None:
                if changed := [obj for update in updates for obj in _changed(mirror, update)]:
                    trigger(await self._select(changed))

    async def _select(self, changed: list[Any]) -> Names:
        if self.selector is None:
            return None
        selected: list[str] = []
        functions = UserFunctions()
        try:
            for value in changed:
                name = f"the selector of a watch on {self.kind}"
                call = SupervisedCall(self.backend.log_name, name, slow=SLOW_S)
                selector, handle = functions.adapt(self.selector), self.to_handle(value)
                if (names := await call.run(selector, handle, may_wait=True)) is None:
                    return None
                selected += _checked_names(names)
        except Exception as error:  # reconcile all objects: that is harmless, unlike a missed call
            fields = {"watch": self.kind, "error": exception_text(error), "exc": error}
            log_event(self.backend.log_name, "controller.watch-failed", "warning", fields)
            return None
        return selected


def _changed(mirror: core.ObjectMirror, update: core.Update) -> list[Any]:
    """Apply an update. Return the old and the new value of what has changed, or nothing if only its
    version has."""
    before = mirror.objects.get(update[1].id) if update[0] == "put" else None
    changed = [value for _, value in mirror.apply(update)]
    if before is None or not changed:
        return changed
    restamped = replace(changed[0], version=before.version, updated_at=before.updated_at)
    return [] if restamped == before else [before, *changed]


def _checked_names(names: Iterable[str]) -> list[str]:
    listed = [names] if isinstance(names, str) else [*names]
    if not all(isinstance(name, str) for name in listed):
        raise InvalidArgument(f"expected the names of objects, not {shown(listed)}")
    return listed


def parse_watches(cluster: Cluster, watches: Watches | None) -> list[ControllerWatch]:
    """Return the entries of a controller's ``watches``. Raises ``InvalidArgument``."""
    if not isinstance(watches, Mapping | None):
        raise InvalidArgument(
            f"watches must be a mapping, not {shown(watches)}",
            hint='write watches={"node": None} to reconcile every object when a node changes',
        )
    return [_parse(cluster, key, selector) for key, selector in (watches or {}).items()]


def _parse(cluster: Cluster, key: Any, selector: Selector | None) -> ControllerWatch:
    backend = cluster._backend
    if selector is not None:
        check_function(f"the selector of {shown(key)}", selector, "handle", may_yield=True)
    objects = cluster.objects(key) if isinstance(key, type) else to_async(key)
    if isinstance(objects, Objects):
        return ControllerWatch(
            backend, objects.kind, False, objects._wrap, selector, objects._filter()
        )
    if key not in _HANDLES:
        raise InvalidArgument(
            f"a controller cannot watch {shown(key)}",
            hint='use "node", "service", a class of objects, or a cluster.objects(...) collection',
        )
    return ControllerWatch(backend, key, True, partial(_HANDLES[key], backend), selector)

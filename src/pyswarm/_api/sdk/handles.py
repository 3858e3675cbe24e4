"""Handles: a snapshot of an object, with methods that change and refresh it.

``handle.value`` is the immutable object of :mod:`pyswarm.model`; its attributes are available on
the handle (``service.spec``, ``node.state``). A method sends one request, waits until it is
committed, and stores the new object in ``value``. Two handles of one object are independent.
"""

from __future__ import annotations

import builtins
import inspect
import sys
from collections.abc import Awaitable, Callable, Mapping
from types import FrameType
from typing import (
    TYPE_CHECKING,
    Any,
    ClassVar,
    Generic,
    NoReturn,
    Protocol,
    TypeVar,
    Unpack,
    overload,
)

from pyswarm._api.sdk import core
from pyswarm._api.sdk.backends.protocols import Backend, with_timeout
from pyswarm._api.sdk.deadlines import ANSWER_S
from pyswarm._api.sdk.operations import REQUIRED, ApiObject, reads, takes_default
from pyswarm._api.sdk.options import ListFilters
from pyswarm._base.exports import exported_by
from pyswarm._base.hints import add_hint
from pyswarm._base.notebook import table
from pyswarm._base.steps import convert
from pyswarm.errors import OutOfSequence, SwarmError, shown
from pyswarm.model import StoreObject
from pyswarm.model.encoding.serializable import Json

T = TypeVar("T", bound="StoreObject | core.DeployedStack")
V = TypeVar("V")
D = TypeVar("D")

CHANGE_ATTEMPTS = 10
"""The number of attempts for a read-modify-write change, such as adding a label. An attempt fails
only because a concurrent change of the same object succeeded."""


async def retry_on_conflict(
    attempt: Callable[[], Awaitable[V]],
    errors: tuple[type[SwarmError], ...] = (OutOfSequence,),
    tries: int = CHANGE_ATTEMPTS,
) -> V:
    """Return ``await attempt()``. Retry while it raises one of ``errors``, which indicate a
    concurrent change."""
    for _ in range(tries - 1):
        try:
            return await attempt()
        except errors as error:
            if is_final(error):
                raise
    return await attempt()


def is_final(error: SwarmError) -> bool:
    """Return whether an error must reach the caller although it looks like a conflict. An admission
    function may refuse with any class, and two kinds that differ only in case stay in conflict."""
    return "admission" in error.details or "other_kind" in error.details


_ASSIGNED_BY_PYSWARM = frozenset({"value", "warnings"})


def _is_patching(caller: FrameType) -> bool:
    """Return whether the caller is ``mock.patch`` or a method of ``pytest.MonkeyPatch``."""
    is_mock = caller.f_globals.get("__name__") in ("unittest.mock", "mock.mock")
    return is_mock or caller.f_code.co_qualname.startswith("MonkeyPatch.")


def refuse_assignment(handle: object, name: str, value: object) -> None:
    """The ``__setattr__`` of handles, which refuses an assignment since it would not be stored.
    Tests may still replace methods and patch attributes, and subclasses may assign anything."""
    if name.startswith("_") or (name in _ASSIGNED_BY_PYSWARM and isinstance(handle, Handle)):
        object.__setattr__(handle, name, value)
        return
    cls = type(handle)
    method = "`update()`" if hasattr(cls, "update") else "the handle's methods"
    if name == "replicas" and hasattr(cls, "scale"):
        method = "`scale(count)`"
    advice = f"Use {method} to make changes"
    member = getattr(cls, name, None)
    is_deliberate = cls.__module__.partition(".")[0] != "pyswarm" or _is_patching(sys._getframe(1))
    if not (is_deliberate or callable(member) or isinstance(member, property)):
        raise AttributeError(
            f"assigning to {cls.__name__}.{name} would not change the swarm. {advice}."
        )
    try:
        object.__setattr__(handle, name, value)
    except AttributeError as error:  # a property
        add_hint(error, advice)
        raise


@exported_by("pyswarm")
class Handle(ApiObject, Generic[T]):
    """One object of the swarm. ``value`` is the object as this handle last read it."""

    kind: ClassVar[str]
    value: T
    _written: tuple[Any, ...] = ()
    """Plain data about the handle's last write, which reading the object again does not change."""

    def __init__(self, backend: Backend, value: T) -> None:
        attributes = self.__dict__  # `__setattr__` would slow down long lists
        attributes["_backend"], attributes["value"] = backend, value

    @property
    def _state(self) -> T:
        return self.value

    @property
    def id(self) -> str:
        """The object's id."""
        return self.value.id

    @property
    def name(self) -> str:
        """The object's name."""
        value: Any = self.value
        return str(value.spec.name)

    def to_dict(self) -> dict[str, Json]:
        """Return the object as plain JSON data, with its ``name``. It never contains a secret."""
        return {"id": self.id, "name": self.name, **self.value.to_dict()}

    if not TYPE_CHECKING:  # type checkers read the annotations of each subclass instead
        __setattr__ = refuse_assignment

        def __getattr__(self, name: str) -> object:
            if not name.startswith("_") and name != "value" and hasattr(self.value, name):
                return getattr(self.value, name)
            return self._missing_attribute(name)

        def __dir__(self) -> list[str]:
            forwarded = (name for name in dir(self.value) if not name.startswith("_"))
            return sorted({*super().__dir__(), *forwarded})

    @reads(in_any_loop=True)
    async def refresh(self, *, stale: bool = False) -> T:
        """Read the object again. Raises ``NotFound`` if it was removed."""
        self.value = await self._store_backend.read(self._current, stale=stale)
        return self.value

    async def _refresh_first(self, timeout: float | None) -> T:
        """Read the object again, at the beginning of a wait. That takes a quorum's answer, so it
        gets some time even if the wait has none. With a timeout of 0, only the limit around the
        whole call applies, whose error cannot be taken for "not yet"."""
        limit = max(timeout, ANSWER_S / 2) if timeout else None
        self.value = await with_timeout(
            lambda: self._store_backend.read_first(self._current), limit
        )
        return self.value

    def _current(self, store: Any) -> T:
        obj: T = store.need(self.kind, self.id)
        return obj

    async def _change(self, make: Callable[[T], Any]) -> None:
        """Send the request that ``make``, which may be async, builds from the current object. Retry
        if another request changed the object meanwhile."""

        async def attempt() -> None:
            body = make(await self.refresh())
            body = await body if inspect.isawaitable(body) else body
            self.value = await self._store_backend.request(body)

        await retry_on_conflict(attempt)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Handle) and self.kind == other.kind and self.id == other.id

    def __hash__(self) -> int:
        return hash((self.kind, self.id))

    def __repr__(self) -> str:
        words = [self.name] if self.name.endswith(self.id) else [self.name, self.id]
        for column, cell in list(self._cells().items())[1:]:  # the first column is the name
            if column != "id" and cell != "":
                words.append(f"{column}={shown(cell) if type(cell) is str else cell}")
        return f"<{type(self).__name__} {' '.join(words)}>"

    def _repr_html_(self) -> str:
        return Handles([self])._repr_html_()

    def _cells(self) -> dict[str, object]:
        """Return what a notebook shows of this object, by column."""
        return {"name": self.name, "id": self.id}


class _Row(Protocol):
    def _cells(self) -> dict[str, object]: ...


H = TypeVar("H", bound="Handle[Any]")
R = TypeVar("R", bound=_Row)


class Handles(list[R]):
    """A list of handles, which a notebook shows as a table."""

    def _repr_html_(self) -> str:
        rows = [handle._cells() for handle in self]
        return table(tuple(rows[0]) if rows else (), [tuple(row.values()) for row in rows])


@exported_by("pyswarm")
class Collection(ApiObject, Generic[H]):
    """All objects of one kind. Reads are linearizable, unless ``stale`` is set."""

    handle: ClassVar[type[Handle[Any]]]

    if not TYPE_CHECKING:  # type checkers should report these mistakes themselves

        def __getitem__(self, key: object) -> NoReturn:
            """Raise ``TypeError`` with advice. ``in`` and ``for`` also end up here."""
            raise TypeError(
                f"{type(self).__name__} does not support indexing, `in` or iteration. "
                "Use `get(name)`, `get(name, default=None)` or `list()`."
            )

    def _wrap(self, value: Any) -> H:
        return self.handle(self._backend, value)  # type: ignore[return-value]

    @overload
    async def get(self, reference: str, *, stale: bool = False) -> H: ...
    @overload
    async def get(self, reference: str, *, stale: bool = False, default: D) -> H | D: ...
    @takes_default
    @reads(in_any_loop=True)
    async def get(
        self, reference: str, *, stale: bool = False, default: object = REQUIRED
    ) -> object:
        """Return the object with this id, name or unique prefix of an id. A prefix must have at
        least six characters, so that a mistyped name does not match an id by accident.

        If there is none, it returns ``default``, or raises ``NotFound`` without one. Raises
        ``InvalidArgument`` if a prefix fits several objects.
        """
        return self._wrap(await self._store_backend.find(self.handle.kind, reference, stale=stale))

    async def _list(self, filters: Mapping[str, object], stale: bool) -> builtins.list[H]:
        objects = await self._store_backend.list(self.handle.kind, dict(filters), stale=stale)
        return Handles(await self._backend.run_steps(convert(self._wrap, objects)))

    @reads(in_any_loop=True)
    async def list(
        self, *, stale: bool = False, **filters: Unpack[ListFilters]
    ) -> builtins.list[H]:
        """Return the objects that match every filter. A filter with several values matches any of
        them."""
        return await self._list(filters, stale)

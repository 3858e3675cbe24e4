"""Immutable dicts for labels and options: hashable, and safe to share.

Values of the model must not contain anything mutable, and a hundred thousand tasks should share one
empty dict. So every mapping in the model is converted to a :class:`FrozenDict`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

K = TypeVar("K")
V = TypeVar("V")


class FrozenDict(dict[K, V]):
    """A dict that cannot be changed. ``dict(frozen)`` returns a mutable copy."""

    __slots__ = ()

    def _refuse(self, *_: object, **__: object) -> NoReturn:
        raise TypeError("labels and options are immutable: make a new dict from them")

    if not TYPE_CHECKING:
        __setitem__ = __delitem__ = __ior__ = _refuse
        clear = pop = popitem = setdefault = update = _refuse

    def __hash__(self) -> int:  # type: ignore[override]
        return hash(frozenset(self.items()))

    def __copy__(self) -> FrozenDict[K, V]:
        return self

    def __deepcopy__(self, memo: Any) -> FrozenDict[K, V]:
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        return FrozenDict, (dict(self),)


Labels = Mapping[str, str]
"""Labels or options, by key."""

no_labels: Labels = FrozenDict()
"""The empty mapping: the default of every field of labels or options."""

NAMESPACE = "com.docker.stack.namespace"
"""The label of every object in a stack; its value is the stack's name."""

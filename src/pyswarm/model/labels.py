"""Labels: how they are stored, which of them are reserved, and how filters select by them.

Values of the model must not contain anything mutable, and a hundred thousand tasks should share one
empty dict. So every mapping in the model is converted to a :class:`FrozenDict`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, NoReturn, TypeAlias, TypeVar

from pyswarm._base.arguments import as_tuple
from pyswarm.errors import InvalidArgument, shown
from pyswarm.model.custom_objects.selectors import parse_selector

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

RESERVED_PREFIXES = ("pyswarm.", "com.docker.stack.")
"""Labels with these prefixes hold settings, such as taints, priorities and stack membership."""


def with_user_labels(current: Labels, labels: Labels) -> dict[str, str]:
    """Return ``labels`` together with the reserved labels of ``current`` that it does not set.

    Every method that replaces the labels of an object uses this, so that no setting is lost.
    """
    if not isinstance(labels, Mapping):
        raise InvalidArgument(
            f"labels must be a mapping of strings to strings, not {shown(labels)}"
        )
    reserved = {key: text for key, text in current.items() if key.startswith(RESERVED_PREFIXES)}
    return {**reserved, **labels}


LabelFilter: TypeAlias = str | Iterable[str] | Mapping[str, str]
"""``"KEY"``, ``"KEY=VALUE"``, a selector in the syntax of Kubernetes, a list of such alternatives,
or a mapping of labels that must all be present with exactly these values."""


def has_label(labels: Labels, wanted: str) -> bool:
    """Return whether the labels meet ``KEY=VALUE`` or ``KEY``. As in Docker, ``KEY=`` is the same
    as ``KEY``."""
    key, _, value = wanted.partition("=")
    return key in labels and (not value or labels[key] == value)


def checked_label_filter(wanted: LabelFilter) -> LabelFilter:
    """Refuse ``KEY=`` in a filter. Docker reads it as any value, so a variable that is empty by
    mistake would select everybody's objects."""
    if isinstance(wanted, Mapping):
        return wanted
    for text in (alternatives := as_tuple(wanted)):
        key, equals, value = str(text).partition("=")
        if equals and not value and not key.endswith("!"):
            raise InvalidArgument(
                f"the label {shown(text)} in a filter has no value",
                hint=f"write {key!r} for any value, or {key + '=='!r} for the empty value",
            )
    return alternatives


def required_labels(wanted: Mapping[str, object]) -> Labels:
    """Return the mapping of a filter as strings. Raises ``InvalidArgument`` for a collection among
    its values, such as the ``matchLabels`` of Kubernetes, which would match nothing."""
    for key, value in wanted.items():
        if isinstance(value, Mapping | list | tuple | set | frozenset):
            raise InvalidArgument(
                f"the label {shown(key)} in a filter needs a single value, not {shown(value)}",
                hint='write label={"team": "shop"} or label="team in (shop,mail)"',
            )
    return FrozenDict((_as_text(key), _as_text(value)) for key, value in wanted.items())


def _as_text(value: object) -> str:
    """Return a value as text. A ``(str, Enum)`` member gives its value, as it does in a label."""
    return str.__str__(value) if isinstance(value, str) else str(value)


def label_matcher(wanted: LabelFilter) -> Callable[[Labels], bool]:
    """Return a function that tells whether labels meet a filter. An empty list or mapping matches
    nothing. Raises ``InvalidArgument`` for a filter of another type."""
    if isinstance(wanted, Mapping) and wanted:
        required = required_labels(wanted).items()
        return lambda labels: all(labels.get(key) == value for key, value in required)
    alternatives = as_tuple(wanted)
    if not all(isinstance(alternative, str) for alternative in alternatives):
        raise InvalidArgument(
            f"label must be a string, a list of strings or a mapping, not {shown(wanted)}",
            hint='write label="key", label="key=value" or label={"key": "value"}',
        )
    # A value may contain commas and operators, so a selector also keeps its literal meaning.
    selectors = [*filter(None, map(parse_selector, alternatives))]
    return lambda labels: (
        any(has_label(labels, alternative) for alternative in alternatives)
        or any(all(one.is_met_by(labels) for one in selector) for selector in selectors)
    )

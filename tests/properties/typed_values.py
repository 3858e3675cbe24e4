"""Strategies for an application's classes, and for values of them."""

from __future__ import annotations

import dataclasses
import enum
from collections import OrderedDict, abc, defaultdict, deque
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal, NamedTuple, TypedDict, Union
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import pydantic
from hypothesis import strategies as st


class Colour(enum.Enum):
    RED = "red"
    TWO = 2
    PAIR = (1, 2)


class Level(enum.IntEnum):
    LOW = 1


class Typed(NamedTuple):
    """A hint, and a strategy for its values."""

    hint: Any
    values: st.SearchStrategy


TEXTS = st.sampled_from(["", "1", "true", "red", "2026-01-02", "naïve"])
MOMENTS = st.sampled_from(
    [
        datetime(2026, 1, 2, 3),
        datetime(2026, 1, 2, 3, tzinfo=UTC),
        datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")),  # a repeated hour
    ]
)
BUILT_IN = [
    Typed(str, TEXTS),
    Typed(int, st.integers() | st.booleans()),
    Typed(bool, st.booleans()),
    Typed(type(None), st.none()),
    Typed(float, st.floats(allow_nan=False) | st.integers(0, 2)),
    Typed(bytes, st.binary(max_size=3)),
    Typed(date, st.dates()),
    Typed(datetime, MOMENTS),
    Typed(time, st.times().map(lambda value: value.replace(fold=0))),
    Typed(timedelta, st.timedeltas(timedelta(days=-9999), timedelta(days=9999))),
    Typed(Decimal, st.decimals(allow_nan=False)),
    Typed(UUID, st.uuids()),
    Typed(Path, TEXTS.map(Path)),
]
SCALARS = [
    *BUILT_IN,
    Typed(Colour, st.sampled_from(Colour)),
    Typed(Level, st.sampled_from(Level)),
    Typed(Literal["red", 1], st.sampled_from(["red", 1])),
]
UNTYPED = st.recursive(
    st.one_of([one.values for one in BUILT_IN]),
    lambda inner: (
        st.lists(inner, max_size=2)
        | st.tuples(inner, inner)
        | st.frozensets(TEXTS, max_size=2)
        | st.dictionaries(st.sampled_from(["a", 1, None, b"k"]), inner, max_size=2)
    ),
    max_leaves=4,
)


def sequence(item: Typed, hint: Any, build: Any) -> Typed:
    hint = hint[item.hint, ...] if hint is tuple else hint[item.hint]
    return Typed(hint, st.lists(item.values, max_size=2).map(build))


def mapping(key: Typed, item: Typed, build: Any) -> Typed:
    values = st.dictionaries(key.values, item.values, max_size=2).map(build)
    return Typed(dict[key.hint, item.hint], values)


def union(first: Typed, second: Typed) -> Typed:
    return Typed(Union[first.hint, second.hint], first.values | second.values)  # noqa: UP007


def record(style: str, name: str, fields: list[Typed]) -> Typed:
    hints = {f"f{number}": one.hint for number, one in enumerate(fields)}
    cls = {
        "dataclass": lambda: dataclasses.make_dataclass(name, hints.items()),
        "attrs": lambda: attrs.make_class(name, {k: attrs.field(type=hints[k]) for k in hints}),
        "namedtuple": lambda: NamedTuple(name, hints.items()),
        "typeddict": lambda: TypedDict(name, hints),
        "pydantic": lambda: pydantic.create_model(name, **hints),
    }[style]()
    build = cls.model_construct if style == "pydantic" else cls
    return Typed(
        cls, st.builds(build, **dict(zip(hints, [one.values for one in fields], strict=True)))
    )


def records(inner: st.SearchStrategy, *styles: str, name: str = "Inner") -> st.SearchStrategy:
    fields = st.lists(inner, min_size=1, max_size=3)
    return st.builds(record, st.sampled_from(styles), st.just(name), fields)


scalars = st.sampled_from(SCALARS)
SEQUENCES = [(list, list), (tuple, tuple), (deque, deque), (abc.Sequence, list)]
SEQUENCES += [(deque, lambda items: deque(items, 5))]
MAPPINGS = [dict, OrderedDict, lambda items: defaultdict(list, items)]


def supported(inner: st.SearchStrategy) -> st.SearchStrategy:
    """Hints whose values must never be refused."""
    return st.one_of(
        st.builds(lambda item, kind: sequence(item, *kind), inner, st.sampled_from(SEQUENCES)),
        st.builds(sequence, scalars, st.just(set), st.just(set)),
        st.builds(mapping, scalars, inner, st.sampled_from(MAPPINGS)),
        st.builds(union, scalars, scalars),
        st.builds(union, records(scalars, "attrs", name="A"), records(scalars, "attrs", name="B")),
        st.builds(union, inner, st.just(Typed(None, st.none()))),
        records(inner, "dataclass", "attrs", "namedtuple", "typeddict"),
    )


def doubtful(inner: st.SearchStrategy) -> st.SearchStrategy:
    """Also ambiguous unions, Pydantic's own conversions, and values of the wrong type."""
    return st.one_of(
        supported(inner),
        st.builds(union, inner, inner),
        st.builds(lambda one, other: Typed(one.hint, other.values), inner, inner),
        records(scalars, "pydantic"),
    )


def specs(extend: Any) -> st.SearchStrategy:
    leaves = scalars | st.just(Typed(Any, UNTYPED))
    hints = leaves | extend(leaves | extend(leaves))
    return records(hints, "dataclass", "attrs", name="Spec").flatmap(lambda kind: kind.values)


def shape(value: Any) -> Any:
    """Return something that is equal only for equal values with the same types."""
    if isinstance(value, set | frozenset):
        return type(value), frozenset(map(shape, value))
    if isinstance(value, list | tuple | deque):
        return type(value), getattr(value, "maxlen", None), tuple(map(shape, value))
    if isinstance(value, dict):
        items = (tuple if isinstance(value, OrderedDict) else frozenset)(map(shape, value.items()))
        return type(value), getattr(value, "default_factory", None), items
    if isinstance(value, pydantic.BaseModel):  # it has its own class for time zones
        return type(value), tuple((type(field), field) for field in vars(value).values())
    if hasattr(value, "f0"):
        return type(value), shape(vars(value))
    return type(value), repr(value)

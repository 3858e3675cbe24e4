"""A value of any class comes back equal and of the same type, or is refused with its field."""

from __future__ import annotations

import dataclasses
import enum
import json
from collections import abc, deque
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal, NamedTuple, TypedDict, Union
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import pydantic
import pytest
from hypothesis import given, strategies as st

from pyswarm import InvalidArgument
from pyswarm.model.object_codec import ObjectCodec, decode_status, encode_status, plain_json
from pyswarm.model.round_trip import ConversionError
from pyswarm.runner import values

pytestmark = pytest.mark.long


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


def mapping(key: Typed, item: Typed) -> Typed:
    return Typed(dict[key.hint, item.hint], st.dictionaries(key.values, item.values, max_size=2))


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


def supported(inner: st.SearchStrategy) -> st.SearchStrategy:
    """Hints whose values must never be refused."""
    return st.one_of(
        st.builds(lambda item, kind: sequence(item, *kind), inner, st.sampled_from(SEQUENCES)),
        st.builds(sequence, scalars, st.just(set), st.just(set)),
        st.builds(mapping, scalars, inner),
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
        return type(value), tuple(map(shape, value))
    if isinstance(value, dict):
        return type(value), frozenset(map(shape, value.items()))
    if isinstance(value, pydantic.BaseModel):  # it has its own class for time zones
        return type(value), tuple((type(field), field) for field in vars(value).values())
    if hasattr(value, "f0"):
        return type(value), shape(vars(value))
    return type(value), repr(value)


def as_object(spec: Any) -> Any:
    codec = ObjectCodec(type(spec))
    stored = codec.encode(spec)
    assert codec.encode(codec.decode(stored, "one"), stored) == stored, "apply changes nothing"
    assert json.loads(stored).keys() - {"$types"} == plain_json(stored).keys() == vars(spec).keys()
    return codec.decode(stored, "one")


def through_a_call(spec: Any) -> Any:
    def echo(value):
        return value

    echo.__annotations__ = {"value": type(spec), "return": type(spec)}
    [received], _ = values.unpack_arguments(echo, *values.pack_arguments(echo, [spec], {}))
    return values.decode_result(echo, values.unpack(values.pack_result(echo, received)))


@given(specs(supported))
def test_supported_values_come_back_unchanged(spec: Any) -> None:
    assert shape(as_object(spec)) == shape(through_a_call(spec)) == shape(spec)


@given(specs(doubtful))
def test_any_value_comes_back_unchanged_or_is_refused_with_its_field(spec: Any) -> None:
    for send in (as_object, through_a_call):
        try:
            back = send(spec)
        except (InvalidArgument, TypeError, ConversionError) as error:
            assert "@ $.f" in str(error)
        else:
            assert shape(back) == shape(spec)


@given(st.dictionaries(TEXTS, UNTYPED, max_size=3))
def test_a_status_comes_back_unchanged(status: dict) -> None:
    assert shape(decode_status(encode_status(status))) == shape(status)

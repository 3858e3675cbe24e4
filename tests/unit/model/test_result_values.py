"""A result is read back as it was returned, whatever the function's annotation."""

import numbers
from collections import OrderedDict, defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import IntEnum
from fractions import Fraction
from pathlib import Path
from typing import Any, NamedTuple, TypedDict
from uuid import UUID

import pytest

from pyswarm.model.custom_objects.converters import to_data
from pyswarm.model.custom_objects.round_trip import ConversionError
from pyswarm.runner import values
from pyswarm.runner.packing import unpack

PRICE, DAY = Decimal("9.50"), date(2027, 1, 5)


def read_back(value, hint, as_hint=Any):
    def function(): ...

    function.__annotations__["return"] = hint
    return values.decode_result_as(as_hint, unpack(values.pack_result(function, value)))


class Row(TypedDict):
    price: Decimal


class Point(NamedTuple):
    x: Decimal


@dataclass
class Invoice:
    lines: tuple[Decimal, ...]
    due: date | None


@pytest.mark.parametrize(
    ("value", "hint"),
    [
        (PRICE, Decimal),
        (PRICE, Decimal | None),
        (datetime(2027, 1, 5, tzinfo=UTC), datetime),
        (timedelta(days=1), timedelta),
        (UUID(int=1), UUID),
        (Path("a/b"), Path),
        (bytearray(b"a"), bytearray),
        (1, float),
        ((1, 2), tuple[int, int]),
        ((DAY,), Sequence[date]),
        ({DAY}, set[date]),
        (deque([PRICE], 2), deque[Decimal]),
        ({DAY: [PRICE]}, dict[date, list[Decimal]]),
        ({(1, 2): PRICE}, dict[tuple[int, int], Decimal]),
        (OrderedDict(b=1, a=2), OrderedDict[str, int]),
        (defaultdict(list, a=[DAY]), defaultdict[str, list[date]]),
        ({"price": PRICE}, Row),
    ],
    ids=str,
)
def test_an_annotation_changes_no_value(value, hint):
    assert repr(read_back(value, hint)) == repr(read_back(value, hint, hint)) == repr(value)


@pytest.mark.parametrize(
    ("value", "hint"),
    [
        ({(PRICE, 1): 2}, dict[tuple[Decimal, int], int]),
        ({(DAY, (PRICE, "a")): DAY}, dict[tuple[date, tuple[Decimal, str]], date]),
        ({frozenset([PRICE]): 2}, dict[frozenset[Decimal], int]),
    ],
)
def test_the_items_of_a_key_keep_their_types(value, hint):
    assert repr(read_back(value, hint)) == repr(read_back(value, hint, hint)) == repr(value)


def test_the_fields_of_a_class_keep_their_types_without_the_class():
    invoice = Invoice((PRICE,), DAY)
    assert read_back(invoice, Invoice) == {"lines": (PRICE,), "due": DAY}
    assert read_back(invoice, Invoice, Invoice) == invoice
    assert read_back(Point(PRICE), Point) == (PRICE,)
    either = Point | tuple[Decimal, Decimal]
    assert type(read_back(Point(PRICE), either, either)) is Point


def test_the_fields_of_a_pydantic_model_keep_their_types_without_the_model():
    pydantic = pytest.importorskip("pydantic")

    class Model(pydantic.BaseModel):
        prices: dict[int, Decimal]
        days: set[date]
        term: timedelta

    model = Model(prices={2: PRICE, 1: PRICE}, days={DAY}, term=timedelta(days=1))
    assert read_back(model, Model) == {"prices": model.prices, "days": {DAY}, "term": "P1D"}
    assert read_back(model, Model, Model) == model


class float64(float): ...


@numbers.Integral.register
class int64:
    def __index__(self) -> int:
        return 2**60 + 1

    def __eq__(self, other: object) -> bool:
        return other == self.__index__()


class Level(IntEnum):
    HIGH = 3


@pytest.mark.parametrize(
    ("value", "hint", "expected"),
    [
        (float64(0.5), float, 0.5),
        (float64("nan"), float, float("nan")),
        (float64(0.5), float | None, 0.5),
        (int64(), int, 2**60 + 1),
        (int64(), float | int, 2**60 + 1),
        ([float64(0.5)], list[float] | None, [0.5]),
        ({"loss": float64(0.5), "rows": int64()}, Any, {"loss": 0.5, "rows": 2**60 + 1}),
        (Fraction(1, 2), float, 0.5),
        (Level.HIGH, int, 3),
        (Level.HIGH, Level | int, Level.HIGH),
    ],
)
def test_a_number_of_another_class_becomes_an_equal_built_in_one(value, hint, expected):
    assert repr(read_back(value, hint, hint)) == repr(expected)


@pytest.mark.parametrize(
    ("value", "hint"), [(Fraction(1, 3), float), (Fraction(1, 2), Any), (float64(0.5), int)]
)
def test_a_number_that_would_change_is_refused(value, hint):
    with pytest.raises(ConversionError):
        read_back(value, hint)


def test_objects_still_refuse_a_number_of_another_class():
    with pytest.raises(ConversionError):
        to_data(float64(0.5), float, "json")


def test_numpys_numbers_are_results_and_arguments():
    numpy = pytest.importorskip("numpy")
    array = numpy.array([0.1, 0.2], "float32")
    scores = [array.sum(), array.argmax(), numpy.float64(0.25)]
    expected = [score.item() for score in scores]
    assert repr(read_back(scores, Any)) == repr(read_back(scores, list[float])) == repr(expected)
    assert values.unpack_arguments(None, *values.pack_arguments(None, scores, {}))[0] == expected
    with pytest.raises(ConversionError):
        read_back(numpy.timedelta64(5, "ns"), int)
    with pytest.raises(ConversionError, match=r"a numpy\.bool"):
        read_back(numpy.True_, Any)

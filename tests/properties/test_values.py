"""A value of any class comes back equal and of the same type, or is refused with its field."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given, strategies as st

from properties.typed_values import TEXTS, UNTYPED, doubtful, shape, specs, supported
from pyswarm import InvalidArgument
from pyswarm.model.custom_objects.object_codec import (
    ObjectCodec,
    decode_status,
    encode_status,
    plain_json,
)
from pyswarm.model.custom_objects.round_trip import ConversionError
from pyswarm.runner import values

pytestmark = pytest.mark.long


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

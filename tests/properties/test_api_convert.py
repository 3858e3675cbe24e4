"""Specs round-trip through Engine JSON, and request bodies do so after normalisation."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given, settings, strategies as st

from pyswarm._core.docker_api.bodies import WrongType
from pyswarm._core.docker_api.convert import GoStruct, service_spec_of, show_service_spec
from pyswarm._core.docker_api.convert.shapes import SERVICE_SPEC
from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.rendering import fragment
from pyswarm.errors import InvalidArgument
from pyswarm.model import ServiceSpec
from support.spec_strategies import services

pytestmark = pytest.mark.long


def read(body: Any) -> ServiceSpec:
    return service_spec_of(GoStruct(SERVICE_SPEC.convert(body, "")))


@given(services)
@settings(max_examples=120, deadline=None)
def test_service_spec_round_trips_through_json(spec: ServiceSpec) -> None:
    shown = json.loads(fragment(show_service_spec(spec)))
    assert read(shown) == spec
    assert json.loads(fragment(show_service_spec(read(shown)))) == shown


# -- bodies of any shape

leaves = st.none() | st.booleans() | st.integers(-(2**70), 2**70) | st.floats(allow_nan=False)
values = st.recursive(
    leaves | st.text(max_size=3), lambda inner: st.lists(inner, max_size=2), max_leaves=4
)


@st.composite
def bodies(draw: st.DrawFn) -> Any:
    """A well-formed body in which one value is replaced by another kind of value."""
    body = json.loads(fragment(show_service_spec(draw(services))))
    where = body
    for _ in range(draw(st.integers(0, 5))):
        keys = list(where) if isinstance(where, dict) else list(range(len(where)))
        if not keys:
            break
        key = draw(st.sampled_from(keys))
        if not isinstance(where[key], (dict, list)) or draw(st.integers(0, 3)) == 0:
            where[key] = draw(values)
            break
        where = where[key]
    return body


@given(bodies())
@settings(max_examples=150, deadline=None)
def test_a_malformed_body_is_refused_and_nothing_else_happens(body: Any) -> None:
    try:
        spec = read(body)
    except (WrongType, InvalidArgument, Refused) as refused:
        assert str(refused)
    else:
        assert read(show_service_spec(spec) and json.loads(fragment(show_service_spec(spec))))


@pytest.mark.parametrize("empty", [None, {}])
def test_a_field_that_a_body_lacks_has_the_zero_value(empty: Any) -> None:
    container = {"Image": "web", "Ulimits": [empty, {"Name": "core"}]}
    task = read({"TaskTemplate": {"ContainerSpec": container, "Networks": [empty]}}).task
    assert [one.target for one in task.networks] == [""]
    assert [(one.name, one.soft, one.hard) for one in task.container.ulimits] == [
        ("", 0, 0),
        ("core", 0, 0),
    ]

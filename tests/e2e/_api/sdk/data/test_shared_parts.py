"""A value counts by its expanded size, and is refused without being expanded."""

from dataclasses import dataclass, field
from typing import Any

import attrs
import pytest
from pydantic import BaseModel, PrivateAttr

from pyswarm import InvalidArgument
from pyswarm.model.custom_objects.object_codec import encode_status
from pyswarm.model.custom_objects.round_trip import ConversionError
from pyswarm.runner.values import to_data
from support.swarms import one_node

pytestmark = pytest.mark.virtual_time


@dataclass
class Tree:
    parts: Any


class Model(BaseModel):
    parts: Any


def doubled(levels, pair=lambda part: [part, part]):
    part = 1
    for _ in range(levels):
        part = pair(part)
    return part


HUGE = {
    "lists": lambda: doubled(22),
    "tuples": lambda: doubled(22, lambda part: (part, part)),
    "dicts": lambda: doubled(22, lambda part: {"a": part, "b": part}),
    "texts": lambda: ["x" * 100_000] * 1000,
}


@pytest.mark.parametrize("cls", [Tree, Model])
@pytest.mark.parametrize("kind", HUGE)
async def test_every_write_refuses_parts_that_expand_beyond_the_limit(cls, kind):
    parts = HUGE[kind]()
    async with one_node() as cluster:
        objects = cluster.objects(cls)
        handle = await objects.create("small", cls(parts=doubled(8)))
        assert (await objects.get("small")).spec.parts == doubled(8)
        for write in (
            lambda: objects.create("large", cls(parts=parts)),
            lambda: objects.apply("small", cls(parts=parts)),
            lambda: handle.update(cls(parts=parts)),
        ):
            with pytest.raises(InvalidArgument, match="repeated parts"):
                await write()
    with pytest.raises(InvalidArgument, match="repeated parts"):
        encode_status({"parts": parts})


def test_the_values_of_a_function_count_by_their_expanded_size_too():
    with pytest.raises(ConversionError, match="repeated parts"):
        to_data(["x" * 100_000] * 1000, Any)


TABLE = {"words": "x" * 600_000}


@dataclass
class Rule:
    table: Any = field(init=False, default_factory=lambda: TABLE)


@attrs.define
class AttrsRule:
    table: Any = attrs.field(init=False, default=TABLE)


class ModelRule(BaseModel):
    _table: Any = PrivateAttr(default_factory=lambda: TABLE)


@pytest.mark.parametrize("rule", [Rule, AttrsRule, ModelRule])
async def test_a_shared_part_that_is_not_stored_does_not_count(rule):
    @dataclass
    class Policy:
        rules: list[rule]

    policy = Policy([rule() for _ in range(4)])
    async with one_node() as cluster:
        await cluster.objects(Policy).create("a", policy)
        assert (await cluster.objects(Policy).get("a")).spec == policy

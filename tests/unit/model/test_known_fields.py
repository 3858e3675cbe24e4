"""The leader replaces a spec only if it is certain that a merge would keep nothing."""

import json
from dataclasses import dataclass, make_dataclass
from typing import Any

import pydantic
import pytest

from pyswarm.model.custom_objects.known_fields import (
    OUTLINE_CHARACTERS_MAX,
    VALUES_MAX,
    can_replace,
    known_fields,
)


@dataclass
class Disk:
    size: int


@dataclass
class Tape:
    slot: int


@dataclass
class Tree:
    children: list["Tree"]  # noqa: UP037 (quoted on purpose)


class Renamed(pydantic.BaseModel):
    size: int = pydantic.Field(validation_alias="capacity")
    hidden: int = pydantic.Field(0, exclude=True)


@pytest.mark.parametrize(
    ("hint", "old", "new", "expected"),
    [
        (int, 1, 2, True),
        (float, 1, 1.0, False),
        (Disk | None, {"size": 1}, None, True),
        (Disk, {"size": 1, "new": 1}, {"size": 2}, False),
        (list[Disk], [{"size": 1}], [], True),
        (list[Disk], [{"size": 1}, {"size": 1, "new": 1}], [], False),
        (dict[str, Disk], {"a": {"size": 1}}, {}, True),
        (dict[str, Disk], {"a": {"new": 1}}, {}, False),
        (tuple[Disk, Tape], [{"size": 1}, {"size": 1}], [], False),
        (Disk | Tape, {"slot": 1}, {"slot": 2}, True),
        (Disk | Tape, {"slot": 1, "size": 1}, {"slot": 2}, False),
        (Any, {"a": [{"b": 1}], "c": 1}, {"a": [{"b": 1}], "c": 2}, True),
        (Any, {"a": 1}, {}, False),  # the field may have a converter that builds a record
        (Tree, {"children": [{"children": []}]}, {"children": []}, True),
        (list[Renamed], [{"capacity": 1}], [], True),
        (Renamed, {"size": 1}, {"capacity": 2}, False),
        (Renamed, {"capacity": 1, "hidden": 1}, {"capacity": 2}, False),
        (pydantic.RootModel[dict[str, int]], {"a": 1}, {}, True),
        (list[int], [0] * (VALUES_MAX + 2), [], False),
    ],
)
def test_a_spec_is_replaced_only_if_its_fields_are_known(hint, old, new, expected):
    outline = known_fields(make_dataclass("Spec", [("field", hint)]))
    stored, payload = (json.dumps({"field": data}).encode() for data in (old, new))
    assert can_replace(stored, payload, outline) is expected
    assert can_replace(stored, stored, outline)


@pytest.mark.parametrize(("old", "new"), [("a", "a"), ("", "a"), ("a", "b"), ("a", "")])
def test_other_type_tags_are_left_to_the_writer(old, new):
    stored, payload = (
        json.dumps({"size": size} | ({"$types": {"crc32": size, "tags": [tag]}} if tag else {}))
        for size, tag in enumerate((old, new))
    )
    assert can_replace(stored.encode(), payload.encode(), known_fields(Disk)) is (new == "a")


@pytest.mark.parametrize("outline", ["{", "[]", "null".rjust(OUTLINE_CHARACTERS_MAX + 1)], ids=len)
def test_a_malformed_outline_replaces_nothing(outline):
    assert not can_replace(b'{"size":1}', b'{"size":2}', outline)


def test_the_outline_of_a_large_class_keeps_its_upper_levels():
    names = [f"disk_{number}" for number in range(400)]
    large = make_dataclass("Large", [(name, Disk) for name in names])
    assert json.loads(known_fields(large)) == dict.fromkeys(names)

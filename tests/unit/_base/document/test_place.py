"""Values are read as the kind that is wanted; mistakes are refused with file, line and path."""

from __future__ import annotations

from typing import Any

import pytest

from pyswarm._base.document import Place, read_document
from pyswarm.errors import InvalidArgument

READERS = {
    "name": Place.text,
    "labels": Place.labels,
    "words": Place.texts,
    "replicas": lambda place: place.number(100),
    "read_only": Place.flag,
    "mode": lambda place: place.word("global", "replicated"),
}


def read(text: str) -> dict[str, Any]:
    return Place(read_document(text, "f.yaml"), "f.yaml").fields(READERS)


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("name: 1.10", {"name": "1.10"}),
        ("name: 0x1F", {"name": "0x1F"}),
        ("name: Yes", {"name": "Yes"}),
        ("name:", {}),
        ("labels: {rack: 01, on: ON, none: , empty: ''}",
         {"labels": {"rack": "01", "on": "ON", "none": "", "empty": ""}}),
        ("words: [1, a]", {"words": ("1", "a")}),
        ("replicas: '7'", {"replicas": 7}),
        ("replicas: 1e1", {"replicas": 10}),
        ("read_only: true", {"read_only": True}),
        ("read_only: 'Off'", {"read_only": False}),
        ("mode: Global", {"mode": "global"}),
    ],
)  # fmt: skip
def test_values_are_converted_to_the_requested_type(text: str, value: dict[str, Any]) -> None:
    found = read(text)
    assert found == value
    assert all(type(one) in (str, int, bool, dict, tuple) for one in found.values())


@pytest.mark.parametrize(
    ("text", "message", "hint"),
    [
        ("\nreplcas: 2", "f.yaml:2: unknown field 'replcas', did you mean 'replicas'?", "known"),
        ("name: [a]", "f.yaml:1: name: ['a'] is not a string", ""),
        ("labels:\n  a: 1\n  b: {c: 1}", "f.yaml:3: labels.b: {'c': '1'} is not a string", ""),
        ("words: a", "f.yaml:1: words: 'a' is not a list", ""),
        ("- name", "f.yaml:1: ['name'] is not a mapping", ""),
        ("replicas: 101", "f.yaml:1: replicas: '101' is not a whole number from 0 to 100", ""),
        ("replicas: 1.5", "f.yaml:1: replicas: '1.5' is not a whole number", ""),
        ("replicas: 010", "f.yaml:1: replicas: 010 is ambiguous: 10 in decimal, or 8", "remove"),
        ("read_only: 2", "f.yaml:1: read_only: '2' is not true or false", ""),
        ("mode: all", "f.yaml:1: mode: 'all' is not one of global, replicated", ""),
    ],
)  # fmt: skip
def test_invalid_values_are_rejected_with_location_and_hint(
    text: str, message: str, hint: str
) -> None:
    with pytest.raises(InvalidArgument) as caught:
        read(text)
    assert str(caught.value).startswith(message)
    assert caught.value.hint.startswith(hint)


def test_plain_data_is_read_alike_without_lines() -> None:
    data = {"name": "a", "labels": {"rack": 1, "ssd": True}, "replicas": 2, "read_only": False}
    found = Place(data, "here").fields(READERS)
    assert found == {**data, "labels": {"rack": "1", "ssd": "true"}}
    with pytest.raises(InvalidArgument, match=r"^here: labels\.x: 1\.5 is not a string$"):
        Place({"labels": {"x": 1.5}}, "here").fields(READERS)


def test_parser_error_gets_the_file_line_and_path() -> None:
    def parse(text: str) -> int:
        raise InvalidArgument(f"invalid size: {text}", hint="write 512M")

    place = Place(read_document("a:\n  b: 12Q", "f.yaml"), "f.yaml").at("a").at("b")
    with pytest.raises(InvalidArgument, match=r"^f\.yaml:2: a\.b: invalid size: 12Q") as caught:
        place.parse(parse)
    assert caught.value.hint == "write 512M"

"""Specs of an application's objects as JSON, across versions of the application."""

from __future__ import annotations

import dataclasses
import enum
import json
from collections import OrderedDict
from datetime import UTC, date, datetime
from ipaddress import IPv4Network
from types import MappingProxyType
from typing import Any, Self

import attrs
import pydantic
import pytest

from pyswarm import InvalidArgument, UndecodableObject
from pyswarm.model.custom_objects.object_codec import (
    ObjectCodec,
    decode_status,
    encode_status,
    plain_json,
)


class Tier(enum.Enum):
    GOLD = "gold"


@dataclasses.dataclass
class Disk:
    size: int


@attrs.frozen
class Database:
    version: str
    disk: Disk | None = None
    spares: tuple[Disk, ...] = ()
    options: dict[str, int] = attrs.Factory(dict)


@dataclasses.dataclass(frozen=True)
class Everything:
    tier: Tier
    at: datetime
    key: bytes
    zones: frozenset[str]
    weights: dict[int, float]
    either: int | str


CODEC = ObjectCodec(Database)


def test_common_types_survive() -> None:
    at = datetime(2026, 1, 2, tzinfo=UTC)
    spec = Everything(Tier.GOLD, at, b"\xff", frozenset("cab"), {1: 0.5}, "7")
    codec = ObjectCodec(Everything)
    assert codec.decode(codec.encode(spec), "x") == spec
    assert json.loads(codec.encode(spec))["zones"] == ["a", "b", "c"]


def test_an_added_field_gets_its_default() -> None:
    assert CODEC.decode(b'{"version": "16"}', "x") == Database("16")


def test_unknown_fields_are_kept_at_every_depth() -> None:
    stored = {
        "version": "16",
        "backups": True,
        "disk": {"size": 1, "class": "ssd"},
        "spares": [{"size": 2, "class": "a"}, {"size": 3}, {"size": 4, "class": "c"}],
        "options": {"dropped": 1, "kept": 2},
    }
    new = Database("17", Disk(5), (Disk(4), Disk(6), Disk(2)), {"kept": 2})
    assert json.loads(CODEC.encode(new, json.dumps(stored).encode())) == {
        "version": "17",
        "backups": True,
        "disk": {"size": 5, "class": "ssd"},
        "spares": [{"size": 4, "class": "c"}, {"size": 6}, {"size": 2, "class": "a"}],
        "options": {"kept": 2},
    }


def test_an_undecodable_spec_names_the_field_and_can_be_replaced() -> None:
    stored = b'{"version": 16, "backups": true, "options": {"a": "b"}}'
    with pytest.raises(UndecodableObject, match=r"orders.*expected str, not int @ \$.version"):
        CODEC.decode(stored, "orders")
    repaired = CODEC.encode(Database("16"), stored)
    assert CODEC.decode(repaired, "orders") == Database("16")
    assert json.loads(repaired)["backups"] is True


@pytest.mark.parametrize(
    "spec", [Database(None), Database("\ud800"), Database(object()), Disk(1), {"version": "16"}]
)
def test_a_spec_that_could_not_be_read_back_is_refused(spec) -> None:
    with pytest.raises(InvalidArgument, match="Database"):
        CODEC.encode(spec)


def kind_with(hint, value):
    return dataclasses.make_dataclass("Kind", [("field", hint)])(value)


@dataclasses.dataclass
class FastDisk(Disk):
    iops: int = 0


@attrs.frozen
class Quota:
    size: int = attrs.field(converter=lambda kib: kib * 1024)


@dataclasses.dataclass
class Visits:
    seen: list[int] = dataclasses.field(init=False, default_factory=list)


def visited() -> Visits:
    visits = Visits()
    visits.seen.append(1)
    return visits


def cyclic() -> list:
    items: list = []
    items.append(items)
    return items


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


@pytest.mark.parametrize(
    ("hint", "value", "path"),
    [
        (list[str], "a.org", "$.field"),
        (list[Disk], [Disk(1), FastDisk(1)], "$.field[1]"),
        (dict[str, Disk], {"a": Disk("1")}, "$.field['a'].size"),
        (Quota, Quota(1), "$.field.size"),
        (Visits, visited(), "$.field.seen"),
        (Any, Disk(1), "$.field"),
        (Any, {1: "a", "1": "b"}, "$.field"),
        (date, "2026-01-02", "$.field"),
        (Login, Login(password="hunter2"), "$.field.password"),
        (Any, cyclic(), "$"),
    ],
    ids=range(10),
)
def test_a_value_that_would_change_is_refused_with_its_path(hint, value, path) -> None:
    spec = kind_with(hint, value)
    with pytest.raises(InvalidArgument) as refused:
        ObjectCodec(type(spec)).encode(spec)
    assert refused.value.details["field"] == path
    assert "hunter2" not in str(refused.value)


class Site(pydantic.BaseModel):
    url: pydantic.HttpUrl = "https://example.com/"


@pytest.mark.parametrize(
    ("spec", "advice"),
    [
        (Site(), "validate_default"),
        (Login(password="hunter2"), "field_serializer"),
        (kind_with(pydantic.SecretStr, pydantic.SecretStr("hunter2")), "field_serializer"),
        (kind_with(IPv4Network, IPv4Network("10.0.0.0/8")), "use a Pydantic model"),
    ],
    ids=range(4),
)
def test_the_hint_for_a_refused_value_names_its_remedy(spec, advice) -> None:
    with pytest.raises(InvalidArgument) as refused:
        ObjectCodec(type(spec)).encode(spec)
    assert advice in refused.value.hint


class Rank(enum.Enum):
    FIRST = 1


class Ranking(pydantic.BaseModel):
    scores: dict[Rank, int]
    ratio: float = 0


@dataclasses.dataclass
class Chain:
    next: Self | None = None


@pytest.mark.parametrize("spec", [Ranking(scores={Rank.FIRST: 1}), Chain(Chain())])
def test_numeric_enum_keys_unvalidated_defaults_and_self_are_supported(spec) -> None:
    codec = ObjectCodec(type(spec))
    assert codec.decode(codec.encode(spec), "one") == spec


class Setting(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(strict=True)

    value: str = pydantic.Field(alias="Value")
    limits: dict[Tier, int] = {}
    zones: set[str] = set()
    site: pydantic.HttpUrl | None = None
    at: datetime = datetime(2026, 1, 2, tzinfo=UTC)


def test_a_pydantic_model_is_a_spec_and_keeps_unknown_fields() -> None:
    spec = Setting(Value="blue", limits={Tier.GOLD: 1}, zones=set("dcab"), site="https://a.example")
    codec = ObjectCodec(Setting)
    stored = codec.encode(spec, b'{"value": "red", "newer": 1}')
    assert codec.decode(stored, "colour") == spec
    assert (json.loads(stored)["newer"], json.loads(stored)["zones"]) == (1, ["a", "b", "c", "d"])
    assert codec.decode(codec.encode(Setting(Value="x")), "colour") == Setting(Value="x")
    with pytest.raises(UndecodableObject, match=r"@ \$\.value"):
        codec.decode(b'{"value": 1}', "colour")


def test_tags_are_ignored_once_an_earlier_release_has_changed_the_data() -> None:
    spec = kind_with(str | date, date(2026, 1, 2))
    codec = ObjectCodec(type(spec))
    stored = codec.encode(spec)
    assert plain_json(stored) == {"field": "2026-01-02"}
    assert codec.decode(stored.replace(b"2026-01-02", b"never"), "one").field == "never"


@pytest.mark.parametrize(
    "value", [1, -0.0, 1e300, True, None, "naïve", [1, [2.5, {"b": 1, "a": []}]], {"$types": 1}]
)
def test_json_data_in_a_status_is_stored_alike_from_any_mapping(value: object) -> None:
    status = {"z": value, "a": 1}
    assert encode_status(status) == encode_status(MappingProxyType(status))


def test_a_status_that_json_cannot_hold_is_refused() -> None:
    endless: list[object] = []
    endless.append(endless)
    for value in (endless, "\ud800", 10**5000):
        with pytest.raises(InvalidArgument, match="a status must be a dict of JSON data"):
            encode_status({"value": value})


def test_classes_in_a_status_become_plain_data() -> None:
    status = {"tier": Tier.GOLD, "disks": [Disk(1)], "by_tier": {Tier.GOLD: 1}}
    expected = {"tier": "gold", "disks": [{"size": 1}], "by_tier": {"gold": 1}}
    assert decode_status(encode_status(status)) == expected
    assert decode_status(encode_status(Database("16")))["spares"] == []
    with pytest.raises(InvalidArgument, match=r"not plain data.*\['a'\]\[0\]"):
        encode_status({"a": [object()]})


@pytest.mark.parametrize("hint", [OrderedDict, dict, Any, OrderedDict[Any, Any] | list[int] | None])
@pytest.mark.parametrize("keys", [["b", "c", "a"], ["a", "b"], [2, 10, (1,)]])
def test_an_ordered_dict_keeps_its_order(hint, keys) -> None:
    cls = dataclasses.make_dataclass("Pipeline", [("steps", hint)])
    codec, stored = ObjectCodec(cls), b""
    for order in keys, keys[::-1]:
        steps = OrderedDict((key, (index,)) for index, key in enumerate(order))
        stored = codec.encode(cls(steps), stored)
        assert codec.decode(stored, "build") == cls(steps)
        assert decode_status(encode_status({"steps": steps})) == {"steps": steps}


@dataclasses.dataclass
class Memory:
    size: int


@pytest.mark.parametrize("part", [Disk(1), Memory(1)])
def test_a_union_tells_collections_of_similar_classes_apart(part) -> None:
    hint = list[Disk] | list[Memory] | dict[str, Disk] | dict[str, Memory]
    cls = dataclasses.make_dataclass("Machine", [("parts", hint)])
    codec = ObjectCodec(cls)
    for parts in [part], {"first": part}:
        assert codec.decode(codec.encode(cls(parts)), "one") == cls(parts)

"""Specs of an application's objects as JSON, across versions of the application."""

from __future__ import annotations

import dataclasses
import enum
import json
from datetime import UTC, datetime

import attrs
import pytest

from pyswarm import InvalidArgument, UndecodableObject
from pyswarm.model.object_codec import ObjectCodec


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
        "spares": [{"size": 2, "class": "a"}, {"size": 3, "class": "b"}, {"size": 4, "class": "c"}],
        "options": {"dropped": 1, "kept": 2},
    }
    new = Database("17", Disk(5), (Disk(4), Disk(6)), {"kept": 2})
    assert json.loads(CODEC.encode(new, json.dumps(stored).encode())) == {
        "version": "17",
        "backups": True,
        "disk": {"size": 5, "class": "ssd"},
        "spares": [{"size": 4, "class": "c"}, {"size": 6, "class": "b"}],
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

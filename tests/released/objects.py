"""An application's objects, with every kind of field that a release could store."""

# ruff: noqa: RUF008 - the defaults are the recorded values, and nothing changes them

import enum
from collections import Counter, defaultdict, deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, TypedDict, TypeVar

import attrs

T = TypeVar("T")
UserId = NewType("UserId", int)


class Colour(enum.Enum):
    RED = "red"
    BLUE = 2


class Tier(enum.StrEnum):
    GOLD = "gold"


class Level(enum.IntEnum):
    HIGH = 3


class Point(NamedTuple):
    x: int
    day: date


class Contact(TypedDict):
    name: str
    since: date


@attrs.frozen
class Disk:
    size: int
    _serial: str = "none"


@dataclass(frozen=True)
class Bucket:
    region: str


@dataclass
class Box(Generic[T]):
    content: T


@dataclass
class Scalars:
    text: str = "naïve \N{SNOWMAN}"
    number: int = 2**70
    ratio: float = 0.1
    whole_ratio: float = 2
    unbounded: float = float("inf")
    flag: bool = True
    nothing: None = None
    data: bytes = b"\x00\xffabc"
    no_data: bytes = b""
    colour: Colour = Colour.RED
    other_colour: Colour = Colour.BLUE
    tier: Tier = Tier.GOLD
    level: Level = Level.HIGH
    day: date = date(2026, 1, 2)
    local_time: datetime = datetime(2026, 1, 2, 3, 4, 5, 6)
    utc_time: datetime = datetime(2026, 1, 2, 3, 4, tzinfo=UTC)
    zoned_time: datetime = datetime(2026, 1, 2, tzinfo=timezone(timedelta(hours=2)))
    price: Decimal = Decimal("1.10")
    path: Path = Path("/var/data")
    mode: Literal["fast", "safe"] = "safe"
    user: UserId = UserId(7)
    noted: Annotated[int, "a note"] = 5


@attrs.define
class Collections:
    names: list[str] = ["b", "a"]
    pair: tuple[int, bytes] = (1, b"x")
    many: tuple[Decimal, ...] = (Decimal(1), Decimal(2))
    tags: set[str] = {"b", "a", "c"}
    ports: frozenset[int] = frozenset({443, 80, 8080})
    by_name: dict[str, Disk] = {"root": Disk(1)}
    by_number: dict[int, str] = {10: "ten", 2: "two"}
    by_ratio: dict[float, str] = {0.5: "half"}
    by_day: dict[date, int] = {date(2026, 1, 2): 1}
    by_tier: dict[Tier, int] = {Tier.GOLD: 1}
    by_data: dict[bytes, int] = {b"key": 1}
    sequence: Sequence[int] = (1, 2)
    mapping: Mapping[str, int] = {"a": 1}
    counter: Counter[str] = Counter("aab")
    queue: deque[int] = deque([1, 2])
    groups: defaultdict[str, list[int]] = defaultdict(list, a=[1])
    point: Point = Point(1, date(2026, 1, 2))
    contact: Contact = {"name": "ops", "since": date(2026, 1, 2)}
    anything: Any = {"a": [1, 2.5, None, "x"]}
    bare: dict = {"a": [1]}


@attrs.frozen
class Nested:
    disk: Disk = Disk(10, "s-1")
    buckets: frozenset[Bucket] = frozenset({Bucket("us"), Bucket("eu")})
    box: Box[date] = Box(date(2026, 1, 2))
    absent: Disk | None = None
    present: Disk | None = Disk(2)
    optional_data: bytes | None = b"abc"
    first: Disk | Bucket = Disk(3)
    second: Disk | Bucket = Bucket("eu")
    text_or_number: int | str = "1"
    number_or_class: float | Disk = 1.5
    class_or_number: float | Disk = Disk(4)
    child: "Nested | None" = None  # noqa: UP037 (older releases read it too)


SPECS = (Scalars(), Collections(), Nested(child=Nested()))
STATUS = {"phase": "ready", "counts": [1, 2.5, None], "nested": {"ok": True}}

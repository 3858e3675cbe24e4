"""What ``==`` ignores in a value, such as its time zone, comes back too, or it is refused."""

from collections import defaultdict, deque
from collections.abc import Mapping, Sequence
from dataclasses import make_dataclass
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from typing import Any
from zoneinfo import ZoneInfo

import pydantic
import pytest

from pyswarm.errors import InvalidArgument
from pyswarm.model.custom_objects.object_codec import ObjectCodec

BERLIN = ZoneInfo("Europe/Berlin")
MORNING = datetime(2026, 3, 28, 9, tzinfo=BERLIN)


class Inner(pydantic.BaseModel):
    at: datetime


class Times(pydantic.RootModel[list[datetime]]):
    pass


class Summer(tzinfo):
    """A zone with rules that is not a ``ZoneInfo``, like those of pytz and dateutil."""

    def utcoffset(self, moment):
        return None if moment is None else timedelta(hours=1 + (3 < moment.month < 11))

    def dst(self, moment):
        return None

    def tzname(self, moment):
        return "summer"


def record(hint):
    return make_dataclass("Spec", [("field", hint)])


def model(hint):
    return pydantic.create_model("Spec", field=(hint, ...))


def stored(cls, value):
    codec, spec = ObjectCodec(cls), cls(field=value)
    return spec, codec.decode(codec.encode(spec), "name")


@pytest.mark.parametrize("kind", [record, model])
@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (datetime, MORNING),
        (datetime, datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=BERLIN)),
        (datetime, datetime(2026, 10, 25, 2, 30, fold=1)),
        (datetime | None, MORNING),
        (time, time(9, 30, tzinfo=BERLIN)),
        (tuple[int, datetime], (1, MORNING)),
        (dict[str, list[datetime]], {"b": [MORNING], "a": [MORNING.replace(tzinfo=None)]}),
        (list[Inner], [Inner(at=MORNING)]),
        (Times, Times([MORNING])),
        (deque[int], deque([1, 2], maxlen=3)),
        (deque[datetime], deque([MORNING], maxlen=1)),
        (defaultdict[str, list[int]], defaultdict(list, a=[1])),
    ],
)
def test_details_come_back(kind, hint, value) -> None:
    sent, back = stored(kind(hint), value)
    if isinstance(value, dict):
        sent, back = ({key: spec.field[key] for key in value} for spec in (sent, back))
    assert repr(back) == repr(sent)


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Any, time(9, 30, tzinfo=BERLIN)),
        (date, MORNING),
        (Any, deque([1], maxlen=0)),
        (Sequence[int], deque([1], maxlen=2)),
        (deque[int] | None, deque([1], maxlen=2)),
        (Any, defaultdict(set)),
        (Mapping[str, float], defaultdict(int)),
        (defaultdict[str, int], defaultdict(None)),
        (dict[time, int], {time(9, tzinfo=BERLIN): 1}),
    ],
)
def test_details_come_back_under_wider_hints(hint, value) -> None:
    sent, back = stored(record(hint), value)
    assert repr(back) == repr(sent)


@pytest.mark.parametrize(
    ("kind", "hint", "value", "reason"),
    [
        (record, defaultdict[str, int], defaultdict(lambda: 7), "another default"),
        (record, datetime, MORNING.replace(tzinfo=Summer()), "lose its time zone"),
        (model, datetime, MORNING.replace(tzinfo=Summer()), "lose its time zone"),
        (model, dict[datetime, int], {MORNING: 1}, "lose its time zone"),
    ],
)
def test_details_that_cannot_be_stored_are_refused(kind, hint, value, reason: str) -> None:
    with pytest.raises(InvalidArgument, match=rf"{reason}.* @ \$\.field"):
        stored(kind(hint), value)


@pytest.mark.parametrize("kind", [record, model])
def test_fixed_offsets_are_accepted(kind) -> None:
    for value in (MORNING.astimezone(UTC), MORNING.astimezone()):
        assert stored(kind(datetime), value)[1].field.isoformat() == value.isoformat()

"""Remembers the classes of values that plain data and a type hint do not determine.

A ``Sequence[int]`` may be a list or a tuple, and a ``str | date`` is a string in JSON either way.
The converters wrap such data in :class:`Tagged`. Before it is stored or sent, :func:`split_tags`
moves the tags into a separate table, so the data itself stays readable for people, for other tools
and for releases that know no tags.

A tag only selects among built-in classes and the classes that the reader's own hint names. It never
makes the reader import anything.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterator
from datetime import datetime, time
from decimal import Decimal
from itertools import count
from typing import Any
from zoneinfo import ZoneInfo

import attrs

Tags = dict[str, list[int]]
"""For each tag, the positions of its values in a depth-first walk of the data."""


@attrs.frozen
class Tagged:
    """Plain data, with the name of the class that it stands for."""

    tag: str
    data: Any


def untag(data: Any) -> tuple[str, Any]:
    """Return the tag, which is empty if there is none, and the data."""
    return (data.tag, data.data) if type(data) is Tagged else ("", data)


def class_name(tag: str) -> str:
    """Return the class name in a tag, without the detail that may follow it."""
    return tag.partition(" ")[0]


_FACTORIES = (
    int,
    float,
    bool,
    str,
    bytes,
    list,
    tuple,
    set,
    frozenset,
    dict,
    deque,
    Counter,
    OrderedDict,
    Decimal,
)
_FACTORIES_BY_NAME = {"None": None} | {factory.__name__: factory for factory in _FACTORIES}


def with_detail_tag(value: object, data: Any) -> Any:
    """Tag ``data`` with a detail of ``value`` that plain data cannot hold: a named time zone, the
    ``fold`` of a time, the ``maxlen`` of a deque, or the built-in factory of a defaultdict. Other
    data is returned unchanged."""
    tag = ""
    if isinstance(value, datetime | time):
        name = "time" if isinstance(value, time) else "datetime"
        if isinstance(value.tzinfo, ZoneInfo) and value.tzinfo.key:
            tag = f"{name} in {value.tzinfo.key}"
        elif value.fold:
            tag = f"{name} fold"
    elif type(value) is deque and value.maxlen is not None:
        tag = f"deque {value.maxlen}"
    elif type(value) is defaultdict and value.default_factory in _FACTORIES_BY_NAME.values():
        tag = f"defaultdict {getattr(value.default_factory, '__name__', None)}"
    return Tagged(tag, data) if tag else data


def with_detail(value: Any, tag: str) -> Any:
    """Return ``value`` with the detail restored that :func:`with_detail_tag` recorded."""
    match tag.split(" "), value:
        case ["datetime", "in", zone], datetime():
            return value.astimezone(ZoneInfo(zone))
        case ["time", "in", zone], time():
            return value.replace(tzinfo=ZoneInfo(zone))
        case [_, "fold"], datetime() | time():
            return value.replace(fold=1)
        case ["deque", bound], deque():
            return deque(value, int(bound))
        case ["defaultdict", factory], defaultdict():
            return defaultdict(_FACTORIES_BY_NAME.get(factory), value)
    return value


def split_tags(tagged: Any) -> tuple[Any, Tags]:
    """Return the plain data, and its tags."""
    tags: Tags = {}
    return _split(tagged, count(), tags), tags


def _split(data: Any, positions: Iterator[int], tags: Tags) -> Any:
    position = next(positions)
    if type(data) is Tagged:
        tags.setdefault(data.tag, []).append(position)
        data = data.data
    if type(data) is dict:
        return {
            _split(key, positions, tags): _split(item, positions, tags)
            for key, item in data.items()
        }
    return [_split(item, positions, tags) for item in data] if type(data) is list else data


def join_tags(plain: Any, tags: Tags) -> Any:
    """Undo :func:`split_tags`."""
    by_position = {position: tag for tag, positions in tags.items() for position in positions}
    return _join(plain, count(), by_position) if tags else plain


def _join(data: Any, positions: Iterator[int], tags: dict[int, str]) -> Any:
    tag = tags.get(next(positions))
    if type(data) is dict:
        data = {
            _join(key, positions, tags): _join(item, positions, tags) for key, item in data.items()
        }
    elif type(data) is list:
        data = [_join(item, positions, tags) for item in data]
    return data if tag is None else Tagged(tag, data)

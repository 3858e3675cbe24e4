"""Converts an application's attrs classes and dataclasses to the JSON that is stored, and back.

Versions of an application share objects during a rolling upgrade. A field that the stored JSON
lacks gets its default, and a field that the class lacks is ignored. To write such fields back, an
update compares the stored JSON with what this class makes of it: whatever is missing there is
unknown here.
"""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Mapping, Set
from functools import cache, partial
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

import attrs

from pyswarm.errors import InvalidArgument, UndecodableObject

if TYPE_CHECKING:
    from cattrs import Converter

T = TypeVar("T")

_dumps = json.JSONEncoder(sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode


class ObjectCodec(Generic[T]):
    """The conversions for one class."""

    def __init__(self, cls: type[T]) -> None:
        if not isinstance(cls, type) or not (attrs.has(cls) or dataclasses.is_dataclass(cls)):
            raise InvalidArgument(
                f"the kind of an object must be an attrs class or a dataclass, not {cls!r}",
                hint="decorate the class with @attrs.frozen or @dataclass",
            )
        self.cls: type[T] = cast("type[T]", cls)

    def encode(self, spec: T, stored: bytes = b"") -> bytes:
        """Return the JSON of ``spec``, with the fields of ``stored`` that this class lacks.

        Raises ``InvalidArgument`` for a spec that could not be read back.
        """
        name = self.cls.__name__
        if type(spec) is not self.cls:
            raise InvalidArgument(f"the spec must be a {name}, not a {type(spec).__name__}")
        try:
            data = _plain(spec)
            _converter().structure(data, self.cls)
            if stored:
                before = json.loads(stored)
                data = _with_unknown(data, before, self._known(before, data))
            return _dumps(data).encode()
        except Exception as problem:  # also from the class's own validators and converters
            raise InvalidArgument(
                f"this {name} cannot be stored: {_describe(problem)}",
                hint="give each field a value of its declared type, which cattrs can convert",
            ) from problem

    def decode(self, payload: bytes, name: str) -> T:
        """Return the spec of the object called ``name``. Raises ``UndecodableObject``."""
        try:
            return _converter().structure(json.loads(payload), self.cls)
        except Exception as problem:
            raise UndecodableObject(
                f"the object {name} is not a valid {self.cls.__name__}: {_describe(problem)}",
                hint="give new fields a default, or replace the object's spec",
            ) from problem

    def _known(self, stored: Any, new: Any) -> Any:
        """Return the part of ``stored`` that this class represents."""
        try:
            return _plain(_converter().structure(stored, self.cls))
        except Exception:  # the update repairs an undecodable object, and replaces whole fields
            return {key: stored[key] for key in new if key in stored}


def encode_status(status: object) -> bytes:
    """Return the JSON of a mapping, attrs object or dataclass. Raises ``InvalidArgument``."""
    try:
        data = _plain(dict(status) if isinstance(status, Mapping) else status)
        if isinstance(data, dict):
            return _dumps(data).encode()
        reason = f"it is a {type(status).__name__}"
    except (TypeError, ValueError) as problem:
        reason = str(problem)
    raise InvalidArgument(f"a status must be a dict of JSON data: {reason}")


def _plain(value: object) -> Any:
    return json.loads(json.dumps(_converter().unstructure(value)))


def _with_unknown(new: Any, stored: Any, known: Any) -> Any:
    """Return ``new`` with everything that ``stored`` has and ``known`` lacks."""
    if stored == known or not type(new) is type(stored) is type(known):
        return new
    if isinstance(new, dict):
        unknown = {key: content for key, content in stored.items() if key not in known}
        return unknown | {
            key: _with_unknown(content, stored.get(key), known.get(key))
            for key, content in new.items()
        }
    if isinstance(new, list) and len(stored) == len(known):
        return _items_with_unknown(new, stored, known)
    return new


def _items_with_unknown(new: list[Any], stored: list[Any], known: list[Any]) -> list[Any]:
    """Pair each new item with an equal old one, or else with the unpaired one at its position."""
    places: dict[str, list[int]] = {}
    for place in reversed(range(len(known))):
        places.setdefault(_dumps(known[place]), []).append(place)
    origins = [equal.pop() if (equal := places.get(_dumps(item))) else None for item in new]
    unpaired = {place for rest in places.values() for place in rest}
    merged = []
    for place, (item, origin) in enumerate(zip(new, origins, strict=True)):
        old = place if origin is None and place in unpaired else origin
        merged.append(item if old is None else _with_unknown(item, stored[old], known[old]))
    return merged


def _describe(problem: Exception) -> str:
    from cattrs import BaseValidationError, transform_error
    from cattrs.v import format_exception

    def explain(error: BaseException, hint: Any) -> str:
        is_specific = isinstance(error, (TypeError, ValueError))
        return str(error) if is_specific else format_exception(error, hint)

    if isinstance(problem, BaseValidationError):
        return "; ".join(transform_error(problem, format_exception=explain))
    return str(problem)


_ACCEPTED: dict[type, tuple[type, ...]] = {
    str: (str,),
    bool: (bool,),
    int: (int, str),  # the keys of a dict are strings in JSON
    float: (float, int, str),
}


def _checked(content: Any, hint: Any) -> Any:
    """Read a plain value. cattrs alone would turn None into "None", and 1.5 into 1."""
    if hint in _ACCEPTED and type(content) not in _ACCEPTED[hint]:
        raise TypeError(f"expected {hint.__name__}, not {type(content).__name__}")
    return hint(content)


@cache
def _converter() -> Converter:
    from decimal import Decimal

    from cattrs.preconf.json import make_converter

    # Sets are sorted so that equal specs have equal JSON in every process.
    converter = make_converter(unstruct_collection_overrides={Set: partial(sorted, key=_dumps)})
    for plain in _ACCEPTED:
        converter.register_structure_hook(plain, _checked)
    converter.register_unstructure_hook(Decimal, str)
    converter.register_structure_hook(Decimal, lambda content, _: Decimal(content))
    return converter

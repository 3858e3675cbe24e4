"""Preserves stored fields that the application's class does not know when it updates an object.

An update has three forms of the data: the *stored* data, the *known* data, which is what remains
after the class has read and written the stored data, and the *new* data. What is stored but not
known belongs to another version of the class, and is added to the new data.

An unknown field must stay in the nested object to which it belongs. If it is unclear which part of
the new data corresponds to that object, the update is refused.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from pyswarm.model.custom_objects.aliases import model_keys
from pyswarm.model.custom_objects.converters import dumps
from pyswarm.model.custom_objects.round_trip import is_model, is_record
from pyswarm.model.custom_objects.type_tags import Tagged, split_tags, untag

IDENTITY_FIELDS = ("id", "name", "key")
"""The fields that identify a nested object across a change. The first that fits is used."""

_SCALARS = frozenset((str, int, float, bool, type(None)))


class AmbiguousField(Exception):
    """It is not clear where the unknown field at ``path`` belongs in the new data."""

    def __init__(self, path: str) -> None:
        super().__init__(path)
        self.path = path


class Part(NamedTuple):
    """Tagged data, and the value that it stands for. The value is None where it is not known."""

    data: Any
    value: Any = None
    is_edited: bool = False
    """Whether this is new data that was made by editing the known data, as an admission function
    does. A changed object is then the same object, and not a replacement."""

    @property
    def content(self) -> Any:
        """The data without its outermost tag."""
        return untag(self.data)[1]

    def fields(self) -> dict[Any, Part]:
        """Return the parts of a dict."""
        data, value = self.content, self._root()
        if isinstance(value, Mapping) and len(value) == len(data):
            is_by_key = all(key in value for key in data)
            values = [value[key] for key in data] if is_by_key else list(value.values())
        else:
            has_fields = is_record(type(value))
            values = [getattr(value, str(key), None) if has_fields else None for key in data]
        pairs = zip(data, values, strict=True)
        return {key: Part(data[key], item, self.is_edited) for key, item in pairs}

    def items(self) -> list[Part]:
        """Return the parts of a list."""
        data, value = self.content, self._root()
        is_aligned = isinstance(value, list | tuple | deque) and len(value) == len(data)
        values = value if is_aligned else [None] * len(data)
        return [Part(one, item, self.is_edited) for one, item in zip(data, values, strict=True)]

    def keys_of(self, field: Any) -> tuple[Any, ...]:
        """Return the keys under which a field may be stored, with the preferred key first."""
        cls: Any = type(self.value)
        return model_keys(cls).get(field, (field,)) if is_model(cls) else (field,)

    def _root(self) -> Any:
        is_root_model = getattr(self.value, "__pydantic_root_model__", False)
        return self.value.root if is_root_model else self.value

    def tagged(self, content: Any) -> Any:
        """Return ``content`` with this part's tag."""
        return Tagged(self.data.tag, content) if type(self.data) is Tagged else content


class _Record(NamedTuple):
    """One object in the data, with the path of an unknown field if it has one."""

    likeness: object
    """Its class and its identity, as far as they are known."""
    unknown: str


def with_preferred_keys(new: Part) -> Any:
    """Return the data of ``new`` with each field under its preferred key. This is used when there
    is no stored data to merge with."""
    if (
        type(new.data) is dict
        and _SCALARS.issuperset(map(type, new.data.values()))
        and not is_model(type(new.value))
    ):
        return new.data  # only the fields of a model have other keys
    if type(new.content) is dict:
        fields = new.fields().items()
        return new.tagged({new.keys_of(key)[0]: with_preferred_keys(part) for key, part in fields})
    if type(new.content) is list:
        return new.tagged([with_preferred_keys(part) for part in new.items()])
    return new.data


def with_unknown(new: Part, stored: Any, known: Part) -> Any:
    """Return the data of ``new``, with everything that ``stored`` has and ``known`` lacks. Raises
    :class:`AmbiguousField`."""
    merged = _merged(new, stored, known, "")
    if any(unknown_paths(stored, known)):
        _check_none_relocated([*_records(stored, known, "")], [*_records(merged, new, "")])
    return merged


def _check_none_relocated(before: list[_Record], after: list[_Record]) -> None:
    """Refuse an update that seems to move an object with unknown fields to another place in the
    data."""
    change = Counter((record.likeness, bool(record.unknown)) for record in after)
    change.subtract((record.likeness, bool(record.unknown)) for record in before)
    for likeness, unknown in before:
        if unknown and change[likeness, True] < 0 < change[likeness, False]:
            raise AmbiguousField(unknown)


def _records(stored: Any, known: Part, path: str) -> Iterator[_Record]:
    """Yield the objects in ``stored``, at every depth."""
    stored, content = untag(stored)[1], known.content
    if type(stored) is type(content) is dict:
        parts = _parts_by_key(known)
        steps = {key: f"{path}.{untag(key)[1]}" for key in stored}
        shape = type(known.value) if is_record(type(known.value)) else frozenset(content)
        identity = next((_text(content[key]) for key in IDENTITY_FIELDS if key in content), "")
        yield _Record(
            (shape, identity), next((steps[key] for key in stored if key not in parts), "")
        )
        for key in filter(parts.__contains__, stored):
            yield from _records(stored[key], parts[key], steps[key])
    elif type(stored) is type(content) is list and len(stored) == len(content):
        items = known.items()
        for item, source in zip(items, _stored_positions(stored, items), strict=True):
            yield from _records(stored[source], item, f"{path}[{source}]")


def _parts_by_key(known: Part) -> dict[Any, Part]:
    return {key: part for name, part in known.fields().items() for key in known.keys_of(name)}


def _merged(new: Part, stored: Any, known: Part, path: str) -> Any:
    content = untag(stored)[1]
    if type(new.content) not in (dict, list):
        is_unchanged = new.data == known.data and type(new.content) is type(known.content)
        return stored if is_unchanged else new.data  # the stored form may be more precise
    is_comparable = type(new.content) is type(content) is type(known.content)
    if not is_comparable or _is_other_class(new, known):
        return with_preferred_keys(new)
    if type(content) is list:
        return new.tagged(_merged_items(new, content, known, path))
    merged = _merged_fields(new, content, known, path)
    # Another version of the class may have a union here, so its tag must be kept.
    keeps_tag = type(new.data) is not Tagged and is_record(type(new.value))
    return Part(stored).tagged(merged) if keeps_tag else new.tagged(merged)


def _is_other_class(new: Part, known: Part) -> bool:
    """Return whether one member of a union has replaced another."""
    if not (is_record(type(new.value)) or is_record(type(known.value))):
        tags = [untag(part.data)[0] for part in (new, known)]
        return new.value is None and tags[0].partition(" ")[0] != tags[1].partition(" ")[0]
    return type(new.value) is not type(known.value)


def _merged_fields(new: Part, stored: dict[Any, Any], known: Part, path: str) -> dict[Any, Any]:
    new_fields, known_fields = new.fields(), known.fields()
    if path and not new.is_edited and not isinstance(new.value, Mapping):
        identity = next((key for key in IDENTITY_FIELDS if key in known_fields), None)
        if identity and new.content.get(identity) != known.content[identity]:
            _check_nothing_unknown(stored, known, path)  # it was either renamed or replaced
    known_keys = {key for field in known_fields for key in known.keys_of(field)}
    merged = {key: content for key, content in stored.items() if key not in known_keys}
    for field in _moved_fields(new_fields, known_fields):
        for key in filter(stored.__contains__, known.keys_of(field)):
            _check_nothing_unknown(stored[key], known_fields[field], f"{path}.{untag(key)[1]}")
    for field, part in new_fields.items():
        keys = new.keys_of(field)
        present = [key for key in keys if key in stored]
        if present and field in known_fields:
            old = known_fields[field]
            # A field may be stored under several aliases with different values. Use the key whose
            # value the class has read.
            source = max(
                present, key=lambda key: len(present) == 1 or _covers(stored[key], old.data)
            )
            content = _merged(part, stored[source], old, f"{path}.{untag(source)[1]}")
        else:
            content = with_preferred_keys(part)
        merged |= dict.fromkeys(present or keys[:1], content)
    return merged


def _moved_fields(new: dict[Any, Part], known: dict[Any, Part]) -> Iterator[Any]:
    """Yield the known fields between which content seems to have moved, as in a swap."""
    vacated = {
        _text(part.data): field
        for field, part in known.items()
        if type(part.content) is dict and (field not in new or new[field].data != part.data)
    }
    for field, part in new.items() if vacated else ():
        is_changed = field not in known or known[field].data != part.data
        if is_changed and (origin := vacated.get(_text(part.data), field)) != field:
            yield from (origin, field) if field in known else (origin,)


def _merged_items(new: Part, stored: list[Any], known: Part, path: str) -> list[Any]:
    new_items, known_items = new.items(), known.items()
    if len(stored) != len(known_items):  # the class drops items, as a set drops equal ones
        if new.data == known.data:
            return stored
        if known_items:
            for position, item in enumerate(stored):
                like = next((one for one in known_items if _covers(item, one.data)), known_items[0])
                _check_nothing_unknown(item, like, f"{path}[{position}]")
        return [with_preferred_keys(item) for item in new_items]
    sources = _stored_positions(stored, known_items)
    unknown = {}
    for position, source in enumerate(sources):
        paths = unknown_paths(stored[source], known_items[position], f"{path}[{source}]")
        if field := next(paths, None):
            unknown[position] = field
    if hasattr(new.value, "_fields") and len(new_items) == len(known_items):  # a named tuple
        origins: list[int | None] = list(range(len(new_items)))
    else:
        origins = _origins(new_items, known_items, [stored[at] for at in sources], unknown)
    return [
        with_preferred_keys(item)
        if origin is None
        else _merged(
            item, stored[sources[origin]], known_items[origin], f"{path}[{sources[origin]}]"
        )
        for item, origin in zip(new_items, origins, strict=True)
    ]


def _stored_positions(stored: list[Any], known: list[Part]) -> list[int]:
    """Return the stored position of each known item. They differ if the class sorts its items."""
    positions = list(range(len(stored)))
    misplaced = [at for at in positions if not _covers(stored[at], known[at].data)]
    free, unmatched = [*misplaced], []
    for at in misplaced:
        source = next((other for other in free if _covers(stored[other], known[at].data)), None)
        if source is None:
            unmatched.append(at)
        else:
            positions[at] = source
            free.remove(source)
    for at, source in zip(unmatched, free, strict=True):  # the class has converted their values
        positions[at] = source
    return positions


def _covers(stored: Any, known: Any) -> bool:
    """Return whether the two agree in the fields that both have."""
    stored, known = untag(stored)[1], untag(known)[1]
    if type(stored) is type(known) is dict:
        return all(_covers(stored[key], known[key]) for key in known if key in stored)
    if type(stored) is type(known) is list:
        return len(stored) == len(known) and all(map(_covers, stored, known))
    return bool(stored == known)


def _origins(
    new: list[Part], known: list[Part], stored: list[Any], unknown: dict[int, str]
) -> list[int | None]:
    """For each new item, return the position of the corresponding known item.

    That is an equal item, or else the item with the same identity. ``unknown`` has the path of one
    unknown field for each item that has any.
    """
    equal: dict[str, deque[int]] = {}
    for position, item in enumerate(known):
        equal.setdefault(_item_text(item), deque()).append(position)
    twins = {text: [*group] for text, group in equal.items()}
    origins = [group.popleft() if (group := equal.get(_item_text(item))) else None for item in new]
    left = {position: None for group in equal.values() for position in group}
    for text, positions in twins.items():  # it is unclear which of several equal items was removed
        is_partly_kept = 0 < len(equal[text]) < len(positions)
        if is_partly_kept and any(stored[twin] != stored[positions[0]] for twin in positions):
            for twin in filter(unknown.__contains__, positions):
                raise AmbiguousField(unknown[twin])
    for field in IDENTITY_FIELDS:
        before, after = _by_identity(known, field), _by_identity(new, field)
        if before and after:
            for identity, position in after.items():
                if origins[position] is None and (origin := before.get(identity, -1)) in left:
                    origins[position] = origin
                    del left[origin]
            break
    for position, item in enumerate(new):
        if item.is_edited and origins[position] is None and any(at in unknown for at in left):
            in_place = position if len(new) == len(known) else None
            if (similar := _most_similar(item, known, [*left], in_place)) is not None:
                origins[position] = similar
                del left[similar]
    # An item that has gone may have been removed, or changed into one of the new items.
    added = [item for item, origin in zip(new, origins, strict=True) if origin is None]
    for position in filter(unknown.__contains__, left):
        old = known[position]
        alike = (item for item in added if type(item.content) is type(old.content))
        if not all(_is_other_class(item, old) for item in alike):
            raise AmbiguousField(unknown[position])
    return origins


def _most_similar(
    item: Part, known: list[Part], candidates: list[int], in_place: int | None
) -> int | None:
    """Return the candidate that has the most fields in common with ``item``. A tie goes to the one
    at the position ``in_place``, or to none."""

    def likeness(position: int) -> int:
        old = known[position].content
        if not type(old) is type(item.content) is dict:
            return 0
        return sum(key in old and old[key] == content for key, content in item.content.items())

    highest = max(map(likeness, candidates))
    best = [position for position in candidates if likeness(position) == highest]
    return in_place if in_place in best else best[0] if highest and len(best) == 1 else None


def _by_identity(items: list[Part], field: str) -> dict[str, int]:
    """Map each item's value of this field to its position. The result is empty unless the values
    are unique."""
    positions = [
        (_text(item.content[field]), position)
        for position, item in enumerate(items)
        if type(item.content) is dict and field in item.content
    ]
    return dict(positions) if len(dict(positions)) == len(positions) else {}


def _check_nothing_unknown(stored: Any, known: Part, path: str) -> None:
    for field in unknown_paths(stored, known, path):
        raise AmbiguousField(field)


def unknown_paths(stored: Any, known: Part, path: str = "") -> Iterator[str]:
    """Yield the paths of the fields that ``stored`` has and ``known`` lacks."""
    stored = untag(stored)[1]
    if type(stored) is type(known.content) is dict:
        parts = _parts_by_key(known)
        for key, content in stored.items():
            step = f"{path}.{untag(key)[1]}"
            yield from unknown_paths(content, parts[key], step) if key in parts else [step]
    elif type(stored) is type(known.content) is list:
        for position, (content, part) in enumerate(zip(stored, known.items(), strict=False)):
            yield from unknown_paths(content, part, f"{path}[{position}]")


def _item_text(item: Part) -> str:
    """Return text that is the same for equal items of the same class."""
    return f"{type(item.value).__name__} {untag(item.data)[0]} {_text(item.data)}"


def _text(data: Any) -> str:
    return dumps(split_tags(data)[0])

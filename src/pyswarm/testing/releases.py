"""Checks that two releases of an application's class can share its objects."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, TypeVar

from pyswarm.errors import InvalidArgument, SwarmError, shown
from pyswarm.model.custom_objects.kinds import kind_of_class
from pyswarm.model.custom_objects.object_codec import ObjectCodec, StoredForm, parse_tagged

Old = TypeVar("Old")
New = TypeVar("New")


def check_releases(
    old: type[Old],
    new: type[New],
    examples: Iterable[Old | New | tuple[Old, New]],
    *,
    rollback: bool = True,
) -> None:
    """Check that the classes ``old`` and ``new`` can share objects, without starting a swarm.

    Each example is stored by its own class. The other class must be able to read it, and to write
    it back without losing anything. An example can also be a pair of an old and a new spec that
    mean the same: each must then be read as the other, which finds a field that was renamed.
    If one field goes and another comes, such a pair or a renaming upgrade is required.

    With ``rollback=False``, the old class need not read what the new one stores, as after a new
    version without a ``downgrade``. Raises ``AssertionError`` with the example and what went wrong.
    """
    old_codec, new_codec = ObjectCodec(old), ObjectCodec(new)
    cases: list[tuple[Any, Any]] = []  # a spec, and what the other class should read
    for example in examples:
        if type(example) is tuple and tuple(map(type, example)) == (old, new):
            cases += [example, (example[1], example[0])]
        elif type(example) in (old, new):
            cases.append((example, None))
        else:
            raise InvalidArgument(
                f"an example must be a spec of either class or a pair of both, not {shown(example)}"
            )
    if not cases:
        raise InvalidArgument("check_releases needs at least one example")
    before, after = map(kind_of_class, (old, new))
    if before.name != after.name:
        raise AssertionError(
            f"the classes are stored as different kinds, {before.name} and {after.name}, so the "
            "new one finds no object; if only this test renames a class, give it its @kind"
        )
    is_converted = before.version != after.version or before.downgrade or after.downgrade
    for spec, expected in cases:
        if type(spec) is old:
            _check_example(spec, expected, old_codec, new_codec, "new", reads_back=rollback)
        elif rollback:
            _check_example(spec, expected, new_codec, old_codec, "old", reads_back=True)
            if not is_converted:  # the old class also stores objects that lack the new fields
                earlier = _read(old_codec, new_codec.write(spec, None))
                _check_example(earlier, None, old_codec, new_codec, "new", reads_back=True)
        else:
            _check_example(spec, spec, new_codec, new_codec, "new", reads_back=True)
    if all(expected is None for _, expected in cases):
        for spec, _ in cases:
            if type(spec) is old:
                _check_no_rename(spec, old_codec, new_codec)
            elif rollback and not is_converted:
                _check_no_rename(spec, new_codec, old_codec)


def _check_no_rename(spec: object, own: ObjectCodec[Any], other: ObjectCodec[Any]) -> None:
    """Compare the data that ``other`` is given, after any upgrade, with the data that it uses."""
    stored = own.write(spec, None)
    seen, given = other._read(parse_tagged(stored.payload), stored.version)
    for names in _replaced_fields(given, parse_tagged(other._payload(seen))):
        raise AssertionError(
            f"one class has the field {names[0]} and the other has {names[1]}; a rename needs an "
            "upgrade function, and otherwise pass a pair of an old and a new spec as an example"
        )


def _replaced_fields(one: object, other: object) -> Iterator[tuple[str, str]]:
    """Yield a field of each value that the other lacks, wherever both have one."""
    if isinstance(one, dict) and isinstance(other, dict):
        gone, added = sorted(one.keys() - other.keys()), sorted(other.keys() - one.keys())
        yield from zip(gone, added, strict=False)
        for key in sorted(one.keys() & other.keys()):
            yield from _replaced_fields(one[key], other[key])
    elif isinstance(one, list) and isinstance(other, list):
        for items in zip(one, other, strict=False):
            yield from _replaced_fields(*items)


def _check_example(
    spec: object,
    expected: object,
    own: ObjectCodec[Any],
    other: ObjectCodec[Any],
    other_name: str,
    *,
    reads_back: bool,
) -> None:
    step = f"{spec!r} cannot be stored"
    try:
        stored = own.write(spec, None)
        step = f"the {other_name} class cannot read {spec!r}"
        seen = _read(other, stored)
        if seen != _read(other, stored) and spec == _read(own, stored):
            raise AssertionError(
                f"the {other_name} class reads {spec!r} differently each time; give its new fields "
                "fixed defaults"
            )
        if expected is not None and seen != expected:
            raise AssertionError(
                f"the {other_name} class reads {spec!r} as {seen!r}, not as {expected!r}"
            )
        step = f"the {other_name} class cannot write {spec!r} back"
        stored = other.write(seen, stored, "example")
        step = f"{spec!r} is lost when the {other_name} class writes it back"
        if reads_back and (back := _read(own, stored)) != spec:
            raise AssertionError(f"{step}: it becomes {back!r}")
    except SwarmError as error:
        raise AssertionError(f"{step}: {error}") from error


def _read(codec: ObjectCodec[Any], stored: StoredForm) -> object:
    return codec.decode(stored.payload, "example", stored.version)

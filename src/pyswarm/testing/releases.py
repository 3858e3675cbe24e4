"""Checks that two releases of an application's class can share its objects."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, TypeVar

from pyswarm.errors import InvalidArgument, SwarmError, shown
from pyswarm.model.custom_objects.kinds import kind_of_class
from pyswarm.model.custom_objects.object_codec import ObjectCodec, StoredForm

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
    names = [kind_of_class(cls).name for cls in (old, new)]
    # Without `kind`, a test may have had to give one of the two classes another name.
    if names[0] != names[1] and names[0] != old.__name__ and names[1] != new.__name__:
        raise AssertionError(f"the classes are stored as different kinds: {' and '.join(names)}")
    for spec, expected in cases:
        if type(spec) is old:
            _check_example(spec, expected, old_codec, new_codec, "new", reads_back=rollback)
        elif rollback:
            _check_example(spec, expected, new_codec, old_codec, "old", reads_back=True)
        else:
            _check_example(spec, spec, new_codec, new_codec, "new", reads_back=True)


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

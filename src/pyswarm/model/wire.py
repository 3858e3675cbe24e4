"""The encoding of values as plain data for msgpack: numbered fields, without defaults.

For each class, an encoder, a decoder and a comparer are generated on first use, without loops. A
value becomes a dict from the position of a field in its class to its content. Enums become their
values, and tuples become lists. Labels and nested values become dicts, and a value of a union type
becomes ``[class name, dict]``. So new fields can be added at the end of a class, and old data
remains readable. If a field was removed, the field after it declares its number
(:func:`~pyswarm.model.value.numbered`). Unknown fields and classes are refused by name.

There are two decoders. The *checked* decoder runs the constructor; it is for data from other nodes.
The *trusted* decoder fills the class's mutable twin (see :mod:`~pyswarm.model.codegen`); it is for
our own log and snapshots, which are sealed and were checked when they were written. Both raise
:class:`~pyswarm.errors.InvalidArgument` on malformed data.

Fields listed in ``apart`` are left to the caller: encoders omit them, and decoders take their
content unchanged. The store uses this for the fields that tasks share with their service.
"""

from __future__ import annotations

import typing
from collections.abc import Callable, Iterator, Mapping
from enum import Enum
from functools import partial
from operator import index
from sys import intern
from typing import Any, TypeVar

import attrs
import msgpack

from pyswarm.errors import InvalidArgument
from pyswarm.model.codegen import cached, compile_function, copier_of, set_class, twin_of
from pyswarm.model.labels import FrozenDict, no_labels
from pyswarm.model.value import union_members

T = TypeVar("T")
Function = Callable[..., Any]
Names = tuple[str, ...]


def encode(value: Any) -> dict[int, Any]:
    """Encode a value, without the fields that have their defaults."""
    data: dict[int, Any] = encoder_of(value.__class__)(value)
    return data


def decode(cls: type[T], data: Any) -> T:
    """Decode a value from another node, and check it by its constructor."""
    return _guarded(cls, decoder_of(cls, trusted=False), data)


def decode_trusted(cls: type[T], data: Any) -> T:
    """Decode a value from our own log or snapshot, unchecked."""
    return _guarded(cls, decoder_of(cls, trusted=True), data)


def packed(value: Any) -> bytes:
    """Encode a value as bytes, for a field that cannot hold values."""
    return pack(encoder_of(value.__class__)(value))


_stand_ins: dict[type, Any] = {}
_names: dict[type, str] = {}


def encodes(union: Any, *, name: str) -> Callable[[type[T]], type[T]]:
    """Declare a class that stands in for the classes of ``union`` in encoded data, under ``name``.
    Its class method ``wrap`` converts their values, and its method ``unwrap`` restores them."""

    def register(stand_in: type[T]) -> type[T]:
        _stand_ins.update(dict.fromkeys(typing.get_args(union), stand_in))
        _names[stand_in] = name
        return stand_in

    return register


def encoded_name(cls: type) -> str:
    """Return the name of a class in encoded data, on which all releases agree."""
    return _names.get(_stand_ins.get(cls, cls)) or cls.__name__


PACKER_BYTES_MAX = 256 * 1024
"""A packer is not reused after a larger output, because it would keep its enlarged buffer."""

_idle_packers: list[Any] = []  # a thread takes one out while it uses it


def pack(data: object) -> bytes:
    """Return ``msgpack.packb(data)``. For small data, reusing a packer is four times as fast."""
    try:
        packer = _idle_packers.pop()
    except IndexError:
        packer = msgpack.Packer()
    result: bytes = packer.pack(data)
    if len(result) <= PACKER_BYTES_MAX:
        _idle_packers.append(packer)
    return result


def unpacked(cls: type[T], data: bytes) -> T:
    """Decode the bytes of :func:`packed`."""
    return decode_trusted(cls, msgpack.unpackb(data, strict_map_key=False, use_list=False))


def _guarded(cls: type[T], decoder: Function, data: Any) -> T:
    try:
        return decoder(data)  # type: ignore[no-any-return]
    except MALFORMED as error:
        raise InvalidArgument(f"malformed {cls.__name__}: {error!r}") from error


MALFORMED = (TypeError, ValueError, KeyError, IndexError, AttributeError)
"""The exceptions of decoders on malformed data; callers convert them to ``InvalidArgument``."""


def patch(old: T, data: Mapping[int, Any], apart: Names = ()) -> Any:
    """Return a copy of ``old``, still mutable, with the encoded fields of ``data`` applied."""
    cls = old.__class__
    setters = _setters_of(cls, apart)
    new = copier_of(cls)(old)
    for number, content in data.items():
        name, decoder = setters[number]
        setattr(new, name, content if decoder is None else decoder(content))
    return new


# -- for each class, generated on first use

_decoders: dict[tuple[type, bool, Names], Function] = {}  # nested decoders read it directly


def field_number(cls: type, name: str) -> int:
    """Return the number of a field in encoded data."""
    return {field.name: number for number, field in _counted(cls)}[name]


def encoder_of(cls: type, apart: Names = (), *, for_store: bool = False) -> Function:
    """Return the function ``encode(value) -> dict`` of a class. Only ``for_store`` does it include
    the fields that are :func:`~pyswarm.model.value.stored_only`."""
    return _encoder_of(cls, apart, for_store)


def differ_of(cls: type, apart: Names = ()) -> Function:
    """Return the function ``differ(old, new) -> dict``, which encodes the fields that changed."""
    return _differ_of(cls, apart)


def decoder_of(cls: type, *, trusted: bool, apart: Names = ()) -> Function:
    """Return the function ``decode(dict) -> value`` of a class."""
    return _decoders.get((cls, trusted, apart)) or _make_decoder(cls, trusted, apart)


@cached
def _encoder_of(cls: type, apart: Names, for_store: bool) -> Function:
    scope: dict[str, Any] = {}
    lines = ["out = {}"]
    for number, field, hint in _numbered(cls):
        if field.name in apart or ("stored_only" in field.metadata and not for_store):
            continue
        put = f"out[{number}] = {_encoded(scope, f'e{number}', hint)}"
        read, default = f"o.{field.name}", field.default
        if default is attrs.NOTHING:
            lines.append(f"v = {read}; {put}")
        elif default is None:
            lines.append(f"if {read} is not None: v = {read}; {put}")
        elif _has_one_empty_value(hint) and not default:
            lines.append(f"if {read}: v = {read}; {put}")
        else:
            scope[f"d{number}"] = default
            lines.append(f"if not ({read} is d{number} or (v := {read}) == d{number}): {put}")
    lines.append("return out")
    return compile_function(cls, "encode", ["o"], lines, scope)


def _has_one_empty_value(hint: Any) -> bool:
    """Return whether all falsy values of type ``hint`` are equal."""
    return hint in (str, int, float, bool, bytes) or typing.get_origin(hint) in (tuple, Mapping)


@cached
def _differ_of(cls: type, apart: Names) -> Function:
    scope: dict[str, Any] = {}
    lines = ["out = {}"]
    for number, field, hint in _numbered(cls):
        name = field.name
        if name in apart:
            continue
        put = f"out[{number}] = {_encoded(scope, f'e{number}', hint)}"
        is_same = f"new.{name} is old.{name} or (v := new.{name}) == old.{name}"
        lines.append(f"if not ({is_same}): {put}")
    lines.append("return out")
    return compile_function(cls, "differ", ["old", "new"], lines, scope)


def _make_decoder(cls: Any, trusted: bool, apart: Names) -> Function:
    numbered = _numbered(cls)
    by_twin = trusted and "__weakref__" not in cls.__slots__
    scope: dict[str, Any] = {"Class": cls, "known": frozenset(n for n, _, _ in numbered)}
    scope |= {"Twin": twin_of(cls) if by_twin else None, "set_class": set_class}
    scope |= {"refuse": _refuse_field}
    lines = ["if not d.keys() <= known: refuse(Class, d)"]
    lines += ["o = Twin()"] if by_twin else []
    for number, field, hint in numbered:
        name = field.name
        decoder = None if name in apart else _decode_content(hint, name, trusted)
        content = _call(scope, f"e{number}", decoder, f"d[{number}]")
        target = f"o.{name}" if by_twin else f"v{number}"
        if field.default is attrs.NOTHING:
            lines.append(f"{target} = {content}")
        else:
            scope[f"d{number}"] = field.default
            lines.append(f"{target} = {content} if {number} in d else d{number}")
    if by_twin:
        lines += ["set_class(o, Class)", "return o"]
    else:
        lines.append(f"return Class({', '.join(f'v{n}' for n, _, _ in numbered)})")
    function = _decoders[cls, trusted, apart] = compile_function(cls, "decode", ["d"], lines, scope)
    return function


@cached
def _setters_of(cls: Any, apart: Names) -> dict[int, tuple[str, Function | None]]:
    return {
        number: (
            field.name,
            None if field.name in apart else _decode_content(hint, field.name, trusted=True),
        )
        for number, field, hint in _numbered(cls)
    }


def _numbered(cls: Any) -> list[tuple[int, Any, Any]]:
    """Return the number, attribute and annotation of each field."""
    hints = typing.get_type_hints(cls)
    return [(number, field, hints[field.name]) for number, field in _counted(cls)]


def _counted(cls: type) -> Iterator[tuple[int, Any]]:
    number = -1
    for field in attrs.fields(cls):
        number = field.metadata.get("number", number + 1)
        yield number, field


def _call(scope: dict[str, Any], name: str, function: Function | None, content: str = "v") -> str:
    """Return the source text for ``content``, wrapped in a call of ``function`` if there is one."""
    if function is None:
        return content
    scope[name] = function
    return f"{name}({content})"


def _refuse_field(cls: type, data: Mapping[Any, Any]) -> None:
    known = [number for number, _ in _counted(cls)]
    unknown = [number for number in data if number not in known]
    raise InvalidArgument(
        f"{cls.__name__}: unknown field {unknown[0]!r}",
        hint="this was written by a newer version of pyswarm",
    )


# -- encoding and decoding by annotation

_PLAIN_TYPES: tuple[Any, ...] = (str, int, float, bool, bytes, Any)

_KEYS: dict[tuple[str, Any], Function] = {
    ("id", str): str.__str__,
    ("name", str): str.__str__,
    ("slot", int): index,
}
"""The fields by which a store indexes objects, with functions that refuse other types. Even trusted
decoders check these: a wrong type would otherwise fail only when an entry is already half
applied."""


def _encoded(scope: dict[str, Any], name: str, hint: Any, content: str = "v") -> str:
    """Return the source text that encodes the variable ``content``. Functions that it calls are
    added to ``scope``, with names that begin with ``name``."""
    is_optional, options = union_members(hint)
    if len(options) > 1:
        scope[name] = _encode_one_of
        plain = f"{name}({content})"
    else:
        plain = _encoded_plain(scope, name, options[0], content)
    if plain == content or not is_optional:
        return plain
    return f"(None if {content} is None else {plain})"


def _encode_one_of(content: Any) -> list[Any]:
    cls = content.__class__
    if (stand_in := _stand_ins.get(cls)) is not None:
        return [_names[stand_in], encode(stand_in.wrap(content))]
    return [cls.__name__, encoder_of(cls)(content)]


def _encoded_plain(scope: dict[str, Any], name: str, hint: Any, content: str) -> str:
    origin = typing.get_origin(hint)
    if hint is float:
        return f"float({content})"  # so that 5 and 5.0, which are equal, have the same encoding
    if hint in _PLAIN_TYPES or (origin is not None and issubclass(origin, Mapping)):
        return content
    if origin is tuple:
        return _encoded_tuple(scope, name, typing.get_args(hint), content)
    if issubclass(hint, Enum):
        return f"{content}._value_"  # like `value`, without the cost of a descriptor

    def first(value: Any) -> Any:
        """Generate the nested encoder on the first call, and replace this function by it."""
        encoder = scope[name] = encoder_of(hint)
        return encoder(value)

    scope[name] = first
    return f"{name}({content})"


def _encoded_tuple(
    scope: dict[str, Any], name: str, arguments: tuple[Any, ...], content: str
) -> str:
    parts = [part for part in arguments if part is not Ellipsis]
    items = [f"{name}_{position}" for position in range(len(parts))]
    encoded = [
        _encoded(scope, f"{item}e", part, item) for item, part in zip(items, parts, strict=True)
    ]
    if encoded == items:
        return content
    if arguments[-1] is Ellipsis:
        return f"[{encoded[0]} for {items[0]} in {content}]"
    return f"[[{', '.join(encoded)}] for {', '.join(items)} in ({content},)][0]"


def _decode_content(hint: Any, name: str, trusted: bool) -> Function | None:
    is_optional, options = union_members(hint)
    if len(options) > 1:
        function: Function | None = _decode_one_of(options, trusted)
    else:
        function = _decode_plain(options[0], name, trusted)
    if function is None or not is_optional:
        return function
    return lambda content: None if content is None else function(content)


def _decode_one_of(classes: tuple[type, ...], trusted: bool) -> Function:
    by_name = {encoded_name(cls): _stand_ins.get(cls, cls) for cls in classes}

    def decode_union(content: Any) -> Any:
        tag, data = content
        cls = by_name.get(tag)
        if cls is None:
            raise InvalidArgument(f"unknown class {tag!r}")
        decoded = decoder_of(cls, trusted=trusted)(data)
        return decoded.unwrap() if cls in _names else decoded

    return decode_union


def _decode_plain(hint: Any, name: str, trusted: bool) -> Function | None:
    if trusted and (name, hint) in _KEYS:
        return _KEYS[name, hint]
    if hint in _PLAIN_TYPES:
        # Ids and messages repeat in a hundred thousand tasks: let them share one string.
        return intern if hint is str and (name.endswith("_id") or name == "message") else None
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if origin is tuple:
        return _decode_tuple(arguments, trusted)
    if origin is not None:
        return _decode_labels if arguments == (str, str) else FrozenDict
    if issubclass(hint, Enum):
        return {member.value: member for member in hint}.__getitem__
    key = hint, trusted, ()  # the nested decoder is generated on first use
    return lambda content: (_decoders.get(key) or _make_decoder(*key))(content)


def _decode_tuple(arguments: tuple[Any, ...], trusted: bool) -> Function:
    parts = [_decode_content(part, "", trusted) for part in arguments if part is not Ellipsis]
    if arguments[-1] is Ellipsis:
        inner = parts[0]
        if inner is None:
            return tuple
        return lambda content: tuple([inner(part) for part in content])
    if not any(parts):
        return partial(_decode_plain_tuple, len(parts))
    return lambda content: tuple(
        part if function is None else function(part)
        for function, part in zip(parts, content, strict=True)
    )


def _decode_plain_tuple(length: int, content: Any) -> tuple[Any, ...]:
    if len(content) != length:
        raise ValueError(f"expected {length} elements, not {len(content)}")
    return tuple(content)


def _decode_labels(content: Any) -> Any:
    return FrozenDict(content) if content else no_labels

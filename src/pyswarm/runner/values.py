"""Converts the arguments and result of a call to MessagePack and back, by their type hints.

The data never names a class. Each side builds only the types that its own copy of the function
declares, so a worker cannot make a caller run code.
"""

from __future__ import annotations

import inspect
import typing
from collections.abc import Callable, Mapping, Sequence, Set
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cache, partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from uuid import UUID

import msgpack

if TYPE_CHECKING:
    from cattrs import Converter

Function = Callable[..., Any] | None
"""None stands for a function that is known only by name, and so has no hints."""

_BIG_INTEGER = 1  # the extension type of integers beyond 64 bits
_PLAIN: dict[object, tuple[type, ...]] = {
    str: (str,),
    bytes: (bytes, bytearray),
    bool: (bool,),
    int: (int,),
    float: (float, int),
}


def pack(data: object) -> bytes:
    """Encode plain data. Raises ``TypeError`` for anything else."""
    packed: bytes = msgpack.packb(data, default=_extension, unicode_errors="surrogatepass")
    return packed


def unpack(packed: bytes) -> Any:
    """Decode plain data."""
    return msgpack.unpackb(
        packed, ext_hook=_extended, strict_map_key=False, unicode_errors="surrogatepass"
    )


def _extension(value: object) -> object:
    if not isinstance(value, int):
        raise TypeError(f"a {type(value).__name__} is not plain data, and no type hint converts it")
    return msgpack.ExtType(_BIG_INTEGER, value.to_bytes(value.bit_length() // 8 + 1, signed=True))


def _extended(code: int, data: bytes) -> int:
    if code != _BIG_INTEGER:
        raise ValueError(f"unknown extension type {code}")
    return int.from_bytes(data, signed=True)


def to_data(value: object, hint: Any) -> object:
    """Convert a value of the type ``hint`` to plain data."""
    if hint is Any or hint in _PLAIN:
        return from_data(value, hint)
    return _converter().unstructure(value, hint)


def from_data(data: object, hint: Any) -> object:
    """Convert plain data to the type ``hint``."""
    if hint is Any:
        return data
    return _checked(data, hint) if hint in _PLAIN else _converter().structure(data, hint)


def convert_arguments(
    function: Function,
    args: Sequence[object],
    kwargs: Mapping[str, object],
    convert: Callable[[object, Any], object],
) -> tuple[Sequence[object], Mapping[str, object]]:
    """Convert each argument by its parameter's hint. Raises ``TypeError`` if they do not fit."""
    signature = _signature(function)
    if signature is None:
        return args, kwargs
    bound = signature.bind(*args, **kwargs)
    for name, given in bound.arguments.items():
        parameter = signature.parameters[name]
        hint = _resolved(function, parameter.annotation)
        try:
            if parameter.kind is parameter.VAR_POSITIONAL:
                bound.arguments[name] = [convert(one, hint) for one in given]
            elif parameter.kind is parameter.VAR_KEYWORD:
                bound.arguments[name] = {key: convert(one, hint) for key, one in given.items()}
            else:
                bound.arguments[name] = convert(given, hint)
        except Exception as error:
            raise TypeError(f"argument {name}: {describe(error)}") from None
    return bound.args, bound.kwargs


def result_hint(function: Function) -> Any:
    """Return the type of a function's result."""
    signature = _signature(function)
    return Any if signature is None else _resolved(function, signature.return_annotation)


def describe(error: BaseException) -> str:
    """Return the first cause of a failed conversion."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    if (hint := getattr(error, "type_", None)) is not None:  # cattrs would ask for a hook
        return f"{hint} cannot be converted; use data classes, collections and plain values"
    return f"{error} is missing" if isinstance(error, KeyError) else str(error)


def _signature(function: Function) -> inspect.Signature | None:
    with suppress(ValueError):  # some built-in functions have none
        return None if function is None else inspect.signature(function)
    return None


def _resolved(function: Any, annotation: object) -> Any:
    """Evaluate one annotation, so that another that only type checkers can read does no harm."""
    if annotation is inspect.Parameter.empty:
        return Any
    holder = SimpleNamespace(__annotations__={"hint": annotation})
    names = getattr(inspect.unwrap(function), "__globals__", {})
    try:
        hint = typing.get_type_hints(holder, names)["hint"]
    except NameError:
        return Any
    return Any if _is_open(hint) or hint is type(None) else hint


def _is_open(hint: object) -> bool:
    return hint is Any or hint is object or isinstance(hint, typing.TypeVar)


def _checked(data: object, hint: Any) -> object:
    """Check a plain value. cattrs alone would turn None into "None", and 1.5 into 1."""
    if not isinstance(data, _PLAIN[hint]):
        raise TypeError(f"expected {hint.__name__}, not {type(data).__name__}")
    return data if isinstance(data, hint) else hint(data)


@cache
def _converter() -> Converter:
    from cattrs import Converter
    from cattrs.strategies import configure_union_passthrough

    converter = Converter(unstruct_collection_overrides={Set: list})
    configure_union_passthrough(str | bytes | bool | int | float | None, converter)
    converter.register_unstructure_hook_func(_is_open, lambda value: value)
    converter.register_structure_hook_func(_is_open, lambda data, _: data)
    converter.register_structure_hook_func(lambda hint: hint in _PLAIN, _checked)
    texts: dict[type, Callable[[str], object]] = {Decimal: Decimal, UUID: UUID}
    texts |= {cls: cls.fromisoformat for cls in (date, datetime, time)}
    for cls, parse in texts.items():
        converter.register_unstructure_hook(cls, str)
        converter.register_structure_hook(cls, partial(lambda parse, data, _: parse(data), parse))
    converter.register_unstructure_hook(timedelta, timedelta.total_seconds)
    converter.register_structure_hook(timedelta, lambda data, _: timedelta(seconds=data))
    return converter

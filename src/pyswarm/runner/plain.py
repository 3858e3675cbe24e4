"""Recognizes the values of a call that need no conversion.

Importing the converters takes several times as long as starting Python. Most calls pass only
numbers, strings, bytes, lists and dicts, which the converters would return unchanged. The checks
here are conservative: whatever they do not recognize goes through :mod:`pyswarm.runner.values`.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from types import BuiltinFunctionType, FunctionType, GenericAlias, UnionType

TYPE_CHECKING = False  # importing ``typing`` would slow down every ``cluster.call``
if TYPE_CHECKING:
    from typing import Any

_SCALARS = (type(None), bool, int, float, str, bytes)


def are_plain_arguments(
    function: Callable[..., Any], args: Sequence[object], kwargs: Mapping[str, object]
) -> bool:
    """Return whether these arguments already have the types that ``function`` declares."""
    names: tuple[str, ...] = ()
    if isinstance(function, FunctionType):
        code = function.__code__
        names = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
        by_keyword = names[code.co_posonlyargcount :]
        if len(args) > code.co_argcount or any(name not in by_keyword for name in kwargs):
            return False
    positional = zip(names or [""] * len(args), args, strict=False)
    return all(_is_plain(function, name, value) for name, value in (*positional, *kwargs.items()))


def is_plain_result(function: Callable[..., Any], result: object) -> bool:
    """Return whether a result of ``function`` is plain data of the declared type."""
    return _is_plain(function, "return", result)


def _is_plain(function: Callable[..., Any], name: str, value: object) -> bool:
    try:
        if isinstance(function, BuiltinFunctionType):
            return _matches(value, object)
        # A function with attributes may be a decorator's wrapper around another function.
        if not isinstance(function, FunctionType) or vars(function):
            return False
        hint = function.__annotations__.get(name, object)
        return _matches(value, eval(hint, function.__globals__) if type(hint) is str else hint)
    except Exception:  # a hint that cannot be evaluated, or a value that contains itself
        return False


def _matches(value: Any, hint: Any) -> bool:
    cls = type(value)
    if type(hint) is UnionType:
        return cls in _SCALARS and cls in hint.__args__
    if hint is None:
        return value is None
    is_any = hint is object or hint is getattr(sys.modules.get("typing"), "Any", object)
    if cls in _SCALARS:
        return is_any or hint is cls
    if is_any or hint is cls:
        items: tuple[Any, ...] = (object, object)
    elif type(hint) is GenericAlias and hint.__origin__ is cls:
        items = hint.__args__
    else:
        return False
    if cls is list:
        return all(_matches(item, items[0]) for item in value)
    return cls is dict and all(
        _matches(key, items[0]) and _matches(item, items[1]) for key, item in value.items()
    )

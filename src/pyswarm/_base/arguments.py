"""Checks the types of arguments that would otherwise fail deep inside a call.

The errors name the value's class and not the value, which may be a secret in the wrong position.
Only :func:`check_count` shows the value.
"""

import inspect
from collections.abc import Iterable
from contextlib import suppress
from types import UnionType
from typing import Any

from pyswarm._base.signatures import read_signature
from pyswarm.errors import ContractViolation, InvalidArgument, shown


def check_type(name: str, value: object, accepted: type | UnionType, expected: str) -> None:
    """Raise ``InvalidArgument`` unless the argument ``name`` is an instance of ``accepted``, which
    the message describes as ``expected``."""
    if not isinstance(value, accepted):
        found = type(value).__name__
        if found in expected.rpartition(".")[2].split():  # another class has the same name
            found = f"{type(value).__module__}.{found}"
        raise InvalidArgument(f"{name} must be {expected}, not {found}")


def require(condition: object, rule: str) -> None:
    """Raise ``ContractViolation`` with the text ``rule`` unless the caller has kept that rule."""
    if not condition:
        raise ContractViolation(rule)


def check_count(name: str, value: object, *, may_be_zero: bool = False, hint: str = "") -> None:
    """Raise ``InvalidArgument`` unless ``value`` is a positive integer, or 0 where allowed."""
    if type(value) is not int or value < (0 if may_be_zero else 1):
        expected = "a positive integer or 0" if may_be_zero else "a positive integer"
        raise InvalidArgument(f"{name} must be {expected}, not {shown(value)}", hint=hint)


def check_function(name: str, function: object, *parameters: str, may_yield: bool = False) -> None:
    """Raise ``InvalidArgument`` unless calling ``function`` with one argument for each of the
    ``parameters`` would run it. The error calls it ``name``."""
    expected = f"{name} must be a function that takes ({', '.join(parameters)})"
    if not callable(function):
        raise InvalidArgument(
            f"{expected}, not {type(function).__name__}",
            hint="pass the function itself, without calling it",
        )
    is_generator = inspect.isgeneratorfunction(function) and not may_yield
    if is_generator or inspect.isasyncgenfunction(function):
        raise InvalidArgument(
            f"{expected}, not a generator, whose body would never run", hint="remove its `yield`"
        )
    if hasattr(function, "__wrapped__"):
        return  # a decorator may supply arguments, and still show the inner function's signature
    try:
        signature = read_signature(function)
    except TypeError, ValueError:  # some built-in functions have no signature
        return
    try:
        signature.bind(*parameters)
    except TypeError as error:
        raise InvalidArgument(f"{expected}: {error}", hint="change its parameters") from None


def as_strings(name: str, value: str | Iterable[str]) -> tuple[str, ...]:
    """Return an argument that is one string or several as a tuple. Raises ``InvalidArgument``."""
    items = as_tuple(value)
    for item in items:
        check_type(name, item, str, "a string or a list of strings")
    return items


def as_tuple(value: object, single: type | UnionType = str) -> tuple[Any, ...]:
    """Return an argument that is one item or several as a tuple. An instance of ``single`` is one
    item even if it is iterable. The caller checks the items."""
    if isinstance(value, Iterable) and not isinstance(value, single):
        return tuple(value)
    return (value,)


def as_bytes(name: str, value: bytes | bytearray | memoryview | str) -> bytes:
    """Return an argument as bytes; a string is encoded in UTF-8. Raises ``InvalidArgument``."""
    check_type(name, value, bytes | bytearray | memoryview | str, "bytes or a string")
    with suppress(UnicodeEncodeError):  # that error holds the string, which may be a secret
        return value.encode() if isinstance(value, str) else bytes(value)
    raise InvalidArgument(f"{name} is a string that is not valid Unicode")

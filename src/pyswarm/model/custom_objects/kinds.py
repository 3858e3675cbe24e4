"""The stored name and the version of an application's class, and the conversions between its
versions."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable
from typing import TypeAlias, TypeVar

import attrs

from pyswarm._base.signatures import read_signature
from pyswarm.errors import InvalidArgument, shown

C = TypeVar("C", bound=type)

RESERVED_PREFIX = "pyswarm."  # the prefix of the kinds that pyswarm itself stores as resources
STACK_RECORD = "pyswarm.stack"  # the kind that holds the steps which undo a stack's deployment
RETIRED_VERSION = "pyswarm.retired"  # the kind that holds what a rotation has just removed
_NAME = re.compile(r"\w[\w.-]{0,63}")
_ATTRIBUTE = "__pyswarm_kind__"

VERSION_MAX = 2**31 - 1  # high enough for a date such as 20270105, and still a small stored integer

StoredSpec: TypeAlias = dict[str, object]
"""A spec as JSON data. Its shape is known only to the application."""
Upgrade: TypeAlias = Callable[[StoredSpec, int], StoredSpec]
Downgrade: TypeAlias = Callable[[StoredSpec], StoredSpec] | Callable[[StoredSpec, int], StoredSpec]


@attrs.frozen
class Kind:
    """The arguments of :func:`kind`."""

    name: str
    version: int = 1
    upgrade: Upgrade | None = None
    downgrade: Callable[[StoredSpec], StoredSpec] | None = None
    case_sensitive: bool | None = None


def kind(
    name: str,
    *,
    version: int = 1,
    upgrade: Upgrade | None = None,
    downgrade: Downgrade | None = None,
    case_sensitive: bool | None = None,
) -> Callable[[C], C]:
    """Return a decorator that gives a class of objects its stored name and its version.

    A class without it has its own name and version 1. Subclasses do not inherit it.

    ``upgrade(stored, version)`` receives the JSON data of an object of any earlier ``version``, and
    returns the data for this class. It runs whenever such an object is read, and the next write
    stores the new form. If it raises, that object's ``spec`` raises ``UndecodableObject``. Without
    it, earlier data is read as it is.

    With ``downgrade(data)``, which returns the data for the previous version, objects are still
    stored as that version, so that the previous release can read them. It receives that version's
    number if it needs a second argument. A spec that ``upgrade`` would not restore is refused.

    Names are compared exactly. With ``case_sensitive=False``, they must be printable, and ignore
    letter case and surrounding white space. The kind's first object fixes that choice, and a class
    that declares the opposite then raises ``FailedPrecondition``. A class that declares nothing can
    use any kind, and finds each object only under its stored spelling.
    """
    if isinstance(name, type):
        raise InvalidArgument(
            "kind needs the stored name as its argument", hint=f'write @kind("{name.__name__}")'
        )
    check_kind(name)
    if type(version) is not int or not 1 <= version <= VERSION_MAX:
        raise InvalidArgument(
            f"version must be an integer from 1 to {VERSION_MAX}, not {shown(version)}"
        )
    if upgrade is not None:
        _check_function("upgrade", upgrade, version, 2)
    if downgrade is not None:
        _check_function("downgrade", downgrade, version, 1, 2)
    if not isinstance(case_sensitive, bool | None):
        raise InvalidArgument(f"case_sensitive must be True or False, not {shown(case_sensitive)}")
    to_previous = downgrade and _to_version(downgrade, version - 1)
    description = Kind(name, version, upgrade, to_previous, case_sensitive)

    def decorate(cls: C) -> C:
        setattr(cls, _ATTRIBUTE, description)
        return cls

    return decorate


def _check_function(name: str, function: Callable[..., object], version: int, *counts: int) -> None:
    if version == 1:
        raise InvalidArgument(
            f"{name} was given, but no version comes before version 1", hint="pass version=2"
        )
    is_plain = callable(function) and not inspect.iscoroutinefunction(function)
    if not is_plain or not any(_accepts(function, count) for count in counts):
        parameters = "the stored data and its version" if name == "upgrade" else "the data"
        raise InvalidArgument(
            f"{name} must be a plain function that takes {parameters}, not {shown(function)}"
        )


def _accepts(function: Callable[..., object], count: int) -> bool:
    try:
        read_signature(function).bind(*range(count))
    except TypeError:
        return False
    except ValueError:  # a built-in function without a signature
        pass
    return True


def _to_version(
    downgrade: Callable[..., StoredSpec], version: int
) -> Callable[[StoredSpec], StoredSpec]:
    return downgrade if _accepts(downgrade, 1) else lambda data: downgrade(data, version)


def kind_of_class(cls: type) -> Kind:
    """Return what :func:`kind` has declared for a class, or the defaults."""
    declared: Kind | None = vars(cls).get(_ATTRIBUTE)
    return declared or Kind(cls.__name__)


def check_kind(kind: str) -> None:
    """Raise ``InvalidArgument`` unless an application may use this name for a kind."""
    if not isinstance(kind, str) or not _NAME.fullmatch(kind):
        raise InvalidArgument(
            f"invalid name of a kind: {kind!r}; use 1 to 64 letters, digits, '_', '.' and '-'",
            hint="define a subclass of this generic class" if "[" in str(kind) else "",
        )
    if kind.lower().startswith(RESERVED_PREFIX):
        raise InvalidArgument(
            f"kinds that begin with '{RESERVED_PREFIX}' are reserved", hint="choose another name"
        )

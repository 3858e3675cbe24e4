"""Code generation for the value classes, and ``set_class`` for code that builds them quickly.

A leader builds, copies, compares and decodes thousands of values in one turn. Two techniques make
that several times faster than generic code, as ``benchmarks/orchestration/values.py`` shows:

- Each class gets functions without loops, which :func:`compile_function` generates from its fields,
  as attrs and dataclasses do for ``__init__``.
- A frozen class forbids assignment, and bypassing that costs a call for each field. So a value is
  built as an instance of a mutable *twin* class, which has the same slots, and :func:`set_class`
  then turns it into the frozen class. CPython allows this between classes with the same layout,
  which is why values have no slot for weak references.
"""

from __future__ import annotations

import linecache
from collections.abc import Callable, Iterable
from functools import cache
from itertools import count
from typing import Any, TypeVar, cast

import attrs

F = TypeVar("F", bound=Callable[..., Any])

set_class: Callable[[Any, type], None] = vars(object)["__class__"].__set__
"""``set_class(value, cls)`` turns a twin into an instance of its frozen class, or the reverse."""

_serial_numbers = count(1)


def compile_function(
    owner: type, name: str, parameters: Iterable[str], body: Iterable[str], scope: dict[str, Any]
) -> Callable[..., Any]:
    """Define a function for the class ``owner`` from the lines of ``body``, with ``scope`` as its
    globals. Tracebacks, debuggers and ``inspect.getsource`` show its source."""
    lines = [f"def {name}({', '.join(parameters)}):\n", *(f"    {line}\n" for line in body)]
    source = "".join(lines)
    filename = f"<pyswarm generated {owner.__qualname__}.{name} #{next(_serial_numbers)}>"
    # linecache keeps an entry that has no modification time, although there is no such file.
    linecache.cache[filename] = (len(source), None, lines, filename)
    exec(compile(source, filename, "exec"), scope)
    function: Callable[..., Any] = scope[name]
    return function


def cached(function: F) -> F:
    """Like ``functools.cache``, but type checkers keep the signature, and so accept any class."""
    return cast("F", cache(function))


@cached
def twin_of(cls: type) -> type:
    """Return the mutable twin of the frozen class ``cls``."""
    return type(f"Mutable{cls.__name__}", cls.__bases__, {"__slots__": vars(cls)["__slots__"]})


@cached
def copier_of(cls: type) -> Callable[[Any], Any]:
    """Return a function that copies a value of the class to a twin, which is still mutable."""
    copies = [f"new.{field.name} = old.{field.name}" for field in attrs.fields(cls)]
    body = ["new = Twin()", *copies, "return new"]
    return compile_function(cls, "copy", ["old"], body, {"Twin": twin_of(cls)})


@cached
def builder_of(cls: type) -> Callable[..., Any]:
    """Return a function that makes a value of the class from all its fields, without checks."""
    names = [field.name for field in attrs.fields(cls)]
    assignments = [f"_new.{name} = {name}" for name in names]
    body = ["_new = Twin()", *assignments, "set_class(_new, Class)", "return _new"]
    scope = {"Twin": twin_of(cls), "Class": cls, "set_class": set_class}
    return compile_function(cls, "build", names, body, scope)

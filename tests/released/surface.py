"""Records the public Python API as stubs.

Read from the running package: the source alone does not show what is exported lazily, what attrs
generates, and which keywords an ``**options: Unpack[…]`` takes. A class stands with all that it has
from other classes of the package, so that a method may move to a base. Annotations are left out.
"""

from __future__ import annotations

import ast
import inspect
import re
import sys
from collections.abc import Callable, Iterator, Mapping
from enum import Enum
from functools import cache
from operator import attrgetter
from tempfile import gettempdir
from types import ModuleType
from typing import Any, Protocol

import attrs

try:
    from pyswarm._util.exports import defining_module
except ImportError:  # while a release is recorded whose classes all name their own module
    defining_module = attrgetter("__module__")

ELSEWHERE = "..."
"""Stands for a body, and for a value that has no short text of its own."""

OF_THIS_MACHINE = (sys.executable, gettempdir())
"""A constant that holds one of these is another elsewhere."""

Known = Mapping[type, str]
"""What classes are called where they are offered; a base that is offered nowhere is left out."""


def definition(name: str, thing: Any, known: Known) -> list[str]:
    """The lines for one name."""
    if is_class(thing):
        above = [known.get(one) or _outside(one) for one in thing.__mro__[1:-1]]
        head = f"class {name}({', '.join(filter(None, above))}):"
        return [head, *(f"    {line}" for line in list(members(thing)) or [ELSEWHERE])]
    if inspect.isfunction(thing):
        return [function(name, thing)]
    return [f"{name} = {text(thing)}"]


def is_class(thing: Any) -> bool:
    """Whether it is a class, not another name for one of Python's own."""
    return inspect.isclass(thing) and thing.__module__ != "builtins"


def _outside(base: type) -> str:
    """Of Python's own classes those that ``except`` and ``isinstance`` are about."""
    return base.__name__ if base.__module__ == "builtins" or base in (Enum, Protocol) else ""


def text(value: Any) -> str:
    """A constant or default, where it is plain; of a mapping its keys."""
    if isinstance(value, Enum):
        return f"{type(value).__name__}.{value.name}"
    if isinstance(value, (frozenset, Mapping)):
        value = tuple(sorted(value, key=repr))
    shown = repr(value)
    if any(repr(one) in shown for one in OF_THIS_MACHINE):
        return ELSEWHERE
    try:
        ast.literal_eval(shown)
    except (ValueError, SyntaxError):
        return ELSEWHERE
    return shown


# -- functions

_EMPTY, _PLAIN = inspect.Parameter.empty, inspect.Parameter.POSITIONAL_OR_KEYWORD


class _Shown:
    """A default that is shown as a text."""

    def __init__(self, shown: str) -> None:
        self._shown = shown

    def __repr__(self) -> str:
        return self._shown


def function(name: str, thing: Callable[..., Any]) -> str:
    """One line."""
    is_awaited = inspect.iscoroutinefunction(inspect.unwrap(thing))  # also where it is chained
    kind = "async def" if is_awaited else "def"
    given = inspect.signature(thing).parameters.values()
    return _line(f"{kind} {name}", [one for each in given for one in _as_given(thing, each)])


def _line(head: str, parameters: list[inspect.Parameter]) -> str:
    return f"{head}{inspect.Signature(parameters)}: {ELSEWHERE}"


def _as_given(thing: Callable[..., Any], given: inspect.Parameter) -> Iterator[inspect.Parameter]:
    """A parameter without its annotation; keywords that have a class of their own one by one."""
    keywords = re.fullmatch(r"Unpack\[(\w+)\]", str(given.annotation))
    if keywords is None:
        default = _EMPTY if given.default is _EMPTY else _Shown(text(given.default))
        yield given.replace(annotation=_EMPTY, default=default)
        return
    for name in inspect.unwrap(_function_of(thing)).__globals__[keywords[1]].__annotations__:
        yield inspect.Parameter(name, given.KEYWORD_ONLY, default=_Shown(ELSEWHERE))


def _function_of(thing: Any) -> Any:
    return thing.__init__ if inspect.isclass(thing) else thing


# -- classes


def members(cls: type) -> Iterator[str]:
    """The lines inside a class: how it is made, and what its objects have."""
    house = cls.__module__.partition(".")[0]
    own = [one for one in cls.__mro__ if one.__module__.partition(".")[0] == house]
    if issubclass(cls, Enum):
        yield from (f"{name} = {text(one.value)}" for name, one in cls.__members__.items())
    elif any(map(_makes, own)):
        yield constructor(cls)
    seen = {"__init__", *getattr(cls, "__members__", ())}
    for one in own:
        for name, thing in _has(one):
            if name not in seen:
                seen.add(name)
                yield from _member(name, thing)


def _makes(cls: type) -> bool:
    """Whether a class says how its objects are made; a protocol does not."""
    makers = [vars(cls).get(name) for name in ("__init__", "__new__")]
    return any(inspect.isfunction(one) and one.__module__ != "typing" for one in makers)


def constructor(cls: Any) -> str:
    """Of a class of attrs from its fields: some write their ``__init__`` when it is first used."""
    maker = next(one for one in cls.__mro__ if "__init__" in vars(one))
    if "__attrs_attrs__" not in vars(maker) or hasattr(maker, "__attrs_init__"):
        return function("__init__", cls).replace("(", "(self, ", 1).replace(", )", ")", 1)
    fields = sorted((one for one in attrs.fields(cls) if one.init), key=lambda one: one.kw_only)
    given = [inspect.Parameter("self", _PLAIN)]
    for field in fields:
        kind = inspect.Parameter.KEYWORD_ONLY if field.kw_only else _PLAIN
        default = _EMPTY if field.default is attrs.NOTHING else _Shown(text(field.default))
        given.append(inspect.Parameter(field.alias, kind, default=default))
    return _line("def __init__", given)


def _has(cls: type) -> Iterator[tuple[str, Any]]:
    """The names that a class brings itself, with what it keeps under them."""
    kept = dict(vars(cls))
    for name in dict.fromkeys([*inspect.get_annotations(cls), *kept, *_set_by(cls)]):
        thing = kept.get(name)
        special = inspect.isfunction(thing) and name.endswith("__") and name not in NOISE
        if special or not name.startswith("_"):
            yield name, thing


NOISE = {
    *dir(object),
    *("__attrs_init__", "__attrs_pre_init__", "__attrs_post_init__"),
    *("__del__", "__getnewargs__", "__setstate__"),
}
"""Special methods that every class has, or that no program calls."""


def _member(name: str, thing: Any) -> Iterator[str]:
    if isinstance(thing, (classmethod, staticmethod)):
        yield f"@{type(thing).__name__}"
        yield function(name, thing.__func__)
    elif inspect.isfunction(thing):
        yield function(name, thing)
    else:
        yield f"{name} = {text(thing) if isinstance(thing, (str, tuple)) else ELSEWHERE}"


def merely_set(cls: type) -> set[str]:
    """The attributes that objects get by ``self.name = …`` alone: the class does not name them."""
    named = {name for one in cls.__mro__ for name in (*vars(one), *inspect.get_annotations(one))}
    return {name for one in cls.__mro__ for name in _set_by(one)} - named


def _set_by(cls: type) -> list[str]:
    if cls.__module__ in sys.stdlib_module_names or cls.__module__ == "builtins":
        return []
    return _set_in(sys.modules[defining_module(cls)]).get(cls.__qualname__, [])


@cache
def _set_in(module: ModuleType) -> dict[str, list[str]]:
    """By class of a module, what its methods set."""
    tree = ast.parse(inspect.getsource(module))
    return {
        cls.name: [
            node.attr
            for node in ast.walk(cls)
            if isinstance(node, ast.Attribute)
            and isinstance(node.ctx, ast.Store)
            and ast.unparse(node.value) == "self"
        ]
        for cls in tree.body
        if isinstance(cls, ast.ClassDef)
    }

"""Evaluates the annotations of an application's functions and classes.

Each annotation is evaluated on its own, and an annotation that only type checkers can read counts
as ``Any``, so that it does not affect the other annotations.
"""

from __future__ import annotations

import inspect
import sys
import typing
from collections.abc import Callable, Mapping
from types import SimpleNamespace
from typing import Any, TypeVar, get_args, get_origin

from pyswarm._base.signatures import read_annotations, read_signature


def signature_of(function: Callable[..., Any]) -> inspect.Signature | None:
    """Return a signature with evaluated annotations, or None for a built-in that has none."""
    try:
        signature = read_signature(function)
    except ValueError:
        return None
    names = getattr(inspect.unwrap(function), "__globals__", {})
    parameters = [
        parameter.replace(annotation=evaluate(parameter.annotation, names))
        for parameter in signature.parameters.values()
    ]
    result = evaluate(signature.return_annotation, names)
    return signature.replace(parameters=parameters, return_annotation=result)


def field_hints(hint: Any) -> dict[str, Any]:
    """Return the annotations of a class and its bases. For ``Box[int]``, ``T`` becomes ``int``."""
    return {
        name: _with_self(annotation, hint) for name, annotation in _inherited_hints(hint).items()
    }


def _with_self(hint: Any, cls: Any) -> Any:
    if hint is typing.Self:
        return cls
    arguments = tuple(_with_self(argument, cls) for argument in get_args(hint))
    origin: Any = get_origin(hint)
    return hint if arguments == get_args(hint) else origin[arguments]


def _inherited_hints(hint: Any) -> dict[str, Any]:
    cls = get_origin(hint) or hint
    bound = dict(zip(getattr(cls, "__parameters__", ()), get_args(hint), strict=False))
    bases = {get_origin(base): base for base in vars(cls).get("__orig_bases__", ())}
    hints: dict[str, Any] = {}
    for base in reversed(cls.__bases__):
        hints |= _inherited_hints(bases.get(base, base))
    names = getattr(sys.modules.get(cls.__module__), "__dict__", {})
    local = {name: member for name, member in vars(cls).items() if isinstance(member, type)}
    local |= {
        argument.__name__: argument for argument in (cls, *getattr(cls, "__type_params__", ()))
    }
    for name, annotation in read_annotations(cls).items():
        hints[name] = evaluate(annotation, names, local)
    return {name: substitute(annotation, bound) for name, annotation in hints.items()}


def evaluate(
    annotation: object, names: dict[str, Any], local: Mapping[str, Any] | None = None
) -> Any:
    """Return the type that an annotation stands for, without ``Annotated``."""
    if annotation is inspect.Parameter.empty:
        return Any
    holder = SimpleNamespace(__annotations__={"hint": annotation})
    try:
        return typing.get_type_hints(holder, names, dict(local or {}))["hint"]
    except NameError, AttributeError, ImportError, SyntaxError:
        return Any
    except TypeError:  # Final and ClassVar are valid only in a class, and hold one type
        if not isinstance(annotation, str):
            return annotation
        return evaluate(annotation.partition("[")[2].removesuffix("]"), names, local)


def substitute(hint: Any, bound: Mapping[Any, Any]) -> Any:
    """Replace the type variables in a hint."""
    if isinstance(hint, TypeVar):
        return bound.get(hint, hint)
    if bound and get_origin(hint) and (variables := getattr(hint, "__parameters__", ())):
        return hint[tuple(bound.get(variable, variable) for variable in variables)]
    return hint

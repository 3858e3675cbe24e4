"""Rejects misspelt keyword arguments, and suggests the keyword that was probably meant.

Python's own error has no suggestion before 3.13, and ``**options: Unpack[…]`` is not checked at run
time at all. The accepted keywords are read from the function's signature, so they are not listed a
second time.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Collection, Mapping
from functools import cache, wraps
from types import FunctionType
from typing import TypeVar, cast

from pyswarm._base.spelling import closest_match
from pyswarm.errors import UnknownKeyword

F = TypeVar("F", bound=Callable[..., object])

LISTED_MAX = 16  # a longer list of keywords in a hint is harder to search than the reference


def checks_keywords(function: F) -> F:
    """Decorate a plain function, so that it calls :func:`check_keywords` first."""

    @wraps(function)
    def checked(*args: object, **keywords: object) -> object:
        check_keywords(function, keywords, function.__qualname__.removesuffix(".__init__"))
        return function(*args, **keywords)

    return cast("F", checked)


def check_keywords(
    function: Callable[..., object], given: Mapping[str, object], name: str = ""
) -> None:
    """Raise :class:`~pyswarm.errors.UnknownKeyword` if ``function`` does not accept every keyword
    in ``given``. The error calls the function ``name``, by default its qualified name."""
    if not given:
        return
    accepted = _accepted_keywords(getattr(function, "__func__", function))
    if accepted is None or given.keys() <= accepted.keys():
        return
    wrong = next(keyword for keyword in given if keyword not in accepted)
    raise unknown_keyword(name or function.__qualname__, wrong, accepted)


def unknown_keyword(function: str, keyword: str, accepted: Collection[str]) -> UnknownKeyword:
    """Return the error for a call of ``function`` with a ``keyword`` that it does not accept."""
    message = f"{function}() got an unexpected keyword argument {keyword!r}"
    containing = [name for name in accepted if keyword in name.split("_")]
    if nearest := closest_match(keyword, accepted) or containing:
        message += f". Did you mean {nearest[0]!r}?"
    if len(accepted) > LISTED_MAX:
        hint = "The API reference lists its keywords."
    else:
        hint = f"It accepts {', '.join(accepted) or 'no keywords'}."
    return UnknownKeyword(message, hint=hint, details={"keyword": keyword})


@cache
def _accepted_keywords(function: Callable[..., object]) -> dict[str, None] | None:
    """Return the keywords in the order of their declaration, or None if any name is accepted."""
    function = cast("FunctionType", inspect.unwrap(function))
    names: list[str] = []
    for parameter in inspect.signature(function).parameters.values():
        if parameter.kind is parameter.VAR_KEYWORD:
            # Resolve only this annotation: the function's other annotations may name classes that
            # are not imported.
            match = re.fullmatch(r"Unpack\[([\w.]+)\]", str(parameter.annotation))
            if match is None:
                return None
            first, *rest = match[1].split(".")
            options = function.__globals__[first]
            for name in rest:
                options = getattr(options, name)
            names += options.__annotations__
        elif parameter.kind in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY):
            names.append(parameter.name)
    return dict.fromkeys(name for name in names if name not in ("self", "cls"))

"""Rejects misspelt keyword arguments, and suggests the keyword that was probably meant.

Python does not check ``**options: Unpack[…]`` at run time. The accepted keywords are read from the
function's signature, so they are not listed a second time.
"""

import inspect
import re
import textwrap
from collections.abc import Callable, Collection, Mapping
from functools import cache, wraps
from types import FunctionType
from typing import TypeVar, cast

from pyswarm._base.hints import keyword_hint
from pyswarm._base.spelling import closest_match
from pyswarm.errors import UnknownKeyword

F = TypeVar("F", bound=Callable[..., object])

LISTED_MAX = 48  # only services have more keywords, and a page of the manual describes those
SUGGESTED_MAX = 3
SERVICE_KEYWORDS_PAGE = "docs/reference/service-keywords.md"


def checks_keywords(function: F) -> F:
    """Decorate a plain function, so that it calls :func:`check_keywords` first."""

    @wraps(function)
    def checked(*args: object, **keywords: object) -> object:
        check_keywords(function, keywords, function.__qualname__.removesuffix(".__init__"))
        return function(*args, **keywords)

    return cast("F", checked)


def lists_keywords(function: F) -> F:
    """Append the keywords behind ``**options: Unpack[…]`` to the docstring, for ``help()``.

    This skips a class such as ``pyswarm.NodeOptions``, whose module must be imported only on first
    use. A function with such an annotation has to name the class or its keywords itself.
    """
    original = cast("FunctionType", inspect.unwrap(function))
    if function.__doc__ and original.__code__.co_flags & inspect.CO_VARKEYWORDS:
        for parameter, annotation in original.__annotations__.items():
            is_lazy = "." in str(annotation)
            if not is_lazy and (names := _unpacked_keywords(original, annotation)):
                text = f"The keywords in ``{parameter}`` are: {', '.join(names)}."
                if len(names) > LISTED_MAX:
                    text += f" See {SERVICE_KEYWORDS_PAGE}."
                text = textwrap.fill(text, width=92, break_on_hyphens=False)
                function.__doc__ = f"{inspect.getdoc(function)}\n\n{text}"
    return function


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
    if counterpart := keyword_hint(function, keyword, accepted):
        message += f". {counterpart}."
    elif similar := _similar_keywords(keyword, accepted):
        message += f". Did you mean {' or '.join(map(repr, similar))}?"
    if len(accepted) > LISTED_MAX:
        hint = f"help() lists its keywords, and {SERVICE_KEYWORDS_PAGE} describes them."
    else:
        hint = f"It accepts {', '.join(accepted) or 'no keywords'}."
    return UnknownKeyword(message, hint=hint, details={"keyword": keyword})


def _similar_keywords(keyword: str, accepted: Collection[str]) -> list[str]:
    """Return the keywords of which ``keyword`` is a short form, or else the most similar one."""
    longer = [name for name in accepted if name.endswith(f"_{keyword}")]
    containing = [name for name in accepted if keyword in name.split("_") or name.endswith(keyword)]
    return longer[:SUGGESTED_MAX] or closest_match(keyword, accepted) or containing[:1]


def explain_extra_arguments(error: TypeError, function: Callable[..., object], count: int) -> None:
    """Add the keywords of ``function`` to ``error`` if ``count`` positional arguments, including
    ``self``, are too many."""
    signature = inspect.getfullargspec(inspect.unwrap(function))
    if signature.varargs is None and count > len(signature.args):
        names = [name for name in _accepted_keywords(function) or () if name not in signature.args]
        if names:
            listed = ", ".join(names) if len(names) <= LISTED_MAX else "see help()"
            error.args = (f"{error}. Pass options by keyword: {listed}.",)


@cache
def _accepted_keywords(function: Callable[..., object]) -> dict[str, None] | None:
    """Return the keywords in the order of their declaration, or None if any name is accepted."""
    function = cast("FunctionType", inspect.unwrap(function))
    names: list[str] = []
    for parameter in inspect.signature(function).parameters.values():
        if parameter.kind is parameter.VAR_KEYWORD:
            if (unpacked := _unpacked_keywords(function, parameter.annotation)) is None:
                return None
            names += unpacked
        elif parameter.kind in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY):
            names.append(parameter.name)
    return dict.fromkeys(name for name in names if name not in ("self", "cls"))


def _unpacked_keywords(function: FunctionType, annotation: object) -> list[str] | None:
    """Return the keywords of an annotation ``Unpack[…]``, or None for any other annotation."""
    # Resolve only this annotation: the function's others may name classes that are not imported.
    match = re.fullmatch(r"Unpack\[([\w.]+)\]", str(annotation))
    if match is None:
        return None
    first, *rest = match[1].split(".")
    options = function.__globals__[first]
    for name in rest:
        options = getattr(options, name)
    return list(options.__annotations__)

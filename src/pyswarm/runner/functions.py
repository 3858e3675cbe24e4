"""Imports a function by name, and chooses the event loop if it is async."""

from __future__ import annotations

import sys
from collections.abc import Callable, Coroutine
from functools import reduce
from importlib import import_module
from types import LazyImportType, ModuleType

TYPE_CHECKING = False  # importing ``typing`` would slow down every ``cluster.call``
if TYPE_CHECKING:
    from typing import Any


def load(name: str) -> Callable[..., Any]:
    """Import ``module:name``."""
    module, _, path = name.partition(":")
    start: Any = import_module(module)
    function: Callable[..., Any] = reduce(getattr, path.split("."), start)
    return function


def uses_trio(function: Callable[..., Any]) -> bool:
    """Return whether an async function is written for trio rather than asyncio.

    A coroutine does not say which loop it needs. The names in the function's body decide. If the
    body names neither library, the imports of its module decide.
    """
    import inspect

    function = inspect.unwrap(function)
    names = set(getattr(getattr(function, "__code__", None), "co_names", ()))
    has_trio = "trio" in sys.modules or any(name.startswith("trio") for name in sys.lazy_modules)
    if has_trio and not names & {"trio", "asyncio"}:
        names = set(map(_package_of, getattr(function, "__globals__", {}).values()))
    return "trio" in names and "asyncio" not in names


def _package_of(value: object) -> str:
    if type(value) is LazyImportType:  # only its repr names the module without importing it
        return repr(value).split("'")[1].partition(".")[0]
    module = value.__name__ if isinstance(value, ModuleType) else getattr(value, "__module__", "")
    return str(module).partition(".")[0]


def finish(function: Callable[..., Any], result: object) -> object:
    """Return what ``function`` returned. If that is a coroutine, run it first."""
    if not isinstance(result, Coroutine):
        return result
    if uses_trio(function):
        import trio

        return trio.run(lambda: result)
    import asyncio

    return asyncio.run(result)

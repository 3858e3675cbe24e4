"""Commands that take several names. As in Docker, they report a name that fails, continue with the
others, and exit with 1 at the end."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, TypeVar

import click

from pyswarm.cli.address import connected
from pyswarm.cli.options import CONNECTING
from pyswarm.cli.output import print_failure, print_result, wants_json
from pyswarm.errors import SwarmError, Unavailable

T = TypeVar("T")

HAS_FAILED = "pyswarm.failed"
"""The ``Context.meta`` key that is set if the command has failed for one of its names."""


def for_each_name(names: Iterable[str], action: Callable[[str], T]) -> list[T]:
    """Call ``action`` with each name, and return the results of the calls that succeeded.

    If none succeeded, the last error is raised, and otherwise all errors are printed. After
    ``Unavailable`` no further name is tried, because each would wait for the swarm in vain.
    """
    results: list[T] = []
    errors: list[SwarmError] = []
    for name in names:
        try:
            results.append(action(name))
        except SwarmError as error:
            errors.append(error)
            if isinstance(error, Unavailable):
                break
    for failure in errors if results else errors[:-1]:
        print_failure(failure, as_json=wants_json())
    if errors and not results:
        raise errors[-1]
    if errors:
        click.get_current_context().meta[HAS_FAILED] = True
    return results


def remove_each(names: Sequence[str], remove: Callable[[str], object]) -> None:
    """Call ``remove`` with each name, and print the names that were removed."""

    def remove_one(name: str) -> str:
        remove(name)
        return name

    removed = for_each_name(dict.fromkeys(names), remove_one)
    print_result({"removed": removed}, *(f"{name}: removed" for name in removed))


def remove_command(
    collection: str, names_argument: Callable[[Any], Any], summary: str
) -> click.Command:
    """Return the command ``rm`` for one of the cluster's collections, such as ``"services"``."""

    @click.command(help=summary)
    @names_argument
    @CONNECTING
    def rm(names: tuple[str, ...]) -> None:
        with connected(write=True) as cluster:
            remove_each(names, lambda name: getattr(cluster, collection).get(name).remove())

    return rm

"""Options and argument formats that several commands share."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import wraps
from typing import Any, ClassVar, TypeVar

import attrs
import click

from pyswarm._base.seconds import parse_duration
from pyswarm.cli.address import CONTROL, STALE
from pyswarm.cli.formatting import FORMAT, INSPECT_FORMAT
from pyswarm.cli.leads import raise_lead
from pyswarm.cli.output import JSON, PRETTY
from pyswarm.errors import InvalidArgument

F = TypeVar("F", bound=Callable[..., Any])


class Seconds(click.FloatRange):
    """A number of seconds, or a duration such as ``1m30s``."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        with suppress(InvalidArgument):
            value = parse_duration(value)
        return super().convert(value, param, ctx)


class _OptionWithoutRange(click.Option):
    def get_help_extra(self, ctx: click.Context) -> click.types.OptionHelpExtra:
        return {}  # click would append "[x>0]"


TIMEOUT = click.option(
    "--timeout",
    cls=_OptionWithoutRange,
    type=Seconds(min=0, min_open=True),
    metavar="SECONDS",
    help="How long to wait, such as 90 or 5m (default: no limit).",
)
QUIET_LIST = click.option("-q", "--quiet", is_flag=True, help="Print only the ids.")
QUIET_PROGRESS = click.option("-q", "--quiet", is_flag=True, help="Do not show progress.")
DETACH = click.option(
    "-d", "--detach", is_flag=True, help="Do not wait until the change has taken effect."
)
NO_TRUNC = click.option(
    "--no-trunc", is_flag=True, expose_value=False, help="Do not truncate, which is the default."
)


def filter_option(*more_keys: str) -> Callable[[Any], Any]:
    """Return the option ``--filter``, for the keys that all lists have and ``more_keys``. The
    parameter ``filters`` receives the argument for :func:`list_matching`."""
    keys = ("id", "name", "label", *more_keys)
    known = ", ".join(keys)

    def parse(ctx: click.Context, param: click.Parameter, texts: Iterable[str]) -> dict[str, Any]:
        filters: dict[str, list[str]] = {}
        for key, _, value in (text.partition("=") for text in texts):
            if key not in keys or not value:
                raise click.UsageError(f"--filter takes KEY=VALUE, with a key among {known}")
            filters.setdefault(key.replace("-", "_").replace(".", "_"), []).append(value)
        return filters

    return click.option(
        "-f",
        "--filter",
        "filters",
        multiple=True,
        metavar="KEY=VALUE",
        callback=parse,
        help=f"Select by {known} (repeatable). All labels must match; for the other keys, one of "
        "the values must.",
    )


def list_matching(collection: Any, filters: Mapping[str, list[str]], **keywords: Any) -> list[Any]:
    """Return the handles of a collection that meet the ``--filter`` options.

    As in Docker, every label must match. ``list`` takes several labels as alternatives, so each
    label gets a call of its own.
    """
    labels = [{key: text} for key in filters if key.endswith("label") for text in filters[key]]
    others = {key: values for key, values in filters.items() if not key.endswith("label")}
    handles, *narrower = (
        collection.list(**others, **label, **keywords) for label in labels or [{}]
    )
    common = set(handles).intersection(*narrower)
    return [handle for handle in handles if handle in common]


class ListingGroup(click.Group):
    """A group whose help shows the whole summary of each command."""

    sections: ClassVar[Mapping[str, str]] = {}
    """The names of the commands under each heading of the help. Any others come last."""

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands by section, and wrap long summaries instead of cutting them."""
        commands = {name: one for name, one in sorted(self.commands.items()) if not one.hidden}
        width = max(map(len, commands), default=0)
        rest = "Other commands" if self.sections else "Commands"
        for heading, names in {**self.sections, rest: " ".join(commands)}.items():
            listed = [name for name in names.split() if name in commands]
            rows = [
                (n.ljust(width), commands.pop(n).get_short_help_str(sys.maxsize)) for n in listed
            ]
            if rows:
                with formatter.section(heading):
                    formatter.write_dl(rows)


class AliasGroup(ListingGroup):
    """A group that also accepts Docker's names of its commands, or else points to ours."""

    aliases: ClassVar[Mapping[str, str]] = {"list": "ls", "remove": "rm"}

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        command = super().get_command(ctx, self.aliases.get(cmd_name, cmd_name))
        if command is None:
            raise_lead(ctx, cmd_name)
        return command


def with_options(*options: Callable[[F], F]) -> Callable[[F], F]:
    """Return several options as one decorator."""

    def decorate(function: F) -> F:
        for option in reversed(options):
            function = option(function)
        return function

    return decorate


def as_object(parameter: str, cls: type, *options: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Like :func:`with_options`, but the command's ``parameter`` receives all their values as one
    instance of the attrs class ``cls``, whose fields are named like the options."""

    def decorate(function: Callable[..., None]) -> Callable[..., None]:
        @wraps(function)
        def command(**values: Any) -> None:
            values[parameter] = cls(**{name: values.pop(name) for name in attrs.fields_dict(cls)})
            function(**values)

        return command

    return with_options(*options, decorate)


@attrs.frozen
class Waiting:
    """Whether and how a command waits for its change to take effect."""

    detach: bool
    quiet: bool
    timeout: float | None

    def __attrs_post_init__(self) -> None:
        check_detach(self.detach, self.timeout)


WAITING = as_object("waiting", Waiting, DETACH, QUIET_PROGRESS, TIMEOUT)
"""The options of a command that waits for its change to take effect."""

CONNECTING: Callable[[Any], Any] = with_options(CONTROL, JSON)
"""The options that nearly every command on a swarm has."""

READING: Callable[[Any], Any] = with_options(FORMAT, STALE, CONNECTING)
"""The options of a command that prints what it has read from the swarm, such as ``ls``."""

INSPECTING: Callable[[Any], Any] = with_options(PRETTY, INSPECT_FORMAT, STALE, CONNECTING)
"""The same for ``inspect``, whose ``-f`` is short for ``--format``."""


def check_detach(detach: bool, waits: object) -> None:
    """Reject ``--detach`` if ``waits``, the value of an option that waits, is set."""
    if detach and waits:
        raise click.UsageError(
            "--detach does not wait, so it cannot be combined with options that wait"
        )


def pairs(given: Iterable[str], option: str) -> dict[str, str]:
    """Parse ``KEY=VALUE`` words; a missing value is empty. Raises ``click.BadParameter``."""
    parsed = {}
    for text in given:
        key, _, value = text.partition("=")
        if not key:
            raise click.BadParameter(f"{text!r} has no key", param_hint=option)
        parsed[key] = value
    return parsed


def counts(given: Iterable[str], option: str, example: str = "SERVICE=N") -> dict[str, int]:
    """Parse words such as ``web=9``. Raises ``click.UsageError``."""
    parsed = {}
    for text in given:
        name, _, number = text.rpartition("=")
        try:
            parsed[name] = int(number)
        except ValueError:
            name = ""
        if not name:
            raise click.UsageError(f"{option} takes {example}, not {text!r}")
    return parsed

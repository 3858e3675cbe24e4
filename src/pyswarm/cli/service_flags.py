"""The flags of ``service create``, ``service update`` and ``run``, derived from service keywords.

Each keyword of :class:`~pyswarm.model.ServiceOptions` whose type a command line can express becomes
a flag, with the first paragraph of its docstring as help. Lists and mappings use the add and remove
options of :class:`~pyswarm.model.ServiceChanges`: ``env_add`` is ``--env`` for a new service, and
``--env-add`` for an update, as in Docker. The tables here hold only what Docker spells differently.
"""

from __future__ import annotations

import ast
import importlib
import inspect
import itertools
import re
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from typing import Any, Union, get_args, get_origin, get_type_hints

import attrs
import click

from pyswarm._base.exports import defining_module
from pyswarm.cli import docker_syntax
from pyswarm.cli.completion import names_of
from pyswarm.cli.options import counts, pairs
from pyswarm.errors import InvalidArgument
from pyswarm.model import ContainerSpec, Healthcheck, ServiceOptions, ServiceSpec, service_spec
from pyswarm.model.keywords.build import KEYWORDS, Duration, Size
from pyswarm.model.keywords.change import (
    LIST_OPTIONS,
    ListEdits,
    apply_list_edits,
    split_list_edits,
)
from pyswarm.model.keywords.spec_paths import value_at
from pyswarm.model.parse import expand_mount, parse_duration, parse_healthcheck, short_port
from pyswarm.model.settings.label_settings import parse_exit_codes

RENAMED = {
    "command": "entrypoint",
    "env_secrets": "env-secret",
    "healthcheck": "health-cmd",
    "log_options": "log-opt",
    "max_replicas_per_node": "replicas-max-per-node",
    "platforms": "platform",
    "tolerations": "toleration",
    "affinities": "affinity",
}
SHORT = {"env": "-e", "label": "-l", "publish": "-p", "tty": "-t", "user": "-u", "workdir": "-w"}
WITHOUT_FLAG = ("registry_auth",)
"""Keywords that get no flag of their own. ``--with-registry-auth`` covers this one."""
WITH_OWN_FLAG = ("env_secrets",)
"""Lists that have a flag for all entries. An update has their add and remove options as well."""
TRUE_BY_DEFAULT = ("affects_health",)
HEALTH_FIELDS = tuple(name for name in attrs.fields_dict(Healthcheck) if name != "test")

SYNTAX: dict[str, Callable[[str], object]] = {
    "env_add": docker_syntax.variable,
    "host_add": docker_syntax.host_entry,
    "host_rm": docker_syntax.host_entry,
    "mount_add": expand_mount,
    "mount_rm": expand_mount,
    "publish_add": short_port,
    "publish_rm": short_port,
}
"""Converts each value of a repeatable flag."""

METAVARS: dict[object, str] = {Duration: "DURATION", Size: "BYTES", float | str: "N"}
COLLECTIONS = {"secret": "secrets", "config": "configs", "network": "networks"}


def flags(*, is_update: bool, without: tuple[str, ...] = ()) -> list[click.Option]:
    """Return the flags in alphabetical order, except for keywords that begin with ``without``."""
    options = [*_keyword_flags(is_update), *_list_flags(is_update), *_health_flags()]
    if not is_update:
        text = "A file of NAME=VALUE lines, whose values are literal. --env takes precedence."
        path = click.Path(exists=True, dir_okay=False)
        options.append(_option("env_file", "env_file", multiple=True, type=path, help=text))
    kept = [option for option in options if not str(option.name).startswith(without)]
    return sorted(kept, key=lambda option: option.opts[0])


def _option(keyword: str, flag: str, **settings: Any) -> click.Option:
    short = [SHORT[flag]] if flag in SHORT else []
    negated = f"/--no-{flag}" if settings.pop("is_negatable", False) else ""
    return click.Option([f"--{flag.replace('_', '-')}{negated}", *short, keyword], **settings)


def _keyword_flags(is_update: bool) -> Iterator[click.Option]:
    lists = {option.keyword for option in LIST_OPTIONS.values()}.difference(WITH_OWN_FLAG)
    for keyword, hint in _hints().items():
        if keyword in lists or keyword in WITHOUT_FLAG or (settings := _settings(hint)) is None:
            continue
        text = docker_syntax.HELP.get(keyword) or _docstrings(ServiceOptions).get(keyword, "")
        if keyword in ("command", "args"):
            settings = {"metavar": "WORDS"}
        elif keyword == "retry_exit_codes":
            settings = {"metavar": "N,...|none"}
            text = "The only exit codes after which a job's task is repeated, such as 75,137."
        elif hint in METAVARS:
            settings = {"metavar": METAVARS[hint]}
        elif settings.get("is_flag"):
            settings["is_negatable"] = is_update or keyword in TRUE_BY_DEFAULT
        flag = RENAMED.get(keyword, keyword).replace("_", "-")
        if is_update and keyword in WITH_OWN_FLAG:
            text = f"Replace all entries. To keep the others, use --{flag}-add."
        yield _option(keyword, flag, help=text, **settings)


def _settings(hint: object) -> dict[str, Any] | None:
    """Return the settings of the flag for a type; None if a command line cannot express it."""
    members = get_args(hint) if get_origin(hint) is Union else (hint,)
    if bool in members:
        return {"is_flag": True, "default": None}
    if str in members:
        return {"metavar": "VALUE"}
    for number in (int, float):
        if number in members:
            return {"type": number, "metavar": "N"}
    if get_origin(members[0]) is Mapping:
        value = get_args(members[0])[1]
        if value in (str, int) or str in get_args(value):
            return {"multiple": True, "metavar": "KEY=N" if value is int else "KEY=VALUE"}
    if get_origin(members[0]) is Sequence:
        return {"multiple": True, "metavar": "VALUE"}
    return None


def _list_flags(is_update: bool) -> Iterator[click.Option]:
    for keyword in ListEdits.__annotations__:
        name, _, action = keyword.rpartition("_")
        if is_update:
            flag, text = keyword, _docstrings(ListEdits).get(keyword, "")
        elif action == "add" and LIST_OPTIONS[name].keyword not in WITH_OWN_FLAG:
            option = LIST_OPTIONS[name]
            is_dns = option.keyword == "dns"
            flag = name
            text = _docstrings(ListEdits if is_dns else ServiceOptions).get(
                keyword if is_dns else option.keyword, ""
            )
        else:
            continue
        complete = names_of(COLLECTIONS[name]) if name in COLLECTIONS else None
        text = docker_syntax.HELP.get(keyword, text)
        metavar = "KEY=VALUE" if action == "add" and LIST_OPTIONS[name].is_mapping else "VALUE"
        yield _option(
            keyword, flag, multiple=True, metavar=metavar, help=text, shell_complete=complete
        )


def _health_flags() -> Iterator[click.Option]:
    for name in HEALTH_FIELDS:
        kind, metavar = (int, "N") if name == "retries" else (str, "DURATION")
        text = docker_syntax.HELP[f"health_{name}"]
        yield _option(f"health_{name}", f"health_{name}", type=kind, metavar=metavar, help=text)
    text = "Disable the image's health check."
    yield _option("no_healthcheck", "no_healthcheck", is_flag=True, default=None, help=text)


@cache
def _hints() -> dict[str, Any]:
    return get_type_hints(ServiceOptions)


@cache
def _docstrings(cls: type) -> dict[str, str]:
    """Return the docstrings of a class's attributes as plain text. Only its source has them."""
    try:
        module = ast.parse(inspect.getsource(importlib.import_module(defining_module(cls))))
    except OSError:
        return {}
    (body,) = (
        node.body
        for node in module.body
        if isinstance(node, ast.ClassDef) and node.name == cls.__name__
    )
    return {
        ast.unparse(field.target): _as_help(str(after.value.value))
        for field, after in itertools.pairwise(body)
        if isinstance(field, ast.AnnAssign)
        and isinstance(after, ast.Expr)
        and isinstance(after.value, ast.Constant)
    }


def _as_help(docstring: str) -> str:
    """Remove markup, and refer to other keywords by their flags."""

    def plain(literal: re.Match[str]) -> str:
        word = literal[1]
        if word in KEYWORDS:
            return f"--{RENAMED.get(word, word).replace('_', '-')}"
        return word.strip('"')

    return re.sub(r"``(.+?)``", plain, " ".join(docstring.split()))


# -- from the values of flags to keywords


def changes_of(values: Mapping[str, Any], current: ContainerSpec | None = None) -> dict[str, Any]:
    """Return the keywords of ``service.update`` for the flags that were given.

    As in Docker, a health check is merged with the ``current`` one.
    """
    changes = {
        keyword: _converted(keyword, value)
        for keyword, value in values.items()
        if value is not None and value != ()
    }
    if files := changes.pop("env_file", ()):
        variables = [variable for path in files for variable in docker_syntax.env_file(path)]
        variables += changes.get("env_add", ())
        changes["env_add"] = list(
            {variable.partition("=")[0]: variable for variable in variables}.values()
        )
    _merge_health(changes, (current and current.healthcheck) or Healthcheck())
    return changes


def options_of(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the keywords of a new service for the flags that were given."""
    options, edits = split_list_edits(changes_of(values))
    spec: ServiceSpec = apply_list_edits(service_spec("new"), edits)
    for keyword in edits:
        option = LIST_OPTIONS[keyword.removesuffix("_add")]
        path = option.path[:-1] if option.keyword == "dns" else option.path
        options[option.keyword] = value_at(spec, path)
    return options


def _converted(keyword: str, value: Any) -> Any:
    flag = f"--{RENAMED.get(keyword, keyword).replace('_', '-')}"
    if keyword in ("command", "args") and isinstance(value, str):
        try:
            return shlex.split(value)
        except ValueError as problem:
            raise click.BadParameter(str(problem), param_hint=flag) from None
    if keyword == "retry_exit_codes":
        return list(parse_exit_codes(value))
    if keyword in SYNTAX:
        return [SYNTAX[keyword](item) for item in value]
    hint = _hints().get(keyword)
    mapping = get_args(hint)[0] if get_origin(hint) is Union else hint
    if get_origin(mapping) is not Mapping:
        return value
    return counts(value, flag, "KEY=N") if get_args(mapping)[1] is int else pairs(value, flag)


def _merge_health(changes: dict[str, Any], current: Healthcheck) -> None:
    """Replace the values of the ``--health-…`` flags with one ``healthcheck``."""
    fields: dict[str, Any] = {}
    for name in HEALTH_FIELDS:
        if (value := changes.pop(f"health_{name}", None)) is not None:
            fields[name] = value if name == "retries" else parse_duration(value)
    if "healthcheck" in changes:
        fields["test"] = parse_healthcheck(changes["healthcheck"]).test
    if changes.pop("no_healthcheck", False):
        if fields:
            raise InvalidArgument("--no-healthcheck conflicts with the --health-… options")
        changes["healthcheck"] = "NONE"
    elif fields:
        changes["healthcheck"] = attrs.evolve(current, **fields)

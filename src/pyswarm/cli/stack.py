"""``pyswarm stack config``, and the reading of stack files for other commands."""

from __future__ import annotations

import base64
import json
import os
import sys
from collections.abc import Iterable, Mapping
from functools import cache
from typing import TYPE_CHECKING, Any

import click

from pyswarm.cli.output import print_document, print_line, print_report
from pyswarm.document import ScalarNode
from pyswarm.document.reader import SIZE_MAX
from pyswarm.errors import InvalidArgument
from pyswarm.model.strings import CONTROL_CHARACTERS

if TYPE_CHECKING:
    from pyswarm.compose import Stack
    from pyswarm.compose.variables import Dialect
    from pyswarm.sim.workloads import Production

STDIN = "-"
LINE_MAX = 1_000_000  # a long string is not wrapped


FILES = click.option(
    "-c",
    "--compose-file",
    "files",
    multiple=True,
    required=True,
    metavar="FILE",
    help="The stack file; `-` is standard input. Later files override earlier ones (repeatable).",
)
ENV_FILES = click.option(
    "--env-file",
    "env_files",
    multiple=True,
    type=click.Path(exists=True, dir_okay=False),
    help="A file of NAME=VALUE lines for variable substitution; the environment takes precedence.",
)
DIALECT = click.option(
    "--dialect",
    type=click.Choice(["stack", "compose"]),
    default="stack",
    help="Read env files, .env and variables as docker stack deploy (the default) or as "
    "docker compose does.",
)
PROFILES = click.option(
    "--profile",
    "profiles",
    multiple=True,
    metavar="NAME",
    help="Include the services of this profile (repeatable; default: $COMPOSE_PROFILES).",
)


@click.group()
def stack() -> None:
    """Stacks: services, networks, secrets and configs from a compose file."""


@stack.command()
@FILES
@ENV_FILES
@DIALECT
@PROFILES
@click.option("--requests", is_flag=True, help="Print the requests to the Docker Engine API.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
@click.argument("name", default="stack")
def config(
    files: tuple[str, ...],
    env_files: tuple[str, ...],
    dialect: Dialect,
    profiles: tuple[str, ...],
    requests: bool,
    as_json: bool,
    name: str,
) -> None:
    """Print the files of the stack NAME as one, with all variables replaced.

    No swarm is needed. Warnings and errors are reported with file and line.
    """
    from pyswarm.compose import merge_files

    sources = _sources(files, env_files, dialect, profiles)
    found = _load(name, {**sources, "require_contents": requests})
    if requests:
        print_document(json.dumps(requests_of(found), ensure_ascii=False))
    elif as_json:
        print_document(json.dumps(merge_files(**sources), ensure_ascii=False))
    else:
        print_document(yaml_of(merge_files(**sources)))


def read_stack(
    name: str,
    files: tuple[str, ...],
    env_files: tuple[str, ...] = (),
    dialect: Dialect = "stack",
    profiles: tuple[str, ...] = (),
) -> Stack:
    """Return the stack of the files that a command names. Print warnings; end the command on
    mistakes, and on what a swarm would refuse."""
    from pyswarm.node.stack_rules import RULES

    return _load(name, {**_sources(files, env_files, dialect, profiles), "rules": RULES})


def production_of(files: tuple[str, ...]) -> Production:
    """Return the stack of these files for the simulator, with the labels under ``x-nodes``."""
    from pyswarm.compose.files import REPLACING
    from pyswarm.document import read_documents
    from pyswarm.sim.workloads import Production

    found = read_stack("stack", files)
    nodes = [
        one
        for file in files
        for one in read_documents(_read(file), file, REPLACING)[0].get("x-nodes", {}).values()
    ]
    return Production(
        found, tuple({str(name): str(text) for name, text in one.items()} for one in nodes)
    )


def _load(name: str, sources: Mapping[str, Any]) -> Stack:
    from pyswarm.compose import load_stack

    try:
        found = load_stack(name, **sources)
    except InvalidArgument as error:
        _warn(error.details.get("warnings", ()))
        print_report(error, err=True)
        raise click.exceptions.Exit(1) from None
    _warn(found.warnings)
    return found


def _sources(
    files: tuple[str, ...], env_files: tuple[str, ...], dialect: Dialect, profiles: tuple[str, ...]
) -> dict[str, Any]:
    """Return the arguments of ``load_stack`` for the files that a command names."""
    from pyswarm.compose.dotenv import parse_dotenv

    env: dict[str, str] = {}
    for path in env_files:
        env |= parse_dotenv(_read(path), path, {**env, **os.environ}, dialect)
    folder = os.path.abspath("" if files[0] == STDIN else os.path.dirname(files[0]))
    return {
        "files": ["<stdin>" if file == STDIN else file for file in files],
        "env": {**env, **os.environ},
        "read": cache(_read),  # standard input can be read once
        "folder": folder,
        "dialect": dialect,
        "profiles": profiles or None,
    }


def _warn(warnings: Iterable[str]) -> None:
    for warning in warnings:
        print_line(f"Warning: {warning}", err=True)


def _read(path: str) -> bytes:
    """Read a file, but of an endless one only a byte more than a stack may have."""
    if path == "<stdin>":
        return sys.stdin.buffer.read(SIZE_MAX + 1)
    with open(path, "rb") as file:
        return file.read(SIZE_MAX + 1)


def yaml_of(data: Mapping[str, Any]) -> str:
    """Return plain data as YAML. Strings that a parser could read as another type are quoted."""
    import yaml

    class Dumper(yaml.SafeDumper):
        def ignore_aliases(self, data: Any) -> bool:
            return True

    def text(dumper: yaml.SafeDumper, value: str) -> yaml.ScalarNode:
        node = ScalarNode(value)
        node.plain = True
        style = "|" if "\n" in value else None if isinstance(node.value, str) else '"'
        if CONTROL_CHARACTERS.search(value.replace("\n", "")):
            style = '"'  # the only style that has escapes
        return dumper.represent_scalar("tag:yaml.org,2002:str", value, style=style)

    Dumper.add_representer(str, text)
    Dumper.add_multi_representer(dict, yaml.SafeDumper.represent_dict)
    return yaml.dump(data, Dumper=Dumper, sort_keys=False, allow_unicode=True, width=LINE_MAX)


def requests_of(found: Stack) -> list[dict[str, Any]]:
    """Return the requests that create the stack in an empty swarm, in their order."""
    from pyswarm.docker.api.convert import show_config, show_secret, show_service_spec
    from pyswarm.docker.api.convert.networks import show_network_request
    from pyswarm.model import Config, Secret

    bodies = [("networks", show_network_request(spec)) for spec in found.networks.values()]
    for name, secret in found.secrets.items():
        data = base64.b64encode(found.secret_data.get(name, b"")).decode()
        bodies.append(("secrets", {**show_secret(Secret("", secret))["Spec"], "Data": data}))
    for name, config in found.configs.items():
        shown = show_config(Config("", config), found.config_data[name])
        bodies.append(("configs", shown["Spec"]))
    bodies += [("services", show_service_spec(spec)) for spec in found.services.values()]
    return [{"method": "POST", "path": f"/{kind}/create", "body": body} for kind, body in bodies]

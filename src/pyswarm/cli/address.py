"""The options that name the swarm for a command: ``pyswarm --on ADDRESS`` and ``--control``."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import click
from click.core import ParameterSource

ON = click.option(
    "--on",
    envvar="PYSWARM_ON",
    metavar="ADDRESS",
    help="The swarm to connect to: a daemon's control socket, an engine (unix://, tcp://, "
    "ssh://), a docker context, or `docker` for the engine that the docker CLI uses "
    "(default: $PYSWARM_ON, then $PYSWARM_CONTROL).",
)


def _chosen(ctx: click.Context, param: click.Parameter, value: str | None) -> str:
    on: str | None = ctx.find_root().params.get("on")
    is_typed = ctx.get_parameter_source(param.name or "") is ParameterSource.COMMANDLINE
    address = value if is_typed else on or value
    if not address:
        raise click.MissingParameter(
            "Or say `pyswarm --on docker …` for Docker's swarm.", ctx=ctx, param=param
        )
    return address


CONTROL = click.option(
    "--control",
    envvar="PYSWARM_CONTROL",
    callback=_chosen,
    metavar="SOCKET",
    help="The daemon's control socket (default: `pyswarm --on`, or $PYSWARM_CONTROL).",
)


@contextmanager
def connected(address: str, *, write: bool = False) -> Iterator[Any]:
    """Connect to the swarm at ``address`` for the duration of the block, without ``await``."""
    from pyswarm.blocking import Cluster

    with Cluster.connect(address, write=write) as cluster:
        yield cluster

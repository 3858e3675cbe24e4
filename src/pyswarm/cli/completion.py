"""Shell completion: the script for each shell, and the names of the swarm's objects."""

from __future__ import annotations

from collections.abc import Callable

import click

from pyswarm.cli.address import ADDRESS, connected
from pyswarm.cli.output import print_report
from pyswarm.errors import SwarmError
from pyswarm.model.strings import printable

Completer = Callable[[click.Context, click.Parameter, str], list[str]]


def names_of(collection: str) -> Completer:
    """Return a function that completes the names in a collection of ``Cluster``."""

    def complete(ctx: click.Context, param: click.Parameter, prefix: str) -> list[str]:
        try:
            with connected(ctx.meta.get(ADDRESS, "")) as cluster:
                # A stale read does not make the shell wait for a leader.
                names = [handle.name for handle in getattr(cluster, collection).list(stale=True)]
        except SwarmError, OSError:
            return []
        return sorted(
            {name for name in names if name.startswith(prefix) and printable(name) == name}
        )

    return complete


SERVICES, NODES, STACKS = map(names_of, ("services", "nodes", "stacks"))


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(ctx: click.Context, shell: str) -> None:
    """Print the script that completes commands and names in a shell.

    \b
    bash, in ~/.bashrc:   eval "$(pyswarm completion bash)"
    zsh, in ~/.zshrc:     eval "$(pyswarm completion zsh)"
    fish, in config.fish: pyswarm completion fish | source
    """
    from click.shell_completion import get_completion_class

    script = get_completion_class(shell)
    assert script is not None
    print_report(script(ctx.find_root().command, {}, "pyswarm", "_PYSWARM_COMPLETE").source())

"""The body that the ``rm`` commands of services, networks, secrets and configs share."""

from __future__ import annotations

from collections.abc import Sequence

from pyswarm.cli.address import connected
from pyswarm.cli.output import print_result


def remove_named(control: str, collection: str, names: Sequence[str]) -> None:
    """Remove objects of one collection. If any name is unknown, nothing is removed."""
    with connected(control, write=True) as cluster:
        for one in [getattr(cluster, collection).get(name) for name in names]:
            one.remove()
    print_result({"removed": names}, *(f"{name}: removed" for name in names))

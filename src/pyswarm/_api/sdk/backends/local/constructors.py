"""Turns the arguments of the constructors of ``Cluster`` into the steps that start a node.

This is separate from ``Cluster`` because the child process of ``own_process=True`` needs the same
steps. Each function checks its arguments and raises ``InvalidArgument`` before anything runs.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import attrs

from pyswarm._api.sdk.admin.authority import Pem, parse_root
from pyswarm._api.sdk.admin.node_options import OPTIONS
from pyswarm._api.sdk.backends.local.forming import ReplicaStartup
from pyswarm._api.sdk.backends.local.startup import (
    Wait,
    at_once,
    until_founded,
    until_joined,
    until_ready,
)
from pyswarm._runtime import bootstrap
from pyswarm._runtime.backups.object_store import as_policy
from pyswarm._runtime.bootstrap import Prepare, Settings
from pyswarm._runtime.recovery import resuming
from pyswarm._runtime.tls import TlsNetwork

MAY_BE_IN_MEMORY = ("init", "join", "form")
"""The constructors that work without a state directory."""


@attrs.frozen
class StartPlan:
    """How to start a node: prepare it, run it, and wait for what the caller's block needs."""

    settings: Settings
    first: tuple[Prepare, Wait]
    takeover: tuple[Prepare, Wait] = attrs.field()
    """The steps for taking over a node whose clients are already running. They have no timeout."""

    @takeover.default
    def _default_takeover(self) -> tuple[Prepare, Wait]:
        return self.first


def plan(constructor: str, arguments: Mapping[str, Any]) -> StartPlan:
    """Return the plan for a call of ``Cluster.<constructor>``."""
    return _CONSTRUCTORS[constructor](**arguments)


def restart(constructor: str, arguments: Mapping[str, Any], unlock_key: str | None) -> StartPlan:
    """Return the plan for restarting a node that ``Cluster.<constructor>`` started earlier."""
    if constructor in ("init", "join", "open"):
        options = {key: arguments[key] for key in OPTIONS if key in arguments}
        return _open(**options, unlock_key=unlock_key or arguments.get("unlock_key"))
    return plan(constructor, {**arguments, "unlock_key": unlock_key or arguments["unlock_key"]})


def _init(
    *,
    default_addr_pools: Sequence[str],
    subnet_size: int,
    autolock: bool,
    root_cert: Pem | None,
    root_key: Pem | None,
    **options: Any,
) -> StartPlan:
    settings = bootstrap.settings(options)
    swarm = bootstrap.new_swarm(
        default_addr_pools=default_addr_pools,
        subnet_size=subnet_size,
        autolock=autolock,
        root_ca=parse_root(root_cert, root_key, settings.network),
    )
    return StartPlan(settings, (bootstrap.init_swarm(settings, swarm), until_ready))


def _join(*, remote_addrs: str | Sequence[str], token: str, **options: Any) -> StartPlan:
    settings = bootstrap.settings(options)
    remotes = bootstrap.remotes(remote_addrs, options)
    prepare = bootstrap.join(settings, remotes, bootstrap.checked_token(token))
    return StartPlan(settings, (prepare, until_joined))


def _open(*, unlock_key: str | None, force_new_cluster: bool = False, **options: Any) -> StartPlan:
    settings = bootstrap.settings(options)
    prepare = bootstrap.reopen(settings, resuming(unlock_key, force_new_cluster))
    return StartPlan(settings, (prepare, at_once))


def _open_or_init(
    *,
    default_addr_pools: Sequence[str],
    subnet_size: int,
    autolock: bool,
    unlock_key: str | None,
    **options: Any,
) -> StartPlan:
    settings = bootstrap.settings(options)
    swarm = bootstrap.new_swarm(
        default_addr_pools=default_addr_pools, subnet_size=subnet_size, autolock=autolock
    )
    prepare = partial(bootstrap.reopen_or_found, settings, swarm, resuming(unlock_key))
    # A takeover continues the swarm as it is, even if autolock has been turned off meanwhile.
    first, takeover = prepare(needs_autolock=autolock), prepare(needs_autolock=False)
    return StartPlan(settings, (first, until_founded), (takeover, until_founded))


def _form(
    *, default_addr_pools: Sequence[str], subnet_size: int, unlock_key: str | None, **arguments: Any
) -> StartPlan:
    """The ``arguments`` are the node's options, and the keywords of :class:`ReplicaStartup`."""
    options = {key: arguments.pop(key) for key in OPTIONS if key in arguments}
    if options.get("backup") is not None:
        options["backup"] = as_policy(options["backup"], arguments["secret"])
    settings = bootstrap.settings({**options, "network": options.get("network") or TlsNetwork()})
    settings = bootstrap.with_listener(settings)
    swarm = bootstrap.new_swarm(default_addr_pools=default_addr_pools, subnet_size=subnet_size)
    replica = ReplicaStartup(settings, swarm, resuming(unlock_key), **arguments)
    unlimited = replica.without_timeout()
    return StartPlan(
        replica.settings, (replica.prepare, replica.wait), (unlimited.prepare, unlimited.wait)
    )


_CONSTRUCTORS: Mapping[str, Callable[..., StartPlan]] = {
    "init": _init,
    "join": _join,
    "open": _open,
    "open_or_init": _open_or_init,
    "form": _form,
}

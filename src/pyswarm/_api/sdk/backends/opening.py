"""Chooses the backend for a constructor of ``Cluster``, and opens and closes the cluster.

Each backend is imported only when it is chosen, so that a client does not load a node's code.
"""

from __future__ import annotations

import os
import sys
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Any

import trio

from pyswarm._api import sdk
from pyswarm._api.sdk.backends.protocols import Backend
from pyswarm._api.sdk.tracing import Untraced
from pyswarm._io.host.paths import absolute_path, absolute_url
from pyswarm._io.host.platforms import require_unix
from pyswarm._io.loops import SHUTDOWN_S, is_unattended
from pyswarm._io.loops.startable import Startable
from pyswarm.errors import FailedPrecondition, InvalidArgument

if TYPE_CHECKING:
    from pyswarm import Cluster

SWITCHES = ("force_new_cluster", "own_process", "own_thread", "shared", "tune_gc")
FORK_SERVER = "from multiprocessing.forkserver import main"  # a part of its command line


def start_node(constructor: str, parameters: Mapping[str, Any]) -> Startable[Cluster]:
    """Return the block for a call of a constructor, given the values of all its parameters."""
    arguments = {**parameters, **parameters.get("options", {})}
    arguments.pop("options", None)
    for name in SWITCHES:
        if isinstance(value := arguments.get(name), str):  # even "false" would count as true
            raise InvalidArgument(f"{name} must be True or False, not {value!r}")
    cls, shared = arguments.pop("cls"), arguments.pop("shared", False)
    if shared:
        require_unix("shared=True")
        # It would keep the node after the program's close(). Each worker then imports the script.
        if FORK_SERVER in "".join(sys.orig_argv) and not sdk.server_pid():
            raise FailedPrecondition(
                "the fork server of multiprocessing cannot share a node",
                hint='start the cluster under if __name__ == "__main__", or in the workers',
            )
    if isinstance(arguments.get("state_dir"), str | os.PathLike):
        require_unix("a state directory")
    block: AbstractAsyncContextManager[Backend]
    if own_process := arguments.pop("own_process", False):
        require_unix("own_process=True")
    options = None
    if shared:
        from pyswarm._api.control.shared_options import SharedOptions

        kind = {"constructor": constructor, "own_process": bool(own_process) or None}
        options = SharedOptions(arguments | kind)
    if own_process:
        block = sdk.ProcessSupervisor(constructor, arguments, options).connected()
    else:
        plan = sdk.constructors.plan(constructor, arguments)
        if options is not None:
            from pyswarm._api.daemon.shared import SharedNode

            node = SharedNode(plan, cls, options)
            block = node.connected(arguments.get("timeout"))
        else:
            block = sdk.running(plan.settings, *plan.first)
    own_thread = bool(arguments.get("own_thread"))
    return Startable("Cluster", Untraced(as_cluster(cls, block)), own_thread=own_thread)


def connect(
    cls: type[Cluster],
    url: str | os.PathLike[str] | None,
    write: bool | None,
    certificates: str | os.PathLike[str] | None,
    secret: str | Sequence[str] | None,
) -> Startable[Cluster]:
    """Return the block for a call of ``Cluster.connect``."""
    if url is None:
        if secret is not None or certificates is not None:
            raise InvalidArgument(
                "a secret or certificates were given, but no URL",
                hint="pass the swarm's address; a task with grants needs no arguments",
            )
        from pyswarm._api.sdk.backends.network import open_connection
        from pyswarm._io.virtual.virtual_threads import loop_of_virtual_thread

        connection = open_connection(None, write=write is not False)
        return Startable("Cluster", as_cluster(cls, connection), loop_of_virtual_thread())
    if certificates is not None:
        certificates = absolute_path(certificates, "certificates")
    return Startable("Cluster", _connect(cls, absolute_url(url), write, certificates, secret))


@asynccontextmanager
async def as_cluster(
    cls: type[Cluster], block: AbstractAsyncContextManager[Backend]
) -> AsyncIterator[Cluster]:
    """Enter a backend's block, and yield a cluster that uses the backend."""
    async with block as backend, _closing(cls(backend)) as cluster:
        yield cluster


@asynccontextmanager
async def _closing(cluster: Cluster) -> AsyncIterator[Cluster]:
    """At the end of this block, before the node stops, stop the singletons, remove the jobs that
    callers still wait for, finish the cluster's clean-ups and end its leases."""
    try:
        yield cluster
    finally:
        # Only a failure of the node cancels a block that has no body to interrupt.
        cluster._was_closed_by_program = not (
            is_unattended.get() and trio.current_effective_deadline() == -inf
        )
        with trio.CancelScope(shield=True):
            with trio.move_on_after(SHUTDOWN_S):
                await cluster._candidates.aclose()
            await cluster._jobs.aclose()
            await cluster._backend.wait_cleaned_up()
        cluster._closed.set()


def resolve_state_dir(url: str | os.PathLike[str]) -> str | os.PathLike[str]:
    """Return the control socket of a state directory, and any other address unchanged. A string
    without a slash is the name of a docker context."""
    is_path = isinstance(url, os.PathLike) or (isinstance(url, str) and "/" in url)
    if not is_path or not os.path.isdir(url):
        return url
    from pyswarm._api.daemon.paths import control_socket

    return control_socket(Path(url))


@asynccontextmanager
async def _connect(
    cls: type[Cluster],
    url: str | os.PathLike[str],
    write: bool | None,
    certificates: str | os.PathLike[str] | None,
    secret: str | Sequence[str] | None,
) -> AsyncIterator[Cluster]:
    """Connect to replicas, to a Docker engine or to a daemon, whichever answers at ``url``."""
    from pyswarm._io.net.addresses import is_swarm_url

    if is_swarm_url(url):
        from pyswarm._api.sdk.backends.network import open_connection

        if secret is None or certificates is not None:
            raise InvalidArgument(
                "a pyswarm:// URL needs a secret, and takes no certificates",
                hint="pass as secret= what the replicas pass to Cluster.form, or a credential",
            )
        connection = open_connection(str(url), secret, write=write is not False)
        async with as_cluster(cls, connection) as cluster:
            yield cluster
        return
    if secret is not None:
        raise InvalidArgument(
            "a secret is only for a pyswarm:// URL",
            hint="write the replicas' address as pyswarm://HOST, or leave the secret out",
        )
    from pyswarm._api.sdk.backends import docker, remote

    url = resolve_state_dir(url)
    engine = await docker.engine_at(url, certificates)
    if engine is not None:
        async with docker.docker_swarm(cls, engine, write=bool(write)) as cluster:
            yield cluster
        return
    async with remote.open_connection(url, write=write is not False) as backend:
        cluster = cls(backend)
        if not backend.is_in_swarm:
            await cluster.status()  # raises an error that says why the daemon is in no swarm
        async with _closing(cluster):
            yield cluster

"""Warnings about settings that a process supports, but whose values can make it behave unlike a
container."""

from __future__ import annotations

import os
import pwd
import threading
from collections.abc import Callable, Iterator

from pyswarm.model.specs import ContainerSpec, ServiceSpec

LOOKUP_S = 0.25  # lookups block the node's loop, and an NFS or LDAP server may never answer


def differences(container: ContainerSpec, spec: ServiceSpec, *, confined: bool) -> Iterator[str]:
    """Yield what the executor does differently. ``confined`` is whether it has namespaces."""
    user, directory = container.user, container.dir
    if user.isdecimal() and not os.geteuid() and _fails(lambda: pwd.getpwuid(int(user))):
        yield f"gives the unknown user {user} group {user}, not 0 as in a container; name a group"
    if directory and not confined and _fails(lambda: os.stat(directory)):
        yield f"cannot create the missing workdir {directory}, so its tasks fail until it exists"
    if container.open_stdin:
        yield "ignores open_stdin, so its tasks get no input"
    has_network = spec.task.networks or (spec.endpoint and spec.endpoint.ports)
    if confined and not has_network and any(name.startswith("net.") for name in container.sysctls):
        yield "rejects tasks that set net.* sysctls in the host's network; attach a network"


def _fails(look_up: Callable[[], object]) -> bool:
    """Return whether a lookup on this host fails within ``LOOKUP_S``."""
    has_failed = threading.Event()

    def run() -> None:
        try:
            look_up()
        except OSError, KeyError, ValueError:
            has_failed.set()

    thread = threading.Thread(target=run, name="pyswarm lookup", daemon=True)
    thread.start()
    thread.join(LOOKUP_S)
    return has_failed.is_set()

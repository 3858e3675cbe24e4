"""The description of a host, for ``info`` and ``version``."""

from __future__ import annotations

import attrs

from pyswarm.model.objects import Plugin
from pyswarm.model.resources import GenericResource


@attrs.frozen(kw_only=True)
class HostInfo:
    """The host, as ``info`` and ``version`` show it. ``memory`` is in bytes."""

    engine_id: str = ""
    name: str = ""
    version: str = ""
    labels: tuple[str, ...] = ()
    """``key=value``."""
    cpus: int = 0
    memory: int = 0
    kernel: str = ""
    operating_system: str = ""
    os_version: str = ""
    architecture: str = ""
    """The kernel's name for it: ``x86_64``."""
    cgroup_version: str = "2"
    root_dir: str = ""
    generic_resources: tuple[GenericResource, ...] = ()
    plugins: tuple[Plugin, ...] = ()
    """The log, network and volume drivers in the node's description."""
    now: float = 0.0
    """Wall clock, seconds since the epoch."""
    open_files: int = 0
    tasks: int = 0
    """The number of trio's tasks, which stand for Go's goroutines."""
    running: int = 0
    stopped: int = 0
    """The number of this node's tasks in each state."""
    images: int = 0
    live_restore: bool = False

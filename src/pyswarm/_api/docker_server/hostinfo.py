"""Describes this host for the answer to ``info``, in a swarm or not."""

import hashlib
import os
import platform
from base64 import b32encode
from pathlib import Path

import trio

from pyswarm._base.env import Clock
from pyswarm._core.docker_api.host_info import HostInfo
from pyswarm.model import NANO, NodeDescription

UNIFIED_CGROUPS = Path("/sys/fs/cgroup/cgroup.controllers")  # only cgroups v2 have this file


def read_host_info(
    description: NodeDescription, root_dir: Path, version: str, clock: Clock
) -> HostInfo:
    """Return the current description of the host."""
    system = os.uname()
    release = _release()
    return HostInfo(
        engine_id=engine_id(system.nodename, root_dir),
        name=description.hostname,
        version=version,
        labels=tuple(f"{key}={text}" for key, text in description.engine_labels.items()),
        cpus=description.resources.nano_cpus // NANO,
        memory=description.resources.memory_bytes,
        kernel=system.release,
        operating_system=release.get("PRETTY_NAME", system.sysname),
        os_version=release.get("VERSION_ID", ""),
        architecture=system.machine,
        cgroup_version="2" if UNIFIED_CGROUPS.exists() else "1",
        root_dir=str(root_dir),
        generic_resources=description.resources.generic,
        plugins=description.plugins,
        now=clock.realtime(),
        open_files=_open_files(),
        tasks=trio.lowlevel.current_statistics().tasks_living,
    )


def _release() -> dict[str, str]:
    try:
        return platform.freedesktop_os_release()
    except OSError:
        return {}


def _open_files() -> int:
    try:
        return len(os.listdir("/proc/self/fd"))
    except OSError:
        return 0


def engine_id(host: str, root_dir: Path) -> str:
    """Return an engine's id in Docker's form, constant for a host and state directory."""
    text = b32encode(hashlib.sha256(f"{host}\0{root_dir}".encode()).digest()[:30]).decode()
    return ":".join(text[at : at + 4] for at in range(0, 48, 4))

"""Runs programs as an unprivileged user, with what rootless networks need."""

from __future__ import annotations

import os
import shutil
import stat
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import pyswarm
from pyswarm._io.dataplane.rootless.userns import PROGRAMS, STACKS, TUN
from pyswarm._io.host.capabilities import can_make_namespaces
from pyswarm.executors.process import sandbox
from support.swarms import WAIT_S

NOBODY = 65534

SAME = "import sys, pyswarm, trio; sys.exit(sys.version_info[:2] != ({}, {}))"
SAME = SAME.format(*sys.version_info[:2])


def python() -> str:
    """Return an interpreter that an unprivileged user can run with the same packages."""
    for path in sys.executable, os.path.realpath(sys.executable):
        try:
            if not as_nobody(path, "-c", SAME).returncode:
                return path
        except PermissionError:
            pass
    pytest.skip("an ordinary user may not read this clone, or its Python")


def as_nobody(*command: str) -> subprocess.CompletedProcess[str]:
    places = [str(Path(pyswarm.__file__).parents[1]), *sys.path]
    env = {"PYTHONPATH": os.pathsep.join(places), "PATH": os.environ["PATH"], "HOME": "/tmp"}
    own = {"user": NOBODY, "group": NOBODY, "extra_groups": [], "cwd": "/", "env": env}
    return subprocess.run(
        command, **own, capture_output=True, text=True, timeout=WAIT_S, check=False
    )


HAS_ALL = all(map(shutil.which, PROGRAMS)) and any(map(shutil.which, STACKS))


@pytest.fixture(autouse=True)
def tun() -> Iterator[Path]:
    """Provide a world-accessible TUN device, as on most hosts, in this run's mount namespace."""
    device = Path(TUN)
    if not (device.exists() and can_make_namespaces()):
        pytest.skip(f"needs {TUN}, and mounts of its own")
    number = device.stat().st_rdev
    sandbox.mount("tmpfs", str(device.parent), "tmpfs", sandbox.MS_NOSUID, "mode=755")
    try:
        os.mknod(device, stat.S_IFCHR, number)
        device.chmod(0o666)
        yield device
    finally:
        subprocess.run(["umount", "--lazy", device.parent], check=True)

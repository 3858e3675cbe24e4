"""Platforms: the names that images use, and which images a machine can run.

``uname`` reports ``x86_64``, ``aarch64`` and ``armv7l``; images use Go's names ``amd64``, ``arm64``
and ``arm/v7``. Both are normalised to Go's name and a numeric variant. A machine runs images for
its own variant and for older variants. A 64-bit machine also runs images for the 32-bit
architecture of its family. An image for ``arm`` without a variant is accepted on any ``arm``
machine.
"""

from __future__ import annotations

import re

from pyswarm.model.caching import string_cache
from pyswarm.model.resources import Platform

Variant = tuple[int, ...]

ARCHITECTURES = {
    "x86_64": "amd64",
    "x86-64": "amd64",
    "x86": "386",
    "aarch64": "arm64",
    "armhf": "arm/v7",
    "armel": "arm/v6",
    "loongarch64": "loong64",
}
SYSTEMS = {"macos": "darwin"}
PLAIN_VARIANTS = {"amd64": (1,), "arm64": (8,), "arm": (7,)}
"""The variant of a machine that reports none."""

ALSO_RUNS: dict[str, tuple[str, Variant]] = {"amd64": ("386", ()), "arm64": ("arm", (8,))}
"""The 32-bit architecture that a 64-bit architecture also runs, and up to which variant."""

CACHE_MAX = 1024  # cached names; a swarm has a handful


@string_cache(CACHE_MAX)
def parse_architecture(name: str) -> tuple[str, Variant]:
    """Normalise the name of an architecture: ``armv7l`` is ``("arm", (7,))``."""
    name = name.lower()
    name = re.sub(r"^armv([5-8]).*", r"arm/v\1", name)
    name = re.sub(r"^i[3-6]86$", "386", name)
    architecture, _, variant = ARCHITECTURES.get(name, name).partition("/")
    numbers = tuple(int(number) for number in re.findall(r"[0-9]{1,9}", variant))
    return ARCHITECTURES.get(architecture, architecture), numbers


def can_run(machine: Platform, wanted: Platform) -> bool:
    """Return whether a machine can run images for ``wanted``; an empty part matches any."""
    if wanted.os and _system(wanted.os) != _system(machine.os):
        return False
    if not wanted.architecture:
        return True
    architecture, variant = parse_architecture(machine.architecture)
    wanted_architecture, oldest = parse_architecture(wanted.architecture)
    if wanted_architecture != architecture:
        compatible, newest = ALSO_RUNS.get(architecture, ("", ()))
        return wanted_architecture == compatible and oldest <= newest
    return oldest <= (variant or PLAIN_VARIANTS.get(architecture, ()))


def _system(name: str) -> str:
    return SYSTEMS.get(name.lower(), name.lower())

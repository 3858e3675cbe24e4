"""Encodes a service's ``code`` in its spec, as references to configs.

The code is one tar archive, cut into parts. Each part is a config that holds the part as a gzip
member, and is named after the digest of the uncompressed part. Stored specs contain these names and
targets, so they must keep their meaning in every later release.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from hashlib import sha256

from pyswarm.model.objects import Plugin
from pyswarm.model.specs import ConfigReference, ConfigSpec, ServiceSpec, TaskSpec

CODE_ROOT = "/run/pyswarm/code"
"""The directory of the parts' targets, and of the unpacked code in a container."""

CODE_VARIABLE = "PYSWARM_CODE_DIR"  # tells a task where its code is

CODE_PLUGIN = Plugin("Code", "tar")
"""An executor lists this plugin if it can run tasks with code. Other nodes get no such tasks."""

PART_BYTES = 500_000  # fits into a config even if it cannot be compressed

KEEP_S = 600.0
"""How long a part stays after it was uploaded or renewed, even if nothing refers to it."""

_PART_NAME = re.compile(r"pyswarm-code-[0-9a-f]{40}")
_STARTUP_MODULE = re.compile(r"(encodings|linecache)(/__init__)?\.py")


def startup_conflict(names: Iterable[str]) -> str:
    """Describe a file that replaces a module which Python imports before it runs any program.
    Return "" if there is none."""
    name = next(filter(_STARTUP_MODULE.fullmatch, names), "")
    return name and (
        f"code includes {name}, which replaces a standard module and can keep Python from "
        "starting. Rename it, or move it into a package."
    )


def part_name(part: bytes) -> str:
    """Return the name of the config for an uncompressed part."""
    return f"pyswarm-code-{sha256(part).hexdigest()[:40]}"


def is_part_name(name: object) -> bool:
    """Return whether a config with this name is a part of some code."""
    return isinstance(name, str) and _PART_NAME.fullmatch(name) is not None


def is_part(reference: ConfigReference) -> bool:
    """Return whether a service has this reference because of its ``code``."""
    return reference.target.startswith(f"{CODE_ROOT}/") and is_part_name(reference.config_name)


def parts_of(spec: TaskSpec) -> list[ConfigReference]:
    """Return the references to the parts of a task's code, in the order of the archive."""
    return _in_order(spec.container.configs) if spec.container is not None else []


def _in_order(references: Iterable[ConfigReference]) -> list[ConfigReference]:
    """Sort the parts by the numbers in their targets, since clients may reorder references."""
    return sorted(filter(is_part, references), key=lambda part: (len(part.target), part.target))


def code_digest(references: Iterable[ConfigReference]) -> str:
    """Return a short name for the code among these references, or "" if there is none."""
    names = "".join(part.config_name for part in _in_order(references))
    return names and sha256(names.encode()).hexdigest()[:12]


def has_code(spec: object) -> bool:
    """Return whether this is the spec of a service with code, or of a part."""
    if isinstance(spec, ServiceSpec):
        return bool(parts_of(spec.task))
    return isinstance(spec, ConfigSpec) and is_part_name(spec.name)

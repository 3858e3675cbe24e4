"""Rewrites an exported file so that ``docker stack deploy`` accepts it, from Docker 20.10 on.

The docker CLI rejects keys that its schema lacks, and allows ``x-`` keys only directly within a
service, network, volume, secret or config. So a section with such a key is written twice: without
the key for Docker, and in full under the prefix ``x-pyswarm-``, which pyswarm reads instead.
"""

from __future__ import annotations

import posixpath
from collections.abc import Mapping
from fnmatch import fnmatchcase
from typing import Any

from pyswarm.compose.entry import OWN_PREFIX

DROPPED_BY_DOCKER = ("links", "network_mode", "security_opt", "shm_size", "tmpfs")
"""Keys that pyswarm reads, and that ``docker stack deploy`` accepts but ignores."""

VERSION = "3.9"  # the newest schema of Docker 20.10, which requires a version

NOT_IN_SCHEMA: Mapping[str, tuple[str, ...]] = {
    "services": (
        "oom_score_adj",
        "healthcheck.start_interval",
        "networks.*.driver_opts",
        "volumes.tmpfs.mode",
        "volumes.volume.subpath",
    ),
    "networks": (
        "enable_ipv6",
        "ipam.options",
        *(f"ipam.config.{key}" for key in ("gateway", "ip_range", "aux_addresses")),
    ),
}
"""The paths of exported keys that this schema rejects. List indexes are not part of a path."""


def docker_form(
    data: Mapping[str, Any], stack: str, *, with_files: bool
) -> tuple[dict[str, Any], dict[str, bytes], list[str]]:
    """Return the rewritten file, the contents of its text configs by path, and notes on the parts
    that Docker cannot deploy."""
    written: dict[str, Any] = {"version": VERSION, **data}
    files: dict[str, bytes] = {}
    notes: list[str] = []
    for kind, rejected in NOT_IN_SCHEMA.items():
        for name, definition in data.get(kind, {}).items():
            dropped = [key for key in DROPPED_BY_DOCKER if key in definition]
            written[kind] = {**written[kind], name: _definition(definition, rejected, dropped)}
            if dropped:
                keys = ", ".join(dict.fromkeys(dropped))
                notes.append(f"docker stack deploy ignores these keys of {kind}.{name}: {keys}")
    for key, config in data.get("configs", {}).items():
        if "content" not in config:
            continue
        rest = {name: value for name, value in config.items() if name != "content"}
        if with_files:
            path = posixpath.join("configs", key)
            files[path] = config["content"].replace("$$", "$").encode()
            rest["file"] = path
        else:
            name = config.get("name", f"{stack}_{key}")
            own_keys = {OWN_PREFIX + field: value for field, value in config.items()}
            rest = {"name": name, "external": True, f"{OWN_PREFIX}external": False, **own_keys}
            notes.append(
                f"docker stack deploy cannot read config {name} from this file: create it first, "
                "or export to a directory"
            )
        written["configs"] = {**written["configs"], key: rest}
    return written, files, notes


def _definition(
    definition: Mapping[str, Any], rejected: tuple[str, ...], dropped: list[str]
) -> dict[str, Any]:
    """Return the definition of one service or network in Docker's form. The paths of the keys that
    are hidden from Docker are appended to ``dropped``."""
    for_docker: dict[str, Any] = _without(definition, "", rejected, dropped)
    whole_sections = {
        OWN_PREFIX + key.removeprefix(OWN_PREFIX): value
        for key, value in definition.items()
        if key not in for_docker or for_docker[key] != value
    }
    return for_docker | whole_sections


def _without(value: Any, path: str, rejected: tuple[str, ...], dropped: list[str]) -> Any:
    if isinstance(value, list):
        return [_without(item, path, rejected, dropped) for item in value]
    if not isinstance(value, Mapping) or path.endswith(("labels.", "environment.", "options.")):
        return value  # users choose the keys of these mappings
    remaining = {}
    for key, content in value.items():
        below = path + key.removeprefix(OWN_PREFIX)
        if key.startswith(OWN_PREFIX) or any(fnmatchcase(below, pattern) for pattern in rejected):
            dropped.append(below)
        else:
            remaining[key] = _without(content, f"{below}.", rejected, dropped)
    return remaining

"""Volumes of a service: ``data:/data:ro`` in all its forms, and the long form.

A source that begins with ``.``, ``/``, ``~``, ``C:`` or two backslashes is a path on the node; any
other source is the name of a volume. A volume's driver and labels are defined in the file's
top-level ``volumes`` section, and are copied into the mount, since a node creates a volume when a
task needs it.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Mapping
from typing import Any

import attrs

from pyswarm._base.document import ScalarNode
from pyswarm.compose.entry import Entry
from pyswarm.compose.keys import Ignored, Key, Keys, RejectedKey, merge_by_name, section
from pyswarm.compose.resources import SharedResource, undefined_error
from pyswarm.compose.values import flag, labels, name, one_of, size, text
from pyswarm.compose.variables import Dialect
from pyswarm.model.parse import parse_bytes
from pyswarm.model.specs import PROPAGATIONS, BindOptions, Mount, TmpfsOptions, VolumeOptions
from pyswarm.model.states import MountType

KINDS = ("volume", "bind", "tmpfs", "npipe", "cluster")

IMAGE_MOUNT = RejectedKey("copy the files into the service's image")

RECURSIVE: dict[str, dict[str, bool]] = {
    "enabled": {},
    "disabled": {"non_recursive": True},
    "writable": {"read_only_non_recursive": True},
    "readonly": {"read_only_force_recursive": True},
}
"""The values of ``bind.recursive``, with the fields of ``BindOptions`` that they set."""

_drive = re.compile(r"[^\W\d_]:")


def tmpfs_mode(entry: Entry) -> int:
    """Parse a mode in chmod(1)'s form."""
    try:
        return int(text(entry), 8)
    except ValueError:
        raise entry.wrong("a mode in octal, like 1777") from None


def mount_type(entry: Entry) -> str | None:
    """Parse a mount's type. As in Docker, only stand-alone containers can mount images."""
    if text(entry) == "image":
        IMAGE_MOUNT(entry)
    return one_of(*KINDS)(entry)


LONG_SYNTAX: Keys = {
    "type": Key(mount_type),
    "source": Key(text),
    "target": Key(name),
    "read_only": Key(flag),
    "consistency": Key(text),
    "bind": section(
        {
            "propagation": Key(one_of(*PROPAGATIONS)),
            "create_host_path": Key(flag, in_docker=False),
            "recursive": Key(one_of(*RECURSIVE), in_docker=False),
            "selinux": Ignored("label the directory on the nodes"),
        }
    ),
    "volume": section(
        {
            "nocopy": Key(flag),
            "subpath": Key(text),
            "labels": Key(labels, merge_by_name, in_docker=False),
        }
    ),
    "image": IMAGE_MOUNT,
    "tmpfs": section(
        {
            "size": Key(size),
            "mode": Key(tmpfs_mode, in_docker=False),
            "exec": Key(flag, in_docker=False),
        }
    ),
}


def _with_slashes(path: str) -> str:
    """Return an absolute Windows path in the form that both Windows and ``posixpath`` accept."""
    return path.replace("\\", "/") if path.startswith("\\\\") or _drive.match(path) else path


def parent_directory(path: str) -> str:
    """Return the directory of a file, which may have a Windows path."""
    return posixpath.dirname(_with_slashes(path))


@attrs.frozen
class BaseDirectories:
    """The directories that paths of a stack are relative to."""

    folder: str
    home: str

    def path(self, path: str) -> str:
        """Return the absolute form of a path. A relative path is resolved against ``folder``, and
        ``~`` stands for ``home``.
        """
        if path.startswith("~"):
            path = self.home + path[1:]
        if path.startswith(("/", "\\\\")) or _drive.match(path):
            return path
        return posixpath.normpath(_with_slashes(posixpath.join(self.folder, path)))


@attrs.frozen
class VolumeUse:
    """One mount of a service: its parsed values, and its location in the file."""

    raw: Mapping[str, Any]
    entry: Entry = attrs.field(eq=False)

    @property
    def target(self) -> str:
        """The mount's target in the tasks."""
        target: str = self.raw["target"]
        return target


def volume_uses(entry: Entry) -> tuple[VolumeUse, ...]:
    """Read the list under ``volumes`` of a service."""
    return entry.each(_parse_use)


def tmpfs_uses(entry: Entry) -> tuple[VolumeUse, ...]:
    """Read a service's ``tmpfs``: one or more of ``PATH`` or ``PATH:size=64m,mode=1777``."""
    items = [entry] if entry.value.__class__ is ScalarNode else entry.entries()
    return tuple(use for item in items if (use := item.attempt(_tmpfs)) is not None)


def _tmpfs(entry: Entry) -> VolumeUse:
    target, _, written = name(entry).partition(":")
    raw: dict[str, Any] = {"type": "tmpfs", "target": target}
    for option in filter(None, written.split(",")):
        key, _, value = option.partition("=")
        if key == "size":
            raw.setdefault("tmpfs", {})["size"] = parse_bytes(value)
        elif key == "mode" and re.fullmatch("0?[0-7]{1,4}", value):
            raw.setdefault("tmpfs", {})["mode"] = int(value, 8)
        elif option == "exec":
            raw.setdefault("tmpfs", {})["exec"] = True
        elif option == "ro":
            raw["read_only"] = True
        elif option not in ("rw", "noexec", "nosuid", "nodev"):  # these are the defaults
            entry.warn(f"swarm mode does not support the option {option!r}, so it is ignored")
    return VolumeUse(raw, entry)


def merge_uses(
    old: tuple[VolumeUse, ...], new: tuple[VolumeUse, ...], dialect: Dialect
) -> tuple[VolumeUse, ...]:
    """Merge two lists by target; a later file's mount replaces an earlier mount."""
    by_target = {use.target: use for use in (*old, *new)}
    return tuple(by_target[target] for target in sorted(by_target))


def _parse_use(entry: Entry) -> VolumeUse:
    if entry.value.__class__ is ScalarNode:
        return VolumeUse(_parse_short_syntax(entry), entry)
    raw = entry.fields(LONG_SYNTAX, required="target")
    return VolumeUse({"type": "volume", **raw}, entry)


def _parse_short_syntax(entry: Entry) -> dict[str, Any]:
    spec = text(entry)
    parts = _split_at_colons(spec)
    if not all(parts) or len(parts) > 3:
        problem = "has too many colons" if all(parts) else "has nothing between two colons"
        raise entry.refuse(
            f"{spec!r} {problem}" if spec else "the value must not be empty", "SOURCE:TARGET"
        )
    if len(parts) == 1:
        return {"type": "volume", "target": parts[0]}
    source, target, *options = parts
    raw: dict[str, Any] = {"type": "volume", "source": source, "target": target}
    if is_path(source):
        raw["type"] = "bind"
    for option in options[0].split(",") if options else ():
        if option in ("ro", "rw"):
            raw["read_only"] = option == "ro"
        elif option == "nocopy":
            raw["volume"] = {"nocopy": True}
        elif option in PROPAGATIONS:
            raw["bind"] = {"propagation": option}
    return raw


def _split_at_colons(spec: str) -> list[str]:
    parts, position = [], 0
    while position <= len(spec):
        end = spec.find(":", position + 2 if _drive.match(spec, position) else position)
        end = len(spec) if end < 0 else end
        parts.append(spec[position:end])
        position = end + 1
    return parts


def is_path(source: str) -> bool:
    """Whether a source is a path on the node, and not the name of a volume."""
    return source.startswith((".", "/", "~", "\\\\")) or _drive.match(source) is not None


def mounts(
    uses: Iterable[VolumeUse], volumes: Mapping[str, SharedResource], base: BaseDirectories
) -> list[Mount]:
    """Return the mounts, with the options of the file's ``volumes``; mistakes are collected."""
    result = []
    for use in uses:
        with use.entry.collecting_errors():
            result.append(_mount(use, volumes, base))
    return result


def _mount(use: VolumeUse, volumes: Mapping[str, SharedResource], base: BaseDirectories) -> Mount:
    raw, kind = use.raw, MountType(use.raw["type"])
    for option in ("bind", "volume", "tmpfs"):
        if option in raw and raw["type"] != option:
            raise use.entry.refuse(f"{option} options cannot be used with a {kind} mount")
    source = raw.get("source", "")
    more: dict[str, Any] = {}
    if kind is MountType.BIND:
        if not source:
            raise use.entry.refuse("'source' is missing")
        source = base.path(source)
        more["bind"] = _bind(raw["bind"]) if raw.get("bind") else None
    elif kind is MountType.TMPFS:
        if source:
            raise use.entry.refuse("a tmpfs has no source")
        if "tmpfs" in raw:
            options = raw["tmpfs"]
            flags = '[["exec"]]' if options.get("exec") else ""
            more["tmpfs"] = TmpfsOptions(options.get("size", 0), options.get("mode", 0), flags)
    elif kind is MountType.VOLUME and source:
        source, more["volume"] = _volume(use, volumes)
    elif own_labels := raw.get("volume", {}).get("labels"):
        more["volume"] = VolumeOptions(labels=own_labels)
    return Mount(
        target=raw["target"],
        source=source,
        type=kind,
        read_only=raw.get("read_only", False),
        consistency=raw.get("consistency", ""),
        **more,
    )


def _bind(raw: Mapping[str, Any]) -> BindOptions:
    return BindOptions(
        propagation=raw.get("propagation", ""),
        create_mountpoint=raw.get("create_host_path", False),
        **RECURSIVE[raw.get("recursive", "enabled")],
    )


def _volume(use: VolumeUse, volumes: Mapping[str, SharedResource]) -> tuple[str, VolumeOptions]:
    """Return a volume's full name, driver and labels."""
    key = use.raw["source"]
    if key not in volumes:
        raise undefined_error("volume", key, volumes, use.entry)
    volume, options = volumes[key], use.raw.get("volume", {})
    volume_fields = {"no_copy": options.get("nocopy", False), "subpath": options.get("subpath", "")}
    own_labels = options.get("labels", {})
    if volume.external:
        return volume.name, VolumeOptions(labels=own_labels, **volume_fields)
    return volume.name, VolumeOptions(
        labels={**own_labels, **volume.labels},
        driver=volume.raw.get("driver", ""),
        driver_options=volume.raw.get("driver_opts", {}),
        **volume_fields,
    )

"""Conversion of a container's mounts."""

import json
from collections.abc import Collection
from typing import Any

import attrs

from pyswarm._core.docker_api.convert.parts import (
    GoStruct,
    StructMapping,
    driver,
    nonnull,
    omitempty,
)
from pyswarm.errors import InvalidArgument
from pyswarm.model import BindOptions, Mount, MountType, TmpfsOptions, VolumeOptions
from pyswarm.model.parse import tmpfs_options
from pyswarm.model.specs import EMPTY_DRIVER, PROPAGATIONS
from pyswarm.model.strings import go_quote

BIND = StructMapping(
    BindOptions,
    Propagation="propagation",
    NonRecursive="non_recursive",
    CreateMountpoint="create_mountpoint",
    ReadOnlyNonRecursive="read_only_non_recursive",
    ReadOnlyForceRecursive="read_only_force_recursive",
)


def mount_of(data: GoStruct) -> Mount:
    """Convert a decoded body to a mount; as in Docker, the default type is a bind mount.

    Options that a service's mount cannot have (of an image or a cluster volume) are refused.
    """
    kind = _type_of(data.text("Type"))
    for field, allowed_type in (("ImageOptions", None), ("ClusterOptions", MountType.CLUSTER)):
        if data.pointer(field) is not None and kind is not allowed_type:
            raise InvalidArgument(
                f'invalid mount config for type "{kind}": field {field} must not be specified'
            )
    return Mount(
        target=data.text("Target"),
        source=data.text("Source"),
        type=kind,
        read_only=data.flag("ReadOnly"),
        consistency=data.text("Consistency"),
        bind=data.optional("BindOptions", _bind_of),
        volume=data.optional("VolumeOptions", _volume_of),
        tmpfs=data.optional("TmpfsOptions", _tmpfs_of),
    )


def empty_driver(data: GoStruct) -> str:
    """Return the entry in ``TaskSpec.given`` for a mount whose volume has an empty driver, as the
    CLI sends it; "" for any other mount."""
    config = data.struct("VolumeOptions").pointer("DriverConfig")
    if config is None or config.text("Name") or config.map("Options"):
        return ""
    return f"{EMPTY_DRIVER} {data.text('Target')}"


def show_mount(mount: Mount, empty_parts: Collection[str] = ()) -> dict[str, Any]:
    """Convert a mount to JSON; ``empty_parts`` is the field ``given`` of its task's spec."""
    has_empty_driver = f"{EMPTY_DRIVER} {mount.target}" in empty_parts
    return {
        **omitempty(
            Type=str(mount.type),
            Source=mount.source,
            Target=mount.target,
            ReadOnly=mount.read_only,
            Consistency=mount.consistency,
        ),
        **nonnull(
            BindOptions=mount.bind and _show_bind(mount.bind),
            VolumeOptions=mount.volume and _show_volume(mount.volume, has_empty_driver),
            TmpfsOptions=mount.tmpfs and _show_tmpfs(mount.tmpfs),
        ),
    }


def _type_of(word: str) -> MountType:
    """Convert a mount's type. As in Docker, only containers can mount images, not services."""
    if not word:
        return MountType.BIND
    for kind in MountType:
        if str(kind) == word.lower() and kind is not MountType.IMAGE:
            return kind
    raise InvalidArgument(f"invalid MountType: {go_quote(word)}")


def _bind_of(data: GoStruct) -> BindOptions | None:
    options = BIND.from_struct(data)
    propagation = options.propagation.lower()
    if propagation and propagation not in PROPAGATIONS:
        raise InvalidArgument(f"invalid MountPropagation: {go_quote(options.propagation)}")
    options = attrs.evolve(options, propagation=propagation)
    return None if options == BindOptions() else options


def _show_bind(options: BindOptions) -> dict[str, Any] | None:
    return BIND.show(attrs.evolve(options, propagation=options.propagation or PROPAGATIONS[0]))


def _volume_of(data: GoStruct) -> VolumeOptions:
    config = data.struct("DriverConfig")
    return VolumeOptions(
        no_copy=data.flag("NoCopy"),
        labels=data.map("Labels"),
        driver=config.text("Name"),
        driver_options=config.map("Options"),
        subpath=data.text("Subpath"),
    )


def _show_volume(options: VolumeOptions, has_driver: bool) -> dict[str, Any]:
    config = driver(options.driver, options.driver_options)
    return {
        **omitempty(NoCopy=options.no_copy, Labels=dict(options.labels), Subpath=options.subpath),
        **nonnull(DriverConfig=config if config or has_driver else None),
    }


def _tmpfs_of(data: GoStruct) -> TmpfsOptions:
    options = [list(option) for option in data.given("Options") or ()]
    return TmpfsOptions(
        size_bytes=data.number("SizeBytes"),
        mode=data.number("Mode"),
        options=json.dumps(options, separators=(",", ":")) if options else "",
    )


def _show_tmpfs(options: TmpfsOptions) -> dict[str, Any]:
    return omitempty(
        SizeBytes=options.size_bytes, Mode=options.mode, Options=tmpfs_options(options.options)
    )

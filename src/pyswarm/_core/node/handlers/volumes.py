"""The request handlers for cluster volumes (CSI): create, update, remove.

Only a volume's labels and availability can be changed. The program that calls the CSI plug-ins
records in the object what they did: creation, publication to nodes, deletion.
"""

from collections.abc import Iterator

from pyswarm._base.machine import Reason
from pyswarm._core.node.base.context import Context
from pyswarm._core.store import Reader, Transaction
from pyswarm._core.store.reader import free_id
from pyswarm.errors import AlreadyExists, FailedPrecondition, InvalidArgument
from pyswarm.model import TaskState, Volume, VolumeSpec, replace
from pyswarm.model.requests import CreateVolume, RemoveVolume, UpdateVolume
from pyswarm.model.rules.validate import validate_name


def create_volume(tx: Transaction, request: CreateVolume, context: Context) -> Volume:
    """Create the object of a volume. Its plug-in creates the volume itself later."""
    spec = request.spec
    if not spec.driver.name:
        raise InvalidArgument("driver must be specified")
    validate_name("volume", spec.name)
    mode = spec.access_mode
    if mode.block and (mode.mount_fs_type or mode.mount_flags):
        raise InvalidArgument("Volume AccessMode must specify either Mount or Block access type")
    _check_secrets(tx, spec)
    if tx.by_name("volume", spec.name) is not None:
        raise AlreadyExists(f"volume {spec.name} already exists")
    volume = Volume(id=request.id or free_id(tx, "volume", context.rng), spec=spec)
    return tx.create(volume, Reason("create-volume", (spec.name,)))


def _check_secrets(reader: Reader, spec: VolumeSpec) -> None:
    missing = [id for id in spec.secrets.values() if reader.secret(id) is None]
    if missing:
        raise InvalidArgument(f"secret(s) not found: {', '.join(missing)}")


def update_volume(tx: Transaction, request: UpdateVolume, context: Context) -> Volume:
    """Update a volume's labels and availability. Raises ``InvalidArgument`` for other changes."""
    volume: Volume = tx.need("volume", request.id)
    for field in _fixed_fields_changed(volume.spec, request.spec):
        raise InvalidArgument(f"{field} cannot be updated")
    return tx.update(
        replace(volume, spec=request.spec),
        Reason("update-volume", (volume.spec.name,)),
        expect=request.version,
    )


def _fixed_fields_changed(old: VolumeSpec, new: VolumeSpec) -> Iterator[str]:
    """Return Swarm's names of changed fields that must not change, in Swarm's order."""
    fields = (
        ("Name", old.name, new.name),
        ("Group", old.group, new.group),
        ("AccessibilityRequirements", old.requisite, new.requisite),
        ("AccessibilityRequirements", old.preferred, new.preferred),
        ("Driver", old.driver, new.driver),
        ("AccessMode", old.access_mode, new.access_mode),
        ("Secrets", old.secrets, new.secrets),
        ("CapacityRange", old.required_bytes, new.required_bytes),
        ("CapacityRange", old.limit_bytes, new.limit_bytes),
    )
    return (name for name, before, after in fields if before != after)


def remove_volume(tx: Transaction, request: RemoveVolume, context: Context) -> None:
    """Delete a volume at once with ``force``, or if its plug-in never created it. Otherwise mark
    it, so that the object is deleted after the plug-in has deleted the volume. Raises
    ``FailedPrecondition`` while the volume is in use."""
    volume: Volume = tx.need("volume", request.id)
    because = Reason("remove-volume", (volume.spec.name,))
    if not request.force and (volume.publish or _is_used(tx, volume)):
        raise FailedPrecondition("volume is still in use")
    if request.force or not volume.volume_id:
        tx.delete("volume", volume.id, because)
    else:
        tx.update(replace(volume, pending_delete=True), because)


def _is_used(reader: Reader, volume: Volume) -> bool:
    return any(
        volume.id in task.volumes for task in reader.tasks() if task.state <= TaskState.RUNNING
    )

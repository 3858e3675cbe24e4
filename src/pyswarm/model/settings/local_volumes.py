"""Data that only one node can provide, and that stays there when its task moves."""

from collections.abc import Callable, Iterable

from pyswarm.model.objects import Node, Task
from pyswarm.model.specs import Mount, TaskSpec, VolumeOptions
from pyswarm.model.states import MountType, TaskState

NETWORK_FILE_SYSTEMS = ("nfs", "nfs4", "cifs", "smb3", "ceph", "glusterfs")
"""The types of file system with which the local volume driver mounts storage of other hosts."""
SYSTEM_FOLDERS = ("/dev", "/etc", "/proc", "/run", "/sys", "/tmp", "/var/log", "/var/run")
"""The folders that a task mounts to reach its host, such as Docker's socket, not to keep data."""


def is_local_volume(mount: Mount) -> bool:
    """Return whether a mount is a volume on the node's own disk."""
    options = mount.volume or VolumeOptions()
    is_remote = _file_system(mount) in NETWORK_FILE_SYSTEMS
    return mount.type is MountType.VOLUME and options.driver in ("", "local") and not is_remote


def _named_local_mounts(spec: TaskSpec) -> list[Mount]:
    return [
        mount
        for mount in (spec.container.mounts if spec.container is not None else ())
        if mount.source and is_local_volume(mount)
        if ".Task.ID" not in mount.source and ".Task.Name" not in mount.source
    ]


def named_local_volumes(spec: TaskSpec) -> list[str]:
    """Return the names of the local volumes that a task's successor would use again."""
    return [mount.source for mount in _named_local_mounts(spec)]


def disk_mounts(spec: TaskSpec) -> list[Mount]:
    """Return the mounts of those of these volumes that are on a disk."""
    return [one for one in _named_local_mounts(spec) if _file_system(one) not in ("tmpfs", "ramfs")]


def written_volumes(spec: TaskSpec) -> list[str]:
    """Return the volumes of those mounts to which a task can write."""
    return [mount.source for mount in disk_mounts(spec) if not mount.read_only]


def written_host_paths(spec: TaskSpec) -> list[str]:
    """Return the sources of the bind mounts in which a task may keep data."""
    mounts = spec.container.mounts if spec.container is not None else ()
    paths = (each.source for each in mounts if each.type is MountType.BIND and not each.read_only)
    return [
        path
        for path in paths
        if not any(f"{path}/".startswith(f"{top}/") for top in SYSTEM_FOLDERS)
    ]


def _file_system(mount: Mount) -> str:
    return mount.volume.driver_options.get("type", "").lower() if mount.volume else ""


def left_volume_warnings(tasks: Iterable[Task], node_of: Callable[[str], Node | None]) -> list[str]:
    """Return a warning for each live task that is on another node than its slot's volumes."""

    def name_of(node_id: str) -> str:
        return node.hostname if (node := node_of(node_id)) and node.hostname else node_id

    return [
        describe_move(task, f"is placed on {name_of(task.node_id)}", name_of(task.volume_node))
        for task in tasks
        if task.volume_node and task.node_id not in ("", task.volume_node)
        if task.desired_state <= TaskState.COMPLETE
    ]


def describe_move(task: Task, move: str, node: str) -> str:
    """Return the warning that a task makes a ``move`` while its volumes stay on ``node``."""
    names = named_local_volumes(task.spec)
    return (
        f"{task.service_name}.{task.slot} {move}, but the data in the "
        f"volume{'s' * (len(names) > 1)} {', '.join(names)} stays on {node}"
    )

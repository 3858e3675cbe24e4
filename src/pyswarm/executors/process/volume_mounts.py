"""Mounts the file systems that volumes' options ask for, while tasks use them.

A mount is created when the first task that uses the volume starts, is shared by all tasks that use
the volume, and is removed when the last of them ends. A thread creates it in a mount namespace of
its own: so the host never sees it, and it ends with the thread, also when the node is killed. Tasks
receive copies of the mount as descriptors.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Mapping

import attrs

from pyswarm._io.loops.thread import DedicatedThread
from pyswarm._io.net.resolver import LookupFailed, look_up
from pyswarm.errors import TaskFailed
from pyswarm.executors.process import sandbox
from pyswarm.executors.volume_options import (
    MS_BIND,
    MS_RDONLY,
    MS_REC,
    MS_REMOUNT,
    MS_SILENT,
    PROPAGATIONS,
    parse_options,
    value_of,
)
from pyswarm.model.strings import mask_passwords

NETWORK_FILE_SYSTEMS = ("nfs", "nfs4", "cifs", "smb3")
"""Kinds of file systems whose server may be given by name; the kernel wants an address."""


@attrs.frozen
class VolumeMount:
    """A volume and the way in which a task mounts it."""

    name: str
    path: str
    """Where its directory is on the host."""
    options: Mapping[str, str] = attrs.field(repr=False)
    """The volume's validated options. They may hold the password of a server."""
    subpath: str = ""


class SharedMount:
    """One mount, and the thread whose mount namespace holds it."""

    def __init__(self) -> None:
        self.thread: DedicatedThread = DedicatedThread("pyswarm volume")
        self.users = 0
        self._is_made = False

    async def copy(self, use: VolumeMount) -> int:
        """Return a descriptor of the mount. A file server may be slow, so this can be cancelled."""
        await self.thread.run_abandonable(self._make, use)
        return await self.thread.run(_clone_mount, use)

    def _make(self, use: VolumeMount) -> None:
        if not self._is_made:
            sandbox.check_call("unshare", sandbox.libc.unshare(sandbox.CLONE_NEWNS))
            sandbox.mount("", "/", "", sandbox.MS_REC | sandbox.MS_SLAVE)
            mount(use)
            self._is_made = True

    def end(self) -> None:
        """End the mount with its thread, which may still wait for a file server."""
        if self.thread.is_idle:
            self.thread.stop()
        else:
            self.thread.stop_nowait()


def _clone_mount(use: VolumeMount) -> int:
    try:
        return sandbox.clone(use.path, use.subpath)
    except OSError as error:
        where = f"cannot access path {use.subpath} in volume {use.name}"
        reason = (
            "the path leads outside the volume" if error.errno == errno.EXDEV else _reason(error)
        )
        raise TaskFailed(f"starting container failed: {where}: {reason}") from None


class MountLease:
    """Descriptors of one task's mounts, kept at least until they are released. ``live`` has the
    mounts of all tasks of the executor."""

    def __init__(self, live: dict[str, SharedMount]) -> None:
        self._live = live
        self._held: list[tuple[str, SharedMount]] = []
        self.descriptors: list[int] = []

    async def add(self, use: VolumeMount) -> None:
        """Mount a volume, unless another task has done so. Raises :class:`TaskFailed`."""
        shared = self._live.setdefault(use.name, SharedMount())
        shared.users += 1
        self._held.append((use.name, shared))
        self.descriptors.append(await shared.copy(use))

    def close(self) -> None:
        """Close the descriptors after the supervisor received them."""
        while self.descriptors:
            os.close(self.descriptors.pop())

    def release(self) -> None:
        """Release the mounts: the task has ended."""
        while self._held:
            name, shared = self._held.pop()
            shared.users -= 1
            if not shared.users:
                del self._live[name]
                shared.end()


def mount(use: VolumeMount) -> None:
    """Mount a volume's file system in this thread's namespace. May block on the network."""
    kind, device, mount_options = (use.options.get(key, "") for key in ("type", "device", "o"))
    try:
        if not device:
            raise TaskFailed("missing device in volume options")
        device, mount_options = resolve_server(kind, device, mount_options)
        flags, data = parse_options(mount_options)
        _mount_calls(device, use.path, kind, flags, data)
    except TaskFailed as error:
        text = mask_passwords(
            f"error while mounting volume '{use.path}': {error.message}", mount_options
        )
        raise TaskFailed(f"starting container failed: {text}") from None


def _mount_calls(device: str, path: str, kind: str, flags: int, data: str) -> None:
    """Make the calls that create one mount, as Docker does."""
    mount_flags = flags & ~PROPAGATIONS
    if data or not (flags & MS_REMOUNT or device in ("", "none")):
        _mount_call(device, path, kind, mount_flags, data)
    if flags & PROPAGATIONS:
        _mount_call("", path, "", flags & (PROPAGATIONS | MS_REC | MS_SILENT), "", "remount")
    if mount_flags & MS_BIND and mount_flags & MS_RDONLY:
        _mount_call("", path, "", mount_flags | MS_REMOUNT, "", "remount-ro")


def _mount_call(
    device: str, path: str, kind: str, flags: int, data: str, action: str = "mount"
) -> None:
    try:
        sandbox.mount(device, path, kind, flags, data)
    except OSError as error:
        text = f"{action} {device}:{path}" if device else f"{action} {path}"
        text += f", flags: {flags:#x}" if flags else ""
        text += f", data: {data}" if data else ""
        raise TaskFailed(f"failed to mount local volume: {text}: {_reason(error)}") from None


def resolve_server(kind: str, device: str, mount_options: str) -> tuple[str, str]:
    """Return device and options with a file server's address in place of its name."""
    if kind not in NETWORK_FILE_SYSTEMS:
        return device, mount_options
    if name := value_of(mount_options, "addr"):
        address = address_of(name)
        resolved = [
            f"addr={address}" if part == f"addr={name}" else part
            for part in mount_options.split(",")
        ]
        return device, ",".join(resolved)
    host, slash, share = device.removeprefix("//").partition("/")
    if kind in ("cifs", "smb3") and device.startswith("//") and host:
        return f"//{address_of(host)}{slash}{share}", mount_options
    return device, mount_options


def address_of(name: str) -> str:
    """Return an address of a host; an IPv4 address, if it has one."""
    try:
        return look_up(name)[0]
    except LookupFailed as error:
        message = f"lookup {name}: {error}"
        raise TaskFailed(f"error resolving passed in network volume address: {message}") from None


def _reason(error: OSError) -> str:
    return os.strerror(error.errno or errno.EIO).lower()

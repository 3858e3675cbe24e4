"""A file system that loses power at a chosen operation, and the states that its disk may then have.

Every operation runs on a real directory, while a model tracks what is *durable*: the contents of
each file and the names in each directory as of their last sync. After the power loss every
operation fails, and :meth:`CrashFiles.survive` writes a directory as the restarted machine may find
it, with the unsynced part dropped, kept, or torn in the middle.
"""

from __future__ import annotations

import os
from pathlib import Path

from pyswarm.storage.files import SystemFiles


class QuietFiles(SystemFiles):
    """Real files that are never synced, for runs that do not end with a power loss."""

    def write(self, fd: int, data: bytes, offset: int, *, sync: bool) -> None:
        super().write(fd, data, offset, sync=False)

    def sync(self, fd: int) -> None:
        pass

    def sync_directory(self, path: Path) -> None:
        pass


class PowerLost(BaseException):
    """The machine has lost power. This is not an ``Exception``, so that no handler catches it."""


class CrashFiles(SystemFiles):
    """Loses power at operation number ``cut``, counted from 0, which no longer takes effect."""

    def __init__(self, cut: int = -1) -> None:
        self.cut = cut
        self.count = 0
        self.log: list[str] = []
        self.path_by_fd: dict[int, int] = {}  # fd → inode
        self.live: dict[int, bytearray] = {}  # inode → contents, as seen by the process
        self.durable: dict[int, bytes] = {}  # inode → contents, as synced
        self.names: dict[Path, int] = {}  # as seen by the process
        self.durable_names: dict[Path, int] = {}
        self.last_removed: Path | None = None
        self.next_inode = 1

    def step(self, what: str) -> None:
        if self.cut >= 0 and self.count >= self.cut:
            raise PowerLost(what)
        self.count += 1
        self.log.append(what)

    def create(self, path: Path) -> int:
        self.step(f"create {path.name}")
        fd = super().create(path)
        inode, self.next_inode = self.next_inode, self.next_inode + 1
        self.path_by_fd[fd] = inode
        self.names[path] = inode
        self.live[inode] = bytearray()
        self.durable[inode] = b""
        return fd

    def open(self, path: Path) -> int:
        self.step(f"open {path.name}")
        fd = super().open(path)
        self.path_by_fd[fd] = self.names[path]
        return fd

    def close(self, fd: int) -> None:
        self.path_by_fd.pop(fd)
        super().close(fd)

    def allocate(self, fd: int, size: int) -> None:
        self.step("allocate")
        super().allocate(fd, size)
        live = self.live[self.path_by_fd[fd]]
        live.extend(bytes(max(0, size - len(live))))

    def write(self, fd: int, data: bytes, offset: int, *, sync: bool) -> None:
        self.step("write")
        super().write(fd, data, offset, sync=False)
        live = self.live[self.path_by_fd[fd]]
        live.extend(bytes(max(0, offset - len(live))))
        live[offset : offset + len(data)] = data
        if sync:
            self.sync(fd)

    def sync(self, fd: int) -> None:
        self.step("sync")
        inode = self.path_by_fd[fd]
        self.durable[inode] = bytes(self.live[inode])

    def truncate(self, fd: int, size: int) -> None:
        self.step("truncate")
        super().truncate(fd, size)
        live = self.live[self.path_by_fd[fd]]
        del live[size:]
        live.extend(bytes(size - len(live)))

    def rename(self, source: Path, target: Path) -> None:
        self.step(f"rename {target.name}")
        # A file system may store the new name before the contents, which `survive` does not model.
        inode = self.names[source]
        assert self.durable[inode] == self.live[inode], f"{source} is renamed before it is synced"
        super().rename(source, target)
        self.names[target] = self.names.pop(source)

    def unlink(self, path: Path) -> None:
        if path in self.names:
            self.step(f"unlink {path.name}")
        super().unlink(path)
        del self.names[path]
        self.last_removed = path

    def sync_directory(self, path: Path) -> None:
        self.step("sync directory")
        for name in [name for name in self.durable_names if name.parent == path]:
            del self.durable_names[name]
        for name, inode in self.names.items():
            if name.parent == path:
                self.durable_names[name] = inode

    def survive(self, root: Path, target: Path, how: str) -> None:
        """Write the files of ``root`` that survive the power loss to ``target``.

        With ``how="dropped"`` all unsynced changes are lost, and with ``"kept"`` none are. With
        ``"torn"`` the names are as synced, and half of the unsynced contents survive. With
        ``"reordered"`` the names are as synced, except that the latest removal survives.
        """
        for fd in self.path_by_fd:
            os.close(fd)
        self.path_by_fd.clear()
        names = self.names if how == "kept" else dict(self.durable_names)
        if how == "reordered":
            names.pop(self.last_removed, None)
        for path, inode in names.items():
            place = target / path.relative_to(root)
            place.parent.mkdir(parents=True, exist_ok=True)
            place.write_bytes(self.contents(inode, how))

    def contents(self, inode: int, how: str) -> bytes:
        live, durable = bytes(self.live[inode]), self.durable[inode]
        if how in ("dropped", "reordered"):
            return durable
        if how == "kept":
            return live
        length = max(len(live), len(durable))
        pair = zip(live.ljust(length, b"\0"), durable.ljust(length, b"\0"), strict=True)
        changed = [place for place, (new, old) in enumerate(pair) if new != old]
        if not changed:
            return live
        middle = changed[len(changed) // 2]  # the first half of the changes reached the disk
        return live[:middle].ljust(middle, b"\0") + durable[middle:]


class FailingFiles(SystemFiles):
    """Operations fail with ``code`` while it is set: those named in ``at``, or all that write.
    A failing write leaves half of its data behind."""

    def __init__(self) -> None:
        self.code = 0
        self.at = {"create", "allocate", "write", "sync", "rename", "sync_directory"}

    def fail(self, operation: str) -> None:
        if self.code and operation in self.at:
            raise OSError(self.code, os.strerror(self.code))

    def create(self, path: Path) -> int:
        self.fail("create")
        return super().create(path)

    def allocate(self, fd: int, size: int) -> None:
        self.fail("allocate")
        super().allocate(fd, size)

    def write(self, fd: int, data: bytes, offset: int, *, sync: bool) -> None:
        if self.code and "write" in self.at:
            super().write(fd, data[: len(data) // 2], offset, sync=sync)
        self.fail("write")
        super().write(fd, data, offset, sync=sync)
        if sync:
            self.fail("sync")

    def sync(self, fd: int) -> None:
        self.fail("sync")
        super().sync(fd)

    def rename(self, source: Path, target: Path) -> None:
        self.fail("rename")
        super().rename(source, target)

    def sync_directory(self, path: Path) -> None:
        self.fail("sync_directory")
        super().sync_directory(path)

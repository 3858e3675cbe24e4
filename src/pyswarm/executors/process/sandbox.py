"""Builds a task's sandbox in its own namespaces: mounts, files, host name and sysctls.

The zygote (:mod:`.zygote`) receives this file as source code, so it uses only the standard library.
Its functions run in the task's own process, before the task's program starts. Everything that they
create belongs to namespaces that end with their last process, so nothing is left on the host,
however the task or its node ends.

A mount's target that does not exist on the host is not created there. Instead, a small tmpfs covers
the target's parent, with every entry of the parent bind-mounted into it (:meth:`_Tree.cover`); what
a task itself creates in such a directory is lost with the task. Inside a volume or a bound
directory the target is really created, as a container engine would do.

The plan is JSON:

- ``hostname``; ``sysctls``; ``ipc``: whether the task has its own IPC namespace;
- ``network``: the index of its network namespace among the passed descriptors, or -1 to use the
  host's network;
- ``user``: if present, the index of the user namespace to enter first;
- ``read_only``; ``writable``: directories that stay writable; ``staging``: an empty directory;
- ``drop``: capabilities by number; ``directory``: if present, it is created like a mount's target;
- ``isolation``: if present, the method (:mod:`.isolation`) by which the paths ``hide`` are hidden,
  except for ``keep`` inside them; ``may_trace``: whether other processes stay open to inspection;
- ``follows_host``: if present, the task sees what the host mounts later;
- ``mounts``, each with ``kind`` (bind, file or tmpfs), ``source`` or ``given`` (the index of a
  passed descriptor), ``target``, ``read_only``, ``options``, and for a source:

  - ``subpath``: the part of the source to mount, which cannot lead outside the source;
  - ``recursive``: whether mounts below are read-only too: "", "try" or "must";
  - ``flat``: whether submounts are left out;
  - ``follows``: the mount propagation, "" for private. With "slave", the task sees what the host
    later mounts there, and with "rslave" also in submounts. With "shared" and "rshared", the task's
    mounts also propagate to the host.
"""

import ctypes
import json
import os
import stat
import struct

CLONE_NEWNS, CLONE_NEWUTS, CLONE_NEWIPC = 0x00020000, 0x04000000, 0x08000000
CLONE_NEWNET, CLONE_NEWUSER = 0x40000000, 0x10000000
MS_RDONLY, MS_NOSUID, MS_NODEV, MS_NOEXEC, MS_REMOUNT = 1, 2, 4, 8, 32
MS_BIND, MS_MOVE, MS_REC, MS_PRIVATE, MS_SLAVE = 4096, 8192, 16384, 1 << 18, 1 << 19
MNT_DETACH = 2
# These system calls have the same numbers on all architectures.
SYS_OPEN_TREE, SYS_MOVE_MOUNT, SYS_OPENAT2, SYS_MOUNT_SETATTR = 428, 429, 437, 442
SYS_PIVOT_ROOT = {"x86_64": 155, "aarch64": 41, "riscv64": 41}
OPEN_TREE_CLONE, MOVE_FROM_DESCRIPTOR = 1, 4
AT_FDCWD, AT_EMPTY_PATH, AT_RECURSIVE, ATTR_RDONLY = -100, 0x1000, 0x8000, 1
RESOLVE_NO_MAGICLINKS, RESOLVE_BENEATH = 2, 8
PR_CAPBSET_DROP, SIGKILL = 24, 9
SCRATCH_DIRECTORIES = ("/run", "/tmp", "/var/tmp", "/dev/shm")  # nobody expects files to last here
ENTRIES_MAX = 4096  # the most entries of a covered directory; each needs a mount
MOUNTINFO_ESCAPES = {"\\040": " ", "\\011": "\t", "\\012": "\n", "\\134": "\\"}

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    # At run time, the zygote injects these names into this module's globals.
    from pyswarm.executors.process.landlock import deny, hide_other_processes

libc: ctypes.CDLL = ctypes.CDLL(None, use_errno=True)


class SandboxError(Exception):
    """The sandbox cannot provide what the task's spec requires."""


def check_call(operation: str, result: int) -> None:
    if result != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{operation}: {os.strerror(number).lower()}")


def mount(source: str, target: str, kind: str, flags: int, data: str = "") -> None:
    texts = [os.fsencode(text) or None for text in (source, target, kind, data)]
    done = libc.mount(texts[0], texts[1], texts[2], ctypes.c_ulong(flags), texts[3])
    check_call(f"mount {target}", done)


def set_read_only(target: str, *, recursive: bool, on: bool = True) -> None:
    """Make a mount read-only (or writable), with all mounts below it in one call if possible."""
    attributes = struct.pack("QQQQ", ATTR_RDONLY if on else 0, 0 if on else ATTR_RDONLY, 0, 0)
    flags = AT_RECURSIVE if recursive else 0
    done = libc.syscall(
        SYS_MOUNT_SETATTR, AT_FDCWD, os.fsencode(target), flags, attributes, len(attributes)
    )
    check_call(f"mount {target}", done)


def is_inside(path: str, top: str) -> bool:
    return path == top or path.startswith(top.rstrip("/") + "/")


class _Tree:
    """The task's file tree while it is built."""

    def __init__(self, staging: str) -> None:
        self.staging = staging
        self.own: list[str] = []  # where a missing target may be created: newest last
        self.covers: dict[str, int] = {}  # the device number of each, by path
        self.count: int = 0

    def stage(self, options: str) -> str:
        """Mount a new tmpfs in the staging directory, and return its path."""
        if not self.count:
            if any(is_inside(self.staging, top) for top in self.own):
                os.makedirs(self.staging, exist_ok=True)
            mount("tmpfs", self.staging, "tmpfs", MS_NOSUID | MS_NODEV, "mode=700,size=64k")
        self.count += 1
        path = f"{self.staging}/{self.count}"
        os.mkdir(path)
        mount("tmpfs", path, "tmpfs", MS_NOSUID | MS_NODEV, options)
        return path

    def cover(self, directory: str) -> None:
        """Mount a tmpfs over a host directory, and bind-mount the directory's entries into it."""
        # The listing tells the entries' types. `lstat` would wait for a mount's dead file server.
        entries = {entry.name: entry for entry in os.scandir(directory)}
        if len(entries) > ENTRIES_MAX:
            raise SandboxError(f"{directory} has too many entries to create a mount point in it")
        info = os.stat(directory)
        mode = stat.S_IMODE(info.st_mode)
        new = self.stage(f"mode={mode:o},uid={info.st_uid},gid={info.st_gid},size=64m")
        # Bind the entry that contains `new` first, while `new` is still empty, so that the mounts
        # of the other entries are not duplicated below it.
        for name in sorted(entries, key=lambda name: not is_inside(new, f"{directory}/{name}")):
            source, target = os.path.join(directory, name), f"{new}/{name}"
            try:
                if entries[name].is_symlink():
                    os.symlink(os.readlink(source), target)
                    continue
                if entries[name].is_dir(follow_symlinks=False):
                    os.mkdir(target)
                else:
                    os.close(os.open(target, os.O_CREAT | os.O_WRONLY, 0o600))
                mount(source, target, "", MS_BIND | MS_REC)
            except FileNotFoundError:
                pass  # it was removed meanwhile
        if directory == "/":
            self.enter(new)
        else:
            mount(new, directory, "", MS_MOVE)
        self.own.append(directory)
        self.covers[directory] = os.stat(directory).st_dev

    def enter(self, new: str) -> None:
        """Make ``new`` the root and detach the old one."""
        os.chdir(new)
        number = SYS_PIVOT_ROOT.get(os.uname().machine)
        if number is None:
            raise SandboxError("a mount right below / is not possible on this machine")
        check_call("pivot_root", libc.syscall(number, b".", b"."))
        check_call("umount", libc.umount2(b".", MNT_DETACH))
        os.chdir("/")
        self.count = 0  # the staging directory is another mount now

    def place(self, target: str, is_directory: bool) -> str:
        """Return ``target`` without symbolic links, created if it is missing."""
        path = os.path.realpath(target)
        if os.path.exists(path):
            if os.path.isdir(path) != is_directory:
                raise SandboxError(f"{target}: not a {'directory' if is_directory else 'file'}")
            if os.path.dirname(path) in self.covers:
                # A mount on the cover's own entry survives when the host replaces its file.
                libc.umount2(os.fsencode(path), MNT_DETACH)
            return path
        parent = os.path.dirname(path)
        while not os.path.isdir(parent):
            if os.path.lexists(parent):
                raise SandboxError(f"{target}: {parent} is not a directory")
            parent = os.path.dirname(parent)
        if not self.is_own(parent):
            self.cover(parent)
        os.makedirs(path if is_directory else os.path.dirname(path), exist_ok=True)
        if not is_directory:
            os.close(os.open(path, os.O_CREAT | os.O_WRONLY, 0o600))
        return path

    def is_own(self, directory: str) -> bool:
        """Return whether entries may be created in ``directory``: in a tmpfs or a task's volume.

        This includes subdirectories that were created in a tmpfs, but not those that are
        bind-mounted into it.
        """
        device = os.stat(directory).st_dev
        return any(
            is_inside(directory, top) and os.stat(top).st_dev == device
            for top in reversed(self.own)
        )


def enter(text: str, mount_fds: list[int]) -> None:
    """Apply the plan to this process."""
    plan = json.loads(text)
    if not is_landlock_only(plan):
        enter_namespaces(plan, mount_fds)
    if plan.get("isolation") == "landlock":
        deny(plan["hide"], plan["keep"])
    elif plan.get("isolation") and not plan["may_trace"] and not has_user_namespace(plan):
        hide_other_processes()
    drop_capabilities(plan)


def is_landlock_only(plan: dict[str, Any]) -> bool:
    return plan.get("isolation") == "landlock" and "follows_host" in plan


def has_user_namespace(plan: dict[str, Any]) -> bool:
    """Return whether the task gets a new user namespace, which also hides other processes."""
    return plan.get("isolation") == "userns" and "user" not in plan


def enter_user_namespace() -> None:
    """Create a user namespace in which this process keeps its user and group. It has all
    capabilities there until it runs its program."""
    uid, gid = os.geteuid(), os.getegid()
    check_call("unshare", libc.unshare(CLONE_NEWUSER))
    maps = {"setgroups": "deny", "uid_map": f"{uid} {uid} 1", "gid_map": f"{gid} {gid} 1"}
    for name, value in maps.items():
        set_sysctl(f"/proc/self/{name}", value)


def enter_namespaces(plan: dict[str, Any], mount_fds: list[int]) -> None:
    if "user" in plan:
        check_call("setns", libc.setns(mount_fds[plan["user"]], CLONE_NEWUSER))
    elif has_user_namespace(plan):
        enter_user_namespace()
    if plan["network"] >= 0:
        check_call("setns", libc.setns(mount_fds[plan["network"]], CLONE_NEWNET))
    flags = CLONE_NEWNS
    flags |= CLONE_NEWUTS if plan["hostname"] else 0
    flags |= CLONE_NEWIPC if plan["ipc"] else 0
    check_call("unshare", libc.unshare(flags))
    following = clone_following_mounts(plan["mounts"], ("shared", "rshared"))
    mount("", "/", "", MS_REC | MS_SLAVE)
    following.update(clone_following_mounts(plan["mounts"], ("slave", "rslave")))
    if "follows_host" not in plan:
        mount("", "/", "", MS_REC | MS_PRIVATE)
    if plan["hostname"]:
        name = os.fsencode(plan["hostname"])
        check_call("sethostname", libc.sethostname(name, len(name)))
    for name, value in plan["sysctls"].items():
        set_sysctl("/proc/sys/" + name.replace(".", "/"), value)
    tree = _Tree(plan["staging"])
    sources = [
        following[number] if number in following else open_source(planned_mount, mount_fds)
        for number, planned_mount in enumerate(plan["mounts"])
    ]
    if plan["read_only"]:
        for path in plan["writable"]:
            mount(path, path, "", MS_BIND | MS_REC)
        set_read_only("/", recursive=True)
        for path in plan["writable"]:
            set_read_only(path, recursive=True, on=False)
        tree.own += plan["writable"]
    covers = hide(plan) if plan.get("isolation") in ("mounts", "userns") else {}
    tree.own += covers
    for planned, source in zip(plan["mounts"], sources, strict=True):
        apply_mount(tree, planned, source)
    if plan.get("directory") and not os.path.lexists(plan["directory"]):
        tree.place(plan["directory"], True)
    for path, device in tree.covers.items():  # new files there would be lost with the task
        if plan["read_only"] or path not in SCRATCH_DIRECTORIES:
            covers[path] = device
    for path, device in covers.items():
        if os.path.isdir(path) and os.stat(path).st_dev == device:  # no other mount is on top
            mount("", path, "", MS_REMOUNT | MS_RDONLY | MS_NOSUID | MS_NODEV)
    for source in sources:
        if source >= 0:
            os.close(source)


def hide(plan: dict[str, Any]) -> dict[str, int]:
    """Cover the plan's ``hide`` paths, and mount its ``keep`` paths again. Return the device number
    of each covering tmpfs, by path. These mounts are still writable."""
    saved = {path: save_mount(path) for path in plan["keep"] if os.path.lexists(path)}
    covers: dict[str, int] = {}
    files = []
    for path in sorted({*plan["hide"], *saved}):  # a directory comes before its entries
        try:
            if path in saved:
                restore_mount(path, saved[path])
            elif os.path.isdir(path):
                info = os.stat(path)
                owner = f",uid={info.st_uid},gid={info.st_gid}" if os.geteuid() == 0 else ""
                options = f"mode={stat.S_IMODE(info.st_mode):o},size=64k{owner}"
                mount("tmpfs", path, "tmpfs", MS_NOSUID | MS_NODEV, options)
                covers[path] = os.stat(path).st_dev
            elif os.path.exists(path):
                files.append(path)
        except FileNotFoundError:
            pass  # another node has removed its directory meanwhile
    empty = f"{next(iter(covers))}/.empty" if covers else os.devnull
    for path in files:
        os.close(os.open(empty, os.O_CREAT | os.O_RDONLY, 0))
        mount(empty, path, "", MS_BIND)
    if plan["staging"]:
        os.makedirs(plan["staging"], exist_ok=True)
    return covers


def save_mount(path: str) -> int | str:
    """Return a copy of the mount at a path, or the target of a symbolic link."""
    return os.readlink(path) if os.path.islink(path) else clone(path)


def restore_mount(path: str, saved: int | str) -> None:
    """Recreate a mount or symbolic link at ``path`` from the result of :func:`save_mount`."""
    os.makedirs(os.path.dirname(path), exist_ok=True)
    if isinstance(saved, str):
        os.symlink(saved, path)
        return
    if stat.S_ISDIR(os.fstat(saved).st_mode):
        os.makedirs(path, exist_ok=True)
    elif not os.path.exists(path):
        os.close(os.open(path, os.O_CREAT | os.O_WRONLY, 0o600))
    attach(saved, path)
    os.close(saved)


def attach(source: int, path: str) -> None:
    """Mount what :func:`clone` has returned."""
    target = os.fsencode(path)
    done = libc.syscall(SYS_MOVE_MOUNT, source, b"", AT_FDCWD, target, MOVE_FROM_DESCRIPTOR)
    check_call(f"mount {path}", done)


def probe(method: str) -> None:
    """Print whether paths can be hidden with this method. It changes this process."""
    plan = {"hide": ["/dev"], "keep": [os.devnull], "staging": ""}
    try:
        if method == "userns":
            enter_user_namespace()
        check_call("unshare", libc.unshare(CLONE_NEWNS))
        mount("", "/", "", MS_REC | MS_SLAVE)
        hide(plan)
    except OSError:
        print("no")
    else:
        print("yes")


def drop_capabilities(plan: dict[str, Any]) -> None:
    """Drop the capabilities of the plan."""
    for number in plan["drop"]:
        check_call("capabilities", libc.prctl(PR_CAPBSET_DROP, number, 0, 0, 0))


def set_sysctl(path: str, value: str) -> None:
    try:
        with open(path, "w") as file:
            file.write(value)
    except OSError as error:
        reason = os.strerror(error.errno or 0).lower()
        raise OSError(error.errno, f"write {path}: {reason}") from None


def open_source(planned: dict[str, object], mount_fds: list[int]) -> int:
    """Open the sources of all mounts before any of them is covered or made read-only."""
    if planned["kind"] == "tmpfs":
        return -1
    number = planned["given"]
    if isinstance(number, int) and number >= 0:
        return mount_fds[number]
    return clone(str(planned["source"]), str(planned["subpath"]), flat=bool(planned["flat"]))


def clone_following_mounts(
    mounts: list[dict[str, Any]], propagations: tuple[str, str]
) -> dict[int, int]:
    """Clone the planned mounts that have one of these propagation modes. Return their descriptors
    by their index in ``mounts``."""
    return {
        number: clone_following(
            str(planned["source"]), flat=planned["flat"], is_shared="shared" in propagations
        )
        for number, planned in enumerate(mounts)
        if planned["follows"] in propagations
    }


def clone_following(source: str, *, flat: bool, is_shared: bool) -> int:
    """Return a copy of the mount at a path that receives later mounts there.

    If it is shared, mounts in the copy appear at the path too.
    """
    path, point, propagates = os.path.realpath(source), "", False
    for mount_point, tags in mount_points():
        if is_inside(path, mount_point) and len(mount_point) >= len(point):
            tag = "shared:" if is_shared else "master:"
            point, propagates = mount_point, any(flag.startswith(tag) for flag in tags)
    if not propagates:
        message = "it is not a shared mount" if is_shared else "it is not a shared or slave mount"
        raise SandboxError(f"path {source} is mounted on {point} but {message}")
    return clone(source, flat=flat)


def attach_with_private_submounts(source: int, path: str) -> None:
    def points_below() -> list[str]:
        return [point for point, _ in mount_points() if point != path and is_inside(point, path)]

    covered = points_below()  # the kernel goes on listing the mounts that the new one hides
    attach(source, path)
    points = points_below()
    for point in points:
        if points.count(point) > covered.count(point):
            mount("", point, "", MS_PRIVATE)


def mount_points() -> list[tuple[str, list[str]]]:
    """Return the mount points, oldest first, with their propagation."""
    points = []
    with open("/proc/self/mountinfo", "rb") as file:
        for line in file:
            fields = [os.fsdecode(field) for field in line.split()]
            point = fields[4]
            for code, character in MOUNTINFO_ESCAPES.items():
                point = point.replace(code, character)
            points.append((point, fields[6 : fields.index("-")]))
    return points


def clone(source: str, subpath: str = "", *, flat: bool = False) -> int:
    """Return a copy of the mount at a path, as a descriptor."""
    try:
        path_fds = [os.open(source, os.O_PATH | os.O_CLOEXEC)]  # type: ignore[attr-defined, unused-ignore]
    except OSError as error:
        reason = os.strerror(error.errno or 0).lower()
        raise OSError(error.errno, f"mount {source}: {reason}") from None
    try:
        if subpath:
            path_fds.append(open_beneath(path_fds[0], subpath))
        flags = OPEN_TREE_CLONE | AT_EMPTY_PATH | os.O_CLOEXEC | (0 if flat else AT_RECURSIVE)
        descriptor: int = libc.syscall(SYS_OPEN_TREE, path_fds[-1], b"", flags)
    finally:
        for fd in path_fds:
            os.close(fd)
    check_call(f"mount {source}", min(descriptor, 0))
    return descriptor


def open_beneath(top: int, path: str) -> int:
    """Open a path below a directory; symbolic links cannot lead out of it."""
    resolve = RESOLVE_BENEATH | RESOLVE_NO_MAGICLINKS
    open_how = struct.pack("QQQ", os.O_PATH | os.O_CLOEXEC, 0, resolve)  # type: ignore[attr-defined, unused-ignore]
    name = os.fsencode(path.lstrip("/") or ".")
    descriptor: int = libc.syscall(SYS_OPENAT2, top, name, open_how, len(open_how))
    check_call(f"mount {path}", min(descriptor, 0))
    return descriptor


def apply_mount(tree: _Tree, planned: dict[str, object], source: int) -> None:
    """Create one mount of the plan."""
    target = str(planned["target"])
    if planned["kind"] == "tmpfs":
        path = tree.place(target, True)
        options = str(planned["options"]).split(",")
        flags = MS_NOSUID | MS_NODEV | (MS_NOEXEC if "noexec" in options else 0)
        plain = [part for part in options if part not in ("exec", "noexec")]
        mount("tmpfs", path, "tmpfs", flags, ",".join(plain))
        tree.own.append(path)
        if is_inside(tree.staging, path):  # as with a tmpfs at /tmp and a temporary node
            tree.staging, tree.count = f"{path}/.pyswarm", 0
    else:
        is_directory = stat.S_ISDIR(os.fstat(source).st_mode)
        path = tree.place(target, is_directory)
        if planned["follows"] in ("slave", "shared"):
            attach_with_private_submounts(source, path)
        else:
            attach(source, path)
        if is_directory and not planned["read_only"]:
            tree.own.append(path)
        if is_inside(tree.staging, path):  # the mount hides the node's state directory
            tree.count = 0
            if planned["read_only"] and not os.path.isdir(tree.staging):
                raise SandboxError(
                    f"the read-only mount at {target} hides the node's state directory, in which "
                    "the task works; make the mount writable, or choose another target or state_dir"
                )
    if planned["read_only"]:
        try:
            set_read_only(path, recursive=bool(planned["recursive"]))
        except OSError:
            if planned["recursive"] == "must":
                raise
            set_read_only(path, recursive=False)


def join(pid: int, text: str) -> None:
    """Enter the namespaces of another process of the task, with no more rights than it has."""
    plan = json.loads(text)
    kinds = {"mnt": CLONE_NEWNS, "uts": CLONE_NEWUTS, "ipc": CLONE_NEWIPC, "net": CLONE_NEWNET}
    for name, kind in () if is_landlock_only(plan) else {"user": CLONE_NEWUSER, **kinds}.items():
        if os.path.samefile(f"/proc/{pid}/ns/{name}", f"/proc/self/ns/{name}"):
            continue  # the task shares this namespace with the host
        descriptor = os.open(f"/proc/{pid}/ns/{name}", os.O_RDONLY | os.O_CLOEXEC)
        check_call("setns", libc.setns(descriptor, kind))
        os.close(descriptor)
    if plan.get("isolation") == "landlock":
        deny(plan["hide"], plan["keep"])
    drop_capabilities(plan)


def hide_sockets(pid: int, text: str) -> None:
    """Hide the plan's sockets from a running task again, in a child process that the caller reaps.

    A mount that covers a socket disappears when a restarted node replaces that socket.
    """
    plan = json.loads(text)
    try:
        if plan.get("isolation") not in ("mounts", "userns") or os.fork():
            return
    except OSError:
        os.kill(pid, SIGKILL)  # it must not keep running without its isolation
        return
    try:
        join(pid, text)
        for path in plan["hide"]:
            if os.path.exists(path) and stat.S_ISSOCK(os.stat(path).st_mode):
                mount(os.devnull, path, "", MS_BIND)
    finally:
        os._exit(0)


def remount(pid: int, text: str, number: int, device: int, inode: int) -> None:
    """Create a mount of a running task again, in a child process that the caller reaps. The node
    checks the result (:mod:`.upkeep`)."""
    try:
        if os.fork():
            return
    except OSError:
        return
    try:
        plan = json.loads(text)
        user, mounts = (os.open(f"/proc/{pid}/ns/{name}", os.O_RDONLY) for name in ("user", "mnt"))
        if "user" in plan:  # an ordinary user can only copy the mounts of a namespace that it owns
            check_call("setns", libc.setns(user, CLONE_NEWUSER))
        check_call("unshare", libc.unshare(CLONE_NEWNS))
        mount("", "/", "", MS_REC | MS_PRIVATE)
        planned = plan["mounts"][number]
        source = open_source(planned, [])
        check_call("setns", libc.setns(mounts, CLONE_NEWNS))
        info = os.fstat(source)  # the task may have replaced the source with a symbolic link
        is_mounted = os.path.samestat(info, os.stat(planned["target"]))
        if (info.st_dev, info.st_ino) == (device, inode) and not is_mounted:
            apply_mount(_Tree(""), planned, source)
    finally:
        os._exit(0)

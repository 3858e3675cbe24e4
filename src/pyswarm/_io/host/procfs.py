"""The process table of Linux, from ``/proc``. A task's processes are all below its supervisor."""

import os
import sys
import threading
import time
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from ipaddress import IPv4Address, IPv6Address

from pyswarm._core.agent.executor import Usage
from pyswarm._io.host.socket_table import listeners_at

_LISTEN_STATES = {"tcp": " 0A ", "udp": " 07 "}  # as ``/proc/net`` shows them
EXEC_WAIT_MS = 100  # how long a search waits for a process that is in the middle of `exec`
_MEMORY_SIZE, _ENV_START, _ENV_END = 20, 47, 48  # indexes into `stat_fields`
_ENDED = (b"Z", b"X")  # the states of a zombie
PR_GET_DUMPABLE, PR_SET_DUMPABLE = 3, 4

_switching_user = threading.Lock()


def children_of(pid: int) -> list[int]:
    """Return the direct children of a process, of all its threads."""
    pids: list[int] = []
    try:
        for thread in os.listdir(f"/proc/{pid}/task"):
            with open(f"/proc/{pid}/task/{thread}/children", encoding="ascii") as file:
                pids += map(int, file.read().split())
    except OSError:
        pass  # it ended meanwhile
    return pids


def descendants(pid: int) -> list[int]:
    """Return all descendants of a process, nearest first."""
    pids = children_of(pid)
    for process in pids:
        pids += children_of(process)
    return pids


def is_alive(pid: int) -> bool:
    """Return whether a process of this id runs; a zombie does not."""
    words = stat_fields(pid)
    return bool(words) and words[0] not in _ENDED


def task_processes(session: int, mark: str) -> list[int]:
    """Return the running processes of a session except its leader, and those with ``mark`` in their
    environment."""
    pids = [int(name) for name in os.listdir("/proc") if name.isdecimal()]
    return [pid for pid in pids if pid != session and _belongs(pid, session, mark.encode())]


def _belongs(pid: int, session: int, mark: bytes) -> bool:
    words = stat_fields(pid)
    if not words or words[0] in _ENDED:
        return False
    if int(words[3]) == session:
        return True
    try:
        return mark in _environment(pid).split(b"\0")
    except OSError:
        return False  # it ended, or is another user's


def _environment(pid: int) -> bytes:
    """Return a process's environment. During ``exec`` it reads as empty or incomplete, so it is
    read again until it has the size that the kernel reports."""
    for attempt in range(EXEC_WAIT_MS):
        with open(f"/proc/{pid}/environ", "rb") as file:
            data = file.read()
        words = stat_fields(pid)
        if len(words) <= _ENV_END or words[_MEMORY_SIZE] == b"0":  # ended, or a kernel thread
            break
        start, end = int(words[_ENV_START]), int(words[_ENV_END])
        if end and len(data) == end - start and (data or attempt):
            break
        time.sleep(0.001)
    return data


def stat_fields(pid: int) -> list[bytes]:
    """Return the fields after a process's name, from its state on; none if it has gone."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:
            return file.read().rpartition(b")")[2].split()
    except OSError:
        return []


def host_cpu_seconds() -> float:
    """Return the total CPU time of this host since it booted, idle time included."""
    with open("/proc/stat", encoding="ascii") as file:
        words = file.readline().split()
    # The later columns hold guest time, which these already include.
    return sum(map(int, words[1:9])) / os.sysconf("SC_CLK_TCK")


def usage_below(pid: int) -> Usage:
    """Return CPU time (of ended children too), resident memory and number of the descendants."""
    ticks = pages = count = 0
    for process in descendants(pid):
        if words := stat_fields(process):
            ticks += sum(map(int, words[11:15]))
            pages += int(words[21])
            count += 1
    return Usage(ticks / os.sysconf("SC_CLK_TCK"), pages * os.sysconf("SC_PAGE_SIZE"), count)


def listening(
    pids: Iterable[int], protocol: str, ports: Collection[int] = ()
) -> list[tuple[str, int]]:
    """Return the addresses and ports at which these processes listen, by ``tcp`` or ``udp``. With
    ``ports``, the result may be limited to those, which is faster."""
    addresses: dict[tuple[str, int], None] = {}
    for pid in pids:
        inodes = _sockets_of(pid)
        if not inodes:
            continue
        with suppress(OSError):  # the kernel answers only for the caller's network namespace
            if ports and os.path.samefile(f"/proc/{pid}/ns/net", "/proc/thread-self/ns/net"):
                sockets = [listener for port in ports for listener in listeners_at(protocol, port)]
                addresses |= {(host, port): None for host, port, id in sockets if str(id) in inodes}
                continue
        for table in (protocol, f"{protocol}6"):
            addresses.update(dict.fromkeys(_entries(f"/proc/{pid}/net/{table}", protocol, inodes)))
    return list(addresses)


def _sockets_of(pid: int) -> dict[str, None]:
    with suppress(OSError):
        try:
            return _read_sockets(pid)
        except PermissionError:
            if os.geteuid() == 0:
                with _as_owner_of(pid):
                    return _read_sockets(pid)
    return {}


def _read_sockets(pid: int) -> dict[str, None]:
    inodes: dict[str, None] = {}
    for fd in os.listdir(f"/proc/{pid}/fd"):
        with suppress(FileNotFoundError):  # it was closed meanwhile
            target = os.readlink(f"/proc/{pid}/fd/{fd}")
            if target.startswith("socket:["):
                inodes[target[8:-1]] = None
    return inodes


@contextmanager
def _as_owner_of(pid: int) -> Iterator[None]:
    """Let this thread access files as a process's user. Root in a default container lacks
    ``CAP_SYS_PTRACE``, and can read another user's descriptors only in this way."""
    import ctypes  # it is slow to import

    libc, owner = ctypes.CDLL(None), os.stat(f"/proc/{pid}")
    with _switching_user:
        was_dumpable = libc.prctl(PR_GET_DUMPABLE, 0, 0, 0, 0)
        gid, uid = libc.setfsgid(owner.st_gid), libc.setfsuid(owner.st_uid)
        try:
            yield
        finally:
            libc.setfsuid(uid)
            libc.setfsgid(gid)
            libc.prctl(PR_SET_DUMPABLE, was_dumpable, 0, 0, 0)  # a switch turns core dumps off


def _entries(path: str, protocol: str, inodes: Mapping[str, None]) -> Iterable[tuple[str, int]]:
    state = _LISTEN_STATES[protocol]
    try:
        with open(path, encoding="ascii") as table:
            lines = [line for line in table if state in line]
    except OSError:
        return
    for line in lines:
        words = line.split()
        if words[9] in inodes:
            host, _, port = words[1].partition(":")
            yield _address(host), int(port, 16)


def _address(text: str) -> str:
    """Decode the kernel's form of an address: words of four bytes in the machine's order."""
    words = [bytes.fromhex(text[at : at + 8]) for at in range(0, len(text), 8)]
    packed = b"".join(word[::-1] if sys.byteorder == "little" else word for word in words)
    return str(IPv4Address(packed) if len(packed) == 4 else IPv6Address(packed))

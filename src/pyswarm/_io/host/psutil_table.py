"""The process table of systems other than Linux, by psutil.

Each function behaves like the one of the same name in :mod:`~pyswarm._io.host.procfs`. A
process that ends meanwhile, or that is another user's, is left out.
"""

import os
from collections.abc import Collection, Iterable
from contextlib import suppress

import psutil

from pyswarm._core.agent.executor import Usage


def descendants(pid: int) -> list[int]:
    return [process.pid for process in _below(pid)]


def _below(pid: int) -> list[psutil.Process]:
    try:
        return psutil.Process(pid).children(recursive=True)
    except psutil.Error:
        return []


def is_alive(pid: int) -> bool:
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.Error:
        return False


def task_processes(session: int, mark: str) -> list[int]:
    name, _, value = mark.partition("=")
    pids = []
    for pid in psutil.pids():
        with suppress(psutil.Error, OSError):
            if pid in (0, session) or not is_alive(pid):  # to `getsid`, 0 is the caller
                continue
            if os.getsid(pid) == session or psutil.Process(pid).environ().get(name) == value:
                pids.append(pid)
    return pids


def host_cpu_seconds() -> float:
    return float(sum(psutil.cpu_times()))


def usage_below(pid: int) -> Usage:
    """macOS does not report the CPU time of ended children."""
    seconds, size, count = 0.0, 0, 0
    for process in _below(pid):
        with suppress(psutil.Error), process.oneshot():
            times, memory = process.cpu_times(), process.memory_info()
            seconds += times.user + times.system + times.children_user + times.children_system
            size += memory.rss
            count += 1
    return Usage(seconds, size, count)


def listening(
    pids: Iterable[int], protocol: str, ports: Collection[int] = ()
) -> list[tuple[str, int]]:
    addresses: dict[tuple[str, int], None] = {}
    for pid in pids:
        with suppress(psutil.Error):  # the list of all sockets of the host would need root
            for connection in psutil.Process(pid).net_connections(
                "tcp" if protocol == "tcp" else "udp"
            ):
                is_listening = connection.status in (psutil.CONN_LISTEN, psutil.CONN_NONE)
                if is_listening and connection.laddr and not connection.raddr:
                    addresses[connection.laddr.ip, connection.laddr.port] = None
    return list(addresses)

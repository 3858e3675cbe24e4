"""Linux system calls that ``os`` lacks in builds of Python for old hosts, such as conda's."""

import ctypes
import os

PIDFD_OPEN = 434  # on every architecture; glibc has a wrapper only since 2.36
MFD_CLOEXEC = 1


def pidfd_open(pid: int) -> int:
    """Return a descriptor that refers to this process even after its pid has been reused."""
    return _descriptor(ctypes.CDLL(None, use_errno=True).syscall(PIDFD_OPEN, pid, 0))


def memfd_create(name: bytes) -> int:
    """Return a descriptor of a new file in memory, which programs do not inherit."""
    return _descriptor(ctypes.CDLL(None, use_errno=True).memfd_create(name, MFD_CLOEXEC))


def _descriptor(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result

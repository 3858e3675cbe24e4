"""Linux capabilities: their numbers, and those that a task must lose.

A task of a node that runs as root starts with the node's capabilities. ``capability_drop`` removes
some or all of them; ``capability_add`` restores dropped ones.
"""

import os
import sys
from collections.abc import Sequence
from contextlib import suppress

from pyswarm.errors import TaskRejected

NAMES = (
    *("CHOWN", "DAC_OVERRIDE", "DAC_READ_SEARCH", "FOWNER", "FSETID", "KILL", "SETGID", "SETUID"),
    *("SETPCAP", "LINUX_IMMUTABLE", "NET_BIND_SERVICE", "NET_BROADCAST", "NET_ADMIN", "NET_RAW"),
    *("IPC_LOCK", "IPC_OWNER", "SYS_MODULE", "SYS_RAWIO", "SYS_CHROOT", "SYS_PTRACE", "SYS_PACCT"),
    *("SYS_ADMIN", "SYS_BOOT", "SYS_NICE", "SYS_RESOURCE", "SYS_TIME", "SYS_TTY_CONFIG", "MKNOD"),
    *("LEASE", "AUDIT_WRITE", "AUDIT_CONTROL", "SETFCAP", "MAC_OVERRIDE", "MAC_ADMIN", "SYSLOG"),
    *("WAKE_ALARM", "BLOCK_SUSPEND", "AUDIT_READ", "PERFMON", "BPF", "CHECKPOINT_RESTORE"),
)
"""Capabilities by number, as in the kernel's ``capability.h``."""

SYS_ADMIN = NAMES.index("SYS_ADMIN")


def effective() -> int:
    """Return this process's capabilities as a bit mask; 0 if they cannot be read."""
    with suppress(OSError), open("/proc/self/status", encoding="ascii", errors="replace") as status:
        for line in status:
            if line.startswith("CapEff:"):
                return int(line.split()[1], 16)
    return 0


def can_make_namespaces() -> bool:
    """Return whether this node may create mount namespaces: it is root and not confined itself."""
    return sys.platform == "linux" and os.geteuid() == 0 and bool(effective() >> SYS_ADMIN & 1)


def capability_numbers(names: Sequence[str], field_name: str = "CapDrop") -> frozenset[int]:
    """Return the numbers of capabilities. ``field_name`` names the field in errors."""
    numbers: list[int] = []
    for name in names:
        short = name.upper().removeprefix("CAP_")
        if short == "ALL":
            numbers += range(len(NAMES))
        elif short in NAMES:
            numbers.append(NAMES.index(short))
        else:
            raise TaskRejected(f'invalid {field_name}: unknown capability: "CAP_{short}"')
    return frozenset(numbers)


def capabilities_to_drop(add: Sequence[str], drop: Sequence[str]) -> tuple[int, ...]:
    """Return the node's capabilities that the task must lose. Raises :class:`TaskRejected`."""
    added, dropped = capability_numbers(add, "CapAdd"), capability_numbers(drop)
    held = effective() if added or dropped else 0
    missing = sorted(number for number in added if not held >> number & 1)
    if missing and "ALL" not in (name.upper().removeprefix("CAP_") for name in add):
        raise TaskRejected(f"this node does not have the capability {NAMES[missing[0]]} itself")
    return tuple(sorted(number for number in dropped - added if held >> number & 1))

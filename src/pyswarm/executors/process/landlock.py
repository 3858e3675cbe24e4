"""Restricts a task's process with Landlock, which needs no privileges. See landlock(7).

The zygote receives this file as source code, so it uses only the standard library.

Landlock can only allow a directory with everything below it. To deny one path, :func:`deny` allows
all other entries of each directory above that path. A file that is created directly in one of those
directories afterwards has no rule, so the task cannot read it.

A process in any Landlock domain cannot inspect processes outside that domain, even as root. That
includes ``/proc/PID/root``, through which it would otherwise see their mounts.
"""

import ctypes
import os
import struct

SYS_CREATE_RULESET, SYS_ADD_RULE, SYS_RESTRICT_SELF = 444, 445, 446  # on all architectures
CREATE_RULESET_VERSION, RULE_PATH_BENEATH, SCOPE_ABSTRACT_UNIX_SOCKET = 1, 1, 1
READ_FILE, REFER, RESOLVE_UNIX = 1 << 2, 1 << 13, 1 << 16
PR_SET_NO_NEW_PRIVS = 38

ABI_REFER = 2  # the first version that lets a task move files between directories
ABI_SCOPE = 6
ABI_RESOLVE_UNIX = 9  # the first version that can deny connections to a socket file

libc: ctypes.CDLL = ctypes.CDLL(None, use_errno=True)


def abi() -> int:
    """Return the kernel's version of Landlock, or 0 if it is not available."""
    return max(0, int(libc.syscall(SYS_CREATE_RULESET, None, 0, CREATE_RULESET_VERSION)))


def deny(hidden: list[str], visible: list[str]) -> None:
    """Prevent this process from reading or connecting to anything in ``hidden``, except for the
    paths in ``visible``."""
    access = READ_FILE | (RESOLVE_UNIX if abi() >= ABI_RESOLVE_UNIX else 0)
    ruleset = create(access | REFER, 0)
    allow(ruleset, "/", REFER)  # the kernel still refuses a move or link that would gain access
    for path in (*siblings(hidden), *visible):
        allow(ruleset, path, access)
    check_result(libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
    enforce(ruleset)


def hide_other_processes() -> None:
    """Put this process into a domain of its own, if the kernel can do so without forbidding mounts.

    A domain must restrict something. Connections to abstract Unix sockets of other programs are the
    smallest thing that it can restrict, and a container cannot make such connections either.
    """
    if abi() >= ABI_SCOPE:
        enforce(create(0, SCOPE_ABSTRACT_UNIX_SOCKET))


def siblings(hidden: list[str]) -> list[str]:
    """Return the paths that cover the whole file tree except ``hidden``."""
    above = set()
    for path in hidden:
        while path != "/":
            path = os.path.dirname(path)
            above.add(path)
    paths = []
    for directory in above:
        if not any(f"{directory}/".startswith(f"{path}/") for path in hidden):
            try:
                paths += [os.path.join(directory, name) for name in os.listdir(directory)]
            except OSError:
                pass  # entries that cannot be listed get no rule
    return [path for path in paths if path not in above and path not in hidden]


def allow(ruleset: int, path: str, access: int) -> None:
    try:
        fd = os.open(path, os.O_PATH | os.O_NOFOLLOW)  # type: ignore[attr-defined, unused-ignore]
    except OSError:
        return  # it was removed meanwhile, or is out of this user's reach
    # A rule for a link has no effect. Testing for one would wait for a mount's dead file server.
    rule = struct.pack("=Qi", access, fd)
    check_result(libc.syscall(SYS_ADD_RULE, ruleset, RULE_PATH_BENEATH, rule, 0))
    os.close(fd)


def create(access: int, scopes: int) -> int:
    attributes = struct.pack("QQQ", access, 0, scopes)
    return check_result(libc.syscall(SYS_CREATE_RULESET, attributes, len(attributes), 0))


def enforce(ruleset: int) -> None:
    check_result(libc.syscall(SYS_RESTRICT_SELF, ruleset, 0))
    os.close(ruleset)


def check_result(result: int) -> int:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, f"landlock: {os.strerror(number).lower()}")
    return result

"""Runs a program on Linux without what macOS lacks: ``python simulate_macos.py PROGRAM [ARG ...]``.

This exercises the code paths for other systems, but not the behaviour of the macOS kernel.
Third-party libraries are imported first, so they keep their Linux code paths.

``ALIASES`` in the environment lists the loopback addresses that root has added to 127.0.0.1.
"""

import errno
import fcntl
import os
import resource
import select
import signal
import socket
import sys
from types import SimpleNamespace

LACKING = {
    os: "fdatasync posix_fallocate memfd_create pidfd_open pipe2 splice sched_getaffinity "
    "O_PATH RWF_DSYNC",
    resource: "prlimit",
    select: "epoll",
    signal: "SIGRTMIN SIGRTMAX",
    socket: "AF_NETLINK MSG_CMSG_CLOEXEC SOCK_CLOEXEC SOCK_SEQPACKET SO_PEERCRED TCP_KEEPIDLE",
}
FOLDERS = ("/proc/", "/sys/", "/dev/shm/")
ADDRESSES = ("127.0.0.1", *os.environ.get("ALIASES", "").split())


def checked(path):
    if f"{path}/".startswith(FOLDERS):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
    return path


def refuse(event, args):
    if event in ("open", "os.listdir", "os.scandir"):
        checked(args[0])
    if event == "ctypes.dlsym" and args[1] in ("prctl", "unshare", "setns"):
        raise AttributeError(args[1])
    if event == "socket.bind" and args[1][0].startswith("127.") and args[1][0] not in ADDRESSES:
        raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))


def resemble():
    sys.platform = "darwin"
    for module, names in LACKING.items():
        for name in names.split():
            vars(module).pop(name, None)
    fcntl.F_FULLFSYNC = fcntl.F_GETFD  # it does nothing here
    stat = os.stat
    os.stat = lambda path, **how: stat(checked(path), **how)
    sys.addaudithook(refuse)


def run_text(text, *args):
    """Run code like ``python -c``, which is how the zygote is started."""
    resemble()
    sys.argv = ["-c", *args]
    exec(text, {"__name__": "__main__"})


def run_file(path, *args):
    import runpy
    import shlex
    import tempfile
    import urllib.request  # noqa: F401
    import zoneinfo  # noqa: F401

    import psutil
    import trio

    trio._core._io_epoll.select = SimpleNamespace(**vars(select))
    psutil.PROCFS_PATH = "//proc"
    with tempfile.TemporaryDirectory() as folder:
        command = shlex.join([sys.executable, "-I", "-S", __file__])
        with open(f"{folder}/python", "w") as python:
            python.write(f'#!/bin/sh\n[ "$1" = -I ] && shift 2 && exec {command} "$@"\n')
            python.write(f'exec {shlex.quote(sys.executable)} "$@"\n')
        os.chmod(python.name, 0o755)
        sys.executable, sys.argv = python.name, [path, *args]
        resemble()
        runpy.run_path(path, run_name="__main__")


if __name__ == "__main__":
    if sys.argv[1] == "-c":
        run_text(*sys.argv[2:])
    elif sys.argv[1] == "-":
        run_text(sys.stdin.read(), *sys.argv[2:])
    else:
        run_file(*sys.argv[1:])

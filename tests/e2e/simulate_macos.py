"""Runs a program on Linux without what macOS lacks: ``python simulate_macos.py PROGRAM [ARG ...]``.

``-c TEXT`` and ``-m MODULE`` work too. Python processes that the program starts are simulated as
well, if they are helpers of pyswarm or their arguments mention it.

This exercises the code paths for other systems. Of the behaviour of macOS, it has only the long
temporary path, the limits on socket paths and open files, and the errors of reset connections.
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
    signal: "SIGRTMIN SIGRTMAX pidfd_send_signal sigwaitinfo",
    socket: "AF_NETLINK MSG_CMSG_CLOEXEC SOCK_CLOEXEC SOCK_SEQPACKET SO_MARK SO_PEERCRED "
    "TCP_KEEPIDLE TCP_USER_TIMEOUT",
}
FOLDERS = ("/proc/", "/sys/", "/dev/shm/")
ADDRESSES = ("127.0.0.1", *os.environ.get("ALIASES", "").split())
SOCKET_PATH_BYTES_MAX = 103
OPEN_FILES = 256
USUAL_TMPDIR = "/var/folders/k5/bxy40w394cz_z73k7f69bc2h0000gn/T"

LAUNCHER = """#!/bin/sh
case "$*" in
-I*) shift 2; exec {python} -I -S {script} "$@" ;;
-[cm]*pyswarm*) exec {python} -P {script} --child "$0" "$@" ;;
esac
exec {python} "$@"
"""


def checked(path):
    if f"{path}/".startswith(FOLDERS):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
    return path


def refuse(event, args):
    if event in ("open", "os.listdir", "os.scandir"):
        checked(args[0])
    if event == "ctypes.dlsym" and args[1] in ("prctl", "unshare", "setns"):
        raise AttributeError(args[1])
    if event in ("socket.bind", "socket.connect"):
        sock, address = args
        if sock.family == socket.AF_UNIX:
            if len(os.fsencode(address)) > SOCKET_PATH_BYTES_MAX:
                raise OSError("AF_UNIX path too long")
            checked(os.fsdecode(address))
        elif (host := os.fsdecode(address[0])).startswith("127.") and host not in ADDRESSES:
            raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))


def failing_after_reset(method):
    """Make a method of sockets fail once the connection is shut down in both directions."""

    def call(sock, *args):
        if sock.fileno() >= 0:
            poll, both = select.poll(), select.POLLHUP | select.POLLRDHUP
            poll.register(sock, both)
            if any(events & both == both for _, events in poll.poll(0)):
                raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))
        return method(sock, *args)

    return call


def resemble():
    sys.platform = "darwin"
    for module, names in LACKING.items():
        for name in names.split():
            vars(module).pop(name, None)
    os.process_cpu_count = os.cpu_count  # as it is without sched_getaffinity
    fcntl.F_FULLFSYNC = fcntl.F_GETFD  # it does nothing here
    stat = os.stat
    os.stat = lambda path, **how: stat(checked(path), **how)
    for name in ("setsockopt", "getpeername", "getsockname"):
        setattr(socket.socket, name, failing_after_reset(getattr(socket.socket, name)))
    sys.addaudithook(refuse)


def run(first, *args):
    """Run a program, given the arguments of ``python``."""
    resemble()
    if first in ("-", "-c"):
        text, *args = (sys.stdin.read(), *args) if first == "-" else args
        sys.argv = [first, *args]
        exec(text, {"__name__": "__main__"})
        return

    import runpy

    if first == "-m":
        sys.argv = list(args)
        runpy.run_module(args[0], run_name="__main__", alter_sys=True)
    else:
        sys.argv = [first, *args]
        runpy.run_path(first, run_name="__main__")


def run_with_libraries(launcher, *args):
    import asyncio  # noqa: F401
    import urllib.request  # noqa: F401
    import zoneinfo  # noqa: F401

    import psutil
    import trio

    trio._core._io_epoll.select = SimpleNamespace(**vars(select))
    psutil.PROCFS_PATH = "//proc"
    sys.executable = launcher
    run(*args)


def main(*args):
    """Set up what child processes inherit, and run the program."""
    import shlex
    import tempfile

    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (OPEN_FILES, hard))
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o711)
        os.makedirs(f"{folder}/private/var")
        os.symlink("private/var", f"{folder}/var")
        os.environ["TMPDIR"] = tempfile.tempdir = f"{folder}/var/T".ljust(len(USUAL_TMPDIR), "x")
        os.mkdir(tempfile.tempdir)
        with open(f"{folder}/python", "w") as launcher:
            python, script = shlex.quote(sys.executable), shlex.quote(__file__)
            launcher.write(LAUNCHER.format(python=python, script=script))
        os.chmod(launcher.name, 0o755)
        run_with_libraries(launcher.name, *args)


if __name__ == "__main__":
    if sys.flags.no_site:  # a helper, which uses only the standard library
        run(*sys.argv[1:])
    elif sys.argv[1] == "--child":
        run_with_libraries(*sys.argv[2:])
    else:
        main(*sys.argv[1:])

"""The helper process that holds the network namespaces of an unprivileged node's tasks.

``unshare`` starts a Python interpreter in new user and network namespaces, where it has root's
rights, and this file's source is its program. If tasks have survived an earlier node, it gets a
descriptor of their user namespace as its argument, and enters that namespace instead. It only
carries out requests; all knowledge of networks is in :mod:`pyswarm._io.dataplane.rootless.userns`.

Requests arrive at two ``SOCK_SEQPACKET`` sockets, descriptors 0 and 1. Each socket is served by its
own process, so that a slow ``run`` request does not delay an ``open`` request. A request is JSON,
and may have a file descriptor attached. The answer is an error message, which is empty on success.
The requests are:

``run SCRIPT``        run it with ``sh``; ``$NAMESPACE`` is the attached descriptor's ``/proc`` path
``new``               make a network namespace, and return its descriptor
``open KIND COUNT``   open sockets, in the attached network namespace, if any
``guard``             take a pidfd, and kill that process when the node closes this socket

When the node closes its end of the sockets, or exits, both processes end, and the kernel
removes the namespaces in which no task is left.
"""

import ctypes
import json
import os
import signal
import socket
import struct
import subprocess
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

CLONE_NEWNET, CLONE_NEWUSER = 0x40000000, 0x10000000
CAPABILITIES_V3, PR_CAP_AMBIENT, PR_CAP_AMBIENT_RAISE = 0x20080522, 47, 2
IP_FREEBIND = 15
PIDFD_SEND_SIGNAL = 424  # conda's builds of Python lack its wrapper
PACKET_BYTES_MAX = 1 << 17
OWN_NAMESPACE = "/proc/self/ns/net"

libc: ctypes.CDLL = ctypes.CDLL(None, use_errno=True)


def check_result(result: int) -> None:
    """Raise ``OSError`` if a libc call has failed."""
    if result != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))


def enter(user_namespace: int) -> None:
    """Enter a user namespace and a new network namespace, and pass the capabilities there on to
    programs. ``nsenter --keep-caps`` would do this, but only since util-linux 2.39."""
    check_result(libc.setns(user_namespace, CLONE_NEWUSER))
    os.close(user_namespace)
    check_result(libc.unshare(CLONE_NEWNET))
    header = ctypes.create_string_buffer(struct.pack("Ii", CAPABILITIES_V3, 0))
    sets = (ctypes.c_uint32 * 6)()  # effective, permitted and inheritable, in two halves
    check_result(libc.capget(header, sets))
    sets[2], sets[5] = sets[1], sets[4]
    check_result(libc.capset(header, sets))
    for number in range((sets[4] << 32 | sets[1]).bit_length()):
        words = map(ctypes.c_ulong, (PR_CAP_AMBIENT_RAISE, number, 0, 0))
        check_result(libc.prctl(PR_CAP_AMBIENT, *words))


def run(script: str, received_fds: list[int]) -> None:
    namespace = "".join(f"/proc/self/fd/{fd}" for fd in received_fds)
    env = {**os.environ, "LC_ALL": "C", "NAMESPACE": namespace}
    done = subprocess.run(
        ["sh", "-e"], input=script, env=env, pass_fds=received_fds, capture_output=True, text=True
    )
    if done.returncode != 0:
        raise OSError(done.stderr.strip().rpartition("\n")[2] or "it failed")


def open_sockets(kind: int, count: int) -> list[int]:
    """Return sockets that can be bound to addresses which do not exist yet."""
    opened = []
    for _ in range(count):
        sock = socket.socket(socket.AF_INET, kind)
        sock.setsockopt(socket.IPPROTO_IP, IP_FREEBIND, 1)
        opened.append(sock.detach())
    return opened


def handle_request(command: str, words: list[Any], received_fds: list[int], home: int) -> list[int]:
    """Carry out a request; return the descriptors for the answer."""
    if command == "run":
        run(words[0], received_fds)
        return []
    try:
        if command == "new":
            check_result(libc.unshare(CLONE_NEWNET))
            return [os.open(OWN_NAMESPACE, os.O_RDONLY)]
        for namespace in received_fds:
            check_result(libc.setns(namespace, CLONE_NEWNET))
        return open_sockets(*words)
    finally:
        check_result(libc.setns(home, CLONE_NEWNET))


def serve(connection: socket.socket) -> None:
    home, guarded = os.open(OWN_NAMESPACE, os.O_RDONLY), []
    while True:
        packet, received_fds, _, _ = socket.recv_fds(connection, PACKET_BYTES_MAX, 1)
        if not packet:
            break
        (command, *words), opened, error = json.loads(packet), [], ""
        if command == "guard":
            guarded += [os.dup(fd) for fd in received_fds]
        else:
            try:
                opened = handle_request(command, words, received_fds, home)
            except OSError as problem:
                error = problem.strerror or str(problem)
        socket.send_fds(connection, [json.dumps(error).encode()], opened)
        for descriptor in (*received_fds, *opened):
            os.close(descriptor)
    for process in guarded:
        libc.syscall(PIDFD_SEND_SIGNAL, process, signal.SIGKILL, None, 0)  # fails if it has ended


if __name__ == "__main__":
    # The node's program may ignore or block SIGCHLD, which would hide the failure of a script.
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    # Operators send these signals to the daemon, and they must not kill this helper.
    for number in (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, signal.SIG_IGN)
    if sys.argv[1:]:
        enter(int(sys.argv[1]))
    serve(socket.socket(fileno=0 if os.fork() else 1))

"""Lets a supervisor outlive its node and connect to the next one (live restore).

The zygote (:mod:`.zygote`) receives this file as source code, so it uses only the standard library.

The supervisor listens at a socket in its task's *live directory* before it starts the task. A node
finds a task through that socket and never through a process id, which could have been reused. The
supervisor greets each node with a frame: its process id, the task's process id, the descriptors
that it was given, and the first node's record of the task. The record contains the environment, so
it is kept in memory only. When the task ends, the supervisor saves its messages about the start
and the end in the file ``outcome``.

If the socket is removed, usually with the node's state directory, no node can find the task again.
The supervisor then stops it, so that it does not run forever beside its successor.

A supervisor may be older than the node that adopts it. Later releases must therefore keep reading
these files and messages, and may only append fields to them.
"""

import fcntl
import os
import signal
import socket
import time

SOCKET, OUTCOME, SUMMARY = "socket", "outcome", "summary.json"
CHECK_S = 5.0  # how often a supervisor without a node checks that it can still be found


class Handover:
    """The supervisor's side of live restore. ``kept`` are temporary directories that the task
    needs. ``hosts_files`` are its complete and its partial hosts file, if it has them."""

    def __init__(
        self,
        directory: str,
        kept: list[str],
        hosts_files: list[str],
        record: str,
        stop_signal: int,
        grace_s: float,
    ) -> None:
        self.hosts_files = hosts_files
        self.hosts_fds: list[int] = []
        self.stop_signal = stop_signal
        self.grace_s = grace_s
        self.inode: int = 0  # the socket's inode
        self.due_at: float = 0.0  # the time of the next check, or of the end of the grace period
        self.is_abandoned: bool = False
        self.directory = directory
        self.kept = kept
        self.record = record
        self.listener: socket.socket = socket.socket(socket.AF_UNIX)
        self.locks: list[int] = []
        self.outcome: str = ""

    def open(self) -> None:
        """Listen for the next node, and keep other nodes from removing the directories."""
        for directory in self.kept:
            for path in (directory, f"{directory}/lock"):
                try:
                    self.locks.append(os.open(path, os.O_RDONLY | os.O_NOFOLLOW))
                    fcntl.flock(self.locks[-1], fcntl.LOCK_SH | fcntl.LOCK_NB)
                except OSError:
                    pass  # a cleaner of temporary files has removed it
        for path in self.hosts_files:  # opened now, since the task's mount outlasts their names
            try:
                self.hosts_fds.append(os.open(path, os.O_RDWR | os.O_NOFOLLOW))
            except OSError:
                pass  # a cleaner has removed it
        os.chdir(self.directory)  # the whole path may be too long for a socket's address
        self.listener.bind(SOCKET)
        self.inode = os.stat(SOCKET).st_ino
        os.chdir("/")
        self.listener.listen()

    def accept(self, control: int, task: int, mount_fds: list[int]) -> bool:
        """Greet a node, and move its connection to the descriptor ``control``. Return whether that
        succeeded."""
        fields = [str(os.getpid()), str(task), ",".join(map(str, mount_fds)), self.record]
        data = "\0".join(fields).encode()
        try:
            with self.listener.accept()[0] as node:
                node.sendall(len(data).to_bytes(4, "big") + data)
                os.dup2(node.fileno(), control)
        except OSError:
            return False
        return True

    def complete_hosts(self) -> None:
        """Add the names to the task's ``/etc/hosts`` that it has left to the node's DNS server."""
        if len(self.hosts_fds) < 2:
            return
        complete, partial = self.hosts_fds
        try:
            data = os.pread(complete, os.fstat(complete).st_size, 0)
            os.pwrite(partial, data, 0)
            os.ftruncate(partial, len(data))
        except OSError:
            pass  # with a full disk, these names resolve again when the node is back

    def due_signal(self) -> int:
        """Return the signal to send now to a task whose node is away, or 0: the stop signal once no
        node can find the task any more, and SIGKILL after its grace period."""
        now = time.monotonic()
        if now < self.due_at:
            return 0
        self.due_at = now + CHECK_S
        if self.is_abandoned:
            return signal.SIGKILL
        if self.can_be_found():
            return 0
        self.is_abandoned, self.due_at = True, now + self.grace_s
        return self.stop_signal

    def can_be_found(self) -> bool:
        try:
            return os.stat(f"{self.directory}/{SOCKET}").st_ino == self.inode
        except FileNotFoundError, NotADirectoryError:
            return False
        except OSError:
            return True  # the disk may recover

    def pause(self) -> float:
        """Return the seconds until :meth:`due_signal` must be called."""
        return min(max(self.due_at - time.monotonic(), 0.0), CHECK_S)

    def note(self, message: str) -> None:
        """Remember a message about the task's start or end. Save all messages once the task has
        ended."""
        self.outcome += message + "\n"
        if message.startswith("pid"):
            return
        while self.locks:
            os.close(self.locks.pop())
        path = f"{self.directory}/{OUTCOME}"
        try:
            with open(path + ".new", "w", encoding="utf-8") as file:
                file.write(self.outcome)
            os.rename(path + ".new", path)
        except OSError:
            pass  # with a full disk, only a connected node learns the exit code

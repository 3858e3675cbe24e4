"""Supervises a command that may run only while a lease lasts.

This program is appended to the source of :mod:`.supervisor`, and runs in a process of its own. It
knows when the lease expires, so it kills the command in time even if the lease's holder has been
killed or stopped. Unlike a task, the command has the holder's streams and terminal.

The holder sends a frame with the deadline, the process group for the command (0 for a new one), the
environment entry that marks its processes, the number of arguments, the arguments and the
environment. It then sends ``signal N``, ``kill``, or ``until T`` with a later deadline by the
host's boot clock. The supervisor answers ``error ERRNO`` or ``exit CODE``, followed by ``expired``
if the deadline has ended the command.
"""

import os
import select
import signal
import socket
import subprocess
import sys
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pyswarm.executors.process.supervisor import (
        CONTROL,
        IS_LINUX,
        PR_SET_CHILD_SUBREAPER,
        PR_SET_PDEATHSIG,
        Supervisor,
        prctl,
        read_frame,
    )

BOOT_CLOCK: int = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
SUSPEND_CHECK_S = 0.1  # the timeout of `select` does not advance while the system is suspended

WATCHDOG = """
trap '' HUP INT QUIT TERM
read -r mark || exit
read -r _
while files=$(grep -lsF -e "$mark" /proc/[0-9]*/environ); [ -n "$files" ]; do
    for file in $files; do file=${file#/proc/}; kill -9 "${file%/*}"; done
done
"""
"""Kills the marked processes when its input closes, which means that the supervisor has been
killed. It is a shell script, so that it survives an operator who kills every Python process."""


class LeaseSupervisor(Supervisor):
    """Uses the commands, the reaping and the killing of a task's supervisor, but has no log, no
    sandbox and no probes."""

    def __init__(self, fields: "list[str]", stdin: int) -> None:
        values = iter(fields)
        self.deadline: float = float(next(values))
        self.group: int = int(next(values))
        self.mark: str = next(values)
        self.argv: list[str] = [next(values) for _ in range(int(next(values)))]
        self.env: dict[str, str] = dict(x.split("=", 1) for x in values)
        self.stdin: int = stdin
        self.own_pid: int = os.getpid()
        self.main: int = 0
        self.status: int | None = None
        self.probes: dict[int, tuple[str, int, bytearray]] = {}
        self.executions: dict[int, str] = {}
        self.received: list[int] = []
        self.commands: bytes = b""
        self.socket: socket.socket = socket.socket(fileno=CONTROL)
        self.sources: list[int] = [CONTROL]

    def run(self, wake_r: int) -> None:
        """Run until the command and all its descendants have ended."""
        try:
            if IS_LINUX:
                self.start_watchdog()
            if self.time_left() > 0 and not self.start():
                return
            while self.status is None and (left := self.time_left()) > 0:
                pause = min(left, SUSPEND_CHECK_S)
                for fd in select.select([wake_r, *self.sources], [], [], pause)[0]:
                    if fd == CONTROL:
                        self.listen()
                    else:
                        os.read(wake_r, 512)
                self.reap()
            reason = " expired" if self.status is None else ""
        finally:
            if self.main or IS_LINUX:
                self.kill_all()  # including the watchdog
        self.send(f"exit {self.code()}{reason}")

    def time_left(self) -> float:
        return self.deadline - time.clock_gettime(BOOT_CLOCK)

    def start_watchdog(self) -> None:
        try:
            self.watchdog: subprocess.Popen[bytes] = subprocess.Popen(
                ["/bin/sh", "-c", WATCHDOG],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                env={"PATH": os.defpath},
                start_new_session=True,
            )
            assert self.watchdog.stdin is not None
            os.write(self.watchdog.stdin.fileno(), f"{self.mark}\n".encode())
        except OSError:
            pass  # a minimal image has no shell, and the command must run there too

    def start(self) -> bool:
        """Start the command; return whether that succeeded."""
        try:
            self.process: subprocess.Popen[bytes] = subprocess.Popen(
                self.argv,
                stdin=self.stdin,
                env=self.env,
                process_group=self.group,
                preexec_fn=self.end_with_supervisor,
            )
        except OSError as error:
            self.send(f"error {error.errno or 0}")
            return False
        self.main = self.process.pid
        return True

    def end_with_supervisor(self) -> None:
        prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
        if os.getppid() != self.own_pid:
            os._exit(127)

    def handle_command(self, words: "list[str]") -> None:
        if words[0] == "until":
            self.deadline = float(words[1])
        else:
            super().handle_command(words)

    def disconnect(self) -> None:
        """Handle the holder's death. The command may use the rest of the lease to clean up."""
        self.sources = []
        self.signal_task(signal.SIGTERM)


def supervise(control: int, stdin: int) -> None:
    """Run the supervisor, given the descriptors of its socket and of the command's input; never
    returns."""
    os.dup2(control, CONTROL)
    os.close(control)
    prctl(PR_SET_CHILD_SUBREAPER, 1)
    wake_r, wake_w = os.pipe()
    os.set_blocking(wake_w, False)
    signal.set_wakeup_fd(wake_w)
    # Only the end of the command ends this process. Handlers, unlike SIG_IGN, are not inherited.
    signal.signal(signal.SIGCHLD, lambda *_: None)
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda *_: None)
    supervisor = LeaseSupervisor(read_frame(CONTROL), stdin)
    supervisor.run(wake_r)
    os._exit(0)


if __name__ == "__main__":
    supervise(int(sys.argv[1]), int(sys.argv[2]))

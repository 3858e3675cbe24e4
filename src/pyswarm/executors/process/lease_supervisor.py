"""Supervises a command that may run only while a lease lasts.

This program is appended to the source of :mod:`.supervisor`, and runs in a process of its own. It
knows when the lease expires, so it kills the command in time even if the lease's holder has been
killed or stopped. Unlike a task, the command has the holder's descriptors and terminal.

The command has ended when all its processes have. Descendants that outlive the main process get one
grace period to finish, then SIGTERM, and after another grace period SIGKILL.

The holder sends a frame with the deadline, the grace period, the process group for the command (0
for a new one), the environment entry that marks its processes, the number of arguments, the
arguments and the environment. It then sends these commands:

- ``until T``: a later deadline, by the host's boot clock;
- ``signal N``: pass on a signal that the holder has received;
- ``typed N``: the terminal has sent this signal to the holder and to the command;
- ``stop``: send SIGTERM to all processes, and SIGKILL after the grace period;
- ``kill``: kill all processes now.

The supervisor sends ``started PID`` and ``reaped`` for the main process, and ``warning PIDS
REASON``. Its last message is ``error ERRNO`` or ``exit CODE``, followed by ``expired`` if the
deadline has ended the command.
"""

import errno
import os
import select
import signal
import socket
import subprocess
import sys
import time
from contextlib import suppress

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pyswarm.executors.process.supervisor import (
        CONTROL,
        IS_LINUX,
        PR_SET_CHILD_SUBREAPER,
        PR_SET_PDEATHSIG,
        Supervisor,
        children,
        find_program,
        prctl,
        read_frame,
        send_signal,
    )

BOOT_CLOCK: int = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
SUSPEND_CHECK_S = 0.1  # the timeout of `poll` does not advance while the system is suspended
LISTED_MAX = 20  # the most process IDs in a warning, so that it stays one readable line
NEVER = float("inf")

WATCHDOG = """
trap '' HUP INT QUIT TERM
read -r mark || exit
read -r _
empty=0
while [ $empty -lt 30 ]; do
    files=$(grep -lsF -e "$mark" /proc/[0-9]*/environ)
    if [ -n "$files" ]; then empty=0 pause=1; else empty=$((empty + 1)) pause=0.02; fi
    for file in $files; do file=${file#/proc/}; kill -9 "${file%/*}" && pause=; done
    [ -z "$pause" ] || sleep "$pause"
done
"""
"""Kills the marked processes when its input closes, which means that the supervisor has been
killed. It is a shell script, so that it survives an operator who kills every Python process.

A search misses a process that is in the middle of ``exec``, or that has just been forked. So the
script ends only after many searches in a row have found nothing."""


class LeaseSupervisor(Supervisor):
    """Uses the commands, the reaping and the killing of a task's supervisor, but has no log, no
    sandbox and no probes."""

    def __init__(self, fields: list[str], control: int, stdin: int) -> None:
        values = iter(fields)
        self.deadline: float = float(next(values))
        self.grace: float = float(next(values))
        self.group: int = int(next(values))
        self.mark: str = next(values)
        self.argv: list[str] = [next(values) for _ in range(int(next(values)))]
        self.env: dict[str, str] = dict(x.split("=", 1) for x in values)
        self.control: int = control  # for the child, in which the input has replaced CONTROL
        self.stdin: int = stdin
        self.own_pid: int = os.getpid()
        self.main: int = 0
        self.status: int | None = None
        self.outputs: dict[int, int | bytearray] = {}
        self.probes: dict[int, tuple[str, int, bytearray]] = {}
        self.executions: dict[int, str] = {}
        self.received: list[int] = []
        self.commands: bytes = b""
        self.socket: socket.socket = socket.socket(fileno=CONTROL)
        self.sources: select.poll = select.poll()
        self.watchdog: subprocess.Popen[bytes] | None = None
        self.grace_ends: float = NEVER
        self.interruption: int = 0  # a signal that may have ended the main process
        self.is_stopping: bool = False  # whether all processes have got SIGTERM
        self.is_terminating: bool = False  # whether to kill them before the deadline
        self.may_kill_main: bool = False
        self.has_refused: bool = False

    def run(self, wake_r: int) -> None:
        """Run until the command and all its descendants have ended."""
        self.sources.register(wake_r, select.POLLIN)
        self.sources.register(CONTROL, select.POLLIN)
        try:
            if IS_LINUX:
                self.start_watchdog()
            if select.select([CONTROL], [], [], 0)[0]:
                self.listen()  # a command that was told to stop meanwhile is not started
            if not self.is_terminating and now() < self.deadline and not self.start():
                return
            while not self.is_terminating and (left := self.deadline - now()) > 0:
                for fd, _ in self.sources.poll(min(left, SUSPEND_CHECK_S) * 1000):
                    if fd == CONTROL:
                        self.listen()
                    else:
                        os.read(wake_r, 512)
                self.reap()
                if self.status is not None and not self.processes():
                    self.is_terminating = True
                elif now() >= self.grace_ends:
                    self.escalate()
        finally:
            if self.main or IS_LINUX:
                self.kill_all()  # including the watchdog
        self.send(f"exit {self.code()}{'' if self.is_terminating else ' expired'}")

    # -- the start

    def start_watchdog(self) -> None:
        try:
            self.watchdog = subprocess.Popen(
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
            try:
                self.spawn(self.argv)
            except OSError as error:
                if error.errno != errno.ENOEXEC:
                    raise
                # Like `execvp`, take a file without a `#!` line for a shell script.
                script = find_program(self.argv[0], self.env.get("PATH", os.defpath))
                self.spawn(["/bin/sh", script, *self.argv[1:]])
        except OSError as error:
            self.send(f"error {error.errno or 0}")
            return False
        self.main = self.process.pid
        return True

    def spawn(self, argv: list[str]) -> None:
        self.process: subprocess.Popen[bytes] = subprocess.Popen(
            argv,
            stdin=self.stdin,
            close_fds=False,
            env=self.env,
            process_group=self.group,
            preexec_fn=self.prepare_command,
        )

    def prepare_command(self) -> None:
        """In the child, prepare for the case that the supervisor is killed."""
        prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
        if os.getppid() != self.own_pid:
            os._exit(127)
        os.write(self.control, f"started {os.getpid()}\n".encode())

    # -- events

    def handle_command(self, words: list[str]) -> None:
        match words:
            case ["until", deadline]:
                self.deadline = float(deadline)
            case ["signal", number]:
                self.pass_on(int(number))
            case ["typed", number]:
                self.note_interruption(int(number))
            case ["stop"]:
                self.may_kill_main = True
                self.stop()
            case ["kill"]:
                self.is_terminating = True

    def disconnect(self) -> None:
        """Handle the holder's death. The command may use the rest of the lease to clean up."""
        self.sources.unregister(CONTROL)
        self.stop()

    def pass_on(self, number: int) -> None:
        """Send the signals that end a job to all processes, as ``timeout`` does, because a shell
        does not pass them on. The others, such as SIGHUP for a reload, are for the main process."""
        if not self.main:
            if number != signal.SIGWINCH:
                self.status, self.is_terminating = number, True  # as if it had died of the signal
        elif number == signal.SIGTERM and not self.is_stopping:
            self.stop()
        elif number in (signal.SIGINT, signal.SIGQUIT):
            self.signal_processes(self.processes(), number)
            self.note_interruption(number)
        else:
            self.signal_task(number)
            if number == signal.SIGHUP:
                self.signal_task(signal.SIGCONT)
                self.note_interruption(number)

    def note_interruption(self, number: int) -> None:
        self.interruption = number
        if self.status is not None and not self.is_stopping:
            self.terminate(self.not_interrupted())

    def reap(self) -> None:
        was_running = self.status is None
        super().reap()
        if was_running and self.status is not None:
            self.send("reaped")
            if not self.is_stopping:
                self.grace_ends = now() + self.grace
                if self.interruption and self.code():
                    self.terminate(self.not_interrupted())

    def escalate(self) -> None:
        """Handle the end of a grace period."""
        late = f"has not ended within {self.grace:g} s of SIGTERM"
        if not self.is_stopping:
            self.stop()
        elif self.status is None and not self.may_kill_main:
            # Whoever has sent the signal decides how long the command may take.
            self.warn(self.processes(), f"the command {late}, and keeps the lock")
            self.is_stopping, self.grace_ends = False, NEVER
        else:
            self.warn(self.processes(), f"the command {late}, and gets SIGKILL")
            self.is_terminating = True

    # -- the command's processes

    def processes(self) -> list[int]:
        """Return the command's processes. Outside Linux, only the main process and its group can be
        found. A negative number stands for that group."""
        if not IS_LINUX:
            try:
                os.killpg(self.main, 0)
            except ProcessLookupError:
                return [self.main] if self.status is None else []
            except PermissionError:
                pass
            return [-self.main]
        watchdog = self.watchdog.pid if self.watchdog else 0
        pids = [pid for pid in children(self.own_pid) if pid != watchdog]
        for pid in pids:
            pids += children(pid)
        return pids

    def not_interrupted(self) -> list[int]:
        """Return the processes that the interruption has missed, such as the background jobs of a
        script. The others may be cleaning up, which SIGTERM would cut short."""
        number = self.interruption
        return [pid for pid in self.processes() if number == signal.SIGHUP or ignores(pid, number)]

    def stop(self) -> None:
        """Send SIGTERM to all processes. This happens once, to spare those that they start in order
        to clean up."""
        if not self.main:
            self.is_terminating = True
        elif not self.is_stopping:
            self.terminate(self.processes(), as_group=True)
            self.is_stopping, self.grace_ends = True, now() + self.grace

    def terminate(self, pids: list[int], *, as_group: bool = False) -> None:
        self.signal_processes(pids, signal.SIGTERM, as_group=as_group)
        if pids and self.status is not None and not (self.interruption and self.code()):
            self.warn(pids, "the command has exited, and its remaining processes get SIGTERM")

    def signal_processes(self, pids: list[int], number: int, *, as_group: bool = True) -> None:
        """Send a signal, and wake stopped processes so that they can handle it. With ``as_group``,
        the command's own group is signalled as a whole, which includes a child that is just being
        forked."""
        targets = {-self.main if as_group and group_of(pid) == self.main else pid for pid in pids}
        for each in (number, signal.SIGCONT):
            for target in sorted(targets):
                send_signal(target, each)

    def kill_once(self) -> list[int]:
        refused = super().kill_once()
        if refused and not self.has_refused:
            self.has_refused = True
            self.warn(refused, "the command cannot be killed, because it runs as another user")
        return refused

    def warn(self, pids: list[int], reason: str) -> None:
        """Have the holder log a warning, or print it if the holder has died."""
        listed = ",".join(map(str, pids[:LISTED_MAX]))
        try:
            os.write(CONTROL, f"warning {listed} {reason}\n".encode())
        except OSError:
            line = f"pyswarm: {reason}: command={self.argv[0]!a} pids={listed}\n"
            # Neither a full pipe nor the terminal may keep this process from killing in time.
            signal.signal(signal.SIGTTOU, signal.SIG_IGN)
            if sys.stderr is not None and select.select([], [2], [], 0)[1]:
                with suppress(OSError):
                    os.write(2, line.encode())


def now() -> float:
    return time.clock_gettime(BOOT_CLOCK)


def group_of(pid: int) -> int:
    """Return the group of a process, or 0 if it has ended."""
    try:
        return os.getpgid(pid)
    except OSError:
        return 0


def ignores(pid: int, number: int) -> bool:
    """Return whether a process ignores a signal, and True if that cannot be found out."""
    try:
        with open(f"/proc/{pid}/status", "rb") as file:
            mask = file.read().partition(b"\nSigIgn:")[2].split()[0]
    except OSError, IndexError:
        return True
    return bool(int(mask, 16) >> (number - 1) & 1)


def supervise(control: int, stdin: int) -> None:
    """Run the supervisor, given the descriptors of its socket and of the command's input; never
    returns."""
    os.dup2(control, CONTROL)
    os.set_inheritable(control, False)
    os.set_inheritable(stdin, False)
    prctl(PR_SET_CHILD_SUBREAPER, 1)
    wake_r, wake_w = os.pipe()
    os.set_blocking(wake_w, False)
    signal.set_wakeup_fd(wake_w)
    # Only the end of the command ends this process. Handlers, unlike SIG_IGN, are not inherited.
    signal.signal(signal.SIGCHLD, lambda *_: None)
    for name in ("HUP", "INT", "QUIT", "TERM", "USR1", "USR2"):
        number = signal.Signals[f"SIG{name}"]
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda *_: None)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())  # the holder's thread may have blocked signals
    supervisor = LeaseSupervisor(read_frame(CONTROL), control, stdin)
    supervisor.run(wake_r)
    os._exit(0)


if __name__ == "__main__":
    supervise(int(sys.argv[1]), int(sys.argv[2]))

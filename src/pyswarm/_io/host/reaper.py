"""Runs a program, and reaps every process that the program leaves behind (Linux only).

Orphans otherwise pass to PID 1. An application that is a container's main program does not reap
them, and pyswarm cannot do that for it without also taking the application's own children.

This file is given to Python as source code, never imported. Its arguments are a descriptor and the
command. It writes two lines to the descriptor, the program's pid and later its exit code, and ends
when no process is left below it.
"""

import ctypes
import os
import signal
import sys

PR_SET_CHILD_SUBREAPER = 36


def main(report: int, command: list[str]) -> None:
    os.set_inheritable(report, False)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    program = os.fork()
    if program == 0:
        os.execv(command[0], command)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT):
        signal.signal(number, signal.SIG_IGN)
    # The program's sockets and locks must end with the program.
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        if descriptor != report:
            os.closerange(descriptor, descriptor + 1)
    os.write(report, b"%d\n" % program)
    while True:
        try:
            pid, status = os.wait()
            if pid == program:
                os.write(report, b"%d\n" % os.waitstatus_to_exitcode(status))
        except BrokenPipeError:
            continue
        except ChildProcessError:
            return


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2:])

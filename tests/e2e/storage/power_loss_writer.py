"""Writes to a manager, and stops itself at a chosen system call, as if the power had failed.

The arguments are a directory, a prefix for the names, and the number of the call. Each line of the
output is something that pyswarm has acknowledged.
"""

import itertools
import os
import signal
import sys
import threading
from pathlib import Path

from pyswarm import CallableExecutor
from pyswarm.blocking import Cluster


def freeze():
    os.kill(os.getpid(), signal.SIGSTOP)
    threading.Event().wait()


def freeze_before_call(number):
    calls = itertools.count(1)

    def counted(function):
        def call(*args, **kwargs):
            if next(calls) == number:
                freeze()
            return function(*args, **kwargs)

        return call

    for name in ("fsync", "fdatasync", "pwritev", "rename", "unlink"):
        setattr(os, name, counted(getattr(os, name)))


def main(disk, prefix, number):
    freeze_before_call(number)
    with Cluster.open_or_init(disk / "app/state", executor=CallableExecutor({})) as cluster:
        cluster.update(snapshot_interval=10, log_entries_for_slow_followers=2)
        for n in range(30):
            name = f"{prefix}-{n}"
            cluster.configs.create(name, name * 500)
            print(name, flush=True)
            if n == 15:
                cluster.rotate_keys()
        cluster.backup(disk / "backups" / prefix)
        freeze()


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3]))

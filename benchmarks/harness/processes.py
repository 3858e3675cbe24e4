"""Child processes of a benchmark, and the CPU time and memory of a process (Linux)."""

from __future__ import annotations

import importlib
import json
import random
import resource
import selectors
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any, Self

from harness.runner import Unavailable, complete

BENCHMARKS = Path(__file__).parents[1]
CALL = "--call"
ANSWER_TIMEOUT_S = 60.0
CPU_CLOCK = 2
"""Combined with a process id, this is Linux's id of the clock that counts its CPU time."""
PORTS = range(12_000, 32_000)  # below the ephemeral range, from which clients get their ports


def command(function: Callable[..., Any] | str, *args: Any) -> list[str]:
    """Return the command line of a process that calls ``function(*args)``.

    ``function`` may be a trio function, or a name such as ``"module:function"``. The arguments
    must be JSON values. The process prints the result as JSON, unless it is None.
    """
    if not isinstance(function, str):
        module = function.__module__
        if module == "__main__":
            file = Path(function.__code__.co_filename)
            module = f"{file.parent.name}.{file.stem}"
        function = f"{module}:{function.__name__}"
    return [sys.executable, str(BENCHMARKS), CALL, function, json.dumps(args)]


def call(function: str, args: str) -> None:
    """Run the child's side of :func:`command`."""
    module, _, name = function.partition(":")
    result = complete(partial(getattr(importlib.import_module(module), name), *json.loads(args)))
    if result is not None:
        answer(result)


def in_new_process(function: Callable[..., Any], *args: Any) -> Any:
    """Return ``function(*args)``, computed in a fresh interpreter."""
    return json.loads(subprocess.check_output(command(function, *args)))


def answer(value: Any) -> None:
    """Send a value to the parent process."""
    print(json.dumps(value), flush=True)


class Child:
    """A process that runs ``function(*args)`` until the ``with`` block ends. Questions and answers
    are lines of JSON on its standard input and output."""

    def __init__(self, function: Callable[..., Any] | str, *args: Any) -> None:
        self._process = subprocess.Popen(
            command(function, *args), stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0
        )
        self.pid = self._process.pid

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def kill(self) -> None:
        if self._process.returncode is None:
            self._process.kill()
            self._process.communicate()

    def ask(self, question: Any, timeout: float = ANSWER_TIMEOUT_S) -> Any:
        """Send a question and return its answer."""
        assert self._process.stdin is not None
        with suppress(BrokenPipeError):  # `read` reports that the process has ended
            self._process.stdin.write(json.dumps(question).encode() + b"\n")
        return self.read(timeout)

    def read(self, timeout: float = ANSWER_TIMEOUT_S) -> Any:
        """Return the next answer. Raises ``Unavailable`` if none comes in time."""
        assert self._process.stdout is not None
        with selectors.DefaultSelector() as selector:
            selector.register(self._process.stdout, selectors.EVENT_READ)
            if not selector.select(timeout):
                raise Unavailable(f"process {self.pid} did not answer within {timeout:g} s")
        if not (line := self._process.stdout.readline()):
            raise Unavailable(f"process {self.pid} has ended")
        return json.loads(line)


def cpu_seconds(pid: int) -> float:
    """Return the CPU time of a process, with all its threads."""
    return time.clock_gettime(~pid << 3 | CPU_CLOCK)


def memory_bytes(pid: int | str = "self", kind: str = "Rss") -> int:
    """Return a process's memory. ``kind`` is a field of ``smaps_rollup``, such as ``Pss``."""
    words = Path(f"/proc/{pid}/smaps_rollup").read_text().split()
    return int(words[words.index(f"{kind}:") + 1]) * 1024


def raise_open_files_limit() -> None:
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def free_ports(count: int) -> list[int]:
    """Return ports of 127.0.0.1 that are not in use."""
    with ExitStack() as held:
        ports: list[int] = []
        while len(ports) < count:
            port = random.choice(PORTS)
            with suppress(OSError):
                held.enter_context(socket.create_server(("127.0.0.1", port)))
                ports.append(port)
        return ports

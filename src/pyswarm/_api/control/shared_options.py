"""Makes the processes that share a node agree on its options.

A file in the rendezvous directory has digests of the options with which the node is *running*, and
of those that are *wanted*. The two differ after a server has been reloaded: a new worker changes
the wanted options, the node's own process ends when it sees that, and the new worker starts the
next one. The old workers stay connected, and leave that start to it.

For each server, the file also has the options of its latest worker. That distinguishes a reload
from an old worker that was slow to start, and from a program that has simply other options.
"""

from __future__ import annotations

import hashlib
import json
import math
import os
import time
from collections.abc import Iterator, Mapping, Set
from contextlib import contextmanager, suppress
from datetime import timedelta
from enum import Enum
from functools import partial
from pathlib import Path
from types import FunctionType, MethodType

import attrs
import trio

from pyswarm._api.control import rendezvous
from pyswarm._base.signatures import read_signature
from pyswarm._io.host import procfs
from pyswarm._io.host.recreatable import Recreatable
from pyswarm._io.host.temporary import open_locked, unlock_file
from pyswarm.errors import FailedPrecondition

FILE = "shared.options"

REFUSE_AFTER_S = 10.0
"""How long a process with other options waits for the node to stop. In a reload or a restart, the
new processes start before the old ones have ended."""

YIELD_S = 2.0
"""How long a process with other options leaves the start of the node to those that want it."""

SERVERS_MAX = 64
DEPTH_MAX = 12  # of the values in an option, which may refer to themselves

_OF_THE_PROCESS = ("state_dir", "timeout", "own_thread", "unlock_key")
"""The arguments that only say how this process opens the node."""

_SCALARS = (bool, int, float, str, bytes, Enum, timedelta)

Digests = dict[str, str]


@attrs.define
class _Record:
    running: Digests = attrs.Factory(dict)
    """Empty for a node of pyswarm 1.5, whose options are unknown."""
    wanted: Digests = attrs.Factory(dict)
    servers: dict[str, tuple[Digests, float]] = attrs.Factory(dict)
    """By a server's pid, the options of its latest worker, and when that was started."""
    free_since: float | None = None
    """Since when a process with other options has seen the node stopped."""

    @classmethod
    def read(cls, directory: Path) -> _Record:
        try:
            return cls(**json.loads((directory / FILE).read_bytes()))
        except FileNotFoundError, ValueError:  # a crash may have left half a file
            return cls()


def is_replacement_wanted(directory: Path) -> bool:
    """Return whether a reloaded worker waits to start the node with its options."""
    with suppress(OSError):
        record = _Record.read(directory)
        return record.wanted != record.running
    return False


class SharedOptions:
    """The options of one process. The methods are polled, and may raise ``OSError``."""

    def __init__(self, arguments: Mapping[str, object]) -> None:
        self.directory = rendezvous.directory_of(arguments.get("state_dir"))
        described = {
            name: _describe(value is not None or None if name == "observer" else value)
            for name, value in arguments.items()
            if name not in _OF_THE_PROCESS
        }
        self._own = {
            name: hashlib.sha256(ascii(value).encode()).hexdigest()[:12]
            for name, value in described.items()
            if value not in (None, [])
        }
        self.server_pid = 0
        """The server whose worker this process is, if the node has its own process."""
        fields = procfs.stat_fields(os.getpid())
        self._started_at = float(fields[19]) if fields else time.monotonic()
        self.has_joined = False
        """Whether this process may use the node."""
        self._refuse_at = math.inf
        self._has_seen_node = False

    def may_start(self) -> bool:
        """Return whether to start the node. The caller has just taken its lock."""
        with suppress(BlockingIOError), self._editing() as record:
            if record.wanted != self._own:
                record.free_since = record.free_since or time.monotonic()
                is_early = 0 <= time.monotonic() - record.free_since < YIELD_S
                if self._has_seen_node and is_early:
                    return False
                # Nobody has started it with the wanted options, so the next worker may ask again.
                record.servers = dict.fromkeys(record.servers, (self._own, self._started_at))
            record.running = record.wanted = self._own
            self._note_worker(record)
            record.free_since = None
            self.has_joined = self._has_seen_node = True
            return True
        return False

    def note_running(self) -> None:
        """Note that another process has the node's lock, and try to join it. Raises
        ``FailedPrecondition`` if the node will not get this process's options."""
        self._has_seen_node = True
        if not self.has_joined:
            with suppress(BlockingIOError), self._editing() as record:
                self.has_joined = self._join(record)

    def is_outdated(self) -> bool:
        """Return whether the latest node was started with other options."""
        with suppress(OSError):
            return _Record.read(self.directory).running not in ({}, self._own)
        return False

    def _join(self, record: _Record) -> bool:
        if not record.running:
            return True
        if record.wanted != self._own and self.server_pid and "own_process" in record.running:
            options, started_at = record.servers.get(str(self.server_pid), (None, -math.inf))
            if options == self._own or self._started_at < started_at:
                return True  # it is one of the old workers
            # After SIGUSR2, gunicorn's new master is a child of the old one.
            parent = procfs.stat_fields(self.server_pid)[1:2]
            if options is not None or any(pid.decode() in record.servers for pid in parent):
                record.wanted = self._own
        if record.wanted == self._own:
            self._note_worker(record)
            return record.running == self._own
        self._refuse_at = min(self._refuse_at, trio.current_time() + REFUSE_AFTER_S)
        if trio.current_time() >= self._refuse_at:
            names = sorted({name for name, _ in record.wanted.items() ^ self._own.items()})
            raise FailedPrecondition(
                f"the shared node of {self.directory} runs with other options than this process "
                f"passes: {', '.join(names)}",
                hint="pass the same options in all processes, and stop all of them to change the "
                "options; a command can use the node with Cluster.connect(state_dir)",
                details={"options": names},
            )
        return False

    def _note_worker(self, record: _Record) -> None:
        if self.server_pid:
            record.servers.pop(key := str(self.server_pid), None)
            record.servers[key] = self._own, self._started_at
            record.servers = dict([*record.servers.items()][-SERVERS_MAX:])

    @contextmanager
    def _editing(self) -> Iterator[_Record]:
        """Change the file under its lock. Raises ``BlockingIOError`` while another process does."""
        file = open_locked(self.directory / FILE, os.O_RDWR | os.O_CREAT)
        try:
            yield (record := _Record.read(self.directory))
            # Overwriting in place needs no new space, so a takeover works on a full disk.
            data = json.dumps(attrs.asdict(record)).encode()
            os.lseek(file, 0, os.SEEK_SET)
            os.write(file, data.ljust(os.fstat(file).st_size))
        finally:
            unlock_file(file)


def _describe(value: object, depth: int = 0) -> object:
    """Return plain data that is equal in all processes that pass the same ``value``.

    An object is described by its class and its constructor's arguments, as far as it has attributes
    of their names. Its other attributes are state, such as a connection or the time of its start.
    """
    describe = partial(_describe, depth=depth + 1)
    if value is None or depth > DEPTH_MAX:
        return None
    if isinstance(value, os.PathLike):
        value = os.fspath(value)
    if isinstance(value, _SCALARS):
        return repr(value)
    if isinstance(value, Mapping | Set):
        return sorted(
            map(describe, value.items() if isinstance(value, Mapping) else value), key=repr
        )
    if isinstance(value, list | tuple):
        return [*map(describe, value)]
    if isinstance(value, partial):
        return describe((value.func, value.args, value.keywords))
    if isinstance(value, MethodType):
        return describe((value.__func__, value.__self__))
    if isinstance(value, type | FunctionType):
        captured = []
        for cell in getattr(value, "__closure__", None) or ():
            with suppress(ValueError):  # the variable has no value yet
                if isinstance(cell.cell_contents, (*_SCALARS, FunctionType)):
                    captured.append(cell.cell_contents)
        # multiprocessing gives the main module another name in its children.
        module = str(value.__module__).replace("__mp_main__", "__main__")
        return [module, value.__qualname__, describe(captured)]
    if isinstance(value, Recreatable):
        return describe((type(value), value._constructor_arguments()))
    arguments, fields = {}, getattr(type(value), "__dataclass_fields__", {})
    with suppress(TypeError, ValueError):  # a class in C may have no signature
        for name in read_signature(type(value)).parameters:
            factory = getattr(fields.get(name), "default_factory", None)
            if getattr(factory, "__module__", None) in ("time", "uuid"):
                continue  # a time or an id, which differs in each process
            with suppress(Exception):  # a property may fail before the plug-in is in use
                arguments[name] = getattr(value, name if hasattr(value, name) else f"_{name}", None)
    return describe((type(value), arguments))

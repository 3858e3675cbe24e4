"""The conformance check for a :class:`~pyswarm.raftnode.DiskMachine`.

The check kills no process. Instead it records an *image* of the machine's files at every call that
a method makes to compiled code, which is what a kill at that moment would leave. It then opens a
new machine on each image.
"""

from __future__ import annotations

import ctypes
import os
import sys
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from copy import deepcopy
from pathlib import Path
from typing import Generic, TypeAlias, TypeVar

from pyswarm._base.arguments import check_function, check_type
from pyswarm._io.host.paths import is_dir
from pyswarm._io.host.platforms import require_unix
from pyswarm._io.host.temporary import scratch_directory
from pyswarm.errors import InvalidArgument, exception_text
from pyswarm.raftnode import DiskMachine
from pyswarm.raftnode.copies import TreeReader, write_parts
from pyswarm.raftnode.statemachine import refusal_classes
from pyswarm.raftnode.supplier import PIECE_BYTES_MAX

M = TypeVar("M", bound=DiskMachine[object])
Image: TypeAlias = dict[Path, bytes | str | None]  # a file's content, a link's target, a directory

CACHESTAT = 451  # the system call of Linux 6.5 that counts a file's unwritten pages
FIRST_INDEX, INDEX_STEP = 3, 2  # as in a real log, the indexes have gaps


def check_disk_machine(
    open_machine: Callable[[Path], M],
    commands: Iterable[bytes],
    read: Callable[[M], object],
    *,
    refusals: type[Exception] | tuple[type[Exception], ...] = (),
) -> None:
    """Check that a :class:`~pyswarm.raftnode.DiskMachine` survives crashes and can be copied.

    ``open_machine(directory)`` must return a machine that keeps all its files in that directory.
    ``commands`` are a few typical commands, and ``read(machine)`` returns the whole state as a
    value that can be compared, also for an empty machine. A machine's ``close()`` is called if it
    has one.

    Raises ``AssertionError`` if the index is stored apart from the data, a refused command leaves
    changes, ``sync`` leaves data unwritten, a snapshot is incomplete, or a restore is not atomic.
    A missing ``fsync`` of a file is visible only on Linux 6.5 or later, with the temporary
    directory on a disk's own file system. A missing ``fsync`` of a directory is never visible,
    nor are two commits within one call to compiled code, such as SQLite's ``executescript``.
    """
    require_unix("check_disk_machine")
    check_function("open_machine", open_machine, "directory")
    check_function("read", read, "machine")
    listed = list(commands)
    for command in listed:
        check_type("a command", command, bytes, "bytes")
    _Check(open_machine, listed, read, refusal_classes(refusals)).run()


def _expect(condition: bool, rule: str) -> None:
    if not condition:
        raise AssertionError(rule)


class _Check(Generic[M]):
    def __init__(
        self,
        open_machine: Callable[[Path], M],
        commands: list[bytes],
        read: Callable[[M], object],
        refusals: tuple[type[Exception], ...],
    ) -> None:
        self._open_machine, self._read, self._refusals = open_machine, read, refusals
        self._log = [(FIRST_INDEX + INDEX_STEP * n, command) for n, command in enumerate(commands)]
        self._states: dict[int, object] = {}  # by index

    def run(self) -> None:
        self._check_apply()
        if len(self._log) < 2 or all(state == self._states[0] for state in self._states.values()):
            raise InvalidArgument(
                "the check needs at least two commands, which must change what read() returns"
            )
        self._check_sync()
        for count in (len(self._log) // 2, len(self._log)):
            copy, index = self._take_snapshot(count)
            self._check_restore(copy, index, 0)
            self._check_restore(copy, index, count // 2)

    @contextmanager
    def _opened(self, image: Image) -> Iterator[tuple[M, Path]]:
        with _directory_with(image) as directory:
            machine = self._open_machine(directory)
            check_type("the machine", machine, DiskMachine, "a DiskMachine")
            try:
                yield machine, directory
            finally:
                getattr(machine, "close", lambda: None)()

    def _replay(self, machine: M, count: int) -> int:
        """Bring ``machine`` to the end of the first ``count`` commands, and return its index."""
        for index, command in self._log[:count]:
            if index > machine.applied_index():
                with suppress(*self._refusals):
                    machine.apply(command, index)
        return machine.applied_index()

    def _check_state(self, machine: M, at_least: int, rule: str) -> None:
        index = machine.applied_index()
        _expect(index >= at_least, f"{rule}: the index is {index} instead of {at_least}")
        _expect(index in self._states, f"{rule}: no command had the index {index}")
        state, expected = self._read(machine), self._states[index]
        _expect(
            state == expected,
            f"{rule}: at index {index}, the state is {state!r:.200} instead of {expected!r:.200}",
        )

    def _check_image(self, image: Image, at_least: int, rule: str) -> None:
        with _breaks(rule), self._opened(image) as (machine, _):
            self._check_state(machine, at_least, rule)

    def _check_apply(self) -> None:
        with self._opened({}) as (machine, directory):
            _expect(machine.applied_index() == 0, "applied_index() must be 0 in an empty directory")
            self._states[0] = deepcopy(self._read(machine))
            for index, command in self._log:
                is_refused = True
                with _crash_images(directory) as images, suppress(*self._refusals):
                    machine.apply(command, index)
                    is_refused = False
                self._states[index] = deepcopy(self._read(machine))
                if is_refused:
                    self._check_state(machine, 0, "a refused command must change nothing")
                else:
                    self._check_state(machine, index, "apply() must store its index")
                rule = "apply() must store the index atomically with the data; after a crash"
                for image in images:
                    self._check_image(image, 0, rule)

    def _check_sync(self) -> None:
        with self._opened({}) as (machine, directory):
            _expect(
                machine.applied_index() == 0,
                "the machine must keep all its files in the directory that open_machine() is "
                "given, but a new machine has the index of an earlier one",
            )
            before = _take_image(directory)
            index = self._replay(machine, len(self._log))
            self._check_state(machine, index, "apply() must be deterministic")
            machine.sync()
            image = _take_image(directory)
            self._check_image(image, index, "sync() must write all buffered data; after a crash")
            for name, content in image.items():
                if isinstance(content, bytes) and has_unwritten_pages(directory / name):
                    image[name] = before.get(name, b"")
            self._check_image(image, index, "sync() must fsync its files; after a power failure")

    def _take_snapshot(self, count: int) -> tuple[Image, int]:
        """Return a copy as a peer receives it, and the index at which it began."""
        with (
            self._opened({}) as (machine, _),
            _directory_with({}) as sent,
            _directory_with({}) as received,
            _breaks("snapshot_to() must write a copy, and its function must run in any thread"),
        ):
            index = self._replay(machine, count)
            finish = machine.snapshot_to(sent)
            if callable(finish):
                self._replay(machine, count + 1)
                with ThreadPoolExecutor(1) as thread:
                    thread.submit(finish).result()
            finished = _take_image(sent)
            self._replay(machine, len(self._log))
            machine.sync()
            for name, content in finished.items():
                _expect(  # a hard link to a file that only grows can be a valid copy
                    not isinstance(content, bytes)
                    or (sent / name).read_bytes().startswith(content),
                    f"snapshot_to() must write a copy, but later commands overwrite '{name}' in it",
                )
            reader = TreeReader(sent)
            while parts := reader.read(PIECE_BYTES_MAX):
                write_parts(received, parts)
            return _take_image(received), index

    def _check_restore(self, copy: Image, index: int, count: int) -> None:
        rule = "snapshot_to() and restore_from() must carry the whole state"
        with self._opened({}) as (machine, directory), _breaks(rule):
            previous = self._replay(machine, count)
            machine.sync()
            with _directory_with(copy) as source, _crash_images(directory) as images:
                machine.restore_from(source)
            machine.sync()
            self._check_state(machine, index, rule)
            self._check_image(_take_image(directory), index, f"{rule}; after a restart")
            for image in images:
                self._check_image(image, previous, "restore_from() must be atomic; after a crash")
            self._replay(machine, len(self._log))
            self._check_state(machine, index, f"{rule}; after further commands")


@contextmanager
def _breaks(rule: str) -> Iterator[None]:
    """Report an exception of the machine as a violation of ``rule``."""
    try:
        yield
    except AssertionError:
        raise
    except Exception as error:
        raise AssertionError(f"{rule}: {exception_text(error)}") from error


def _take_image(directory: Path) -> Image:
    image: Image = {}
    for path in sorted(directory.rglob("*")):
        name = path.relative_to(directory)
        with suppress(FileNotFoundError):  # a database's own threads may remove files
            if path.is_symlink():
                image[name] = os.path.relpath(path.parent / path.readlink(), path.parent)
            else:
                image[name] = None if is_dir(path) else path.read_bytes()
    return image


@contextmanager
def _directory_with(image: Image) -> Iterator[Path]:
    with scratch_directory() as parent:
        (directory := Path(parent, "machine")).mkdir()
        for name, content in image.items():
            if content is None:
                (directory / name).mkdir()
            elif isinstance(content, str):
                (directory / name).symlink_to(content)
            else:
                (directory / name).write_bytes(content)
        yield directory


@contextmanager
def _crash_images(directory: Path) -> Iterator[list[Image]]:
    """Collect the different images that ``directory`` has during the block."""
    images: list[Image] = []

    def record(frame: object, event: str, argument: object) -> None:
        if event.startswith("c_") and (image := _take_image(directory)) not in images:
            images.append(image)

    previous = sys.getprofile()
    sys.setprofile(record)
    try:
        yield images
    finally:
        sys.setprofile(previous)


def has_unwritten_pages(path: Path) -> bool:
    """Return True if the kernel reports that a part of the file is not on the disk."""
    whole_file, counts = (ctypes.c_uint64 * 2)(), (ctypes.c_uint64 * 5)()
    if sys.platform == "linux":
        with path.open("rb") as file:  # the counts stay 0 if the call is not supported
            ctypes.CDLL(None).syscall(CACHESTAT, file.fileno(), whole_file, counts, 0)
    _cached, dirty, *_ = counts
    return bool(dirty)

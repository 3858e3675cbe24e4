"""The application's part of a :class:`~pyswarm.raftnode.RaftNode`: its state machine.

While the state machine runs, the loop cannot answer peers. So a state that takes longer than a
heartbeat to encode or to restore is handled in slices (:class:`SlicedStateMachine`). A snapshot
records whether it is sliced, so a machine that was changed to use slices can still read its older
snapshots.
"""

from __future__ import annotations

import errno
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager
from inspect import iscoroutinefunction
from typing import Protocol, TypeAlias, TypeVar, runtime_checkable

from pyswarm._io.failures.outcomes import with_unknown_outcome
from pyswarm.errors import InvalidArgument, MachineFailed, Unavailable, exception_text
from pyswarm.raft import split_chunks
from pyswarm.raft.snapshot import SlicePacker, unpack_slices

R_co = TypeVar("R_co", covariant=True, default=object)

SLICED = b"pyswarm: slices, format 1"
"""The first chunk of a sliced snapshot. An unsliced snapshot has the same first chunk only if its
entire state is exactly these bytes, since all chunks but the last are full."""
CHECKPOINT = b"\xff\xff\xff\xffpyswarm: state on disk, format 1"
"""The beginning of a checkpoint's second chunk. It looks like an incomplete slice, so that it
cannot be taken for a state."""
LOCAL_ERRNOS = frozenset(
    {errno.EIO, errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EMFILE, errno.ENFILE, errno.ENOMEM}
)
"""The errors that are certainly about one host. Any other ``OSError`` may be a refusal, such as
``FileNotFoundError`` in a replicated tree, and stopping for it would stop the whole group."""


class StateMachine(Protocol[R_co]):
    """The replicated state. Each member has a copy, and copies that have applied the same commands
    are equal. It must start empty, because every start restores a snapshot and replays the log.

    The type parameter is the result of ``apply``.
    """

    def apply(self, command: bytes, /) -> R_co:
        """Apply one command, and return its result."""
        ...

    def snapshot(self) -> bytes:
        """Return the whole state."""
        ...

    def restore(self, data: bytes, /) -> None:
        """Replace the state by one that ``snapshot`` returned."""
        ...


@runtime_checkable
class SlicedStateMachine(Protocol[R_co]):
    """A state machine with a large state in memory. A slice should take a few milliseconds: peers
    are answered, and commands applied, between slices."""

    def apply(self, command: bytes, /) -> R_co:
        """Apply one command, and return its result."""
        ...

    def snapshot_slices(self) -> Iterable[bytes]:
        """Yield the whole state as of the first slice, whatever is applied before the other slices
        are taken: a generator must first copy what it iterates over."""
        ...

    def restore_slices(self, slices: Iterator[bytes], /) -> Iterator[None]:
        """Replace the state by what ``snapshot_slices`` gave, yielding after each slice. No command
        is applied meanwhile. The generator may never be finished: then this member has stopped."""
        ...


AnyStateMachine: TypeAlias = StateMachine | SlicedStateMachine


@contextmanager
def machine_errors(machine: object, method: str) -> Iterator[None]:
    """Raise ``MachineFailed`` for any exception of the state machine."""
    try:
        yield
    except MachineFailed:
        raise
    except Exception as error:
        what = f"raised {exception_text(error)}"
        raise MachineFailed(machine, method, what) from error


def refusal_classes(
    declared: type[Exception] | tuple[type[Exception], ...],
) -> tuple[type[Exception], ...]:
    """Return the argument ``refusals`` as a tuple. Raises ``InvalidArgument`` for another type."""
    classes = declared if isinstance(declared, tuple) else (declared,)
    if not all(isinstance(cls, type) and issubclass(cls, Exception) for cls in classes):
        raise InvalidArgument(
            f"refusals must be a tuple of exception classes, not {declared!r}",
            hint="for example, pass refusals=(ValueError, KeyError)",
        )
    return classes


class Refusals:
    """Tells the exceptions with which ``apply`` rejects a command from failures of the member.
    Raises ``InvalidArgument`` unless ``declared`` consists of exception classes."""

    def __init__(
        self, machine: object, declared: type[Exception] | tuple[type[Exception], ...]
    ) -> None:
        self._machine, self._declared = machine, refusal_classes(declared)

    def check(self, error: Exception, index: int) -> Exception:
        """Return the error for the proposer of the command at ``index``. Raises ``MachineFailed``
        if ``error`` is not a refusal, since other members may have applied the command."""
        if not self._includes(error):
            what = f"raised {exception_text(error)}, at index {index}"
            failure = MachineFailed(self._machine, "apply", what)
            failure.hint = (
                "no data is lost: remove the cause and restart this member; if the exception "
                "rejects the command on every member, add its class to refusals="
            )
            raise failure from error
        # `propose` must not mistake it for a reason to retry.
        return with_unknown_outcome(error) if isinstance(error, Unavailable) else error

    def _includes(self, error: Exception) -> bool:
        matches = {cls for cls in self._declared if isinstance(error, cls)}
        if matches != {Exception}:  # a catch-all must not hide a full disk
            return bool(matches)
        if isinstance(error, OSError):
            return error.errno not in LOCAL_ERRNOS
        return not isinstance(error, MemoryError)


def check_machine(machine: object, disk_methods: Sequence[str]) -> None:
    """Raise ``InvalidArgument`` if a machine has no snapshots, or if a method is async, since
    nothing may run between two commands."""
    is_plain = hasattr(machine, "snapshot") and hasattr(machine, "restore")
    if not (disk_methods or is_plain or isinstance(machine, SlicedStateMachine)):
        name = type(machine).__name__
        if hasattr(machine, "snapshot_to") and hasattr(machine, "applied_index"):
            raise InvalidArgument(f"raft: {name} must inherit from DiskMachine")
        raise InvalidArgument(
            f"raft: {name} has no snapshots, which a member needs once its log has grown",
            hint="define snapshot() and restore(data)",
        )
    methods = "apply", "snapshot", "restore", "snapshot_slices", "restore_slices", *disk_methods
    for method in methods:
        if iscoroutinefunction(getattr(machine, method, None)):
            raise InvalidArgument(
                f"raft: {type(machine).__name__}.{method}() is async",
                hint="define it with `def`, not `async def`: nothing may run between two commands",
            )


def check_bytes(machine: object, method: str, data: object) -> bytes:
    """Return ``data``, which ``method`` returned, as bytes. Raises ``MachineFailed`` for another
    type."""
    if isinstance(data, bytes | bytearray | memoryview):
        return bytes(data)
    given = "None" if data is None else type(data).__name__  # the state itself must not be logged
    what = f"gave {given}, not bytes"
    raise MachineFailed(machine, method, what) from TypeError(what)


def take_snapshot(machine: AnyStateMachine) -> Generator[None, None, tuple[bytes, ...]]:
    """Take a snapshot of the state as of the first ``next``, slice by slice; return its chunks.
    Raises ``MachineFailed``."""
    if not isinstance(machine, SlicedStateMachine):
        with machine_errors(machine, "snapshot"):
            data = machine.snapshot()
        return split_chunks(check_bytes(machine, "snapshot", data))
    packer = SlicePacker()
    with machine_errors(machine, "snapshot_slices"):
        for data in machine.snapshot_slices():
            packer.add(check_bytes(machine, "snapshot_slices", data))
            yield
    return (SLICED, *packer.chunks())


def restore_snapshot(machine: object, chunks: Sequence[bytes]) -> Iterator[None]:
    """Replace the state of ``machine`` by the snapshot in ``chunks``, a slice for each ``next``.

    Raises ``InvalidArgument`` if the machine cannot read that kind, and ``MachineFailed``.
    """
    if chunks and chunks[0] == SLICED:
        if chunks[1:] and chunks[1].startswith(CHECKPOINT):
            raise InvalidArgument(
                "the log was written for a DiskMachine, and does not contain the state",
                hint="start this member with its DiskMachine",
            )
        if not hasattr(machine, "restore_slices"):
            raise InvalidArgument("the snapshot is in slices: the machine needs restore_slices()")
        with machine_errors(machine, "restore_slices"):
            yield from machine.restore_slices(unpack_slices(chunks[1:]))
    elif hasattr(machine, "restore"):
        with machine_errors(machine, "restore"):
            machine.restore(b"".join(chunks))
    else:
        raise InvalidArgument("the snapshot is in one piece: the machine needs restore()")

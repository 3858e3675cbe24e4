"""The application's part of a :class:`~pyswarm.raftnode.RaftNode`: its state machine.

While the state machine runs, the loop cannot answer peers. So a state that takes longer than a
heartbeat to encode or to restore is handled in slices (:class:`SlicedStateMachine`). A snapshot
records whether it is sliced, so a machine that was changed to use slices can still read its older
snapshots.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager
from inspect import iscoroutinefunction
from typing import TYPE_CHECKING, Protocol, TypeAlias, TypeVar, runtime_checkable

from pyswarm.errors import InvalidArgument, MachineFailed, exception_text
from pyswarm.raft import SlicePacker, split_chunks, unpack_slices

if TYPE_CHECKING:  # type variables have defaults only since Python 3.13
    import typing_extensions

    R_co = typing_extensions.TypeVar("R_co", covariant=True, default=object)
else:
    R_co = TypeVar("R_co", covariant=True)

SLICED = b"pyswarm: slices, format 1"
"""The first chunk of a sliced snapshot. An unsliced snapshot has the same first chunk only if its
entire state is exactly these bytes, since all chunks but the last are full."""


class StateMachine(Protocol[R_co]):
    """The replicated state. Each member has a copy, and copies that have applied the same commands
    are equal.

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
    """A state machine of any size. A slice should take a few milliseconds: peers are answered, and
    commands applied, between slices."""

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


def check_machine(machine: object) -> None:
    """Raise ``InvalidArgument`` if a method is async: nothing may run between two commands."""
    for method in ("apply", "snapshot", "restore", "snapshot_slices", "restore_slices"):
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


def restore_snapshot(machine: AnyStateMachine, chunks: Sequence[bytes]) -> Iterator[None]:
    """Replace the state of ``machine`` by the snapshot in ``chunks``, a slice for each ``next``.

    Raises ``InvalidArgument`` if the machine cannot read that kind, and ``MachineFailed``.
    """
    if chunks and chunks[0] == SLICED:
        if not isinstance(machine, SlicedStateMachine):
            raise InvalidArgument("the snapshot is in slices: the machine needs restore_slices()")
        with machine_errors(machine, "restore_slices"):
            yield from machine.restore_slices(unpack_slices(chunks[1:]))
    elif hasattr(machine, "restore"):
        with machine_errors(machine, "restore"):
            machine.restore(b"".join(chunks))
    else:
        raise InvalidArgument("the snapshot is in one piece: the machine needs restore()")

"""The exceptions of pyswarm, all derived from :class:`SwarmError`.

Each class is one kind of failure. It has a ``code`` (as in gRPC), which APIs map to their own
status codes, and can have a ``hint``: what the user can do next. Handle errors by class or code,
never by message. An internal programming error is an ``AssertionError``.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Literal

Outcome = Literal["not_applied", "unknown"]
"""Whether a failed write certainly changed nothing, or may still take effect."""

SHOWN_MAX = 80  # characters of a wrong value in an error
SHOWN_ITEMS = 10


def shown(value: object) -> str:
    """Format a wrong value for an error: short, and safe for lists that contain themselves."""
    if isinstance(value, Mapping | Sequence) and not isinstance(value, str | bytes):
        inner = value.values() if isinstance(value, Mapping) else value
        if len(value) > SHOWN_ITEMS or any(isinstance(i, Mapping | list | tuple) for i in inner):
            kind = "a mapping" if isinstance(value, Mapping) else "a list"
            return f"{kind} of {len(value)}"
    try:
        text = repr(value[:SHOWN_MAX] if isinstance(value, str | bytes) else value)
    except ValueError:  # Python refuses to write out integers of more than 4300 digits
        return "a very large number"
    return text if len(text) < SHOWN_MAX else text[: SHOWN_MAX - 3] + "…"


def exception_text(error: BaseException) -> str:
    """Format an application's exception as ``Class: message``, even if its ``__str__`` raises."""
    try:
        message = str(error)
    except Exception:
        message = "<exception str() failed>"
    return f"{type(error).__name__}: {message}"


class SwarmError(Exception):
    """The base class. ``str(error)`` is the message, ``hint`` the next step, ``details`` plain
    data."""

    code: ClassVar[str] = "internal"

    def __init__(
        self, message: str, *, hint: str = "", details: Mapping[str, object] | None = None
    ) -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint
        if hint:
            self.add_note(hint)  # so that tracebacks show it below the message
        self.details: dict[str, Any] = dict(details or {})

    def to_wire(self) -> dict[str, object]:
        """Convert to plain data (code, message, hint, details), for :func:`from_wire`."""
        return {
            "code": self.code,
            "message": self.message,
            "hint": self.hint,
            "details": self.details,
        }


class InvalidArgument(SwarmError):
    """A value is invalid: a bad name, a negative count, a malformed constraint."""

    code = "invalid_argument"


class UnknownKeyword(InvalidArgument, TypeError):
    """A function was called with a keyword that it does not accept. The message suggests the most
    similar keyword. Like Python's own error, it is also a ``TypeError``."""


class NotFound(SwarmError):
    """The object does not exist."""

    code = "not_found"


class AlreadyExists(SwarmError):
    """The name or id is taken."""

    code = "already_exists"


class FailedPrecondition(SwarmError):
    """The request is valid, but the swarm's state does not allow it, or not yet."""

    code = "failed_precondition"


class NotStarted(FailedPrecondition, AttributeError):
    """A cluster was used before ``async with``, ``with`` or ``start()`` started it."""


class LeaseLost(FailedPrecondition):
    """A lock is no longer held, so its block was cancelled or a write through it was refused."""

    code = "lease_lost"


class OutOfSequence(SwarmError):
    """The object has changed since the caller read it: read it again and retry."""

    code = "out_of_sequence"


class Unavailable(SwarmError):
    """The swarm cannot answer now. ``outcome`` says whether a change may have been applied.

    ``"not_applied"``: it was not. ``"unknown"``: retry with the same request id, which never
    applies a change twice.
    """

    code = "unavailable"

    def __init__(
        self,
        message: str,
        *,
        hint: str = "",
        details: Mapping[str, object] | None = None,
        outcome: Outcome = "not_applied",
    ) -> None:
        super().__init__(message, hint=hint, details=details)
        self.outcome: Outcome = self.details.setdefault("outcome", outcome)


class TaskLost(Unavailable):
    """The node of a ``run`` or ``call`` died, restarted or was drained before it sent a result."""


class RemoteError(SwarmError):
    """The function of a ``cluster.call`` raised an exception, or ended without a result."""

    @classmethod
    def of(
        cls, summary: str, kind: str = "", message: str = "", traceback: str = ""
    ) -> RemoteError:
        """Return an error that shows the remote traceback below the local traceback."""
        error = cls(summary, details={"type": kind, "message": message, "traceback": traceback})
        if traceback:
            error.add_note(traceback.rstrip())
        return error

    @property
    def remote_type(self) -> str:
        """The exception's class, such as ``KeyError`` or ``myapp.Refused``; "" if there is none."""
        return str(self.details.get("type", ""))

    @property
    def remote_message(self) -> str:
        """The exception's message."""
        return str(self.details.get("message", ""))

    @property
    def remote_traceback(self) -> str:
        """The formatted traceback, or the last output of a process that died."""
        return str(self.details.get("traceback", ""))


class Unauthenticated(SwarmError):
    """The caller did not prove its identity (a wrong join token, no certificate)."""

    code = "unauthenticated"


class PermissionDenied(SwarmError):
    """The caller is not allowed to do this."""

    code = "permission_denied"


class UndecodableObject(FailedPrecondition):
    """The stored spec of an application's object does not fit the application's class."""


class DeadlineExceeded(SwarmError):
    """The caller's timeout passed before there was an answer."""

    code = "deadline_exceeded"


class ResourceExhausted(SwarmError):
    """A limit is reached: bytes in flight, addresses of a pool, size of a message."""

    code = "resource_exhausted"


class Compacted(SwarmError):
    """The requested history was deleted: list the objects and watch from there."""

    code = "compacted"


class Cancelled(SwarmError):
    """The operation was cancelled by its caller or by the node's shutdown."""

    code = "cancelled"


class Unimplemented(SwarmError):
    """Swarm mode does not support this (renaming a service, changing its mode)."""

    code = "unimplemented"


class Locked(SwarmError):
    """The manager is locked and needs the unlock key."""

    code = "locked"


class Internal(SwarmError):
    """An invariant of pyswarm is broken: please report this with the traceback."""

    code = "internal"


class WrongSecret(Unauthenticated):
    """The peers in ``details["peers"]`` were given another secret for ``Cluster.form``."""


class ForeignPeer(FailedPrecondition):
    """The peers in ``details["peers"]`` belong to another swarm."""


class PeerUnreachable(Unavailable):
    """``Cluster.form`` or ``Cluster.connect`` could not reach the peers in ``details["peers"]``."""


class DuplicateIdentity(FailedPrecondition):
    """Another running replica has this replica's node id, address or name."""


_BY_CODE: dict[str, type[SwarmError]] = {
    cls.code: cls
    for cls in (
        InvalidArgument,
        NotFound,
        AlreadyExists,
        FailedPrecondition,
        OutOfSequence,
        Unavailable,
        Unauthenticated,
        PermissionDenied,
        DeadlineExceeded,
        ResourceExhausted,
        Compacted,
        Cancelled,
        Unimplemented,
        Locked,
        Internal,
        LeaseLost,
    )
}

CODES: tuple[str, ...] = tuple(_BY_CODE)


def from_wire(data: Mapping[str, object]) -> SwarmError:
    """Return the error that ``to_wire`` described; an unknown code becomes ``Internal``."""
    cls = _BY_CODE.get(str(data.get("code")), Internal)
    details = data.get("details")
    return cls(
        str(data.get("message", "")),
        hint=str(data.get("hint", "")),
        details=details if isinstance(details, Mapping) else None,
    )


def encode_error(error: SwarmError) -> dict[str, Any]:
    """Encode an error for another process: ``to_wire`` plus the class name, in msgpack's types."""
    return {**error.to_wire(), "class": type(error).__name__, "details": _plain(error.details)}


def decode_error(data: Mapping[str, Any]) -> SwarmError:
    """Return the error of :func:`encode_error`: in its own class if this process knows that class,
    and otherwise in the class of its code."""
    error = from_wire(data)
    classes = [type(error)]
    for cls in classes:
        if cls.__name__ == data.get("class"):
            instance = cls.__new__(cls)  # its constructor may take other arguments
            SwarmError.__init__(instance, error.message, hint=error.hint, details=error.details)
            vars(instance).update({**vars(error), **vars(instance)})
            return instance
        classes += cls.__subclasses__()
    return error


def _plain(value: Any) -> Any:
    if isinstance(value, Mapping):
        return {str(key): _plain(content) for key, content in value.items()}
    if isinstance(value, (list, tuple)):
        return [_plain(item) for item in value]
    return value if type(value) in (bool, int, float, str, bytes, type(None)) else str(value)

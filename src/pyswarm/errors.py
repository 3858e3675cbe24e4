"""Every public exception of pyswarm. The errors that callers get derive from :class:`SwarmError`.

Each class is one kind of failure. It has a ``code`` (as in gRPC), which APIs map to their own
status codes, and can have a ``hint``: what the user can do next. Handle errors by class or code,
never by message. An internal programming error is an ``AssertionError``.

The most common classes can also be imported from :mod:`pyswarm`, and those of a standalone part
from its package, such as :mod:`pyswarm.storage`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Literal

import pyswarm

__all__ = [
    "SwarmError",
    "InvalidArgument",
    "UnknownKeyword",
    "UnknownNode",
    "NotFound",
    "AlreadyExists",
    "FailedPrecondition",
    "NotStarted",
    "UsageError",
    "ContractViolation",
    "NotConverged",
    "LeaseLost",
    "OutOfSequence",
    "Unavailable",
    "TaskLost",
    "RemoteError",
    "Unauthenticated",
    "PermissionDenied",
    "UndecodableObject",
    "DeadlineExceeded",
    "ResourceExhausted",
    "Compacted",
    "Cancelled",
    "Unimplemented",
    "Locked",
    "Internal",
    "WrongSecret",
    "ForeignPeer",
    "PeerUnreachable",
    "DuplicateIdentity",
    "FipsRequired",
    "CertificateExpired",
    "ManagerMoved",
    "ClockRefused",
    "ForeignCertificate",
    "DamagedBackup",
    "NotABackup",
    "HostRefusal",
    "AlreadyInSwarm",
    "NotInSwarm",
    "JoinContinues",
    "LeaveRefused",
    "WrongKey",
    "NotLocked",
    "TaskRejected",
    "TaskFailed",
    "TaskGone",
    "TemporaryFailure",
    "DiskLost",
    "IncompatiblePeer",
    "MachineFailed",
    "DamagedRecords",
    "NewerFormat",
    "StorageLocked",
    "WrongUnlockKey",
    "WrongDataKey",
    "MissingFile",
    "OtherNode",
    "DirectoryInUse",
    "DiskFull",
    "WriteFailed",
    "ReadFailed",
    "InvalidJoinToken",
    "WrongJoinToken",
    "FingerprintMismatch",
    "InvalidCertificate",
    "CertificateRejected",
    "ExternalCAFailed",
    "InvalidUnlockKey",
    "UnknownSealingKey",
    "PayloadDamaged",
    "InvalidPool",
    "PoolExhausted",
    "PoolOverlap",
    "AddressesExhausted",
    "AddressInUse",
    "AddressOutOfRange",
    "NotLeased",
    "PortInUse",
    "PortsExhausted",
    "VxlanIdsExhausted",
    "TemplateError",
    "TemplateFailure",
    "PlacementWarning",
    "ScalingWarning",
    "CODES",
    "WriteOutcome",
]

WriteOutcome = Literal["not_applied", "unknown"]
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
    """The base class of all errors.

    ``str(error)`` is the message, ``hint`` says what to do next, and ``details`` holds plain data
    about the failure.
    """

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

    def __reduce__(self) -> tuple[Any, ...]:
        # By default, the message would be passed to a constructor that takes other arguments.
        # `args` is also in the state, because `OSError.__new__` leaves it to the constructor.
        return type(self).__new__, (type(self), *self.args), {**vars(self), "args": self.args}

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


class UnknownNode(InvalidArgument, KeyError):
    """A ``LocalSwarm`` has no such node, or the node is not running. It is also a ``KeyError``,
    because ``swarm[name]`` raises it."""

    def __str__(self) -> str:
        return self.message  # KeyError would put it in quotes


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


class UsageError(FailedPrecondition, RuntimeError):
    """An object was started a second time, or was called from the wrong thread or event loop."""


class ContractViolation(FailedPrecondition, AssertionError):
    """A standalone part was called out of order or against its documented rules, as when a closed
    storage is written. Unlike an ``assert``, the check also holds under ``python -O``."""


class NotConverged(FailedPrecondition):
    """``wait_converged`` has found that a service or a stack cannot converge."""

    reason: str
    """Why it cannot converge."""
    outcome: pyswarm.Failed | pyswarm.Blocked | pyswarm.StackOutcome
    """What the call would have returned with ``check=False``."""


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
        outcome: WriteOutcome = "not_applied",
    ) -> None:
        super().__init__(message, hint=hint, details=details)
        self.outcome: WriteOutcome = self.details.setdefault("outcome", outcome)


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
    """Another running replica has this replica's node id, address or name, or a manager was
    started from a copy of a running manager's state directory."""


# -- Starting a node -------------------------------------------------------------------------------


class FipsRequired(FailedPrecondition):
    """The swarm accepts only nodes in FIPS mode, and this node is not in FIPS mode."""


class CertificateExpired(FailedPrecondition):
    """The certificate of a swarm's only manager has expired, and no CA can sign a new
    certificate; or the swarm's root certificate has expired."""


class ManagerMoved(FailedPrecondition):
    """A manager was started at an address that differs from the address in its log."""


class ClockRefused(FailedPrecondition):
    """The swarm's certificates are not valid by this node's clock; ``details`` has both times."""


class ForeignCertificate(FailedPrecondition):
    """The certificate on the node's disk does not identify this node."""

    def __init__(self, message: str) -> None:
        super().__init__(
            message,
            hint="put back this node's own certificates/, join again with a new state directory, "
            "or restore a backup",
        )


# -- Backups ---------------------------------------------------------------------------------------


class DamagedBackup(FailedPrecondition):
    """A part of the backup is missing or corrupted."""


class NotABackup(FailedPrecondition):
    """The directory is not a backup, or the backup was never finished."""


# -- Daemons ---------------------------------------------------------------------------------------


class HostRefusal(SwarmError):
    """The daemon's state does not allow the operation. Each subclass also has a second base
    class, which determines its code."""


class AlreadyInSwarm(HostRefusal, FailedPrecondition):
    """``init`` or ``join`` was called on a node that is already in a swarm."""

    def __init__(self) -> None:
        super().__init__(
            'This node is already part of a swarm. Use "pyswarm swarm leave" to leave this swarm '
            "and join another one."
        )


class NotInSwarm(HostRefusal, FailedPrecondition):
    """``leave`` or ``unlock`` was called on a node that is not in a swarm."""

    def __init__(self) -> None:
        super().__init__("This node is not part of a swarm")


class JoinContinues(HostRefusal, Unavailable):
    """Joining takes longer than the caller waits, and continues in the background."""

    def __init__(self) -> None:
        super().__init__(
            "Timeout was reached before node joined. The attempt to join the swarm will continue "
            'in the background. Use the "pyswarm status" command to see the current swarm status '
            "of your node.",
            outcome="unknown",
        )


class LeaveRefused(HostRefusal, FailedPrecondition):
    """Leaving needs force; the message says what would be lost."""


class WrongKey(Unauthenticated):
    """The unlock key is not this manager's."""

    def __init__(self) -> None:
        super().__init__(
            "swarm could not be unlocked: invalid key provided",
            hint="a manager that was down while the key was rotated still needs the previous key",
        )


class NotLocked(FailedPrecondition):
    """``unlock`` was called on a manager that is not locked."""

    def __init__(self) -> None:
        super().__init__("swarm is not locked")


# -- Executors -------------------------------------------------------------------------------------


class TaskRejected(FailedPrecondition):
    """This node cannot run the task as specified: unknown image, missing command, invalid value."""


class TaskFailed(FailedPrecondition):
    """The task could not be started, or ended with an error.

    ``exit_code`` is what a shell reports for a program that cannot run (127 or 126), or 0 if
    unknown. ``note`` is as in :class:`pyswarm.executors.Exited`.
    """

    def __init__(
        self,
        message: str,
        *,
        exit_code: int = 0,
        hint: str = "",
        details: Mapping[str, object] | None = None,
        note: str = "",
    ) -> None:
        super().__init__(message, hint=hint, details=details)
        self.exit_code = exit_code
        self.note = note


class TaskGone(NotFound):
    """The executor does not have this task, or has lost it."""


class TemporaryFailure(Unavailable):
    """An executor's operation failed, but may succeed when the agent retries it in a second."""


# -- Raft ------------------------------------------------------------------------------------------


class DiskLost(FailedPrecondition):
    """A Raft member was restarted with an empty disk, another disk, or an older copy of its own."""

    def __init__(
        self,
        id: int,
        *,
        is_copy: bool = False,
        hint: str = "start it from the disk that it had, or remove it and add a new member",
    ) -> None:
        what = "has a different disk than its peers know, so it has lost its votes"
        if is_copy:
            what = (
                "was started from an older copy of its disk, so it has lost votes or "
                "acknowledgements"
            )
        super().__init__(f"raft: member {id} {what}", hint=hint, details={"member": str(id)})


class IncompatiblePeer(FailedPrecondition):
    """A peer uses a different version of the Raft transport protocol than this member."""

    def __init__(self, address: str, theirs: object, ours: int) -> None:
        super().__init__(
            f"raft: the peer at {address} speaks version {theirs!r} of frames, "
            f"this member version {ours}",
            hint="run the same version of pyswarm on all members of a group",
            details={"address": address, "theirs": str(theirs), "ours": str(ours)},
        )


class MachineFailed(FailedPrecondition):
    """A state machine's method raised (see ``__cause__``), or returned an unsuitable value."""

    def __init__(self, machine: object, method: str, what: str) -> None:
        name = f"{type(machine).__name__}.{method}()"
        super().__init__(
            f"raft: {name} {what}",
            hint="no data is lost: fix the method, and restart this member from its disk",
            details={"method": method},
        )

    def group(self) -> ExceptionGroup[Exception]:
        """Return the cause in a group that names the method, for ``except*`` and for readers."""
        assert isinstance(self.__cause__, Exception)
        group = ExceptionGroup(self.message, [self.__cause__])
        group.add_note(self.hint)
        return group


# -- Storage ---------------------------------------------------------------------------------------


class DamagedRecords(FailedPrecondition):
    """Data that was written and synced cannot be read, because it was corrupted or edited."""


class NewerFormat(FailedPrecondition):
    """The file was written by a later version of pyswarm."""


class StorageLocked(Locked):
    """The data keys are wrapped by the unlock key, which was not given."""

    def __init__(self) -> None:
        super().__init__(
            "Swarm is encrypted and needs to be unlocked before it can be used.",
            hint="give the swarm's unlock key, which begins with SWMKEY-1-",
        )


class WrongUnlockKey(Locked):
    """The data keys are wrapped by a different unlock key than the given key."""

    def __init__(self) -> None:
        super().__init__(
            "swarm could not be unlocked: invalid key provided",
            hint="a manager that was down while the key was rotated still needs the previous key",
        )


class WrongDataKey(FailedPrecondition):
    """The file was sealed under a data key that is not in this directory's ring."""

    def __init__(self, name: str, key_id: int) -> None:
        super().__init__(
            f"{name} is sealed under data key {key_id}, which is not the one in the key ring",
            hint="the file `keys` belongs to another directory, or to an older copy of this one",
            details={"file": name, "key_id": key_id},
        )


class MissingFile(FailedPrecondition):
    """A segment, a snapshot or the manifest is missing."""

    def __init__(self, name: str) -> None:
        super().__init__(
            f"{name} is missing",
            hint="copy the whole directory of a stopped manager, or none of it",
            details={"file": name},
        )


class OtherNode(FailedPrecondition):
    """The directory holds the log of another node, or of another swarm."""

    def __init__(self, name: str, found: str, expected: str) -> None:
        super().__init__(
            f"{name} belongs to {found}, not to {expected}",
            details={"file": name, "found": found, "expected": expected},
        )


class DirectoryInUse(FailedPrecondition):
    """Another process (or another node in this process) has the directory open."""

    def __init__(self, path: str, *, in_this_process: bool = False) -> None:
        user = "another node in this process" if in_this_process else "another process"
        super().__init__(
            f"{path} is in use by {user}",
            hint="stop the other node, or give this one its own state_dir; the workers of a "
            "web server can share one node with Cluster.open_or_init(..., shared=True)",
            details={"path": path},
        )


class DiskFull(ResourceExhausted):
    """Nothing was written, because the disk is full or no file descriptor is free. Writing works
    again once space or descriptors are available."""


class WriteFailed(Unavailable):
    """The disk failed; its contents are uncertain, so the storage accepts no writes until it is
    reopened."""


class ReadFailed(Unavailable):
    """The disk cannot be read (an I/O error, a missing permission)."""


# -- Certificates and join tokens ------------------------------------------------------------------


class InvalidJoinToken(InvalidArgument):
    """The string does not have the form of a join token."""

    def __init__(self) -> None:
        super().__init__(
            "invalid join token",
            hint="ask a manager for its join token, and copy all of it: it begins with SWMTKN-",
        )


class WrongJoinToken(InvalidArgument):
    """The token is well-formed, but this swarm did not issue it or has replaced it."""

    def __init__(self) -> None:
        super().__init__(
            "A valid join token is necessary to join this cluster",
            hint="the token may have been rotated: ask a manager for the current one",
        )


class FingerprintMismatch(Unauthenticated):
    """The root certificate at the remote address does not match the digest in the join token."""

    def __init__(self, expected_hex: str) -> None:
        super().__init__(
            f"remote CA does not match fingerprint. Expected: {expected_hex}",
            hint="the address belongs to another swarm, or its root was rotated since",
            details={"expected": expected_hex},
        )


class InvalidCertificate(InvalidArgument):
    """A certificate, request or key is malformed or of an unsupported kind."""


class CertificateRejected(Unauthenticated):
    """The certificate is well-formed, but this root did not sign it or it is not valid now."""


class ExternalCAFailed(Unavailable):
    """The external CA did not answer, or returned an unsuitable certificate."""


# -- Sealed payloads -------------------------------------------------------------------------------


class InvalidUnlockKey(InvalidArgument):
    """The string is not an unlock key (``SWMKEY-1-`` and 43 characters)."""

    def __init__(self) -> None:
        super().__init__(
            "invalid key string",
            hint="an unlock key is SWMKEY-1- followed by 43 characters, as unlock_key() shows it",
        )


class UnknownSealingKey(FailedPrecondition):
    """The payload is sealed with a key that this sealer does not have."""

    def __init__(self, key_id: int) -> None:
        super().__init__(
            f"no sealing key with id {key_id}",
            hint="the payload belongs to another swarm, or its key was dropped too early",
            details={"key_id": key_id},
        )


class PayloadDamaged(Internal):
    """The payload cannot be decrypted: it was changed, or its key id names a different key here."""

    def __init__(self, key_id: int) -> None:
        super().__init__(
            f"a sealed payload cannot be decrypted with sealing key {key_id}",
            hint="the payload was changed after it was sealed: restore it from a backup",
            details={"key_id": key_id},
        )


# -- Addresses and ports ---------------------------------------------------------------------------


class InvalidPool(InvalidArgument):
    """A default address pool or its subnet size cannot be used."""


class PoolExhausted(ResourceExhausted):
    """No pool has a free subnet; ``details`` has the pools and the subnet size."""

    def __init__(self, pools: Sequence[str], subnet_size: int) -> None:
        super().__init__(
            "all predefined address pools have been fully subnetted "
            f"({', '.join(pools)} in subnets of /{subnet_size})",
            hint="remove a network that is not used, or give the new one a subnet of its own",
            details={"pools": list(pools), "subnet_size": subnet_size},
        )


class PoolOverlap(FailedPrecondition):
    """The requested subnet overlaps a leased subnet; ``details`` has both."""

    def __init__(self, subnet: str, other: str) -> None:
        super().__init__(
            "invalid pool request: Pool overlaps with other one on this address space",
            hint=f"{subnet} overlaps {other}, which is in use: choose another subnet",
            details={"subnet": subnet, "overlaps": other},
        )


class AddressesExhausted(ResourceExhausted):
    """Every address of the subnet, or of its allocation range, is leased."""

    def __init__(self, subnet: str, ip_range: str = "") -> None:
        full, larger = (f"the ip-range {ip_range}", "ip-range") if ip_range else (subnet, "subnet")
        super().__init__(
            "no available addresses on this pool",
            hint=f"all addresses of {full} are in use: create a network with a larger {larger}",
            details={"subnet": subnet, "ip_range": ip_range},
        )


class AddressInUse(AlreadyExists):
    """The requested address is leased or reserved (network, broadcast, gateway)."""

    def __init__(self, address: str, subnet: str) -> None:
        super().__init__("Address already in use", details={"address": address, "subnet": subnet})


class AddressOutOfRange(InvalidArgument):
    """The requested address is not in the subnet."""

    def __init__(self, address: str, subnet: str) -> None:
        super().__init__(
            "requested address is out of range", details={"address": address, "subnet": subnet}
        )


class NotLeased(NotFound):
    """The address or port to release is not leased."""


class PortInUse(InvalidArgument):
    """The published port belongs to another service, which the message names."""

    def __init__(
        self,
        port: int,
        protocol: str,
        name: str,
        id: str,
        mode: Literal["ingress", "host"] = "ingress",
    ) -> None:
        used_as = "an ingress port" if mode == "ingress" else "a host-published port"
        super().__init__(
            f"port '{port}' is already in use by service '{name}' ({id}) as {used_as}",
            hint="publish another port, or omit the published port to get a free one",
            details={"port": port, "protocol": protocol, "service": name, "service_id": id},
        )


class PortsExhausted(ResourceExhausted):
    """Every port of the dynamic range is published."""

    def __init__(self, protocol: str, low: int, high: int) -> None:
        super().__init__(
            f"no {protocol} port between {low} and {high} is free",
            hint="remove a published port, or publish one outside this range by its number",
            details={"protocol": protocol, "low": low, "high": high},
        )


class VxlanIdsExhausted(ResourceExhausted):
    """Every VXLAN id is in use."""

    def __init__(self) -> None:
        super().__init__("no VXLAN id is free", hint="remove a network that is not used")


# -- Templates -------------------------------------------------------------------------------------


class TemplateError(InvalidArgument):
    """A template is malformed or cannot be expanded. The messages are Go's.

    ``line`` counts from 1. ``column`` is the number of bytes before the error's position in its
    line, as in Go. Both are 0 for errors without a position (a limit on output or work).
    """

    def __init__(self, message: str, *, line: int = 0, column: int = 0, hint: str = "") -> None:
        if line and not hint:
            hint = f"see line {line}, after {column} bytes"
        super().__init__(message, hint=hint, details={"line": line, "column": column})
        self.line = line
        self.column = column

    def within(self, what: str) -> TemplateError:
        """Return the same error, with ``what``, a description of where it occurred, as a prefix."""
        return TemplateError(
            f"{what}: {self.message}", line=self.line, column=self.column, hint=self.hint
        )


class TemplateFailure(Exception):
    """Raise this from a template's function or look-up. The caller gets a :class:`TemplateError`
    with its message and its position in the template."""


# -- Placement tests -------------------------------------------------------------------------------


class PlacementWarning(UserWarning):
    """A fleet has a placement rule without effect."""


class ScalingWarning(UserWarning):
    """An autoscaler may be unable to start its service again."""


# -- Sending errors to other processes -------------------------------------------------------------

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
"""The values that an error's ``code`` can have."""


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

"""Conversion of errors to Docker's answers, by a table from error codes to status and message.

Clients get three kinds of errors. :class:`Refused` is raised by the API itself, with its status. A
``HostRefusal`` of :mod:`pyswarm._core.docker_api.host_operations` is the answer of a node that is
in no swarm, a worker, or locked. All others are errors of :mod:`pyswarm.errors`. If they come from
the managers (*relayed*), they get the prefix ``rpc error: code = X desc = ``, because clients of
the Engine API look for it.
"""

from pyswarm._core.docker_api.host_operations import InvalidDataPathPort, docker_wording
from pyswarm._core.docker_api.messages import Response
from pyswarm._core.docker_api.rendering import document
from pyswarm.errors import (
    FailedPrecondition,
    FingerprintMismatch,
    HostRefusal,
    InvalidArgument,
    InvalidJoinToken,
    InvalidPool,
    NotLocked,
    OutOfSequence,
    SwarmError,
    Unavailable,
)


class Refused(SwarmError):
    """An error of the API itself: an HTTP status, and a message without prefix."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


def managers_refusal(text: str) -> Refused:
    """Return the error with which Docker's managers refuse an invalid request."""
    return Refused(400, f"rpc error: code = InvalidArgument desc = {text}")


_CODES: dict[str, tuple[int, str]] = {
    "invalid_argument": (400, "InvalidArgument"),
    "failed_precondition": (400, "FailedPrecondition"),
    "lease_lost": (400, "FailedPrecondition"),
    "unauthenticated": (401, "Unauthenticated"),
    "permission_denied": (403, "PermissionDenied"),
    "not_found": (404, "NotFound"),
    "already_exists": (409, "AlreadyExists"),
    "unimplemented": (501, "Unimplemented"),
    "unavailable": (503, "Unavailable"),
    "locked": (503, "Unavailable"),
    "out_of_sequence": (500, "Unknown"),
    "deadline_exceeded": (500, "DeadlineExceeded"),
    "resource_exhausted": (500, "ResourceExhausted"),
    "compacted": (500, "Unknown"),
    "cancelled": (500, "Canceled"),
    "internal": (500, "Internal"),
}
"""Code → HTTP status, and the name in the prefix of relayed errors."""

_STATUS_BY_CLASS: dict[type[SwarmError], int] = {
    HostRefusal: 503,
    NotLocked: 409,
    InvalidDataPathPort: 500,
    FingerprintMismatch: 500,
    InvalidJoinToken: 500,
    InvalidPool: 500,
}
"""The error classes whose status differs from the status for their code in ``_CODES``."""

_DOCKERS_ENDINGS = ("is not down and can't be removed", "this would result in a loss of quorum")
"""The endings of the refusals that have a hint, but must keep Docker's exact wording."""

OUT_OF_SEQUENCE = "update out of sequence"
MAY_BE_APPLIED = " (the change may have been applied)"
TASKS_ONLY = (
    "this node runs tasks of services and nothing else; it makes no containers, images or plugins"
)
BUG = "an internal error; the log has the details"


def answer_to(error: SwarmError, *, relayed: bool = False) -> Response:
    status, text = status_and_text(error, relayed=relayed)
    return failure(status, text)


def status_and_text(error: SwarmError, *, relayed: bool = False) -> tuple[int, str]:
    if isinstance(error, Refused):
        return error.status, error.message
    for kind, status in _STATUS_BY_CLASS.items():
        if isinstance(error, kind):
            return status, docker_wording(error.message)
    status, name = _CODES[error.code]
    text = OUT_OF_SEQUENCE if isinstance(error, OutOfSequence) else error.message
    is_own = type(error) is FailedPrecondition and not text.endswith(_DOCKERS_ENDINGS)
    if relayed and is_own and error.hint:
        text = f"{text}; {error.hint}"  # Docker's users know no remedy for pyswarm's own refusals
    text = error.details.get("docker_message", text)
    if isinstance(error, Unavailable) and "managers" in error.details:
        status, name = 500, "Unknown"  # without a leader, as in SwarmKit
    if isinstance(error, Unavailable) and error.outcome == "unknown":
        text += MAY_BE_APPLIED
    if isinstance(error, InvalidArgument) and "constraint" in error.details:
        status, name = 500, "Unknown"  # SwarmKit's errors for constraints have no code
    return status, f"rpc error: code = {name} desc = {text}" if relayed else text


def failure(status: int, text: str) -> Response:
    """Return an error response with a body like Docker's."""
    return Response(status, document({"message": text}))

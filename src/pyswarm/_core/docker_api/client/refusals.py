"""Converts an engine's error responses to the errors that a pyswarm swarm raises: the inverse of
:mod:`pyswarm._core.docker_api.errors`.
"""

import re

from pyswarm import errors

_RELAYED = re.compile(r"rpc error: code = (\w+) desc = (.*)", re.DOTALL)

_BY_NAME: dict[str, type[errors.SwarmError]] = {
    "InvalidArgument": errors.InvalidArgument,
    "FailedPrecondition": errors.FailedPrecondition,
    "Unauthenticated": errors.Unauthenticated,
    "PermissionDenied": errors.PermissionDenied,
    "NotFound": errors.NotFound,
    "AlreadyExists": errors.AlreadyExists,
    "Unimplemented": errors.Unimplemented,
    "Unavailable": errors.Unavailable,
    "DeadlineExceeded": errors.DeadlineExceeded,
    "ResourceExhausted": errors.ResourceExhausted,
}
"""Errors by the managers' gRPC status codes."""

_BY_STATUS: dict[int, type[errors.SwarmError]] = {
    400: errors.InvalidArgument,
    401: errors.Unauthenticated,
    403: errors.PermissionDenied,
    404: errors.NotFound,
    406: errors.FailedPrecondition,
    409: errors.AlreadyExists,
    501: errors.Unimplemented,
}
"""Errors by HTTP status, for what the engine itself refuses."""

LEADERLESS = "leaderless"
"""A key in an error's details: the engine answers, and its swarm may get a leader soon."""

NO_LEADER = "an election takes up to 20 s, and needs more than half of the managers"

_BY_MESSAGE: tuple[tuple[str, type[errors.SwarmError], str], ...] = (
    ("update out of sequence", errors.OutOfSequence, "read it again and retry"),
    ("does not have a leader", errors.Unavailable, NO_LEADER),
    ("is not a swarm manager", errors.FailedPrecondition, "connect to a manager: docker node ls"),
    ("needs to be unlocked", errors.Locked, "docker swarm unlock"),
)
"""Errors that only the message identifies, since their code is ``Unknown``."""


def error_from_response(status: int, text: str) -> errors.SwarmError:
    """Return the error for an engine's answer, without the gRPC prefix (``rpc error: …``)."""
    relayed = _RELAYED.fullmatch(text.strip())
    name, description = relayed.groups() if relayed is not None else ("", text.strip())
    for fragment, error_class, hint in _BY_MESSAGE:
        if fragment in description and name != "FailedPrecondition":  # its text can be a user's
            details = {LEADERLESS: True} if error_class is errors.Unavailable else {}
            return error_class(description, hint=hint, details=details)
    error_class = _BY_NAME.get(name) or _BY_STATUS.get(status) or errors.FailedPrecondition
    if error_class is errors.DeadlineExceeded:  # the managers' timeout has passed, not the caller's
        details = {LEADERLESS: True}
        return errors.Unavailable(
            f"the managers did not answer in time: {description}",
            details=details,
            outcome="unknown",
        )
    return error_class(description)

"""What the sans-I/O coroutines of a backup ask of their driver, and how long they wait for it.

The driver sends each result into the generator, or throws a :class:`BackupUnavailable` into it. A
request that has failed may still take effect, even later.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from contextlib import closing
from math import inf
from typing import Any, TypeAlias, TypeVar

import attrs

from pyswarm._base.backoff import backoff
from pyswarm.errors import Unavailable

T = TypeVar("T")

PAGE_NAMES = 1000  # the most that S3 lists or deletes in one request

STALL_S, STALL_MAX_S = 5.0, 60.0
"""How long a request may make no progress. A heartbeat that stalls can then be repeated before its
swarm counts as gone. For a store that is slower than this, the limit grows up to the maximum."""

UPLOAD_RATE_MIN = 50_000
"""The slowest upload that is waited for, in bytes per second: less than half of 1 Mbit/s, because
two uploads share the link. Clients do not report the progress of an upload."""

DELETE_RATE_MIN = 20  # objects per second, for stores that delete them one by one

RETRY_FIRST_S, RETRY_MAX_S = 0.1, 4.0
FIRST_ATTEMPTS, LATER_ATTEMPTS = 3, 13
"""How often :func:`retrying` sends a request. A store that has never answered is reported quickly,
whereas work that has begun outlasts an outage of 30 s."""


class BackupUnavailable(Unavailable):
    """A request to the backup location has failed."""


class BackupRefused(BackupUnavailable):
    """The store has refused a request for a reason that needs an operator, such as a missing
    permission or a quota."""


@attrs.frozen
class Get:
    """Read objects concurrently. The result lists their bytes, with None for missing ones."""

    names: Sequence[str]


@attrs.frozen
class Create:
    """Store an object atomically, unless the name exists. The result is False after any conflict,
    even if the name is still free; see :func:`create`."""

    name: str
    data: bytes = attrs.field(repr=False)
    limit_s: float = inf
    """The time after which the request fails, even if its size would justify more."""


@attrs.frozen
class List:
    """Return the names in a folder, in the store's own order."""

    folder: str
    after: str = ""
    """Leave out the names up to this one. Only a store that lists in order can do that."""
    is_enough: Callable[[Sequence[str]], bool] = lambda names: False
    """Is given the names so far after each page, and can end the listing."""
    may_guess: bool = False
    """Whether the newest records may be found by trying their names, where a listing would take
    long. Those that follow a gap can then be missed."""


@attrs.frozen
class Delete:
    """Remove objects, if they exist."""

    names: Sequence[str]


@attrs.frozen
class Pause:
    """Let other work run for this long."""

    seconds: float


@attrs.frozen
class ConfirmLeadership:
    """Ask a quorum whether this node still leads in the same term. The result is a bool."""


StoreRequest: TypeAlias = Get | Create | List | Delete
SansIOCoroutine: TypeAlias = Generator[StoreRequest | Pause | ConfirmLeadership, Any, T]


class TimeLimits:
    """How long a driver waits for a request's progress: a part of a download, a page of a listing,
    or the answer. The limits follow the store's speed for each kind of request."""

    def __init__(self) -> None:
        self._stall_s: dict[type[StoreRequest], float] = {}
        self._answered_s = 0.0  # twice the wait for the latest answer

    def seconds(self, request: StoreRequest, left_s: float = inf) -> float:
        """Return the limit for a request. If its coroutine must end in ``left_s``, the limit leaves
        time for another attempt, unless the store is known to be slower than that."""
        share_s = max(left_s / 2, STALL_S / 2, self._answered_s)
        limit = min(self._stall_s.get(type(request), STALL_S), share_s) + _work_s(request)
        return min(limit, request.limit_s) if isinstance(request, Create) else limit

    def note_wait(self, request: StoreRequest, seconds: float, *, is_answered: bool) -> None:
        """Learn from the longest wait of a request that has succeeded or timed out."""
        stall_s = 2 * (seconds - _work_s(request))
        self._stall_s[type(request)] = min(max(stall_s, STALL_S), STALL_MAX_S)
        if is_answered:
            self._answered_s = stall_s


def _work_s(request: StoreRequest) -> float:
    if isinstance(request, Create):
        return len(request.data) / UPLOAD_RATE_MIN
    return len(request.names) / DELETE_RATE_MIN if isinstance(request, Delete) else 0.0


def create(request: Create) -> SansIOCoroutine[bytes]:
    """Store an object unless its name is taken, and return the bytes under that name.

    A conflict alone proves nothing: a client that retries after a lost reply conflicts with its own
    object, and S3 also reports a conflict with a concurrent request that stored nothing.
    """
    if (yield request):
        return request.data
    (stored,) = yield Get([request.name])
    if stored is None:
        raise BackupUnavailable("the backup's store reports a conflict, but has stored nothing")
    return bytes(stored)


def delete(names: Sequence[str]) -> SansIOCoroutine[None]:
    """Remove any number of objects, in this order."""
    for start in range(0, len(names), PAGE_NAMES):
        yield Delete(names[start : start + PAGE_NAMES])


def retry(
    attempt: Callable[[], SansIOCoroutine[T]], attempts: int = LATER_ATTEMPTS
) -> SansIOCoroutine[T]:
    """Run the coroutine that ``attempt`` returns until the store does not fail it. A refusal is
    raised at once."""
    for retries in range(attempts - 1):
        try:
            return (yield from attempt())
        except BackupRefused:
            raise
        except BackupUnavailable:
            yield Pause(backoff(RETRY_FIRST_S, RETRY_MAX_S, retries))
    return (yield from attempt())


def retrying(coroutine: SansIOCoroutine[T]) -> SansIOCoroutine[T]:
    """Run a sans-I/O coroutine, and repeat each of its reads that fails, so that a long download
    does not begin again. Writes are repeated by the coroutines themselves."""

    def send() -> SansIOCoroutine[object]:
        return (yield request)

    attempts = FIRST_ATTEMPTS
    with closing(coroutine):
        try:
            request = next(coroutine)
            while True:
                try:
                    is_read = isinstance(request, Get | List)
                    result = yield from retry(send, attempts if is_read else 1)
                except BackupUnavailable as error:
                    request = coroutine.throw(error)
                else:
                    request, attempts = coroutine.send(result), LATER_ATTEMPTS
        except StopIteration as end:
            value: T = end.value
            return value

"""Carries out the requests of :mod:`pyswarm._core.backups` on a directory or on object storage."""

import errno
import heapq
import os
import secrets
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import closing
from functools import partial
from itertools import islice
from math import inf
from pathlib import Path
from typing import Any, Protocol, TypeVar

import attrs
import trio

from pyswarm._core.backups.layout import LOG, SNAPSHOTS, record_name, sequence_of
from pyswarm._core.backups.policy import BackupPolicy
from pyswarm._core.backups.requests import (
    PAGE_NAMES,
    BackupRefused,
    BackupUnavailable,
    ConfirmLeadership,
    Create,
    Delete,
    Get,
    List,
    Pause,
    SansIOCoroutine,
    StoreRequest,
    TimeLimits,
)
from pyswarm._io.failures.errorgroups import plain_errors
from pyswarm._io.host.paths import checked_path, exists
from pyswarm._io.host.platforms import require_unix
from pyswarm._io.net.shared_secret import NEW_SECRET, derive_keys
from pyswarm._runtime.backups.backup import MANIFEST_FILE
from pyswarm._runtime.cloud.cloud_store import CloudStore
from pyswarm.errors import InvalidArgument, shown
from pyswarm.storage.files import SystemFiles

T = TypeVar("T")

THREADS_MAX = 16
"""The downloads in flight, including those that timed out but still block. The other requests have
as many threads of their own."""

PIECE_BYTES = 64 * 1024  # reading a file reports its progress after this much

GUESSED_RANGE = 100
"""How many names are tried on each side of the record that seems to be the newest. It exceeds
:data:`~pyswarm._core.backups.reader.ORDERED_NAMES`, so that the records found can stand for a
listing."""

_REFUSALS = (
    *(errno.EACCES, errno.EPERM, errno.EROFS, errno.ENOTDIR, errno.ENOTSUP),
    *(errno.ENOSPC, errno.EDQUOT, errno.ESTALE),
)


class ObjectStore(Protocol):
    """The requests of :mod:`pyswarm._core.backups.requests` as blocking calls. Their caller stops
    waiting after ``limit_s`` without progress, and they should then end soon."""

    def get(self, name: str, limit_s: float) -> Iterator[bytes]:
        """Yield an object's pieces. Raises ``FileNotFoundError``."""

    def create(self, name: str, data: bytes, limit_s: float) -> bool: ...
    def list(self, folder: str, after: str, limit_s: float) -> Iterator[Sequence[str]]: ...
    def delete(self, names: Sequence[str], limit_s: float) -> None: ...

    def explain(self, error: BaseException | None) -> tuple[str, bool]:
        """Return the cause of an error, or of a timeout for None, and whether it needs an
        operator. The text stays the same for as long as the cause does."""


class DirectoryStore:
    """Objects as files. A hard link creates a file atomically and exclusively, also on NFS."""

    def __init__(self, path: Path) -> None:
        self._path, self._files = path, SystemFiles()
        self._log_inode: tuple[int, int] | None = None

    def get(self, name: str, limit_s: float) -> Iterator[bytes]:
        with (self._path / name).open("rb", buffering=0) as file:
            yield from iter(partial(file.read, PIECE_BYTES), b"")

    def create(self, name: str, data: bytes, limit_s: float) -> bool:
        files, path = self._files, self._path / name
        temporary = path.with_name(f"tmp-{secrets.token_hex(8)}")
        files.make_directory(path.parent)
        if path.parent.name == LOG:
            self._check_same_directory()
        fd = files.create(temporary)
        try:
            try:
                files.write(fd, data, 0, sync=False)
                files.sync(fd)
            finally:
                files.close(fd)
            os.link(temporary, path)
        except FileExistsError:
            return False
        finally:
            temporary.unlink(missing_ok=True)
        files.sync_directory(path.parent)
        return True

    def _check_same_directory(self) -> None:
        """Refuse once after a volume was mounted or unmounted here. The writer then reads the
        newest record again, instead of continuing one directory's records in another."""
        status = (self._path / LOG).stat()
        known, self._log_inode = self._log_inode, (status.st_dev, status.st_ino)
        if known not in (None, self._log_inode):
            raise OSError(errno.ESTALE, "the directory was replaced while it was in use")

    def list(self, folder: str, after: str, limit_s: float) -> Iterator[Sequence[str]]:
        names: list[str] = []
        try:
            with os.scandir(self._path / folder) as entries:
                while page := [entry.name for entry in islice(entries, PAGE_NAMES)]:
                    names += page
                    yield []  # progress; the order is known only at the end
        except FileNotFoundError:
            return
        if after := after.partition("/")[2]:
            names = [name for name in names if name > after]
        heapq.heapify(names)  # sorting a week of records would block the other threads
        while names:
            yield [f"{folder}/{heapq.heappop(names)}" for _ in range(min(len(names), PAGE_NAMES))]

    def guess_newest(self, on_progress: Callable[[], None]) -> Sequence[str]:
        """Return the newest records in order, without reading their directory, which has no order
        and can hold a week of them. The search begins at the newest snapshot's record, because
        that one and the later ones do not expire. Without that record there is no result, since a
        writer would remove the snapshot as a leftover."""

        def is_stored(sequence: int) -> bool:
            on_progress()
            return sequence > 0 and exists(self._path / record_name(sequence))

        newest = 0
        for page in self.list(SNAPSHOTS, "", inf):
            on_progress()
            newest = max([newest, *(sequence_of(name) or 0 for name in page)])
        if not is_stored(newest):
            return []
        for bit in reversed(range(32)):
            if is_stored(newest + 2**bit):
                newest += 2**bit
        nearby = range(newest + GUESSED_RANGE, newest - GUESSED_RANGE, -1)
        return [record_name(sequence) for sequence in nearby if is_stored(sequence)]

    def delete(self, names: Sequence[str], limit_s: float) -> None:
        for name in names:
            (self._path / name).unlink(missing_ok=True)

    def explain(self, error: BaseException | None) -> tuple[str, bool]:
        if isinstance(error, OSError) and error.strerror:
            return error.strerror, error.errno in _REFUSALS
        return str(error or ""), False


def as_policy(value: object, secret: str | Sequence[str] | None = None) -> BackupPolicy:
    """Return the policy for a ``backup`` argument, with ``secret`` unless it has its own. Raises
    ``InvalidArgument``."""
    require_unix("a continuous backup")
    if isinstance(value, str | os.PathLike):
        value = BackupPolicy(value)
    if not isinstance(value, BackupPolicy):
        given = f"a {type(value).__name__}" if isinstance(value, Collection) else shown(value)
        raise InvalidArgument(f"backup must be a URL, a path or a BackupPolicy, not {given}")
    if (secret := secret if value.secret is None else value.secret) is None:
        raise InvalidArgument(
            f"the backup at {value.location} needs a secret, which protects its key",
            hint=f"pass BackupPolicy(location, secret=…); {NEW_SECRET}",
        )
    derive_keys(secret)
    location = value.location
    if value.directory is not None:
        _check_file_url(location)
        location = str(checked_path(value.directory, "a backup location"))
        if os.path.isfile(Path(location, MANIFEST_FILE)) and not os.path.isdir(Path(location, LOG)):
            raise InvalidArgument(
                f"{location} holds a single state from cluster.backup(), not a continuous backup",
                hint="restore it to a state directory with `pyswarm restore`, and give the "
                "continuous backup a location of its own",
            )
    return attrs.evolve(value, location=location, secret=secret)


def _check_file_url(location: str) -> None:
    """Raise ``InvalidArgument`` for a URL such as ``file://mnt/backup`` that has lost a slash.
    Relative paths in this form stay valid, so only the file system can tell the two apart."""
    path = location.removeprefix("file://")
    first = path.partition("/")[0]
    if path == location or not first or os.path.lexists(first):
        return
    if first == "localhost" or os.path.isdir(f"/{first}"):
        raise InvalidArgument(
            f"{location} looks like a mangled URL, because it names a relative directory",
            hint=f"write file:///{path.removeprefix('localhost/')} for the absolute path, or "
            f"file://./{path} for the relative one",
        )


class BackupLocation:
    """Runs sans-I/O coroutines against the location of a policy that :func:`as_policy` has
    returned."""

    def __init__(self, policy: BackupPolicy) -> None:
        assert policy.secret is not None
        self.policy = policy
        self.secrets: tuple[bytes, ...] = derive_keys(policy.secret)
        self.store: ObjectStore = (
            CloudStore(policy)
            if policy.directory is None
            else DirectoryStore(Path(policy.directory))
        )
        self.requests: int = 0
        self.on_retry: Callable[[str], None] = lambda cause: None
        """Is told the cause when a coroutine backs off, and "" when a request has succeeded."""
        self._limits = TimeLimits()
        self._threads = trio.CapacityLimiter(THREADS_MAX)
        self._download_threads = trio.CapacityLimiter(THREADS_MAX)

    async def run(
        self,
        coroutine: SansIOCoroutine[T],
        confirm: Callable[[], Awaitable[bool]] | None = None,
        *,
        deadline: float = inf,
    ) -> T:
        """Run a sans-I/O coroutine in this loop, and return its result. ``deadline`` is the time at
        which the caller will cancel it."""
        result: Any = None
        error: BackupUnavailable | None = None
        with closing(coroutine):
            while True:
                try:
                    request = coroutine.send(result) if error is None else coroutine.throw(error)
                except StopIteration as end:
                    value: T = end.value
                    return value
                if error is not None and isinstance(request, Pause):
                    self.on_retry(error.message)
                result = error = None
                if isinstance(request, Pause):
                    await trio.sleep(request.seconds)
                elif isinstance(request, ConfirmLeadership):
                    result = confirm is not None and await confirm()
                else:
                    try:
                        result = await self._perform(request, deadline - trio.current_time())
                    except BackupUnavailable as failure:
                        error = failure
                    else:
                        self.on_retry("")

    async def _perform(self, request: StoreRequest, left_s: float) -> Any:
        store, limit_s = self.store, self._limits.seconds(request, left_s)
        result: Any = None
        with (watch := _Watchdog(limit_s)).scope:
            match request:
                case Create(name, data):
                    result = await self._call(request, partial(store.create, name, data, limit_s))
                case List():
                    result = await self._call(request, partial(self._list, request, watch))
                case Delete(names):
                    await self._call(request, partial(store.delete, names, limit_s))
                case Get():
                    result = await self._get(request, watch)
        is_answered = not watch.scope.cancelled_caught
        self._limits.note_wait(request, watch.longest_wait_s(), is_answered=is_answered)
        if not is_answered:
            raise self._failure(request, None)
        return result

    def _list(self, request: List, watch: _Watchdog) -> list[str]:
        if request.may_guess and isinstance(self.store, DirectoryStore):
            guessed = self.store.guess_newest(watch.report_progress)
            if request.is_enough(guessed):
                return list(guessed)
        names: list[str] = []
        for page in self.store.list(request.folder, request.after, watch.limit_s):
            watch.report_progress()
            self.requests += bool(names and page)
            names += page
            if request.is_enough(names):
                break
        return names

    def _download(self, name: str, watch: _Watchdog) -> bytes | None:
        pieces = []
        try:
            for piece in self.store.get(name, watch.limit_s):
                watch.report_progress()
                pieces.append(piece)
        except FileNotFoundError:
            watch.report_progress()
            return None
        return b"".join(pieces)

    async def _get(self, request: Get, watch: _Watchdog) -> list[bytes | None]:
        """Download the objects. They share one link, so the progress of any counts for all. Those
        that fail are requested again for as long as others succeed."""
        found: dict[str, bytes | None] = {}
        failures: list[BackupUnavailable] = []

        async def get(name: str) -> None:
            try:
                found[name] = await self._call(request, partial(self._download, name, watch))
            except BackupUnavailable as failure:
                failures.append(failure)

        while missing := [name for name in request.names if name not in found]:
            failures.clear()
            with plain_errors():
                async with trio.open_nursery() as nursery:
                    for name in missing:
                        nursery.start_soon(get, name)
            if len(failures) == len(missing):
                raise failures[0]
        return [found[name] for name in request.names]

    async def _call(self, request: StoreRequest, function: Callable[[], T]) -> T:
        self.requests += 1
        threads = self._download_threads if isinstance(request, Get) else self._threads
        try:
            return await trio.to_thread.run_sync(function, abandon_on_cancel=True, limiter=threads)
        except BaseException as error:
            # obstore raises its own classes and built-in ones, and panics for some bad URLs.
            if not isinstance(error, Exception) and type(error).__name__ != "PanicException":
                raise
            failure = self._failure(request, error)
        raise failure

    def _failure(self, request: StoreRequest, error: BaseException | None) -> BackupUnavailable:
        cause, is_refusal = self.store.explain(error)
        if error is None:
            cause = "; ".join(filter(None, ("a request has timed out", cause)))
        action = {Get: "reading", Create: "writing", List: "listing", Delete: "deleting"}
        return (BackupRefused if is_refusal else BackupUnavailable)(
            f"the backup at {self.policy.location} cannot be reached for "
            f"{action[type(request)]}: {cause}",
            hint="check that the bucket or directory exists and has room, and the endpoint and "
            "credentials",
        )


class _Watchdog:
    """Cancels a request that makes no progress for ``limit_s``."""

    def __init__(self, limit_s: float) -> None:
        self.limit_s = limit_s
        self._token = trio.lowlevel.current_trio_token()
        self._progress_at, self._longest_s = trio.current_time(), 0.0
        self.scope: trio.CancelScope = trio.CancelScope(deadline=self._progress_at + limit_s)

    def report_progress(self) -> None:
        """Extend the deadline. It is called in a request's thread, and ends an abandoned one."""
        trio.from_thread.check_cancelled()
        self._token.run_sync_soon(self._extend, idempotent=True)

    def longest_wait_s(self) -> float:
        return max(self._longest_s, trio.current_time() - self._progress_at)

    def _extend(self) -> None:
        self._longest_s, self._progress_at = self.longest_wait_s(), trio.current_time()
        self.scope.deadline = self._progress_at + self.limit_s

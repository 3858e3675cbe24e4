"""The stream of events: every committed change, including those of tasks, as this node applies it.

An event is one object's change with its reason. The events of one log entry arrive together and in
order, and the last one has ``is_last`` set. A program that stores the version of such an event can
resume from there on any manager. Events hold no keys, tokens or payloads.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from contextlib import closing
from typing import TYPE_CHECKING, Any, Literal, cast, get_args

import attrs
import trio

from pyswarm._api.sdk import core
from pyswarm._api.sdk.backends.protocols import StoreBackend, has_node
from pyswarm._api.sdk.streams import Stream
from pyswarm._base import steps
from pyswarm._base.arguments import as_strings, check_type
from pyswarm._base.exports import exported_by
from pyswarm._base.machine import Caller, Reason
from pyswarm._io.observe import log_event
from pyswarm.errors import Compacted, InvalidArgument, Unavailable
from pyswarm.model import (
    Config,
    Extension,
    Lock,
    Network,
    Node,
    Resource,
    RootCAState,
    Secret,
    Service,
    Swarm,
    Task,
    Volume,
)
from pyswarm.model.custom_objects.kinds import RETIRED_VERSION
from pyswarm.model.custom_objects.object_names import full_name
from pyswarm.model.encoding.serializable import Json, Serializable, to_json

if TYPE_CHECKING:
    from pyswarm._core.store import Commit, Store


_POSITION_PATTERN = re.compile(r"([0-9a-f]{1,16})-([0-9]{1,19})\Z")


@exported_by("pyswarm")
@attrs.frozen(order=False)
class Position:
    """A position in the event stream, which a program can store and resume from. It is the point
    after the log entry ``version`` in the given ``epoch``.

    After a restore, or with ``force_new_cluster``, the log continues from an earlier entry, so
    version numbers are reused. The epoch changes then, so that resuming fails instead of skipping
    changes.
    """

    epoch: int
    version: int

    def __str__(self) -> str:
        return f"{self.epoch:x}-{self.version}"

    @classmethod
    def parse(cls, text: str) -> Position:
        """Return the position that ``text`` names. Raises ``InvalidArgument``."""
        match = _POSITION_PATTERN.match(text)
        if match is None:
            raise InvalidArgument(f"not a position in the swarm's history: {text!r}")
        return cls(int(match[1], 16), int(match[2]))


After = int | str | Position | None
"""Where to resume: a position, its string form, a version of the current epoch, or None (from now
on)."""


def _version_of(after: int | Position | None, epoch: int) -> int | None:
    """Return the version to resume after. Raises ``Compacted`` for a position of another epoch."""
    if not isinstance(after, Position):
        return after
    if after.epoch != epoch:
        raise Compacted(
            "the position is from an earlier cluster: the swarm was restored, or restarted "
            "with force_new_cluster",
            hint="list the objects and start a new watch",
        )
    return after.version


Action = Literal["create", "update", "remove"]

EventKind = Literal[
    "swarm",
    "node",
    "service",
    "task",
    "network",
    "secret",
    "config",
    "volume",
    "extension",
    "resource",
    "lock",
]
"""The kinds of objects that events are about."""
EventObject = (
    Swarm | Node | Service | Task | Network | Secret | Config | Volume | Extension | Resource | Lock
)

EVENT_KINDS: tuple[EventKind, ...] = get_args(EventKind)


@exported_by("pyswarm")
@attrs.frozen
class Event(Serializable):
    """A change of one object."""

    version: int
    """The index of the log entry that changed it, which ``events(after=…)`` accepts."""
    time: float
    """Cluster time of the entry, seconds since the epoch."""
    kind: EventKind
    """The kind of the object, such as ``"service"``."""
    action: Action
    """``"create"``, ``"update"`` or ``"remove"``."""
    id: str
    """The object's id."""
    name: str
    """The object's name."""
    because: Reason
    """The reason for the change. :attr:`reason` has it in words."""
    old: EventObject | None = attrs.field(repr=False)
    """The object before the change, or None if it was created."""
    new: EventObject | None = attrs.field(repr=False)
    """The object after the change, or None if it was removed."""
    is_last: bool = attrs.field(default=True, repr=False)
    """Whether this is the entry's last event among the requested kinds."""
    epoch: int = attrs.field(default=0, repr=False)
    """The cluster's epoch. It changes after a restore, when version numbers are reused."""

    @property
    def position(self) -> Position:
        """The position from which to resume. Unlike ``version``, it detects a restore of the
        swarm."""
        return Position(self.epoch, self.version)

    @property
    def reason(self) -> str:
        """The reason in words."""
        return core.sentence(self.because)

    @property
    def caller(self) -> Caller | None:
        """Who asked for the change; None if the swarm decided it."""
        return self.because.caller

    @property
    def changed(self) -> tuple[str, ...]:
        """The names of the changed fields; empty unless the object was updated."""
        if self.old is None or self.new is None:
            return ()
        names = (field.name for field in attrs.fields(type(self.new)))
        return tuple(
            name
            for name in names
            if name not in ("version", "updated_at")
            and getattr(self.old, name) != getattr(self.new, name)
        )

    def to_dict(self) -> dict[str, Json]:
        """Return the event as plain JSON data, with its ``position`` and ``reason`` as strings."""
        data = super().to_dict()
        del data["because"]
        return data | {
            "reason": self.reason,
            "caller": to_json(self.caller),
            "position": str(self.position),
            "is_last": self.is_last,
            "old": to_json(self.old),
            "new": to_json(self.new),
        }

    def __str__(self) -> str:
        from pyswarm._core.orchestrator.event_messages import describe_event

        return describe_event(self.kind, self.name, self.old, self.new, self.because)


def events_of(commit: Commit, epoch: int = 0) -> Iterator[Event]:
    """Yield the events of one log entry, in order."""
    unreported = core.locks.RENEWED, core.work_records.RECORDED
    changes = [
        change
        for change in commit.changes
        if change.kind != "request" and change.because.code not in unreported
    ]
    last = len(changes) - 1
    for index, change in enumerate(changes):
        yield _event(commit, change, index == last, epoch)


def _event(commit: Commit, change: core.Change, is_last: bool, epoch: int) -> Event:
    action: Action = "update"
    if change.old is None:
        action = "create"
    elif change.new is None:
        action = "remove"
    obj = change.old if change.new is None else change.new
    return Event(
        commit.version,
        commit.stamp,
        cast("EventKind", change.kind),
        action,
        obj.id,
        name_of(obj),
        change.because,
        without_secrets(change.old),
        without_secrets(change.new),
        is_last,
        epoch,
    )


def name_of(obj: Any) -> str:
    """Return the name that users know an object by."""
    if isinstance(obj, Resource):
        return full_name(obj.spec)
    if hasattr(obj, "hostname"):
        return str(obj.hostname or obj.id)
    return str(getattr(obj, "name", "") or getattr(obj.spec, "name", "") or obj.id)


def without_secrets(obj: Any) -> Any:
    """Return an object without its secret fields, and a task without its result."""
    if isinstance(obj, Swarm):
        root = _without_keys(obj.root_ca)
        return attrs.evolve(
            obj,
            root_ca=root,
            sealing_keys=(),
            unlock_key=b"",
            network_keys=(),
            inherited_digest_keys=(),
        )
    if isinstance(obj, Task):
        return attrs.evolve(obj, packed_result=b"") if obj.packed_result else obj
    if isinstance(obj, Secret):
        predecessors = obj.predecessors and attrs.evolve(obj.predecessors, digests=())
        return attrs.evolve(obj, payload=None, predecessors=predecessors)
    if isinstance(obj, Resource) and obj.spec.kind == RETIRED_VERSION:
        return attrs.evolve(obj, spec=attrs.evolve(obj.spec, payload=b""))
    return obj


def _without_keys(root: RootCAState) -> RootCAState:
    """Return the authority without its keys and tokens."""
    rotation = root.rotation
    if rotation is not None:
        rotation = attrs.evolve(rotation, key=b"", worker_token="", manager_token="")
    return attrs.evolve(root, key=b"", worker_token="", manager_token="", rotation=rotation)


def _oldest_stamp(store: Store) -> float:
    """Return the time of the oldest commit in the store's history, or else of its last change."""
    with closing(store.watch(store.compacted)) as watch:
        commits = watch.take(1)
    return commits[0].stamp if commits else store.stamp


class _EventSource:
    """A watch in the node's loop: the source of a stream of events."""

    def __init__(
        self,
        backend: StoreBackend,
        after: int | Position | None,
        kinds: Collection[str],
        called_at: float | None,
    ) -> None:
        self._backend = backend
        self._called_at = called_at
        """The time of the call, if the store was still catching up then. In that case ``after`` is
        too early, and older commits must be skipped."""
        # The version at which the store had everything committed before the call.
        self._caught_up = 0
        self._after = after
        self._kinds = kinds
        self._watch: core.Watch | None = None
        self._store: Any = None
        self._epoch = 0
        self._wait_reason = ""
        self._is_behind = False  # whether the last part has left commits in the watch
        # A read that is cancelled during the conversion leaves these to the next one.
        self._unconverted: Iterator[Event] | None = None
        self._converted: list[Event] = []

    async def open(self) -> None:
        """Start the watch. Raises ``Compacted`` if the history does not reach back far enough."""
        try:
            await self._start()
        except Unavailable as error:
            if not has_node(self._backend) or self._backend.has_stopped:
                raise
            self._log_wait(error)  # the watch starts in `take`, once there is a leader

    def _log_wait(self, error: Unavailable) -> None:
        if error.message != self._wait_reason:
            self._wait_reason = error.message
            fields = {"kind": "events", "reason": error.message}
            log_event(self._backend.log_name, "watch.waiting", "warning", fields)

    def _can_resume_locally(self) -> bool:
        """Return whether this node has applied the position to resume at, so that it needs no
        leader."""
        backend, after = self._backend, self._after
        if not has_node(backend) or not backend.is_manager or self._called_at is not None:
            return False
        if isinstance(after, Position):
            after = after.version if after.epoch == backend.epoch else None
        return isinstance(after, int) and backend.store.has_swarm and after <= backend.store.version

    async def _start(self) -> None:
        store = self._backend.store if self._can_resume_locally() else await self._backend.barrier()
        self._epoch = self._backend.epoch
        after = _version_of(self._after, self._epoch)
        if self._called_at is not None and after is not None:
            self._caught_up = store.version
            if after < store.compacted and _oldest_stamp(store) < self._called_at:
                after = store.compacted  # the compacted commits all precede the call
        self._store, self._watch = store, store.watch(after, self._kinds)

    def _is_new(self, commit: Commit) -> bool:
        """Return False for a commit from before the call that this member applied only later."""
        called_at = self._called_at
        return called_at is None or commit.version > self._caught_up or commit.stamp >= called_at

    async def take(self) -> list[Event] | None:
        """Return the events committed since the last call; None once the node has stopped."""
        if self._unconverted is None:
            if (commits := await self._next_commits()) is None:
                return None
            self._unconverted = (event for one in commits for event in events_of(one, self._epoch))
        return await self._backend.run_steps(self._convert(self._unconverted))

    def _convert(self, unconverted: Iterator[Event]) -> steps.Steps[list[Event]]:
        for batch in steps.batches(unconverted):
            self._converted += batch
            yield len(batch)
        converted, self._converted, self._unconverted = self._converted, [], None
        return converted

    async def _next_commits(self) -> list[Commit] | None:
        backend = self._backend
        while (watch := self._watch) is None:
            try:
                await self._start()
            except Unavailable as error:
                if backend.has_stopped:
                    return None
                self._log_wait(error)
                await backend.wait_changed()
        while not (commits := await self._take_new(watch)):
            if backend.has_stopped:
                return None
            if backend.store is not self._store:
                raise Compacted(
                    "a snapshot replaced the store", hint="list the objects and start a new watch"
                )
            interest = core.interest_in_kinds(self._kinds, watch.version)
            watch.skip_to(await backend.wait_changed(interest) - 1)
        return commits

    async def _take_new(self, watch: core.Watch) -> list[Commit]:
        while True:
            if self._is_behind:
                await trio.lowlevel.checkpoint()
            part = watch.take_part(steps.STEP_OBJECTS)
            self._is_behind = part is not None and watch.version < self._store.version
            if (commits := list(filter(self._is_new, part or ()))) or not self._is_behind:
                return commits

    def close(self) -> None:
        """End the watch."""
        if self._watch is not None:
            self._watch.close()


def events(backend: StoreBackend, after: After, kinds: Collection[str] | None) -> Stream[Event]:
    """Yield every change after ``after`` (None: after this call) of objects of ``kinds``."""
    check_type("after", after, After, "an event's position, a version or None")
    if isinstance(after, str):
        after = Position.parse(after)
    called_at = None
    if after is None and backend.is_manager:
        called_at = backend.cluster_time() if backend.is_catching_up else None
        after = backend.store.version
    wanted = EVENT_KINDS if kinds is None else as_strings("kinds", kinds)
    for kind in wanted:
        if kind not in EVENT_KINDS:
            raise InvalidArgument(f"unknown kind of event: '{kind}'", hint=", ".join(EVENT_KINDS))
    return Stream(backend.loop, _EventSource(backend, after, wanted, called_at))

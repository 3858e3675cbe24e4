"""The supervisor of the leader's reconcilers, which keeps one bad object from stopping the swarm.

The reconcilers' part of a turn *fails* if a reconciler raises, if they find no fixed point, or if
their writes cannot be stored as one entry. The cause may be a bug of pyswarm or of a plug-in, or an
object in the store. Repeating the turn would fail again, on every leader.

The supervisor therefore searches for the cause. A *trial* repeats the writes of the turn's requests
on a new transaction, and runs rebuilt reconcilers on it with some suspects hidden. Bisection finds
the service, node or network without which the trial passes. That object is *set aside*: it stays in
the store and its tasks keep running, but reconcilers ignore it. If hiding objects does not help,
the reconciler itself is set aside. The trial that finally passes becomes the turn.

A suspect gets another trial when a request changes it, and after a growing delay. It is resumed
when the trial passes, so a turn never fails again for it. A service records that it is set aside
(``Service.set_aside``), so that users and the next leader know.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Generator, Iterable, Iterator, Mapping, Sequence
from itertools import islice, repeat
from typing import NamedTuple

from pyswarm._base.backoff import backoff
from pyswarm._base.env import Rng
from pyswarm._core.node.base.clock import earlier
from pyswarm._core.node.base.outbox import Outbox
from pyswarm._core.node.turns.reconcilers import SLICE_CHANGES, Reconcilers
from pyswarm._core.node.turns.turn import reserve_for_reconcilers
from pyswarm._core.orchestrator.loading import LoadsInSteps
from pyswarm._core.orchestrator.order import Reconciler, rebuild
from pyswarm._core.orchestrator.reasons import because
from pyswarm._core.orchestrator.update import AdmitRollback
from pyswarm._core.store import Change, Store, Transaction, expire_requests
from pyswarm.errors import Internal
from pyswarm.model import replace
from pyswarm.model.rules.limits import Limit
from pyswarm.raft.config import ENTRY_BYTES_MAX
from pyswarm.scheduler.policy import MakeScheduler

SUSPECT_KINDS = ("network", "node", "service")
"""The kinds of objects that may be the cause of a failure (*suspects*). If several objects only
fail together, the object whose kind comes last here is set aside."""

SUSPECTS = Limit("objects that one turn sets aside", 16, "check your plug-ins, or report a bug")
"""It also limits how many are retried, since each costs several trials. If more objects fail at
once, the reconciler is assumed to be at fault. No load reaches this limit, only a bug."""

RETRY_FIRST_S = 5.0
RETRY_MAX_S = 300.0
"""The delay before a suspect is retried doubles from ``RETRY_FIRST_S`` up to this limit."""

OBJECTS_PER_STEP = 2_000
"""The number of objects read in one step of rebuilding the reconcilers. Most objects take 1 to 3
µs, and an object with leases takes 30 µs."""

ERROR_CHARACTERS_MAX = 500  # the longest exception message that is stored as the reason


class DecidedTurn(NamedTuple):
    """A complete transaction, its log entry (empty if it wrote nothing), and its reconcilers."""

    tx: Transaction
    entry: bytes
    reconcilers: Reconcilers


class ReconcilerSupervisor:
    """Builds the reconcilers of one leadership, runs them, and replaces them after a failure."""

    def __init__(
        self,
        store: Store,
        classes: Sequence[type[Reconciler]],
        make_scheduler: MakeScheduler,
        admit_rollback: AdmitRollback,
        rng: Rng,
        out: Outbox,
    ) -> None:
        self._store = store
        self._rngs = {cls: rng.child(cls.__name__) for cls in classes}
        self._make_scheduler = make_scheduler
        self._admit_rollback = admit_rollback
        self._out = out
        self.reconcilers: Reconcilers = Reconcilers()
        self.unbuilt: deque[type[Reconciler]] = deque()
        self._building: Iterator[None] = iter(())
        self.set_aside: dict[str, str] = {}
        """The error for each suspect that is set aside, by the object's id or the reconciler's
        name."""
        self._is_broken = False  # whether building a reconciler failed
        self._retry_at: float | None = None
        self._retries = 0

    def start(self, now: float) -> None:
        """Begin to build the reconcilers; call :meth:`build_next` until ``unbuilt`` is empty."""
        self.unbuilt = deque(self._rngs)
        self.set_aside = {
            service.id: service.set_aside for service in self._store.services() if service.set_aside
        }
        self.reconcilers = Reconcilers(set_aside=self.set_aside)
        self._building = self._build(now)
        self._schedule_retry(now)

    def _build(self, now: float) -> Iterator[None]:
        while self.unbuilt:
            yield from self._add(self.reconcilers, self.unbuilt[0], now)
            self.unbuilt.popleft()

    def build_next(self) -> None:
        """Do one step's share of building. If that fails, the next turn searches for the cause."""
        try:
            _read_some(self._building)
        except Exception as problem:
            self._report_failure(problem)
            self._is_broken = True
            self.unbuilt.clear()

    def wake_at(self) -> float | None:
        """Return the cluster time at which a turn is due without any request."""
        if self._is_broken:
            return 0.0
        at = self.reconcilers.wake_at()
        return at if self._retry_at is None else earlier(at, self._retry_at)

    def finish(self, tx: Transaction) -> Generator[None, None, DecidedTurn]:
        """Run the reconcilers after the requests in ``tx``, in slices. After a failure, the result
        has a different transaction, in which the requests' writes were replayed."""
        requested = tx.changes_since(0)
        retried = self._due_for_retry(requested, tx.now) if self.set_aside else []
        if not retried and not self._is_broken:
            try:
                return (yield from self._run(tx, self.reconcilers))
            except Exception as problem:
                self._report_failure(problem)
        decided = yield from self._recover(_Requests(tx.version, tx.now, requested), retried)
        self.reconcilers, self._is_broken = decided.reconcilers, False
        self._schedule_retry(tx.now)
        if any(change.id in retried and change.id in self.set_aside for change in requested):
            # Reconcilers are rebuilt from the committed store, which contains this change only in
            # the next turn.
            self._retry_at = tx.now
        return decided

    def _add(self, reconcilers: Reconcilers, cls: type[Reconciler], now: float) -> Iterator[None]:
        """Build a reconciler, and yield for each object that it reads."""
        view = reconcilers.view_for(cls, self._store, now)
        reconciler = rebuild(
            cls, view, now, self._make_scheduler, self._admit_rollback, in_steps=True
        )
        if isinstance(reconciler, LoadsInSteps):
            yield from reconciler.loading
        yield from repeat(None, min(view.count("service") + view.count("node"), OBJECTS_PER_STEP))
        reconcilers.add(reconciler, self._rngs[cls])

    def _run(self, tx: Transaction, reconcilers: Reconcilers) -> Generator[None, None, DecidedTurn]:
        reserve_for_reconcilers(tx)
        tx.is_sliced = True
        yield from reconcilers.slices(tx, tx.now)
        # This runs reconciler code too, so a failure must count for this turn.
        reconcilers.wake_at()
        expire_requests(tx, tx.now)
        if tx.mark() >= SLICE_CHANGES:
            yield
        entry = b"" if tx.is_empty else self._store.encode(tx)
        if len(entry) > ENTRY_BYTES_MAX:
            raise Internal(f"a turn of {len(entry)} bytes is above the limit of {ENTRY_BYTES_MAX}")
        return DecidedTurn(tx, entry, reconcilers)

    # -- after a failure

    def _recover(
        self, requests: _Requests, retried: list[str]
    ) -> Generator[None, None, DecidedTurn]:
        """Resume the suspects in ``retried`` whose trial passes, then set further suspects aside
        until a trial passes."""
        for suspect in retried:
            error = self.set_aside.pop(suspect)
            if isinstance((yield from self._trial(requests)), DecidedTurn):
                self._out.observe("object.resumed", **self._describe(suspect, requests))
            else:
                # Move the suspect to the end, so that other suspects are retried first.
                self.set_aside[suspect] = error
        set_aside_count = 0
        while not isinstance(outcome := (yield from self._trial(requests)), DecidedTurn):
            if set_aside_count == SUSPECTS.maximum:
                self._out.reached(SUSPECTS)
            suspects = self._suspects(requests, objects_last=set_aside_count < SUSPECTS.maximum)
            if not suspects:
                raise outcome
            suspect, problem = yield from self._bisect(requests, suspects, outcome)
            error = ascii(problem)[:ERROR_CHARACTERS_MAX]
            self.set_aside[suspect], self._retries = error, 0
            subject = self._describe(suspect, requests)
            self._out.observe("object.set-aside", "error", **subject, error=error)
            set_aside_count += 1
        return outcome

    def _suspects(self, requests: _Requests, *, objects_last: bool) -> list[str]:
        """Return every suspect that could be set aside. Bisection prefers later entries."""
        tx = requests.replay(self._store)
        objects = [obj.id for kind in SUSPECT_KINDS for obj in tx.all(kind)]
        objects += [task.service_id for task in tx.tasks()]  # a service may have been removed
        names = [cls.__name__ for cls in self._rngs]
        ordered = dict.fromkeys([*names, *objects] if objects_last else names)
        return [suspect for suspect in ordered if suspect not in self.set_aside]

    def _bisect(
        self, requests: _Requests, suspects: list[str], problem: Exception
    ) -> Generator[None, None, tuple[str, Exception]]:
        """Return the first suspect that fails together with the suspects before it, and its
        exception."""
        passes, fails = 0, len(suspects)  # numbers of visible suspects
        while fails - passes > 1:
            middle = (passes + fails) // 2
            outcome = yield from self._trial(requests, suspects[middle:])
            if isinstance(outcome, DecidedTurn):
                passes = middle
            else:
                fails, problem = middle, outcome
        return suspects[fails - 1], problem

    def _trial(
        self, requests: _Requests, hidden: Iterable[str] = ()
    ) -> Generator[None, None, DecidedTurn | Exception]:
        """Decide the turn with new reconcilers, ignoring ``hidden`` and the suspects that are set
        aside."""
        ignored = dict.fromkeys((*self.set_aside, *hidden))
        reconcilers = Reconcilers(set_aside=ignored)
        try:
            for cls in self._rngs:
                if cls.__name__ not in ignored:
                    building = self._add(reconcilers, cls, requests.now)
                    while _read_some(building):
                        yield
                    yield
            tx = requests.replay(self._store)
            _record(tx, self.set_aside)
            return (yield from self._run(tx, reconcilers))
        except Exception as problem:
            return problem

    def _due_for_retry(self, requested: Collection[Change], now: float) -> list[str]:
        due = [change.id for change in requested if change.id in self.set_aside]
        if self._retry_at is not None and self._retry_at <= now:
            due += list(self.set_aside)[: SUSPECTS.maximum]
            self._retry_at, self._retries = None, self._retries + 1
        return list(dict.fromkeys(due))

    def _schedule_retry(self, now: float) -> None:
        delay = backoff(RETRY_FIRST_S, RETRY_MAX_S, self._retries)
        self._retry_at = earlier(self._retry_at, now + delay) if self.set_aside else None

    def _report_failure(self, problem: Exception) -> None:
        self._out.observe("turn.failed", "critical", error=repr(problem), exc=problem)

    def _describe(self, suspect: str, requests: _Requests) -> dict[str, str]:
        """Return the kind, id and name of a suspect, for the log."""
        if any(cls.__name__ == suspect for cls in self._rngs):
            return {"kind": "reconciler", "id": "", "name": suspect}
        tx = requests.replay(self._store)
        kind = next(
            (suspect_kind for suspect_kind in SUSPECT_KINDS if tx.get(suspect_kind, suspect)),
            "service",
        )
        node = tx.node(suspect)
        name = tx.name_of(kind, suspect) if node is None else node.hostname
        return {"kind": kind, "id": suspect, "name": name}


class _Requests(NamedTuple):
    """The writes of a turn's requests."""

    version: int
    now: float
    writes: list[Change]

    def replay(self, store: Store) -> Transaction:
        """Return a new transaction with these writes."""
        tx = store.begin(self.version, self.now)
        tx.replay(self.writes)
        return tx


def _read_some(building: Iterator[None]) -> bool:
    """Advance by one step's objects, and return whether more may follow."""
    return len(list(islice(building, OBJECTS_PER_STEP))) == OBJECTS_PER_STEP


def _record(tx: Transaction, set_aside: Mapping[str, str]) -> None:
    """Write into each service whether it is set aside."""
    for service in tx.services():
        error = set_aside.get(service.id, "")
        if service.set_aside != error:
            reason = because("set-aside", error) if error else because("resumed")
            tx.update(replace(service, set_aside=error), reason)

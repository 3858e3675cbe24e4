"""Describes locks, singletons, partitions and controllers for operators.

:func:`work_findings` is their part of a swarm's health, and :func:`lock_rows` is the table that
``pyswarm lock ls`` and the dashboard show.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby

import attrs

from pyswarm._core.node.coordination.objects import controller_lock
from pyswarm._core.node.coordination.partitions import count_in_use
from pyswarm._core.node.coordination.work_records import FAILURE_CHARACTERS_MAX, all_records
from pyswarm._core.orchestrator.autoscale import AUTOSCALE_LOCK_PREFIX
from pyswarm._core.store import Reader, Store
from pyswarm.model import Lock, Resource
from pyswarm.model.rules.limits import truncated
from pyswarm.model.rules.problems import Finding
from pyswarm.model.work import BLOCKED, WHOLE, WorkFailure, WorkRecord

FAILING_COUNT, FAILING_S = 3, 5.0
"""A function keeps failing once it has failed this often, over at least this long. That spares a
function whose database comes up a moment after it."""

CONTROLLER_FAILING_S = 60.0
"""How long the calls for all objects of a kind may fail. A single one has ``STUCK_S``."""

VACANT_S = 30.0
"""How long work may have no owner, as it does while its only process is restarted."""

RETIRED_S = 86_400.0
"""Work that no process has taken part in for this long counts as retired."""

RANGES_MAX = 8  # the most ranges of partitions in a message


@attrs.frozen
class LockRow:
    """A holder or waiter, or something that is wrong with the work under its lock."""

    lock: Lock
    """For a state other than ``held`` and ``waiting``, it has only a name, a node and a time."""
    state: str
    """``held``, ``waiting``, ``failed`` or ``unowned``."""
    partitions: str = ""
    problem: str = ""


def lock_rows(locks: Sequence[Lock], records: Sequence[WorkRecord], now: float) -> list[LockRow]:
    """Return the rows of all locks, by name."""
    rows: list[LockRow] = []
    holders: dict[str, list[Lock]] = {}  # by name
    for lock in locks:
        state = "held" if lock.is_held else "waiting"
        rows.append(LockRow(lock, state, _share(dict(lock.owned), lock.partitions), _overdue(lock)))
        if lock.is_held:
            holders.setdefault(lock.name, []).append(lock)
    for record in records:
        alike: dict[tuple[str, str], list[WorkFailure]] = {}
        for failure in record.failures:
            if now < failure.current_until:
                alike.setdefault((failure.node_id, failure.error), []).append(failure)
        for (node_id, error), failures in alike.items():
            began = min(failure.first_at for failure in failures)
            count = max(failure.count for failure in failures)
            lock = Lock("", record.name, 0.0, node_id, created_at=began)
            numbers = [failure.partition for failure in failures if failure.partition != WHOLE]
            share = _share(numbers, record.partitions) if numbers else ""
            rows.append(LockRow(lock, "failed", share, error + f" ({count} times)" * (count > 1)))
        if _is_vacant(record, holders.get(record.name, []), now):
            lock = Lock("", record.name, 0.0, created_at=record.vacant_since)
            share = _share(_unowned(record, holders.get(record.name, [])), record.partitions)
            rows.append(LockRow(lock, "unowned", share, "nobody runs it"))
    return sorted(rows, key=lambda row: row.lock.name)


def work_problems(
    view: Store, now: float, locks: Iterable[Lock], suspects: Iterable[Resource]
) -> list[tuple[str, str]]:
    """Return :func:`work_findings` as the control protocol has them: as codes and messages."""
    return [(one.code, one.text) for one in work_findings(view, now, locks, suspects)]


def work_findings(
    view: Store, now: float, locks: Iterable[Lock], suspects: Iterable[Resource]
) -> list[Finding]:
    """Return the problems of the swarm's work. ``locks`` and ``suspects`` must include the locks
    and objects that :class:`~pyswarm._core.node.queries.suspects.Suspects` returns."""
    problems = [
        _finding("work-stuck", _subject(lock.name, lock.partitions), f"{text} {_where(view, lock)}")
        for lock in locks
        if (text := _overdue(lock))
    ]
    vacant = set()
    for record in all_records(view):
        problems += _record_problems(view, record, _holders(view, record.name), now)
        if _is_vacant(record, [], now):
            vacant.add(record.name)
    objects: dict[str, list[Resource]] = {}
    for resource in suspects:
        objects.setdefault(resource.spec.kind, []).append(resource)
    for kind, resources in objects.items():
        if not (holders := _holders(view, name := controller_lock(kind))):
            problems += () if name in vacant else _absent_controller(name, resources, now)
        elif len(resources) == view.count_selected("resource", "kind", kind):
            problems += _failing_controller(view, holders[0], resources, now)
    return problems


def _finding(code: str, subject: str, text: str) -> Finding:
    return Finding(code, f"{subject}: {text}", subject)


def _holders(view: Reader, name: str) -> list[Lock]:
    return [lock for lock in view.select("lock", "queue", name) if lock.is_held]


def _record_problems(
    view: Reader, record: WorkRecord, holders: Sequence[Lock], now: float
) -> Iterator[Finding]:
    subject = _subject(record.name, record.partitions)
    failing = {one.partition: one for one in record.failures if _keeps_failing(one, now)}
    if failing:
        last = max(failing.values(), key=lambda failure: failure.last_at)
        what = "its function" if WHOLE in failing else _named(list(failing))
        verb = "keep" if what.startswith("partitions") else "keeps"
        text = f"{what} {verb} failing, last on {_node_name(view, last.node_id)}"
        yield _finding("work-failing", subject, f"{text}: {last.error.rstrip('.')}")
    if not _is_vacant(record, holders, now) or now - record.vacant_since < VACANT_S:
        return
    if not holders and not failing:
        command = f"pyswarm lock release {shlex.quote(record.name)}"
        text = "no process has run it since the last one died or failed; start one"
        text += f", or run `{command}` if it is no longer needed"
        yield _finding("work-unowned", subject, text)
    elif holders and (unowned := [one for one in _unowned(record, holders) if one not in failing]):
        text = f"no process accepts {_named(unowned)}; see their logs"
        yield _finding("work-unowned", subject, text)


def _keeps_failing(failure: WorkFailure, now: float) -> bool:
    is_long = failure.count >= FAILING_COUNT and failure.last_at - failure.first_at >= FAILING_S
    return is_long and now < failure.current_until


def _is_vacant(record: WorkRecord, holders: Sequence[Lock], now: float) -> bool:
    return bool(record.vacant_since and (holders or now - record.vacant_since < RETIRED_S))


def _unowned(record: WorkRecord, holders: Sequence[Lock]) -> list[int]:
    owned = {partition for holder in holders for partition, _ in holder.owned}
    return [one for one in range(count_in_use(holders) or record.partitions) if one not in owned]


def _failing_controller(
    view: Reader, holder: Lock, objects: Sequence[Resource], now: float
) -> Iterator[Finding]:
    if all(one.error for one in objects) and any(
        now - (one.unsettled_since or one.updated_at) >= CONTROLLER_FAILING_S for one in objects
    ):
        text = f"its calls keep failing for every object {_where(view, holder)}"
        error = truncated(objects[0].error, FAILURE_CHARACTERS_MAX)
        yield _finding("work-failing", _subject(holder.name, 0), f"{text}: {error}")


def _absent_controller(name: str, objects: Sequence[Resource], now: float) -> Iterator[Finding]:
    if not any(one.observed_generation for one in objects):
        return  # this kind may need no controller
    waiting = sum(
        VACANT_S <= now - (one.edited_at or one.created_at) < RETIRED_S
        for one in objects
        if one.observed_generation != one.generation
    )
    if waiting:
        text = f"no process runs it, and objects wait for it ({waiting}); start it, or remove them"
        yield _finding("work-unowned", _subject(name, 0), text)


def _subject(name: str, partitions: int) -> str:
    if partitions:
        return f"partitions {name}"
    if name.startswith(AUTOSCALE_LOCK_PREFIX):
        return f"autoscaler {name.removeprefix(AUTOSCALE_LOCK_PREFIX)}"
    kind = name.removeprefix(controller_lock(""))
    return f"singleton {name}" if kind == name else f"controller {kind}"


def _functions(partitions: Iterable[int]) -> str:
    numbers = [partition for partition in partitions if partition != WHOLE]
    return f"the function of {_named(numbers)}" if numbers else "its function"


def _named(partitions: Sequence[int]) -> str:
    return f"partition{'s' * (len(partitions) > 1)} {as_ranges(partitions)}"


def _overdue(lock: Lock) -> str:
    if lock.overdue and lock.name.startswith(AUTOSCALE_LOCK_PREFIX):
        return "its rule hangs"
    if BLOCKED in lock.overdue:
        return "its event loop is blocked"
    return f"{_functions(lock.overdue)} was cancelled but still runs" if lock.overdue else ""


def _where(view: Reader, lock: Lock) -> str:
    return f"in process {lock.pid} on {_node_name(view, lock.node_id)}"


def _node_name(view: Reader, node_id: str) -> str:
    node = view.node(node_id)
    return (node and node.hostname) or node_id


def _share(partitions: Iterable[int], count: int) -> str:
    return f"{as_ranges(partitions) or 'none'} of {count}" if count else ""


def as_ranges(numbers: Iterable[int]) -> str:
    """Format numbers as ``0-3, 7``, and abbreviate a long list."""
    grouped = groupby(enumerate(sorted(numbers)), key=lambda pair: pair[1] - pair[0])
    runs = [[number for _, number in run] for _, run in grouped]
    text = ", ".join(f"{run[0]}-{run[-1]}" if run[1:] else f"{run[0]}" for run in runs[:RANGES_MAX])
    more = sum(map(len, runs[RANGES_MAX:]))
    return f"{text} and {more} more" if more else text

"""Schedules of jobs: when a cron expression is due, in a time zone.

All functions are pure. Times are seconds since the epoch, and a schedule is *due* at single
seconds. cronsim evaluates the expression as Debian's cron does, also where clocks are changed:

- A job at fixed times (``30 2 * * *``) runs once a day. If its time does not exist, it runs at the
  first minute that does. If its time occurs twice, it runs at the first occurrence.
- A job whose minute or hour begins with ``*`` follows elapsed time. It skips an hour that does not
  exist, and runs both times if an hour occurs twice. It can miss one run where clocks change by
  half an hour.

A step starts over within its field, so the minute ``*/90`` is hourly.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import cache, lru_cache
from itertools import islice, takewhile
from zoneinfo import ZoneInfo

import attrs
from cronsim import CronSim, CronSimError

from pyswarm._base.spelling import closest_match
from pyswarm.errors import InvalidArgument

FIELDS = (
    ("minute", "0 to 59"),
    ("hour", "0 to 23"),
    ("day of the month", "1 to 31, or L for the last"),
    ("month", "1 to 12, or JAN to DEC"),
    ("day of the week", "0 to 7 (0 and 7 are Sunday), or SUN to SAT"),
)

NICKNAMES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}

# The maximum length of an expression: several times more than any useful expression.
LENGTH_MAX = 200
LATE_MAX_S = 300.0
"""The maximum delay of a run. It allows for a change of leader, which takes seconds, and for a
restart of the managers, which takes minutes. A run that would be later counts as missed."""

MISSED_COUNT_MAX = 100
"""The maximum number of missed runs that are counted at once, to bound the work after a long
outage."""

_RANGE_HINT = "; a range cannot wrap around, so write 22-2 as 22-23,0-2 and SAT-SUN as SAT-7"
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@attrs.frozen
class Schedule:
    """A cron expression of five fields, and the name of its time zone. A stored schedule that this
    host cannot evaluate is never due."""

    cron: str
    timezone: str = "UTC"

    @property
    def problem(self) -> str:
        """Why this host cannot evaluate the schedule, or ""."""
        return _problem(self)

    def after(self, at: float) -> float | None:
        """Return the first time after ``at`` at which the schedule is due; None: never."""
        return next(self._times(at), None)

    def due(self, since: float, now: float) -> tuple[float | None, int]:
        """Return the last due time after ``since`` and up to ``now``, and the number of missed
        runs. The time is None if no run was due, or if it is too late to start that run."""
        times = list(islice(takewhile(lambda at: at <= now, self._times(since)), MISSED_COUNT_MAX))
        if len(times) == MISSED_COUNT_MAX:
            recent = self._times(max(times[-1], now - LATE_MAX_S))
            times += takewhile(lambda at: at <= now, recent)
        if not times or now - times[-1] > LATE_MAX_S:
            return None, len(times)
        return times[-1], len(times) - 1

    def format_time(self, at: float) -> str:
        """Format a time as clocks in the time zone show it."""
        return f"{_local(at, self.timezone):%Y-%m-%d %H:%M %Z}"

    def _times(self, at: float) -> Iterator[float]:
        if self.problem:
            return
        for time in CronSim(_five_fields(self.cron), _local(at, self.timezone)):
            if (due := (time - _EPOCH).total_seconds()) > at:
                yield due


def parse_schedule(cron: str, timezone: str = "UTC") -> Schedule:
    """Check a schedule. Raises ``InvalidArgument`` with the field that is wrong."""
    if timezone not in _portable_zones():
        near = closest_match(timezone, sorted(_portable_zones()))
        raise InvalidArgument(
            f"unknown time zone {timezone[:LENGTH_MAX]!r}",
            hint=f"use a name such as {near[0] if near else 'Europe/Berlin'}",
        )
    _check_expression(cron)
    return Schedule(cron, timezone)


def _check_expression(cron: str) -> None:
    fields = _five_fields(cron).split()
    if len(cron) > LENGTH_MAX or len(fields) != len(FIELDS):
        names = ", ".join(name for name, _ in FIELDS)
        amount = len(fields) if len(cron) <= LENGTH_MAX else f"{len(cron)} characters"
        raise InvalidArgument(
            f"schedule {cron[:LENGTH_MAX]!r}: expected five fields ({names}), not {amount}",
            hint="every 15 minutes is */15 * * * *",
        )
    for position, (text, (name, range_)) in enumerate(zip(fields, FIELDS, strict=True)):
        alone = ["*"] * len(FIELDS)
        alone[position] = text
        if not _is_readable(" ".join(alone)):
            raise InvalidArgument(
                f"schedule {cron!r}: {text!r} is not {'an' if name == 'hour' else 'a'} {name}",
                hint=f"expected * or {range_}, also as in 1,2 or 1-5 or */2"
                + (_RANGE_HINT if "-" in text else ""),
            )
    if not _is_readable(cron) or next(CronSim(_five_fields(cron), _EPOCH), None) is None:
        raise InvalidArgument(f"schedule {cron!r}: there is no such day")


@lru_cache(maxsize=1024)
def _problem(schedule: Schedule) -> str:
    """Another host may have accepted the zone, and before format 2 the label could be any text."""
    try:
        _check_expression(schedule.cron)
        _zone(schedule.timezone)
    except InvalidArgument as error:
        return error.message
    except KeyError, ValueError, OSError:
        return f"unknown time zone {schedule.timezone[:LENGTH_MAX]!r}"
    return ""


@cache
def _portable_zones() -> frozenset[str]:
    """Return the names that every node has. A system's own database may have further ones."""
    from importlib.resources import files

    return frozenset((files("tzdata") / "zones").read_text("ascii").split())


def _five_fields(cron: str) -> str:
    return NICKNAMES.get(cron.strip().lower(), cron)


def _is_readable(cron: str) -> bool:
    try:
        CronSim(_five_fields(cron), _EPOCH)
    except CronSimError, ValueError:
        return False
    return True


def _local(at: float, timezone: str) -> datetime:
    return (_EPOCH + timedelta(seconds=at)).astimezone(_zone(timezone))


@cache
def _zone(name: str) -> ZoneInfo:
    if name in _HOST_DEPENDENT_ZONES:
        raise KeyError(name)
    return ZoneInfo(name)


_HOST_DEPENDENT_ZONES = ("localtime", "posixrules")  # names that mean another zone on each node

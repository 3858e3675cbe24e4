"""When schedules are due, also where clocks are changed, and which ones are refused."""

from __future__ import annotations

from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from pyswarm.errors import InvalidArgument
from pyswarm.model import service_spec
from pyswarm.model.settings.label_settings import check_settings
from pyswarm.model.settings.schedule import LATE_MAX_S, MISSED_COUNT_MAX, parse_schedule

BERLIN = "Europe/Berlin"


def times(cron: str, since: str, zone: str = BERLIN) -> str:
    """The next three times of a schedule, as the clocks there show them."""
    schedule = parse_schedule(cron, zone)
    at: float | None = datetime.fromisoformat(since).replace(tzinfo=ZoneInfo(zone)).timestamp()
    found = []
    while at is not None and len(found) < 3:
        if (at := schedule.after(at)) is not None:
            found.append(datetime.fromtimestamp(at, ZoneInfo(zone)).strftime("%a %H:%M %Z"))
    return ", ".join(found)


@pytest.mark.parametrize(
    ("cron", "since", "expected"),
    [
        ("*/15 * * * *", "2026-06-01 10:07", "Mon 10:15 CEST, Mon 10:30 CEST, Mon 10:45 CEST"),
        ("0 9 * * MON-FRI", "2026-06-05 10:00", "Mon 09:00 CEST, Tue 09:00 CEST, Wed 09:00 CEST"),
        (" @Daily ", "2026-06-01 00:00", "Tue 00:00 CEST, Wed 00:00 CEST, Thu 00:00 CEST"),
        # 2:30 does not exist
        ("30 2 * * *", "2026-03-28 12:00", "Sun 03:00 CEST, Mon 02:30 CEST, Tue 02:30 CEST"),
        ("*/30 * * * *", "2026-03-29 01:00", "Sun 01:30 CET, Sun 03:00 CEST, Sun 03:30 CEST"),
        # 2:30 comes twice
        ("30 2 * * *", "2026-10-24 12:00", "Sun 02:30 CEST, Mon 02:30 CET, Tue 02:30 CET"),
        ("30 * * * *", "2026-10-25 02:00", "Sun 02:30 CEST, Sun 02:30 CET, Sun 03:30 CET"),
    ],
)
def test_cron_expression_yields_the_expected_times(cron: str, since: str, expected: str) -> None:
    assert times(cron, since) == expected


def test_due_run_starts_unless_too_late_and_is_otherwise_counted_as_missed() -> None:
    hourly = parse_schedule("0 * * * *")
    assert hourly.due(3600.0, 7199.0) == (None, 0)
    assert hourly.due(3600.0, 7200.0) == (7200.0, 0)
    assert hourly.due(3600.0, 4 * 3600.0 + LATE_MAX_S) == (4 * 3600.0, 2)
    assert hourly.due(3600.0, 4 * 3600.0 + LATE_MAX_S + 1) == (None, 3)
    last, missed = parse_schedule("* * * * *").due(0.0, 1e9)
    # A gap of years is handled without counting every missed run.
    assert last == 1e9 - 1e9 % 60 and missed >= MISSED_COUNT_MAX


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"schedule": "61 * * * *"}, "'61' is not a minute"),
        ({"schedule": "0 25 * * *"}, "'25' is not an hour"),
        ({"schedule": "0 0 * * someday"}, "'someday' is not a day of the week"),
        ({"schedule": "* * * *"}, "expected five fields .*, not 4"),
        ({"schedule": "0 0 31 2 *"}, "there is no such day"),
        ({"schedule": "9" * 5000 + " * * * *"}, "expected five fields"),
        ({"schedule": "@daily", "timezone": "Europe/Berln"}, "unknown time zone 'Europe/Berln'"),
        ({"schedule": "@daily", "timezone": "localtime"}, "unknown time zone"),
        ({"schedule": "@daily", "overlap": "maybe"}, "expected skip, replace, allow, not 'maybe'"),
        (
            {"schedule": "@daily", "overlap": "allow", "replicas": 3, "max_concurrent": 1},
            "all tasks of a run start together",
        ),
        ({"timezone": "UTC", "mode": "global-job"}, "none is set"),
        ({"schedule": "@daily", "mode": "global"}, "only jobs run on a schedule"),
        ({"schedule": "@daily", "pause_after": 1}, "a job has no rolling update"),
    ],
)
def test_refusals_say_what_was_expected(options: dict[str, object], expected: str) -> None:
    with pytest.raises(InvalidArgument, match=expected) as refused:
        check_settings(service_spec("report", image="report", **options))
    assert len(str(refused.value)) < 400


@pytest.mark.parametrize(
    ("cron", "wrapping", "valid"),
    [("0 {} * * *", "22-2", "22-23,0-2"), ("0 0 * * {}", "SAT-SUN", "SAT-7")],
)
def test_the_hint_for_a_wrapping_range_gives_a_valid_form(cron, wrapping, valid):
    with pytest.raises(InvalidArgument) as caught:
        parse_schedule(cron.format(wrapping))
    assert f"{wrapping} as {valid}" in caught.value.hint
    assert parse_schedule(cron.format(valid)).after(0) is not None

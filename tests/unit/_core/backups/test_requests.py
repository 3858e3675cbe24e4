"""The options of a backup, and the retries and time limits of its requests and duties."""

import pytest

from pyswarm import BackupPolicy
from pyswarm._core.backups import requests
from pyswarm._core.backups.duties import Duties
from pyswarm._core.backups.ownership import Superseded
from pyswarm._core.backups.requests import (
    BackupRefused,
    BackupUnavailable,
    Create,
    Delete,
    Get,
    List,
    Pause,
)
from pyswarm.errors import InvalidArgument, WrongSecret
from support.backup_harness import Location


def test_a_location_or_option_that_cannot_work_is_refused(tmp_path):
    for location in (
        7,
        " ",
        "a\0",
        "s3://a?b",
        "s3://a:1/b",
        "ftp://a",
        "file://",
        "s3:///a",
        "s3:/a",
        "$(URL)",
    ):
        with pytest.raises(InvalidArgument):
            BackupPolicy(location)
    for location, options in (
        ("a", {"keep": 0}),
        ("s3://a", {"options": []}),
        ("a", {"options": {"a": 1}}),
    ):
        with pytest.raises(InvalidArgument):
            BackupPolicy(location, **options)
    for location in "s3:/key@a", "s3:/a?key", "s3:/a":
        with pytest.raises(InvalidArgument) as raised:
            BackupPolicy(location)
        assert (location in raised.value.message) == ("key" not in location)
    assert BackupPolicy("s3://a/b:c", options={"a": 1}).directory is None
    assert [BackupPolicy(one).directory for one in ("file:///a", tmp_path)] == ["/a", str(tmp_path)]


def test_time_limits_follow_the_work_the_store_and_the_time_left():
    limits, get = requests.TimeLimits(), Get(["a"])
    others = Create("a", bytes(50_000)), Create("a", b"", 2), Delete(["a"] * 40)
    assert [*map(limits.seconds, (get, *others))] == [5, 6, 2, 7]
    assert (limits.seconds(get, 8), limits.seconds(get, 1)) == (4, 2.5)
    for waited, is_answered, expected in (
        (99, False, (60, 4)),
        (7, True, (14, 14)),
        (1, True, (5, 4)),
    ):
        limits.note_wait(get, waited, is_answered=is_answered)
        assert (limits.seconds(get), limits.seconds(get, 8)) == expected


@pytest.mark.parametrize(
    ("sent", "error", "count"),
    [
        ([Get([])], BackupUnavailable, 3),
        ([List(""), Get([])], BackupUnavailable, 13),
        ([Get([])], BackupRefused, 1),
        ([Delete([])], BackupUnavailable, 1),
    ],
)
def test_only_reads_are_repeated_and_for_longer_once_the_store_has_answered(sent, error, count):
    def fail(request):
        if request is sent[-1]:
            raise error("no")

    there = Location()
    there.before = fail
    with pytest.raises(error):
        there.run(requests.retrying(request for request in sent))
    assert len(there.sent(type(sent[-1]))) == count


def test_a_conflict_without_an_object_is_a_failure():
    there = Location()
    there["a"] = None
    with pytest.raises(BackupUnavailable, match="stored nothing"):
        there.run(requests.create(Create("a", b"x")))


def run_duties(**scripts):
    """Each step of a duty returns or raises the next item of its script."""
    there, times = Location(), {duty: [] for duty in scripts}

    def step(duty):
        times[duty].append(round(there.now, 1))
        yield Get([])
        if isinstance(result := scripts[duty].pop(0), Exception):
            raise result
        return result

    duties = Duties(lambda: there.now)
    with pytest.raises(Superseded):
        there.run(
            duties.run({one: (lambda one=one: step(one), 60) for one in scripts}, (Superseded,))
        )
    return duties, times, there.sent(Pause)


DOWN, END = BackupUnavailable("down"), Superseded("end")


def test_a_duty_backs_off_until_it_succeeds():
    duties, times, pauses = run_duties(a=[DOWN, DOWN, 5, DOWN, -1, END])
    assert (times["a"], duties.failures, duties.errors) == ([0, 0.1, 0.3, 5.3, 5.4, 5.4], 3, {})
    assert len(pauses) == 6


@pytest.mark.parametrize(("failures", "retried_at"), [(1, 12.7), (4, 8.5)])
def test_the_end_of_an_outage_ends_the_back_off_of_other_duties(failures, retried_at):
    _, times, _ = run_duties(idle=[99], a=[*[DOWN] * 8, END], b=[7, *[DOWN] * failures, 99])
    assert (times["a"][-2:], times["idle"]) == ([retried_at, round(retried_at + 12.8, 1)], [0])


def test_a_failure_is_a_problem_if_it_lasts_or_needs_an_operator():
    refused, wrong = BackupRefused("quota"), WrongSecret("secret")
    duties, *_ = run_duties(a=[DOWN] * 9, b=[refused] * 9, c=[wrong] * 9, d=[1, END])
    assert (duties.problems(1), duties.problems(0.9)) == ([refused, wrong], [DOWN, refused, wrong])

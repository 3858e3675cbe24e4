"""When certificates are renewed, and which modules the package imports."""

from __future__ import annotations

import subprocess
import sys

import pytest

import pyswarm.ca
from pyswarm._base.env import Rng
from pyswarm.ca import Renewal, renewal_time, retry_delay
from pyswarm.ca.renewal import longest_pause

DAYS_90 = 90 * 86_400.0


def test_renewal_is_a_whole_minute_between_half_and_four_fifths() -> None:
    rng = Rng(1)
    begin = 1_795_370_897.0
    chosen = [renewal_time(begin, begin + DAYS_90, rng) for _ in range(2000)]
    shares = [(moment - begin) / DAYS_90 for moment in chosen]
    assert 0.5 <= min(shares) < 0.51
    assert 0.79 < max(shares) < 0.8
    assert all((moment - begin) % 60 == 0 for moment in chosen)


@pytest.mark.parametrize(("validity", "after"), [(120.0, 60.0), (180.0, 60.0)])
def test_short_lived_certificate_is_renewed_in_time(validity: float, after: float) -> None:
    assert renewal_time(0.0, validity, Rng(1)) == after


@pytest.mark.parametrize("validity", [1.0, 60.0, 110.0])
def test_a_certificate_of_less_than_two_minutes_is_not_due_at_once(validity: float) -> None:
    assert 0.5 * validity <= renewal_time(0.0, validity, Rng(1)) <= 0.8 * validity


def test_retries_wait_longer_each_time() -> None:
    rng = Rng(1)
    assert retry_delay(0, rng) == 0.0
    for failures, longest in (
        (1, 10),
        (2, 15),
        (3, 25),
        (4, 45),
        (10, 2565),
        (11, 3600),
        (99, 3600),
    ):
        drawn = [retry_delay(failures, rng) for _ in range(300)]
        assert longest * 0.9 < max(drawn) < longest
        assert 0 <= min(drawn) < longest * 0.1


def test_using_tokens_does_not_import_cryptography() -> None:
    code = "import sys, pyswarm.ca; pyswarm.ca.JoinToken; print('cryptography' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout == "False\n"


def test_every_public_name_is_importable() -> None:
    assert all(getattr(pyswarm.ca, name) is not None for name in pyswarm.ca.__all__)
    with pytest.raises(AttributeError, match="has no attribute 'nothing'"):
        pyswarm.ca.nothing  # noqa: B018


def after_many_failures(now: float) -> Renewal:
    renewal = Renewal(Rng(1))
    renewal.issued(0.0, DAYS_90)
    for _ in range(20):
        renewal.failed(now, forced=False)
    return renewal


@pytest.mark.parametrize(("left_s", "pause_s"), [(600, 150), (60, 15), (4, 5), (-3600, 5)])
def test_retries_get_faster_as_the_expiry_approaches(left_s: float, pause_s: float) -> None:
    now = DAYS_90 - left_s
    renewal = after_many_failures(now)
    assert not renewal.is_due(now + pause_s - 1, forced=False)
    assert renewal.is_due(now + pause_s, forced=False)


def test_an_earlier_pause_does_not_delay_a_forced_renewal() -> None:
    now = 0.9 * DAYS_90
    renewal = after_many_failures(now)
    assert not renewal.is_due(now + 5, forced=False)
    assert not renewal.is_due(now + 4, forced=True)
    assert renewal.is_due(now + 5, forced=True)


def test_a_pause_begins_at_once_and_lasts_at_most_an_hour() -> None:
    renewal = Renewal(Rng(1))
    renewal.failed(0.0, forced=False)
    assert not renewal.is_due(0.0, forced=False)
    assert longest_pause(DAYS_90) == 3600


@pytest.mark.parametrize("forced", [False, True])
def test_nodes_that_fail_together_do_not_retry_together(forced: bool) -> None:
    renewals = [Renewal(Rng(seed)) for seed in range(20)]
    for renewal in renewals:
        renewal.failed(0.0, forced=forced)
    assert {renewal.is_due(4.0, forced=forced) for renewal in renewals} == {True, False}


def test_the_pause_after_a_forced_attempt_is_short() -> None:
    renewal = after_many_failures(now := 0.9 * DAYS_90)
    renewal.failed(now, forced=True)
    assert renewal.is_due(now + 5, forced=False)


def test_a_new_certificate_ends_the_pause() -> None:
    renewal = after_many_failures(now := 0.9 * DAYS_90)
    renewal.issued(now, now + DAYS_90)
    assert renewal.is_due(now, forced=True)


def test_no_delay_exceeds_an_hour() -> None:
    rng = Rng(1)
    assert max(retry_delay(99, rng) for _ in range(5000)) <= 3600

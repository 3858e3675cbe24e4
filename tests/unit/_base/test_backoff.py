"""The shared exponential back-off."""

from itertools import islice

from pyswarm._base.backoff import backoff, backoffs


def test_pauses_double_up_to_the_limit() -> None:
    assert list(islice(backoffs(0.5, 3.0), 5)) == [0.5, 1.0, 2.0, 3.0, 3.0]


def test_a_long_outage_does_not_overflow() -> None:
    assert backoff(0.1, 8.0, 1_000_000) == 8.0

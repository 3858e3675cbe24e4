"""Detecting whether callers are concurrent or sequential."""

from __future__ import annotations

from pyswarm._io.loops.concurrency import RECENT_S, BurstHint, ConcurrencyHint

SOON = RECENT_S / 4
LATER = RECENT_S * 2


def told(*visits: tuple[str, float]) -> list[bool]:
    """Return the hint for each visit, given as (caller, seconds since the previous visit)."""
    concurrency, now, found = ConcurrencyHint(), 100.0, []
    for who, after in visits:
        now += after
        found.append(concurrency.has(who, now))
    return found


def test_repeated_calls_by_one_caller_are_not_concurrent() -> None:
    assert told(("a", 0), ("a", 0), ("a", SOON), ("a", LATER)) == [False] * 4


def test_call_soon_after_another_caller_is_concurrent() -> None:
    assert told(("a", 0), ("b", SOON)) == [False, True]
    assert told(("a", 0), ("b", LATER)) == [False, False]


def test_concurrency_hint_expires_after_a_short_time() -> None:
    visits = ("a", 0.0), ("b", SOON), ("b", SOON), ("b", SOON), ("b", LATER), ("b", SOON)
    assert told(*visits) == [False, True, True, True, False, False]


def test_the_first_call_after_an_overlap_is_concurrent_however_late_it_comes() -> None:
    assert told(("a", 0), ("b", SOON), ("b", LATER), ("b", LATER)) == [False, True, True, False]


def test_a_message_is_alone_unless_there_was_a_burst_recently() -> None:
    hint = BurstHint()
    times = (1.0, 1.001, 1.00101, 1.01, 2.0)
    assert [hint.is_alone(at) for at in times] == [True, True, False, False, True]

"""The two sets of numbers below all allocators behave like Python's ``set``."""

import random

import pytest

from pyswarm.ipam.ranges import Ranges
from pyswarm.ipam.serial import CHUNK, Serial


def test_ranges_have_the_members_of_a_set_with_the_same_history():
    rng, ranges, members = random.Random(1), Ranges(), set()
    for _ in range(500):
        low = rng.randrange(30)
        high = low + rng.choice([-1, 0, 1, 1, 2, 3, 9])
        within = members & set(range(low, high))
        assert ranges.lowest(low, high) == min(within, default=None)
        assert ranges.highest(low, high) == max(within, default=None)
        if rng.random() < 0.5:
            ranges.add(low, high)
            members |= set(range(low, high))
        else:
            ranges.remove(low, high)
            members -= within
        assert [number for span in ranges for number in range(*span)] == sorted(members)


@pytest.mark.parametrize("requested", [[], [CHUNK + 5], range(CHUNK, 2 * CHUNK)])
def test_every_free_number_of_a_window_is_allocated_once_and_in_order(requested):
    window = range(CHUNK - 2, 3 * CHUNK + 2)
    serial = Serial(window.start, window.stop)
    assert all(map(serial.take, [CHUNK - 1, *requested]))
    expected = sorted(set(window) - {CHUNK - 1, *requested})
    assert [serial.take_next() for _ in expected] == expected
    assert serial.take_next() is None


def test_a_search_finds_a_released_number_behind_full_chunks():
    serial = Serial(0, 5 * CHUNK)
    assert all(map(serial.take, range(5 * CHUNK)))
    for number in (CHUNK, 4 * CHUNK + 1, 0, 5 * CHUNK - 1):
        serial.release(number)
        assert (serial.take_next(), serial.take_next()) == (number, None)


@pytest.mark.parametrize(("number", "available"), [(9, 10), (10, 9), (19, 9), (20, 10)])
def test_only_numbers_in_the_window_count_against_the_available_ones(number, available):
    serial = Serial(10, 20)
    serial.take(number)
    assert serial.available == available
    serial.release(number)
    assert serial.available == 10

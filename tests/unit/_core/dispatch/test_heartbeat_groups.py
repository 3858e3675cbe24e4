"""A leader with many sessions has their heartbeats arrive in groups."""

from pyswarm._base.env import Rng
from pyswarm._core.dispatch import Dispatcher
from pyswarm._core.dispatch.dispatcher import GROUPED_FROM_SESSIONS
from support.dispatcher_harness import LONGEST, MANAGERS, PERIOD, SHORTEST, DispatcherHarness


def test_many_agents_get_periods_that_end_at_a_few_common_times():
    ids = [f"n{number}" for number in range(GROUPED_FROM_SESSIONS + 100)]
    store = DispatcherHarness(*ids).store
    dispatcher = Dispatcher(store, 0.0, Rng(1), period=PERIOD)
    due = []
    for number, id in enumerate(ids):
        now = number / 1000
        dispatcher.opened(store.node(id), id, store, MANAGERS, now)
        period = dispatcher.take()[0].message.period
        assert SHORTEST <= period <= LONGEST
        due.append(round(now + period, 6))
    assert len(set(due[:100])) == 100
    assert 4 <= len(set(due[-100:])) <= 7

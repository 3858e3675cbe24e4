"""A hosted block ends, at whatever point Ctrl-C interrupts a blocking caller."""

import itertools
import sys
import threading
from contextlib import asynccontextmanager

import pytest

from pyswarm._api.sdk.sync import Startable
from pyswarm._io.loops import LoopThread
from pyswarm._io.loops.startable import HostedBlock
from pyswarm.errors import Cancelled


@pytest.fixture
def loop():
    thread = LoopThread("pyswarm")
    thread.start()
    yield thread
    thread.stop()


@asynccontextmanager
async def block(entered, left):
    entered.set()
    try:
        yield
    finally:
        left.set()


def test_a_block_is_not_entered_if_its_interrupted_caller_has_left_it_first(loop):
    entered = threading.Event()
    hosted = HostedBlock(block(entered, threading.Event()), loop)
    hosted.exit(KeyboardInterrupt())  # the loop may run the two calls in either order
    with pytest.raises(Cancelled):
        hosted.enter()
    assert not entered.is_set()


def test_a_block_is_left_although_the_call_that_leaves_it_is_interrupted(loop, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    left = threading.Event()
    hosted = HostedBlock(block(threading.Event(), left), loop)
    hosted.enter()
    monkeypatch.setattr(loop, "call", interrupt)
    with pytest.raises(KeyboardInterrupt):
        hosted.exit()
    assert left.wait(10)


def interrupt_at(point, code):
    """Return a profiler that raises at the given one of the points at which ``code`` can handle a
    signal: the start of a function that it calls, and the end of a built-in one."""
    points = itertools.count()

    def profile(frame, event, _):
        caller = {"call": frame.f_back, "c_return": frame}.get(event)
        if caller is not None and caller.f_code is code and next(points) == point:
            raise KeyboardInterrupt

    return profile


def test_a_block_is_left_if_its_with_statement_is_interrupted_before_the_body(loop):
    for point in itertools.count():
        entered, left = threading.Event(), threading.Event()
        startable = Startable(loop, block(entered, left))
        sys.setprofile(interrupt_at(point, Startable.__enter__.__code__))
        try:
            with startable:
                break
        except KeyboardInterrupt:
            assert not entered.is_set() or left.is_set(), point
        finally:
            sys.setprofile(None)
    assert point > 0

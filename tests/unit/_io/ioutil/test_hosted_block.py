"""A hosted block ends, at whatever point Ctrl-C interrupts a blocking caller."""

import threading
from contextlib import asynccontextmanager

import pytest

from pyswarm._io.ioutil.loops import LoopThread
from pyswarm._io.ioutil.startable import HostedBlock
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

"""Which exception leaves a block when several of its tasks fail."""

import pytest

from pyswarm._io.failures.errorgroups import plain_errors
from pyswarm.errors import Cancelled


def test_ctrl_c_in_a_node_is_raised_without_the_calls_that_it_ended():
    calls = ExceptionGroup("application", [Cancelled("the node has stopped")])
    with pytest.raises(KeyboardInterrupt), plain_errors():
        raise BaseExceptionGroup("swarm", [calls, KeyboardInterrupt()])


def test_ctrl_c_does_not_hide_an_error_of_the_application():
    group = BaseExceptionGroup("swarm", [KeyboardInterrupt(), ValueError("a bug")])
    with pytest.raises(BaseExceptionGroup) as raised, plain_errors():
        raise group
    assert raised.value is group

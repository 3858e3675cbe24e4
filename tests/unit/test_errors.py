"""Errors keep their contents when they are copied or sent to another process."""

import copy
import pickle

import pytest

from pyswarm import errors


class Disconnected(errors.Unavailable, ConnectionError):
    """An application's own error."""


@pytest.mark.parametrize(
    "error",
    [
        errors.DirectoryInUse("state"),
        errors.NotInSwarm(),
        errors.DiskLost(3, is_copy=True),
        errors.WrongDataKey("log", 2),
        errors.TaskFailed("it exited", exit_code=7, hint="read its log"),
        errors.Unavailable("no leader", outcome="unknown"),
        errors.UnknownNode("no such node"),
        errors.NotStarted("start it first"),
        Disconnected("it is down"),
    ],
    ids=lambda error: type(error).__name__,
)
def test_an_error_survives_pickling_and_copying(error):
    for other in pickle.loads(pickle.dumps(error)), copy.copy(error):
        assert (type(other), str(other), other.args) == (type(error), str(error), error.args)
        assert vars(other) == vars(error)

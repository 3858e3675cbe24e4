"""Generated functions can be debugged like any others."""

import inspect
import traceback

import pytest

from pyswarm.errors import InvalidArgument
from pyswarm.model import Node


def test_a_traceback_shows_the_generated_line():
    with pytest.raises(InvalidArgument) as caught:
        Node(7)
    shown = "".join(traceback.format_exception(caught.value))
    assert "<pyswarm generated Node.__init__" in shown
    assert "id = convert_id(id)" in shown


def test_inspect_finds_the_source_of_a_generated_function():
    assert Node("a") != Node("b")
    assert "a.id == b.id" in inspect.getsource(Node.__eq__)

"""What ``pyswarm run`` prints to a terminal, and to a pipe."""

import sys

import pytest

from pyswarm import CompletedRun, FailedPrecondition
from pyswarm.cli.services import _print_streams

CUT = CompletedRun(0, b"a\x1b[2J\r", b"", "node", "id", stdout_truncated=True)


def test_a_terminal_gets_escaped_output_and_a_warning(capsys, monkeypatch):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    _print_streams(CUT)
    printed = capsys.readouterr()
    assert printed.out == "a\\x1b[2J\n" and "stdout is incomplete" in printed.err


def test_a_pipe_gets_exact_output_and_an_error_if_that_is_cut(capsysbinary):
    with pytest.raises(FailedPrecondition, match="stdout is incomplete"):
        _print_streams(CUT)
    assert capsysbinary.readouterr().out == b"a\x1b[2J\r"

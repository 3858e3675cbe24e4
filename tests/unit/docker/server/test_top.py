"""A task's rows of the host's table of processes."""

from __future__ import annotations

import pytest

from pyswarm.docker.api.errors import Refused
from pyswarm.docker.server.local import list_processes, select_rows


def test_the_rows_of_others_are_left_out() -> None:
    table = "USER PID COMMAND\nroot 1 init\nme 12 sh -c x  y\nme 123 other\nshort\n"
    found = select_rows(table, [12, 7])
    assert found.titles == ("USER", "PID", "COMMAND")
    assert found.rows == (("me", "12", "sh -c x  y"),)


def test_a_table_without_ids_shows_nothing() -> None:
    with pytest.raises(Refused, match="Couldn't find PID"):
        select_rows("COMMAND\ninit\n", [1])
    with pytest.raises(Refused, match="Couldn't find PID"):
        select_rows("", [1])


async def test_what_is_no_argument_of_a_program_is_refused() -> None:
    with pytest.raises(Refused, match="ps: invalid argument"):
        await list_processes([1], "-e\0f")

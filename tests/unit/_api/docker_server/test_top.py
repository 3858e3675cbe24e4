"""A task's rows are selected from the host's process table."""

from __future__ import annotations

import pytest

from pyswarm._api.docker_server.local import list_processes, select_rows
from pyswarm._core.docker_api.errors import Refused


def test_processes_of_other_tasks_are_omitted() -> None:
    table = "USER PID COMMAND\nroot 1 init\nme 12 sh -c x  y\nme 123 other\nshort\n"
    found = select_rows(table, [12, 7])
    assert found.titles == ("USER", "PID", "COMMAND")
    assert found.rows == (("me", "12", "sh -c x  y"),)


def test_ps_output_without_a_pid_column_is_rejected() -> None:
    with pytest.raises(Refused, match="Couldn't find PID"):
        select_rows("COMMAND\ninit\n", [1])
    with pytest.raises(Refused, match="Couldn't find PID"):
        select_rows("", [1])


async def test_invalid_ps_arguments_are_rejected() -> None:
    with pytest.raises(Refused, match="ps: invalid argument"):
        await list_processes([1], "-e\0f")

"""The comparisons of commands, routes, filters and RPC methods detect breaking changes."""

from __future__ import annotations

import click
import pytest

from pyswarm.cli.commands import pyswarm
from released.interfaces import command_lines, misread, unanswered, unknown, verbs
from released.promise import differences, tree


@pytest.mark.long
def test_recorded_command_lines_are_still_accepted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYSWARM_CONTROL", "control.sock")  # which swarm some commands ask
    lines = list(command_lines())
    assert "pyswarm simulate [--first 0]" in lines
    assert [line for line in lines if misread(line)] == []


@pytest.mark.parametrize(
    ("parameters", "why"),
    [
        ([click.Option(["--depth"], default=1)], "No such option"),
        ([click.Option(["--json"])], "requires an argument"),
        ([click.Option(["--json"], is_flag=True), click.Argument(["to"])], "Missing argument"),
        ([click.Option(["--json"], is_flag=True), click.Option(["--depth"], default=2)],
         "something else is meant where nothing is said"),
    ],
)  # fmt: skip
def test_changed_command_is_detected(
    monkeypatch: pytest.MonkeyPatch, parameters: list[click.Parameter], why: str
) -> None:
    lines = ["pyswarm look --json", "pyswarm look [--depth 1]"]
    flags = [click.Option(["--json"], is_flag=True), click.Option(["--depth"], default=1)]
    monkeypatch.setitem(pyswarm.commands, "look", click.Command("look", params=flags))
    assert [misread(line) for line in lines] == ["", ""]
    monkeypatch.setitem(pyswarm.commands, "look", click.Command("look", params=parameters))
    assert any(why in misread(line) for line in lines)
    monkeypatch.delitem(pyswarm.commands, "look")
    assert misread(lines[0]) == "no command look"


def test_removed_route_is_detected() -> None:
    assert unanswered("GET /v1.41/services/name") == ""
    assert unanswered("GET /v1.41/servants/name") == "page not found"
    assert "1.0" in unanswered("GET /v1.0/services")


def test_removed_filter_is_detected() -> None:
    assert unknown("task slot") == ""
    assert unknown("task colour") == "invalid filter 'colour' for tasks"


def test_removed_rpc_method_is_detected() -> None:
    now = "\n".join(verbs())
    then = now.replace("scale(self, replicas, *, ", "scale(self, replicas, *, slowly=False, ")
    then = then.replace("async def demote", "async def dismiss(self): ...\n    async def demote")
    assert sorted(differences(tree("verbs", then), tree("verbs", now))) == [
        "verbs.node.dismiss: public object was removed",
        "verbs.service.scale(slowly): parameter was removed",
    ]

"""The list of events in docs/reference/metrics.md is complete, and so is that of their fields."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from pyswarm import JsonFormatter

DOCS = Path(__file__).parents[3] / "docs"
SOURCE = Path(__file__).parents[3] / "src" / "pyswarm"
HELPERS = {
    "controller.outranked": "_api/sdk/leases/singletons.py",
    "partitions.assigned": "_api/sdk/leases/singletons.py",
    "singleton.failed": "_api/sdk/leases/partitions.py",
    "loop.late": "_io/clock.py",
    "problem.began": "_api/sdk/backends/local/incidents.py",
    "problem.ended": "_api/sdk/backends/local/incidents.py",
}
"""The modules that supply fields of an event, but do not pass its name to a call."""


def listed_events() -> set[str]:
    page = (DOCS / "reference" / "metrics.md").read_text().partition("## Log events")[2]
    listed = set(re.findall(r"`([a-z-]+\.[a-z_-]+)`", page.split("The executors log")[0]))
    return listed - {"pyswarm.node", "cluster.events", "cluster.autoscale"}


def test_every_log_event_is_documented() -> None:
    """The page lists exactly the events that the code logs."""
    named = set()
    for path in SOURCE.rglob("*.py"):
        text = path.read_text(encoding="utf-8")
        named |= set(re.findall(r"observe[(,]\s*\"([a-z._-]+)\"", text))
        named |= set(re.findall(r"Observed\(\s*\"([a-z.-]+)\"", text))
        named |= set(re.findall(r'return "([a-z]+\.[a-z]+)", "(?:info|warning)"', text))
        said = r"(?:log_event\(\s*[a-z._\"]+,|\b_log\w*\(|\breport\()\s*\"([a-z]+\.[a-z._-]+)\""
        named |= set(re.findall(said, text))
        named |= set(re.findall(r'log_member_event\(\s*[a-z._]+,\s*"([a-z.-]+)"', text))
    measurements = {"loop.lag_s", "log.persist_s"}
    assert named - measurements == listed_events()


def keys_of(value: ast.expr, function: ast.AST) -> set[str]:
    """Return the keys that a dict display has, also if a variable of ``function`` holds it."""
    if isinstance(value, ast.Dict):
        return {
            name
            for key, item in zip(value.keys, value.values, strict=True)
            for name in ([key.value] if isinstance(key, ast.Constant) else keys_of(item, function))
        }
    if isinstance(value, ast.BinOp):
        return keys_of(value.left, function) | keys_of(value.right, function)
    if isinstance(value, ast.Name):
        earlier = [
            node
            for node in ast.walk(function)
            if isinstance(node, ast.Assign | ast.AnnAssign)
            and node.end_lineno < value.lineno
            and ast.unparse(node).startswith((f"{value.id} =", f"{value.id}:"))
        ]
        if earlier:
            return keys_of(max(earlier, key=lambda node: node.lineno).value, function)
    return set()


def logged_fields(events: set[str]) -> Iterator[tuple[str, set[str], str]]:
    """Yield each call's event, the fields that the call spells out, and its module's source."""
    for path in SOURCE.rglob("*.py"):
        text = path.read_text(encoding="utf-8")
        if events.isdisjoint(re.findall(r'"([a-z-]+\.[a-z_-]+)"', text)):
            continue
        for function in ast.walk(ast.parse(text)):
            if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
                continue
            for call in (node for node in ast.walk(function) if isinstance(node, ast.Call)):
                for event in events & {a.value for a in call.args if isinstance(a, ast.Constant)}:
                    dicts = [*call.args, *(one.value for one in call.keywords if not one.arg)]
                    fields = {one.arg for one in call.keywords if one.arg}
                    fields = fields.union(*(keys_of(one, function) for one in dicts))
                    yield event, fields - {"exc"}, text


def documented_fields() -> dict[str, set[str]]:
    items = [item.partition(":") for item in JsonFormatter.__doc__.split("* ")[1:]]
    return {
        event: set(re.findall("``(.+?)``", fields))
        for events, _, fields in items
        for event in re.findall("``(.+?)``", events)
    }


def test_the_formatter_lists_the_fields_of_every_event() -> None:
    """A field that no call spells out, because a helper adds it, must be named in the module of the
    call, or in one of the shared helpers."""
    documented = documented_fields()
    assert set(documented) == listed_events()
    unconfirmed = {event: fields - {"count"} for event, fields in documented.items()}
    for event, fields, module in logged_fields(set(documented)):
        assert fields <= documented[event], event
        unconfirmed[event] -= fields | names_in(module)
    for event, path in HELPERS.items():
        unconfirmed[event] -= names_in((SOURCE / path).read_text(encoding="utf-8"))
    assert {event: fields for event, fields in unconfirmed.items() if fields} == {}


def names_in(source: str) -> set[str]:
    """Return the keys of dict displays and the names of keyword arguments."""
    return {
        key or keyword for key, keyword in re.findall(r'"(\w+)"(?::| if | else )|(\w+)=', source)
    }

"""Objects of any class keep their values when ``pyswarm object`` prints and applies them."""

from __future__ import annotations

import json
from collections import OrderedDict, deque
from contextlib import ExitStack
from dataclasses import make_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from itertools import count
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest
from click.testing import CliRunner
from hypothesis import assume, given, settings, strategies as st

from properties.typed_values import doubtful, records, scalars, shape, specs, supported
from pyswarm import InvalidArgument, UndecodableObject
from pyswarm.blocking import Cluster
from pyswarm.cli.commands import pyswarm

pytestmark = [pytest.mark.long, pytest.mark.real_time]

KINDS = (f"Kind{number}" for number in count())
SPECS = specs(supported) | specs(doubtful)


class Terminal:
    def __init__(self, stack, folder):
        self.cluster = stack.enter_context(Cluster.open_or_init(folder, shared=True))
        self._folder = str(folder)

    def run(self, *words, input=None):
        result = CliRunner().invoke(pyswarm, ["--on", self._folder, "object", *words], input=input)
        assert result.exit_code == 0, result.output
        return result.stdout

    def store(self, spec, **options):
        """Return the handle of a new object, which has a kind of its own."""
        try:
            objects = self.cluster.objects(type(spec), kind=next(KINDS))
            return objects.create("one", spec, **options)
        except InvalidArgument:
            assume(False)

    def edited(self, handle, edit, *, has_types=True):
        printed = json.loads(self.run("get", handle.kind, "one"))
        edit(printed["spec"])
        if not has_types:  # as pyswarm 1.3 printed it
            printed.pop("types", None)
        self.run("apply", "-f", "-", input=json.dumps(printed))
        handle.refresh()
        return handle.spec


@pytest.fixture(scope="module")
def terminals(tmp_path_factory):
    with ExitStack() as stack:
        yield [Terminal(stack, tmp_path_factory.mktemp("swarm")) for _ in range(2)]


@settings(max_examples=40)
@given(SPECS, st.booleans(), st.sampled_from(["note", "item", "remove", "insert", "reverse"]))
def test_an_edit_changes_only_its_own_field(terminals, value, has_types, how):
    Item = make_dataclass("Item", [("f0", type(value) | None), ("note", str)])
    Outer = make_dataclass("Outer", [("f0", list[Item]), ("note", str)])
    spec = Outer([Item(None, "a"), Item(value, "b"), Item(None, "c")], "d")
    handle = terminals[0].store(spec)

    def edit(outer, new=None):
        items = outer["f0"]
        if how in ("note", "item"):
            fields = outer if how == "note" else vars(items[1]) if new else items[1]
            fields["note"] = "edited"
        elif how == "insert":
            items.insert(0, new or {"f0": None, "note": "new"})
        elif how == "remove":
            del items[0]
        else:
            items.append(items.pop(1))

    found = terminals[0].edited(handle, edit, has_types=has_types)
    edit(vars(spec), Item(None, "new"))
    assert shape(found) == shape(spec)


@settings(max_examples=40)
@given(records(scalars | supported(scalars), "dataclass"), st.data())
def test_a_field_can_be_replaced_by_any_json_that_it_accepts(terminals, kind, data):
    spec, other = data.draw(kind.values), data.draw(kind.values)
    terminal = terminals[0]
    handle, source = terminal.store(spec), terminal.store(other)
    plain = {"kind": source.kind, "name": "one", "spec": source.to_dict()["spec"], "types": {}}
    terminal.run("apply", "-f", "-", input=json.dumps(plain))
    try:
        source.refresh()
        assume(source.spec)
    except UndecodableObject:
        assume(False)
    found = terminal.edited(handle, lambda fields: fields.update(f0=plain["spec"]["f0"]))
    assert shape(vars(found) | {"f0": None}) == shape(vars(spec) | {"f0": None})


@settings(max_examples=40)
@given(SPECS, st.booleans(), st.sampled_from([{}, {"ttl": 600}, {"expires_at": 4e9 + 0.25}]))
def test_an_export_and_an_import_give_equal_objects(terminals, spec: Any, as_yaml, lifetime):
    old, new = terminals
    handle = old.store(spec, labels={"team": "1.10", "empty": ""}, **lifetime)
    words = ("get", handle.kind, "one", "--pretty") if as_yaml else ("ls", handle.kind, "--json")
    exported = old.run(*words)
    new.run("apply", "-f", "-", input=exported)
    imported = new.cluster.objects(type(spec), kind=handle.kind).get("one")
    assert shape(imported.spec) == shape(spec)
    for field in "spec", "types", "labels", "ttl", *lifetime:
        assert imported.to_dict().get(field) == handle.to_dict().get(field)
    assert "updated" not in old.run("apply", "-f", "-", input=exported)


OLD_VALUES = [
    *(Path("/srv"), Decimal("1.5"), UUID(int=1), b"ab", timedelta(1), date(2026, 1, 2), time(3)),
    *(
        datetime(2026, 1, 2),
        {1},
        frozenset({(1, 2)}),
        (Path("a"),),
        deque([1], 1),
        OrderedDict(a=1),
    ),
]
NEW_VALUES = [
    *("s3://bucket/a", "a/", "", "007", "1e3", "A" * 32, "20260102", "2026-01-02", "12", "text"),
    *(3, 2.5, True, None, [], [1, 1], [1, True], [1, 2], [[1]], [{"a": 1}], ["a//b"], {"b": [1]}),
]


@pytest.mark.parametrize("old", OLD_VALUES, ids=repr)
@pytest.mark.parametrize("is_union", [False, True])
def test_an_applied_object_is_readable_and_prints_as_its_file(terminals, old, is_union):
    plain = str | int | float | bool | list[Any] | dict[str, Any] | None
    Spec = make_dataclass("Spec", [("values", dict[str, type(old) | plain if is_union else Any])])
    new = {str(number): value for number, value in enumerate(NEW_VALUES)}
    terminal = terminals[0]
    handle = terminal.store(Spec(dict.fromkeys(new, old)))
    found = terminal.edited(handle, lambda fields: fields.update(values=new))
    for printed in handle, terminal.store(found):
        values = printed.to_dict()["spec"]["values"]
        if isinstance(old, timedelta):  # its seconds are always printed with a fraction
            assert values == new
        else:
            assert {key: repr(value) for key, value in values.items()} == {
                key: repr(value) for key, value in new.items()
            }

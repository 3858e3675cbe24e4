"""Lazy aliases, generic classes, ``frozendict`` and lazy imports."""

import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import date
from typing import Any

import pydantic
import pytest

from pyswarm import InvalidArgument
from pyswarm.model.custom_objects.converters import from_data, to_data
from pyswarm.model.custom_objects.type_hints import signature_of
from pyswarm.runner.functions import uses_trio
from pyswarm.testing import LocalSwarm

LAZY_IMPORTS = """
import pyswarm.scheduler.plan
from pyswarm import model, scheduler
from pyswarm.blocking import Cluster

with Cluster.init() as cluster:
    assert len(cluster.nodes.list()) == 1
assert scheduler.Plan.__module__ == "pyswarm.scheduler"
assert all(map(callable, (model.replace, scheduler.plan, scheduler.explain)))
"""


def round_trip(value, hint):
    return from_data(to_data(value, hint, "json"), hint, "json")


def test_an_alias_may_name_a_class_that_only_type_checkers_import():
    exec("type Days = list[date]", names := {})
    assert round_trip([date(2020, 1, 1)], names["Days"]) == [date(2020, 1, 1)]


def test_a_frozendict_keeps_its_class_in_a_mapping_field():
    value = frozendict(a=1)
    assert repr(round_trip(value, Mapping[str, int])) == repr(value)


def test_a_node_starts_if_all_imports_are_lazy():
    subprocess.run([sys.executable, "-Xlazy_imports=all", "-c", LAZY_IMPORTS], check=True)


@pytest.mark.parametrize(
    ("imports", "expected"),
    [
        ("lazy import trio", True),
        ("lazy from trio import sleep", True),
        ("lazy import trio.lowlevel as lowlevel\nlazy import missing", True),
        ("import trio\nlazy from asyncio import sleep", False),
        ("lazy import missing", False),
    ],
)
def test_lazy_imports_choose_the_loop_of_a_function(imports, expected):
    exec(f"{imports}\nasync def work(): ...", names := {})
    assert uses_trio(names["work"]) is expected


def test_an_annotation_may_name_a_lazy_import_that_is_not_installed():
    source = """
lazy from missing import Frame
type Frames = list[Frame]
def work(day: date, frame: Frame | None = None) -> date: ...
"""
    exec(source, names := {"date": date})
    hints = [one.annotation for one in signature_of(names["work"]).parameters.values()]
    assert hints == [date, Any]
    assert round_trip([1], names["Frames"]) == [1]


@dataclass
class Setting[T]:
    value: T


class Model[T](pydantic.BaseModel):
    value: T


@pytest.mark.parametrize("generic", [Setting, Model])
async def test_a_generic_class_with_arguments_is_a_kind_through_a_subclass(generic):
    class Day(generic[date]): ...

    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        (cluster,) = swarm.managers
        with pytest.raises(InvalidArgument) as refusal:
            cluster.objects(generic[date])
        assert "subclass" in refusal.value.hint
        await cluster.objects(Day).create("start", day := Day(value=date(2020, 1, 1)))
        assert (await cluster.objects(Day).get("start")).spec == day

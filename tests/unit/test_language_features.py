"""Lazy aliases, ``frozendict`` and lazy imports."""

import subprocess
import sys
from collections.abc import Mapping
from datetime import date

from pyswarm.model.custom_objects.converters import from_data, to_data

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

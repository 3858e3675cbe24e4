"""Types and interpreter options that only later versions of Python have."""

import builtins
import subprocess
import sys
from collections.abc import Mapping
from datetime import date

import pytest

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


def needs_python(minor):
    return pytest.mark.skipif(sys.version_info < (3, minor), reason=f"needs Python 3.{minor}")


def round_trip(value, hint):
    return from_data(to_data(value, hint, "json"), hint, "json")


@needs_python(12)
def test_an_alias_may_name_a_class_that_only_type_checkers_import():
    exec("type Days = list[date]", names := {})
    assert round_trip([date(2020, 1, 1)], names["Days"]) == [date(2020, 1, 1)]


@needs_python(15)
def test_a_frozendict_keeps_its_class_in_a_mapping_field():
    value = builtins.frozendict(a=1)
    assert repr(round_trip(value, Mapping[str, int])) == repr(value)


@needs_python(15)
def test_a_node_starts_if_all_imports_are_lazy():
    subprocess.run([sys.executable, "-Xlazy_imports=all", "-c", LAZY_IMPORTS], check=True)
